"""Divide a statement into what a `RowSearch` can test and sort by, and the conjuncts that remain."""

from collections.abc import Callable, Iterator, Sequence
from functools import partial
from operator import itemgetter
from typing import Any, NamedTuple

import numpy as np

from crescando.catalog.constraints import ForeignKey, Unique, columns_in
from crescando.compute.columns.sort_keys import KEY_MAX, KEY_MIN, key_intervals
from crescando.compute.columns.system_columns import RING_POSITION
from crescando.compute.functions import GROWING
from crescando.compute.functions.plugins import has_call
from crescando.compute.kernels.lookups import (
    ANY,
    COMPUTED,
    DESCENDING,
    NULLS,
    NULLS_FIRST,
    POINTS,
    RANGE,
    SORTS_MAX,
)
from crescando.compute.statement.shape import Apply, ColumnRef, Parameter, Shape, Sort, Term
from crescando.engine.fallible import fallible_parts
from crescando.engine.plan import PATHS_MAX, ShapePlan, calls_in, comparison_of, flattened, n_nodes
from crescando.engine.scan.match.keys import compare_physically, exact_interval
from crescando.engine.storage.index_keys import IndexKey, key_of_result
from crescando.engine.storage.row_access import Values
from crescando.engine.storage.row_search import SortKey, Test
from crescando.engine.validate import columns_of, parameters_in
from crescando.schema import DataType, TableSchema

LEADS_MAX = 4

_NODES_MAX = 64
"""A larger expression is left to a scan."""

_Comparisons = tuple[tuple[str, Parameter], ...]


class Condition(NamedTuple):
    """A test, with the function that returns its values from an operation's parameters."""

    test: Test
    values: Callable[[Values], Sequence[Any]]
    function: Apply | None = None

    def key(self, parameters: Values) -> IndexKey:
        """Return the key of the index that can serve it."""
        column = self.test.column
        if self.function is None:
            return IndexKey.of_columns(column)
        return IndexKey(_name_of(self.function, parameters), column, self.function, parameters)


