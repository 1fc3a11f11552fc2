"""Analyse a statement shape for execution: its conjuncts, access paths and columns.

A plan depends only on the shape and the schema, so engines cache it. The scan engine chooses among the
paths in each cycle.

An *access path* is a set of conjuncts that a predicate index can serve. Rows that fail a `ColumnPath` may be
skipped: it compares a column with constants and so cannot raise an error, and it must be TRUE for the whole
predicate to match the row or raise an error on it.
"""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from typing import Any

import msgspec

from crescando.compute.functions import FUNCTIONS
from crescando.compute.functions.plugins import has_call
from crescando.compute.statement.owned_ranges import WHOLE, coverage
from crescando.compute.statement.partition import carries_positions
from crescando.compute.statement.ranges import key_ranges
from crescando.compute.statement.shape import Apply, ColumnRef, Kind, Parameter, Shape, Term
from crescando.engine.validate import columns_of as columns_of
from crescando.engine.validate import parameters_in, parameters_of, terms_of, validate_shape
from crescando.schema import TableSchema
from crescando.types import FULL_RING, Scope

PATHS_MAX = 16
"""Maximum column paths, and computed paths, per plan; further conjuncts are evaluated without an index.

A predicate may have thousands of conjuncts, and each path lists the remaining ones.
"""

_FLIPPED = {"=": "=", "<": ">", "<=": ">=", ">": "<", ">=": "<="}


def _has_point(comparisons: tuple[tuple[str, Parameter], ...]) -> bool:
    return any(op in ("=", "in") for op, _ in comparisons)


@dataclass(frozen=True, slots=True)
class ColumnPath:
    """A conjunction of comparisons between one column and constants.

    Attributes
    ----------
    comparisons : tuple of (str, Parameter)
        Operators, with the column on the left. ``in`` and ``like`` each form a path of their own.
    rest : tuple of Term
        Conjuncts to check on the matching rows. Includes a ``like``, since only its prefix is indexed.
    others : tuple of Term
        `rest` without that ``like``; sufficient if the pattern is a plain prefix.
    is_point : bool
        Whether the path is an equality or an IN list.
    signature : tuple
        The column and the comparisons with renumbered parameters, which different shapes can share.
    """

    column: int
    comparisons: tuple[tuple[str, Parameter], ...]
    rest: tuple[Term, ...]
    others: tuple[Term, ...]
    is_point: bool = field(init=False, compare=False)
    signature: tuple[int, tuple[tuple[str, Parameter], ...]] = field(init=False, compare=False)

    def __post_init__(self) -> None:
        # Precomputed, because every cycle uses them.
        renumbered = tuple((op, Parameter(i, p.type, p.many)) for i, (op, p) in enumerate(self.comparisons))
        object.__setattr__(self, "signature", (self.column, renumbered))
        object.__setattr__(self, "is_point", _has_point(self.comparisons))

    @property
    def is_closed(self) -> bool:
        """Whether the column has both a lower and an upper bound."""
        operators = {op for op, _ in self.comparisons}
        return not operators.isdisjoint((">", ">=")) and not operators.isdisjoint(("<", "<="))

    @property
    def parts(self) -> tuple[ColumnPath, ...]:
        """This path alone, for uniformity with `CompositePath.parts`."""
        return (self,)


class CompositePath(msgspec.Struct, frozen=True):
    """An access path over several columns.

    `parts` are equalities, optionally followed by one closed range. `rest` holds the remaining conjuncts.
    """

    parts: tuple[ColumnPath, ...]
    rest: tuple[Term, ...]


@dataclass(frozen=True, slots=True)
class ComputedPath:
    """A conjunction of comparisons between one expression and constants.

    Unlike a column, the expression can raise an error; see `engine.scan.match.computed`.

    Attributes
    ----------
    term : Apply
        The expression. It is not a string, and may contain parameters other than IN lists.
    comparisons, is_point
        As in `ColumnPath`.
    rest, conjuncts : tuple of Term
        The remaining conjuncts of the predicate, and all of them.
    """

    term: Apply
    comparisons: tuple[tuple[str, Parameter], ...]
    rest: tuple[Term, ...]
    conjuncts: tuple[Term, ...]
    is_point: bool = field(init=False, compare=False)

    def __post_init__(self) -> None:
        object.__setattr__(self, "is_point", _has_point(self.comparisons))


