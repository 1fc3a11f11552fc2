"""The clauses of a grouped or DISTINCT query that the client evaluates, once the groups are complete."""

from collections.abc import Sequence
from contextlib import nullcontext
from typing import TYPE_CHECKING, NamedTuple

import numpy as np

from crescando.client.data.answer import Answer
from crescando.client.execution.clauses import BoundTerms, RowEvaluator, sort_and_slice
from crescando.client.execution.local_rows import LocalGroups, Values
from crescando.client.execution.merge import Resent, merged_groups
from crescando.client.memory.pool import POOL, SMALL_BYTES
from crescando.common.lazy import lazy_import
from crescando.compute.expressions.values import from_column, sort_keys
from crescando.compute.scalar.ordering import sorted_rows
from crescando.compute.statement.functions import aggregate_type
from crescando.compute.statement.shape import Column, ColumnRef, Kind, Projection, Shape
from crescando.expressions.binder.template import AggregateCall
from crescando.expressions.draws import DRAWS
from crescando.expressions.expression import (
    Call,
    ColumnName,
    Expr,
    Literal,
    Placeholder,
    identity_of,
    with_children,
    with_columns,
)
from crescando.expressions.values.columns import take
from crescando.query.execute.merging import AGGREGATE_PREFIX, Select, aggregate, is_aggregate
from crescando.query.execute.plans import ParamValues
from crescando.roles.protocol.requests import GroupsPage, ReadOutcome, ResultPage
from crescando.roles.protocol.result_block import TupleBlock
from crescando.schema import DataType

if TYPE_CHECKING:
    from crescando.expressions.binder.group_filters import WantedGroups
    from crescando.expressions.values import spellings
    from crescando.query.execute.late_sort_keys import sort_column
    from crescando.query.logical import laziness
    from crescando.query.logical.tie_breakers import is_costly_key
else:
    lazy_import(globals(), "crescando.expressions.binder.group_filters", "WantedGroups")
    lazy_import(globals(), "crescando.expressions.values", "spellings")
    lazy_import(globals(), "crescando.query.execute.late_sort_keys", "sort_column")
    lazy_import(globals(), "crescando.query.logical", "laziness")
    lazy_import(globals(), "crescando.query.logical.tie_breakers", "is_costly_key")

_CLAUSE = "SELECT, HAVING or ORDER BY"


class _SortKey(NamedTuple):
    """A term of ORDER BY, and where its values come from."""

    term: Expr
    is_descending: bool
    source: int | None
    """An index of the keys, aggregates and outputs, or None if the term must be evaluated."""
    is_null_test: bool
    """Whether the term is ``IS NULL`` of its source, which places the NULLs of the next key."""