class Conditions:
    """The analysis of a statement.

    Attributes
    ----------
    tests : list of Condition
        Those that a search decides: equalities and lists first, and then ranges.
    rest : tuple of Term
        The conjuncts that the `tests` do not cover.
    leads : list of Condition
        Those that an index can serve, the most promising first. A function or an order is not in `tests`.
    sorts : list of SortKey
        The beginning of its order, if it has a limit and nothing can fail on a row beyond that.
    limit : int or None
        With `sorts`, the index of the limit among the parameters.
    """

    def __init__(
        self,
        schema: TableSchema,
        conjuncts: Sequence[Term],
        ordered: Shape | None = None,
        keys: int | None = None,
    ) -> None:
        """Analyse a predicate, with a shape's order or with a column whose `keys` are the last parameter."""
        self._schema, self.tests, computed = schema, list[Condition](), list[Condition]()
        if keys is not None:
            self.tests.append(Condition(Test(keys, POINTS), itemgetter(-1)))
        ranges: dict[ColumnRef, list[tuple[str, Parameter]]] = {}
        rest, implied, flags = list(conjuncts[PATHS_MAX:]), list[Condition](), list[Condition]()
        for term in conjuncts[:PATHS_MAX]:
            match comparison_of(term):
                case (ColumnRef(column, kind), "=" | "in", given) if _are_points(column, kind, given):
                    self.tests.append(Condition(Test(column, POINTS), _listed(given)))
                case (ColumnRef(column, kind) as tested, op, given) if _is_range(column, kind, op, given):
                    ranges.setdefault(tested, []).append((op, given))
                case (Apply() as function, "=" | "in", given) if _is_indexable(function, given):
                    (column,) = columns_of(function)
                    values = partial(_keys_of_results, _listed(given))
                    computed.append(Condition(Test(column, COMPUTED), values, function))
                    rest.append(term)
                case _ if (fixed := _without_constants(term)) is not None:
                    flags.append(fixed)
                case _:
                    implied += _implied_range(term)
                    rest.append(term)
        self.rest, self.leads = tuple(rest), [*self.tests, *computed]
        for tested, comparisons in ranges.items():
            self.tests.append(
                Condition(Test(tested.column, RANGE), partial(_ends, tested.type, (*comparisons,)))
            )
            self.leads.append(self.tests[-1])
        self.tests += (*implied, *flags)
        self.leads += implied
        self.sorts: list[SortKey] = []
        self.limit: int | None = None
        if ordered is not None and ordered.limit is not None and ordered.order:
            self._add_order(ordered, ordered.limit)
        # Few rows usually have a flag only if it marks pending work, for which an order is the better lead.
        self.leads += [each for each in flags if self._has_numbers(each.test.column)]
        self.leads.sort(key=lambda each: not self.n_declared(each))
        del self.leads[LEADS_MAX:]
        if keys is not None:
            self.leads = self.tests[:1]

    @staticmethod
    def of(plan: ShapePlan, *, is_ordered: bool) -> Conditions:
        """Return those of a statement, with or without its order."""
        return Conditions(plan.schema, plan.conjuncts, plan.shape if is_ordered else None)

    def _add_order(self, shape: Shape, limit: Parameter) -> None:
        outputs = [each.term for each in shape.projections]
        if any(any(fallible_parts(each)) for each in (*outputs, *self.rest)):
            return
        self.sorts = [*_sort_keys(outputs, shape.order)][:SORTS_MAX]
        if self.sorts:
            self.limit, column = limit.index, self.sorts[0].column
            if all(each.test.column != column or each.function for each in self.leads):
                self.leads.append(Condition(Test(column, ANY), _no_values))

    def _has_numbers(self, column_id: int) -> bool:
        column = self._schema.column_by_id(column_id)
        return column is not None and not column.type.is_textual

    def n_declared(self, lead: Condition) -> int:
        """Count the indexes and keys of the schema that begin with a column, or with any function of it."""
        schema = self._schema
        if (column := schema.column_by_id(lead.test.column)) is None:
            return 0
        unique = [each.index for each in schema.enforced if isinstance(each, Unique) and each.elements]
        indexes = [each for each in (*schema.indexes, *unique) if each.keys]
        if lead.function is not None:
            return sum(not x.key_columns[0] and columns_in(x.keys[0]) == (column.name,) for x in indexes)
        keys = [each.columns for each in schema.enforced if isinstance(each, Unique | ForeignKey)]
        keys += schema.declared_key, *(each.key_columns for each in indexes)
        return sum(each[:1] == (column.name,) for each in keys)


def _are_points(column: int, kind: DataType, given: Parameter) -> bool:
    return column != RING_POSITION and compare_physically(kind, given.type)


def _is_range(column: int, kind: DataType, op: str, given: Parameter) -> bool:
    return column >= 0 and op != "in" and not (kind.is_textual or given.type.is_textual)


def _without_constants(term: Term) -> Condition | None:
    """Return the test for a Boolean column, for its negation, or for whether a column is NULL."""
    match term:
        case Apply("is_null", (ColumnRef(column),)) if column >= 0:
            return Condition(Test(column, NULLS), _no_values)
        case Apply("not", (Apply("is_null", (ColumnRef(column),)),)) if column >= 0:
            return Condition(Test(column, RANGE), lambda _: (KEY_MIN, KEY_MAX))
        case ColumnRef(column) | Apply("is_true", (ColumnRef(column),)):
            return Condition(Test(column, RANGE), lambda _: (1, 1))
        case Apply("not" | "is_false", (ColumnRef(column),)):
            return Condition(Test(column, RANGE), lambda _: (0, 0))
    return None