@dataclass(frozen=True, slots=True)
class ShapePlan:
    """A validated shape and its analysis.

    Attributes
    ----------
    conjuncts : tuple of Term
        The predicate split at AND; empty if every row matches.
    column_paths : tuple of ColumnPath
        Equalities and IN lists first.
    comparisons : tuple of ColumnPath
        The paths that are one interval of stored values: not lists, patterns or string ranges.
    residual : tuple of Term
        The conjuncts that `comparisons` do not cover.
    output : bytes
        A key that is equal for reads whose results can be built together (`scan.read.collector`); empty
        with output parameters or a limit.
    calls : tuple of Apply
        The functions and casts of all clauses, including nested ones.
    tested, assigned, used : frozenset of int
        Ids of the columns in the predicate, of those written, and of all that occur.
    is_insert : bool
        Whether the statement is an insert or upsert.
    fixes_key : bool
        Whether equalities cover the primary key.
    is_simple : bool
        Whether the cost per row is small and fixed: there is no `residual`, grouping or limit, the only
        aggregate is a count, and no output or assignment computes more than one sum or difference.
    reduces_rows : bool
        Whether the statement is a read that aggregates or limits its rows, and so needs no list of them.
    """

    shape: Shape
    conjuncts: tuple[Term, ...]
    column_paths: tuple[ColumnPath, ...]
    comparisons: tuple[ColumnPath, ...]
    residual: tuple[Term, ...]
    output: bytes
    composites: tuple[CompositePath, ...]
    computed: tuple[ComputedPath, ...]
    parameters: tuple[Parameter, ...]
    has_where_parameters: bool
    calls: tuple[Apply, ...]
    tested: frozenset[int]
    assigned: frozenset[int]
    used: frozenset[int]
    is_read: bool
    is_insert: bool
    fixes_key: bool
    is_simple: bool
    reduces_rows: bool
    schema: TableSchema = field(compare=False)

    def has_whole_groups(self, scope: Scope, parameters: tuple[Any, ...]) -> bool:
        """Return whether the groups that a read finds in a scope have no rows outside it."""
        schema = self.schema
        if scope == (FULL_RING,):
            return True
        if carries_positions(schema):  # Storage runs no partitioner plug-in.
            return False
        key = schema.column(schema.partition_key) if schema.partition_key else None
        if key is not None and ColumnRef(key.id, key.type) in self.shape.group_by:
            return True
        return all(
            coverage(scope, each) == WHOLE for each in key_ranges(schema, self.shape.where, parameters)
        )


def make_plan(shape: Shape, schema: TableSchema) -> ShapePlan:
    """Validate and plan a shape. Raises `StaleShape` or `StatementError`, as `validate_shape` does."""
    validate_shape(shape, schema)
    conjuncts = () if shape.where is None else tuple(flattened([shape.where], "and"))
    assigned = {assignment.column for assignment in shape.assignments} | set(shape.columns)
    used = assigned.union(*(columns_of(term) for term in terms_of(shape)))
    paths = _column_paths(conjuncts)
    intervals = [(path, indexes) for path, indexes in paths if _is_interval(*path.comparisons[0])]
    output = msgspec.structs.replace(shape, where=None, names=0)
    residual = _without(conjuncts, frozenset().union(*(indexes for _, indexes in intervals)))
    equal = {path.column for path, _ in intervals if path.is_point}
    return ShapePlan(
        shape=shape,
        conjuncts=conjuncts,
        column_paths=tuple(path for path, _ in paths),
        comparisons=tuple(path for path, _ in intervals),
        residual=residual,
        output=b"" if parameters_of(output) else output.encode(),
        composites=_composite_paths(paths, conjuncts),
        computed=_computed_paths(conjuncts),
        parameters=parameters_of(shape),
        has_where_parameters=shape.where is not None and bool(parameters_in((shape.where,))),
        calls=tuple(calls_in(terms_of(shape))),
        tested=frozenset().union(*map(columns_of, conjuncts)),
        assigned=frozenset(assigned),
        used=frozenset(used),
        is_read=shape.kind is Kind.READ,
        is_insert=shape.kind in (Kind.INSERT, Kind.UPSERT),
        fixes_key=bool(schema.primary_key) and all(schema.column(n).id in equal for n in schema.primary_key),
        is_simple=not residual and _has_simple_output(output),
        reduces_rows=shape.is_grouped or shape.limit is not None,
        schema=schema,
    )


def _has_simple_output(shape: Shape) -> bool:
    if (
        shape.group_by
        or shape.limit is not None
        or any(each.function != "count" for each in shape.aggregates)
    ):
        return False
    return all(
        term.op in ("+", "-", "float8pl", "float8mi") and n_nodes(term) <= 3
        for term in terms_of(shape)
        if isinstance(term, Apply)
    )


def _is_interval(op: str, parameter: Parameter) -> bool:
    return op == "=" or (op in _FLIPPED and not parameter.type.is_textual)


def n_nodes(term: Term) -> int:
    """Count the operators, columns and parameters of an expression."""
    count, pending = 0, [term]
    while pending:
        node = pending.pop()
        count += 1
        if isinstance(node, Apply):
            pending.extend(node.args)
    return count


def calls_in(terms: Iterable[Term]) -> Iterator[Apply]:
    """Yield the functions and casts of some expressions."""
    pending = list(terms)
    while pending:
        if isinstance(node := pending.pop(), Apply):
            pending.extend(node.args)
            if node.op in FUNCTIONS or node.op == "cast":
                yield node