class GroupClauses:
    """The keys and aggregates that a grouped or DISTINCT query reads, and the client's clauses."""

    def __init__(self, select: Select) -> None:
        self.names = tuple(name for name, _ in select.items)
        outputs = [term for _, term in select.items]
        self.keys = {identity_of(key): key for key in (select.group_by if select.is_grouped else outputs)}
        self.aggregates: dict[str, AggregateCall] = {}
        self._bound: BoundTerms = {}
        if not select.has_tables:
            self.keys = {}
        self._spellings = set(map(repr, self.keys.values()))
        if select.is_distinct and (sort := select.query.pipeline.sort):
            shown = set(map(repr, outputs))
            if not all(_depends_on(each.term, shown) for each in select.order_by):
                problem = "with SELECT DISTINCT, ORDER BY can only use output columns"
                raise sort.location.error(problem, "42P10")
        self.outputs = [self._over_groups(term, select) for term in outputs]
        self.having = None if select.having is None else self._over_groups(select.having, select)
        self.order = [
            key
            for each in select.order_by
            for key in each.sort_keys(self._as_output(self._over_groups(each.term, select)))
        ]
        self.is_distinct = select.is_distinct and select.is_grouped
        self._has_late_outputs = select.has_late_outputs and any(map(laziness.may_fail, self.outputs))
        if not self.keys and not self.aggregates:
            self.aggregates[""] = AggregateCall("count", None)
        self._inputs = [*self.keys, *self.aggregates]
        self._sources = list(map(self._input_of, self.outputs))
        self._sort_keys = [self._sort_key(term, is_descending) for term, is_descending in self.order]
        self._evaluates = self.having is not None or None in self._sources
        self._evaluates |= any(each.source is None for each in self._sort_keys)
        self._selection = self._plain_selection()
        self._has_limit = select.has_limit
        self._shapes: tuple[Shape, Shape] | None = None

    def _as_output(self, term: Expr) -> Expr:
        """Return the output that has the same value as a sort key, or else the key."""
        if _draws(term):
            return term
        return next(filter(term.same_as, self.outputs), term)

    def _input_of(self, term: Expr) -> int | None:
        """Return the index of the key or aggregate that a term is, if any."""
        return self._inputs.index(term.name) if isinstance(term, ColumnName) else None

    def _sort_key(self, term: Expr, is_descending: bool) -> _SortKey:
        operand = term.args[0] if isinstance(term, Call) and term.op == "is_null" else term
        if operand is not term and is_costly_key(operand):
            return self._sort_key(operand.children()[0].is_null(), is_descending)
        source = self._input_of(operand)
        if source is None and not self._has_late_outputs:
            outputs = enumerate(self.outputs, len(self._inputs))
            source = next((at for at, each in outputs if each is operand), None)
        return _SortKey(term, is_descending, source, is_null_test=operand is not term)

    def _plain_selection(self) -> tuple[list[int], list[tuple[int, bool]]] | None:
        """Return the outputs and sort keys as indexes of keys and aggregates, if no clause needs more."""
        indexes = {name: at for at, name in enumerate([*self.keys, *self.aggregates])}
        found = [indexes[each.name] for each in self.terms() if isinstance(each, ColumnName)]
        if self.having is not None or self.is_distinct or len(found) < len(self.terms()):
            return None
        n = len(self.outputs)
        return found[:n], [
            (at, is_descending) for at, (_, is_descending) in zip(found[n:], self.order, strict=True)
        ]

    def _over_groups(self, term: Expr, select: Select) -> Expr:
        """Rewrite an expression over rows as one over groups, whose columns are named by `identity_of`."""
        name = identity_of(term)
        if isinstance(term, (Literal, Placeholder)):
            return term
        if name in self.keys or repr(term) in self._spellings:
            # ``x * 1.50`` may be selected with the key ``x * 1.5``, but has a value and type of its own.
            self.keys.setdefault(name, term)
            if select.comparison_key(term) is not term:  # The key loses the spelling of its rows.
                return self._over_groups(aggregate("min", term), select)
            return ColumnName(name)
        if isinstance(term, ColumnName):
            key = select.primary_key(term)
            if not key or any(identity_of(each) not in self.keys for each in key):
                problem = f"column {term.name!r} must appear in GROUP BY or be used in an aggregate"
                raise select.ungrouped_use(term.name).error(problem, "42803")
            self.keys[name] = term  # The primary key determines it.
            return self._over_groups(term, select)
        if not (isinstance(term, Call) and is_aggregate(term)):
            return with_children(term, lambda each: self._over_groups(each, select))
        function, (argument,) = term.op.removeprefix(AGGREGATE_PREFIX), term.args
        counts_rows = function == "count" and isinstance(argument, Literal) and argument.value is not None
        self.aggregates[name] = AggregateCall(function, None if counts_rows else argument)
        return ColumnName(name)

    @property
    def is_plain(self) -> bool:
        """Whether the outputs and sort keys are keys or aggregates, and no other clause needs evaluating."""
        return self._selection is not None

    @property
    def is_count(self) -> bool:
        """Whether the result is just one count."""
        is_plain = list(map(type, self.outputs)) == [ColumnName] and self.having is None and not self.keys
        return is_plain and [each.function for each in self.aggregates.values()] == ["count"]

    def terms(self) -> list[Expr]:
        """Return the expressions that the client evaluates."""
        return [
            *self.outputs,
            *(term for term, _ in self.order),
            *(() if self.having is None else (self.having,)),
        ]

    def wanted(self, limit: Expr) -> WantedGroups | None:
        """Return the groups that storage must send, or None for all. `limit` includes the offset."""
        has_limit = self._has_limit and not self.is_distinct
        if not self.keys or (self.having is None and not has_limit):
            counts_values = any(each.function == "count_distinct" for each in self.aggregates.values())
            return WantedGroups() if counts_values else None
        wanted = WantedGroups(self.having)
        if has_limit:
            # The keys break ties. Outputs come last only so that storage notices their errors.
            last = [*map(ColumnName, self.keys), *filter(laziness.may_fail, self.outputs)]
            wanted = WantedGroups(self.having, (*self.order, *((each, False) for each in last)), limit)
        indexes = {name: ColumnName(str(at)) for at, name in enumerate(self._inputs)}
        return wanted.converted(lambda term: with_columns(term, lambda column: indexes[column.name]))

    def finish(self, values: ParamValues, offset: int, limit: int | None, outcome: ReadOutcome) -> Answer:
        """Build the result of a read."""
        if isinstance(outcome, Resent):
            return outcome.answer()
        block = outcome.block if self._selection and type(outcome) is GroupsPage else None
        if type(block) is LocalGroups and (rows := block.finished()) is not None:
            return Answer(outcome.position, outcome.latest, self._page(block.shape, rows, offset, limit))
        if type(outcome) is GroupsPage:
            columns = self.apply(values, offset, limit, merged_groups(outcome))
        else:
            n_bytes = sum([each.block.partials.n_bytes for each in outcome.groups])
            with POOL.finishing(2 * n_bytes) if n_bytes > SMALL_BYTES else nullcontext():
                columns = self.apply(values, offset, limit, merged_groups(outcome))
        return Answer.of(outcome.position, self.names, columns, outcome.latest)

    def _page(self, shape: Shape, rows: list[Values], offset: int, limit: int | None) -> ResultPage:
        """Like `apply`, for the groups of a few rows."""
        assert self._selection is not None
        outputs, order = self._selection
        if order or offset or limit is not None:
            rows = sorted_rows(rows, [*order, *((at, False) for at in range(len(self.keys)))], limit, offset)
        if rows and outputs != list(range(len(rows[0]))):
            columns = list(zip(*rows, strict=True))
            rows = list(zip(*map(columns.__getitem__, outputs), strict=True))
        if (shapes := self._shapes) is None or shapes[0] is not shape:
            kinds = [each.type for each in shape.group_by]
            kinds += [
                aggregate_type(x.function, None if x.term is None else x.term.type) for x in shape.aggregates
            ]
            pairs = zip(self.names, outputs, strict=True)
            projections = tuple(Projection(name, ColumnRef(at, kinds[at])) for name, at in pairs)
            shapes = self._shapes = shape, Shape(Kind.READ, 0, 0, projections=projections)
        return ResultPage((), TupleBlock(shapes[1], rows), 0, len(rows))

    def apply(
        self, values: ParamValues, offset: int, limit: int | None, columns: Sequence[Column]
    ) -> Sequence[Column]:
        """Return the output columns, given the keys and aggregates."""
        rows = None
        if self._evaluates:
            rows = RowEvaluator(self._inputs, columns, _CLAUSE, values, self._bound).where(self.having)
            columns = rows.columns
        ties = columns[: len(self.keys)]
        n_wanted = None if limit is None or self.is_distinct else offset + limit
        if self._has_late_outputs:
            keys = self._order_by(columns, rows, n_wanted)
            page = sort_and_slice(columns, keys + [(x, False) for x in ties], limit, offset, len(keys))
            rows = RowEvaluator(self._inputs, page, _CLAUSE, values, self._bound)
            return list(map(rows.compute, self.outputs))
        if rows is None:
            outputs = [columns[at] for at in self._sources if at is not None]
        else:
            outputs = list(map(rows.compute, self.outputs))
        keys = self._order_by([*columns, *outputs], rows, n_wanted) if self.order else []
        if self.is_distinct and len(columns[0]) > 1:
            compared = map(from_column, map(spellings.canonical_column, outputs))
            words = [word for each in compared for word in sort_keys(each, is_descending=False)]
            first = np.unique(np.stack(words, axis=1), axis=0, return_index=True)[1]
            ties = outputs = [take(column, first) for column in outputs]
            keys = [(take(column, first), is_descending) for column, is_descending in keys]
        if not (self.order or offset or limit is not None):
            return outputs
        return sort_and_slice(outputs, keys + [(x, False) for x in ties], limit, offset, len(keys))

    def _order_by(
        self, sources: Sequence[Column], rows: RowEvaluator | None, n_wanted: int | None
    ) -> list[tuple[Column, bool]]:
        """Return the columns of `order`, without the tests for NULL that no row satisfies."""
        keys: list[tuple[Column, bool]] = []
        for term, is_descending, source, is_null_test in self._sort_keys:
            if source is None:
                assert rows is not None
                keys.append((sort_column(term, keys, rows, n_wanted), is_descending))
            elif not is_null_test:
                keys.append((sources[source], is_descending))
            elif (valid := sources[source].valid) is not None:
                keys.append((Column(DataType.BOOL, ~valid), is_descending))
        return keys


def _draws(term: Expr) -> bool:
    return (isinstance(term, Call) and term.op in DRAWS) or any(map(_draws, term.children()))


def _depends_on(term: Expr, known: set[str]) -> bool:
    if repr(term) in known:
        return True
    is_input = isinstance(term, ColumnName) or is_aggregate(term)
    return not is_input and all(_depends_on(child, known) for child in term.children())