def _implied_range(term: Term) -> list[Condition]:
    """Return a test of the column that every alternative of an OR bounds, as in ``(a, b) > (?, ?)``."""
    if not (isinstance(term, Apply) and term.op == "or") or n_nodes(term) > _NODES_MAX:
        return []
    alternatives: list[dict[ColumnRef, _Comparisons]] = []
    for alternative in flattened([term], "or"):
        own: dict[ColumnRef, _Comparisons] = {}
        alternatives.append(own)
        for conjunct in flattened([alternative], "and"):
            match comparison_of(conjunct):
                case (ColumnRef(column, kind) as tested, op, given) if _is_range(column, kind, op, given):
                    own[tested] = (*own.get(tested, ()), (op, given))
    for tested in alternatives[0]:
        if all(tested in each for each in alternatives):
            hull = partial(_hull, tested.type, [each[tested] for each in alternatives])
            return [Condition(Test(tested.column, RANGE), hull)]
    return []


def _hull(kind: DataType, alternatives: Sequence[_Comparisons], parameters: Values) -> tuple[int, int]:
    intervals = [_ends(kind, each, parameters) for each in alternatives]
    lows, highs = zip(*([x for x in intervals if x[0] <= x[1]] or [(1, 0)]), strict=True)
    return min(lows), max(highs)


def _is_indexable(function: Apply, given: Parameter) -> bool:
    """Return whether an expression has one column, and a bounded cost that does not depend on a plug-in."""
    columns, constants = columns_of(function), parameters_in((function,))
    return (
        len(columns) == 1
        and min(columns) >= 0
        and compare_physically(function.type, given.type)
        and n_nodes(function) <= _NODES_MAX
        and not any(each.many or each.type.is_float for each in constants)
        and not (has_call([function]) or any(each.op in GROWING for each in calls_in([function])))
    )


def _name_of(term: Term, parameters: Values) -> Any:
    """Return a value that is equal for the same function with the same constants, in any statement."""
    if isinstance(term, Apply):
        return term.op, term.type.value, *[_name_of(each, parameters) for each in term.args]
    return (term.type.value, parameters[term.index]) if isinstance(term, Parameter) else term.column


def _listed(given: Parameter) -> Callable[[Values], Sequence[Any]]:
    index = given.index
    return (lambda parameters: parameters[index] or ()) if given.many else itemgetter(slice(index, index + 1))


def _keys_of_results(listed: Callable[[Values], Sequence[Any]], parameters: Values) -> list[int]:
    return [key_of_result(each) for each in listed(parameters) if each is not None]


def _no_values(parameters: Values) -> Values:
    return ()


def _ends(kind: DataType, comparisons: _Comparisons, parameters: Values) -> tuple[int, int]:
    """Return the closed interval of order keys that satisfy some comparisons."""
    constants = [parameters[given.index] for _, given in comparisons]
    if None in constants or not (kind.is_float or float in map(type, constants)):
        return exact_interval(kind, comparisons, constants)
    low, high = KEY_MIN, KEY_MAX
    for (op, given), constant in zip(comparisons, constants, strict=True):
        values = np.array([constant], np.float64 if given.type.is_float else np.int64)
        least, greatest = key_intervals(kind.is_float, op, values, kind.scale, given.type.scale)
        low, high = max(low, least.item(0)), min(high, greatest.item(0))
    return low, high


def _sort_keys(outputs: Sequence[Term], order: Sequence[Sort]) -> Iterator[SortKey]:
    """Yield the first keys of an order while they are columns of numbers.

    NULL is the least value, unless a test for it precedes its column. All outputs break the remaining ties.
    """
    directions: dict[Term, bool] = {}
    for each in (*order, *(Sort(number, False) for number in range(len(outputs)))):
        directions.setdefault(outputs[each.output], each.is_descending)
    tested: Term | None = None
    are_nulls_first = False
    for term, is_descending in directions.items():
        if tested is None and isinstance(term, Apply) and term.op == "is_null":
            tested, are_nulls_first = term.args[0], is_descending
        elif (
            not isinstance(term, ColumnRef)
            or term.type.is_textual
            or term.column < 0
            or tested not in (None, term)
        ):
            return
        else:
            are_nulls_first = not is_descending if tested is None else are_nulls_first
            yield SortKey(term.column, DESCENDING * is_descending | NULLS_FIRST * are_nulls_first)
            tested = None