def flattened(terms: Iterable[Term], op: str) -> list[Term]:
    """Replace each application of AND or OR by its arguments, at any depth."""
    found, pending = list[Term](), list(terms)[::-1]
    while pending:
        if isinstance(term := pending.pop(), Apply) and term.op == op:
            pending += term.args[::-1]
        else:
            found.append(term)
    return found


def _column_paths(conjuncts: tuple[Term, ...]) -> list[tuple[ColumnPath, frozenset[int]]]:
    """Return the column paths, equalities and IN lists first, each with the indexes of its conjuncts."""
    found = [
        (term.column, comparisons, indexes)
        for term, comparisons, indexes in _group_comparisons(conjuncts)
        if isinstance(term, ColumnRef)
    ]
    found.extend(
        (term.args[0].column, (("like", term.args[1]),), frozenset({index}))
        for index, term in enumerate(conjuncts)
        if isinstance(term, Apply)
        and term.op == "like"
        and len(term.args) == 2  # The prefix search does not interpret escapes.
        and isinstance(term.args[0], ColumnRef)
        and isinstance(term.args[1], Parameter)
    )
    found.sort(key=lambda entry: not any(op in ("=", "in") for op, _ in entry[1]))
    paths = []
    for column, comparisons, indexes in found[:PATHS_MAX]:
        others = _without(conjuncts, indexes)
        # The index matches only the pattern's prefix, so the candidates are checked against all of it.
        rest = conjuncts if comparisons[0][0] == "like" else others
        paths.append((ColumnPath(column, comparisons, rest, others), indexes))
    return paths


def _computed_paths(conjuncts: tuple[Term, ...]) -> tuple[ComputedPath, ...]:
    found = [
        (term, comparisons, indexes)
        for term, comparisons, indexes in _group_comparisons(conjuncts)
        if isinstance(term, Apply)
        and not term.type.is_textual
        and columns_of(term)
        and not any(parameter.many for parameter in parameters_in((term,)))
        # A path is computed on all rows, but the other conjuncts may guard a function plug-in.
        and (len(indexes) == len(conjuncts) or not has_call([term]))
    ]
    return tuple(
        ComputedPath(term, comparisons, _without(conjuncts, indexes), conjuncts)
        for term, comparisons, indexes in found[:PATHS_MAX]
    )


def _group_comparisons(
    conjuncts: tuple[Term, ...],
) -> list[tuple[Term, tuple[tuple[str, Parameter], ...], frozenset[int]]]:
    """Group comparisons with constants by their other operand; each IN is a group of its own.

    Return (operand, comparisons, conjunct indexes) for each group.
    """
    by_term: dict[Term, dict[int, tuple[str, Parameter]]] = {}
    lists: list[tuple[int, Term, Parameter]] = []
    for index, conjunct in enumerate(conjuncts):
        found = comparison_of(conjunct)
        if found is None:
            continue
        term, op, parameter = found
        if op == "in":
            lists.append((index, term, parameter))
        else:
            by_term.setdefault(term, {})[index] = (op, parameter)
    for term, parts in by_term.items():
        # Index only the equalities, if any; ranges are then checked on the few matching rows.
        points = {index: part for index, part in parts.items() if part[0] == "="}
        by_term[term] = points or parts
    compared = [(term, tuple(parts.values()), frozenset(parts)) for term, parts in by_term.items()]
    compared.extend((term, (("in", parameter),), frozenset({index})) for index, term, parameter in lists)
    return compared


def _composite_paths(
    paths: list[tuple[ColumnPath, frozenset[int]]], conjuncts: tuple[Term, ...]
) -> tuple[CompositePath, ...]:
    """Return all equalities combined with each closed range, and on their own if there are several."""
    equalities = [entry for entry in paths if entry[0].comparisons[0][0] == "="]
    ranges = [entry for entry in paths if not entry[0].is_point and entry[0].is_closed]
    if not equalities:
        return ()
    found = [[*equalities, entry] for entry in ranges]
    if len(equalities) > 1:
        found.append(equalities)
    return tuple(
        CompositePath(
            tuple(path for path, _ in parts),
            _without(conjuncts, frozenset().union(*(indexes for _, indexes in parts))),
        )
        for parts in found
    )


def _without(conjuncts: tuple[Term, ...], indexes: frozenset[int]) -> tuple[Term, ...]:
    return tuple(term for index, term in enumerate(conjuncts) if index not in indexes)


def comparison_of(term: Term) -> tuple[Term, str, Parameter] | None:
    """Return (expression, op, parameter) for a comparison with a constant on either side, or None."""
    if not isinstance(term, Apply) or len(term.args) != 2:
        return None
    left, right, op = term.args[0], term.args[1], term.op
    if isinstance(left, Parameter) and not isinstance(right, Parameter) and op in _FLIPPED:
        left, right, op = right, left, _FLIPPED[op]
    if not isinstance(left, Parameter) and isinstance(right, Parameter) and (op in _FLIPPED or op == "in"):
        return left, op, right
    return None
