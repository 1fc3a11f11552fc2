"""Plans the reads of a shared join for one choice of the fact (its large table), and the client's work.

Each other table, a dimension, is linked by equalities to the tables before it and has its own read. Storage
filters and aggregates the fact, with lists of the dimensions' keys where `JoinLayout.access` finds that
cheaper. The client evaluates whatever involves a dimension's columns.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from typing import Any, NamedTuple

import msgspec

from crescando.client.binder.bind import Binder
from crescando.client.binder.sizes import checked_size
from crescando.client.binder.template import AggregateCall, Template
from crescando.client.execution.clauses import BoundTerms
from crescando.client.execution.dispatcher import Dispatcher
from crescando.client.expressions.expression import (
    Call,
    ColumnName,
    Expr,
    Literal,
    Placeholder,
    connect,
    identity_of,
)
from crescando.client.expressions.parameters import placeholders
from crescando.engine.statement.ranges import key_ranges
from crescando.engine.statement.shape import Apply, Kind
from crescando.protocol.requests import Request
from crescando.query.joins.dimension import Dimension
from crescando.query.joins.query import (
    JoinQuery,
    JoinTable,
    UnshareableError,
    columns_of,
    split_name,
    tables_of,
    unnumbered,
    with_columns,
)
from crescando.query.plans import Binding, ParamValues
from crescando.query.select import GroupClauses
from crescando.schema import ColumnDef, DataType, TableSchema
from crescando.types import FULL_RING

DIMENSION_ROWS_MAX = 1 << 17
"""Rows that a dimension may have after its filter; with more, the query runs in DuckDB."""

KEY_COLUMNS_MAX = 3
"""Columns in a join key, whose codes must combine into one int64. Further equalities are not keys."""

FEW_KEYS = 512
"""A list of at most this many keys is always sent with the fact's read."""

ROW_COUNT = AggregateCall("count", None)

_LIMIT = Placeholder("\0limit")


@dataclass(eq=False)
class DimensionLink:
    """A dimension, and the equalities that join it to the tables before it."""

    table: JoinTable
    probes: list[Expr]
    """The other side of each equality."""
    keys: list[Expr]
    types: list[DataType]
    """The types of `probes`."""
    filters: list[Expr]
    names: list[str] = field(default_factory=list)
    """The columns that the client needs."""
    pushable: list[int] = field(default_factory=list)
    """The equalities whose keys can filter the fact."""
    is_large: bool = False
    """Whether only its filter makes the table small."""
    unfiltered_size: float = 0
    """The number of groups or rows in the last fact read that these keys did not filter."""

    @property
    def is_negated(self) -> bool:
        """Whether the join keeps the rows without a match."""
        return self.table.kind in ("anti", "not in")

    def test(self, key: Expr) -> Expr:
        """Return the condition on a key of the fact, with an empty list."""
        if self.table.kind == "anti":
            return ~key.isin(()) | key.is_null()
        return ~key.isin(()) if self.is_negated else key.isin(())

    def is_filter(self, dimension: Dimension) -> bool:
        """Return whether the list of keys does all the work of this join."""
        # An empty list would keep NULL, although the subquery may have rows that the key's type cannot hold.
        if self.table.kind == "not in" and (dimension.has_null_key or not dimension.keys[0].values):
            return False
        is_single = dimension.is_unique or self.table.kind != "inner"
        return is_single and not self.names and len(self.keys) == len(self.pushable) == 1


class FactAccess(NamedTuple):
    """How the fact is read."""

    pushed: tuple[bool, ...]
    """For each link, whether its keys filter the read."""
    probed: tuple[bool, ...]
    """For each link, whether the read returns the key and the client performs the join."""
    is_sorted: bool
    """Whether the read returns the first rows in `JoinLayout.order`."""


class JoinLayout:
    """The reads and client-side expressions of a join with `fact` as its large table.

    The constructor raises `UnshareableError` unless equalities connect every table to `fact`.

    Attributes
    ----------
    columns : dict of Expr
        The expressions on the fact that its reads return, by their names in the client (``#0``, ``#1``, ...).
    aggregates : dict of AggregateCall
        Those that storage computes, by name; the first counts rows.
    order : list of (str, bool)
        The leading sort keys of an ungrouped query that storage can apply.
    """

    def __init__(self, dispatcher: Dispatcher, query: JoinQuery, fact: JoinTable) -> None:
        self._dispatcher, self.query, self.fact = dispatcher, query, fact
        self._names: dict[str, str] = {}
        self.names = tuple(name for name, _ in query.items)
        self.bound: BoundTerms = {}
        self.columns: dict[str, Expr] = {}
        conditions = list(query.conditions)
        self.links = _links(query, fact, conditions)
        self.filters = [each for each in conditions if self._is_on_fact(each)]
        self.residuals = [self._split(each) for each in conditions if not self._is_on_fact(each)]
        self.groups = GroupClauses(query) if query.is_grouped or query.is_distinct else None
        self.aggregates: dict[str, AggregateCall] = {}
        self.order: list[tuple[str, bool]] = []
        terms = self._plan_rows() if self.groups is None else self._plan_groups(self.groups)
        self._needed = list(self.columns)
        for link in self.links:
            if link.table.kind != "left":
                link.pushable = [n for n, each in enumerate(link.probes) if self._is_on_fact(each)]
            link.probes = list(map(self._split, link.probes))
            is_selective = link.filters or link.is_negated
            if self.groups is None and is_selective and (not self.filters or self.can_limit):
                link.unfiltered_size = float("inf")
        terms += self.residuals + [each for link in self.links for each in link.probes]
        used = [
            name for name in dict.fromkeys(x for term in terms for x in columns_of(term)) if name[0] != "#"
        ]
        for link in self.links:
            link.names = [name for name in used if split_name(name)[0] == link.table.number]
        self._dimension_reads: dict[tuple[DimensionLink, bool], Binding] = {}
        self._reads: dict[FactAccess, tuple[Binding, list[str]]] = {}

    def _is_on_fact(self, term: Expr) -> bool:
        return tables_of(term) <= {self.fact.number}

    def _fact_column(self, term: Expr) -> ColumnName:
        name = self._names.setdefault(identity_of(term), f"#{len(self._names)}")
        self.columns[name] = unnumbered(term)
        return ColumnName(name)

    def _split(self, term: Expr) -> Expr:
        """Return the client's version of an expression; storage computes it only if it reads just the fact.

        Subexpressions are not pushed down, because their types depend on the rest.
        """
        if tables_of(term) == {self.fact.number}:
            return self._fact_column(term)
        return with_columns(term, lambda each: self._fact_column(each) if self._is_on_fact(each) else each)

    def _plan_groups(self, groups: GroupClauses) -> list[Expr]:
        """Assign aggregates of the fact to storage and the others to the client; return its terms."""
        if not all(map(tables_of, groups.keys.values())):
            raise UnshareableError
        self.keys = list(map(self._split, groups.keys.values()))
        self.aggregates[""], self.arguments = ROW_COUNT, {}
        for name, each in groups.aggregates.items():
            if each.term is not None and self._is_on_fact(each.term):
                self.aggregates[name] = AggregateCall(each.function, unnumbered(each.term))
            elif each.term is not None:
                self.arguments[name] = self._split(each.term)
        if groups.order and self._is_paged:
            groups.order += [(each, False) for each in groups.outputs]
        return [*self.keys, *self.arguments.values()]

    def _plan_rows(self) -> list[Expr]:
        """Find the leading sort keys that storage can apply; return the client's terms."""
        query = self.query
        self.outputs = [self._split(term) for _, term in query.items]
        keys = [key for each in query.order_by for key in each.sort_keys(each.term)]
        self.sort_keys = [(self._split(term), is_descending) for term, is_descending in keys]
        if keys and self._is_paged:
            self.sort_keys += [(each, False) for each in self.outputs]
        for term, is_descending in self.sort_keys:
            if not isinstance(term, ColumnName) or term.name not in self.columns:
                break
            if term.name not in dict(self.order):
                self.order.append((term.name, is_descending))
        self.is_order_complete = {identity_of(x) for x, _ in self.sort_keys} <= {
            identity_of(ColumnName(name)) for name, _ in self.order
        }
        return [*self.outputs, *(term for term, _ in self.sort_keys)]

    @property
    def _is_paged(self) -> bool:
        """Whether the outputs break ties, as they do in DuckDB."""
        return self.query.has_limit or self.query.has_offset

    @property
    def can_limit(self) -> bool:
        """Whether the first rows of the result come from the first rows of the fact."""
        is_ordered = bool(self.order or not self.query.order_by)
        return self.groups is None and is_ordered and self.query.has_limit

    def dimension_request(self, link: DimensionLink, values: ParamValues) -> Request:
        """Return the read of a dimension: its keys, then `DimensionLink.names`."""
        key = link, link.is_large
        if key not in self._dimension_reads:
            terms = map(unnumbered, [*link.keys, *map(ColumnName, link.names)])
            outputs = tuple((f"c{n}", each) for n, each in enumerate(terms))
            # Storage sorts the rows of a read that has a limit, so a small table is read without one.
            limit = Literal(DIMENSION_ROWS_MAX + 1) if link.is_large else None
            template = Template(Kind.READ, _where(link.filters), outputs, limit=limit)
            self._dimension_reads[key] = binding(self._dispatcher, template, link.table.schema)
        return self._dimension_reads[key].request(values)

    def access(self, dimensions: Sequence[Dimension], *, may_push: bool, is_sorted: bool) -> FactAccess:
        """Choose how to read the fact. Keys are sent if few, or far fewer than an unfiltered read's rows."""
        pushed, probed = [], []
        for link, dimension in zip(self.links, dimensions, strict=True):
            n_keys = max([0, *(len(dimension.keys[n].values) for n in link.pushable)])
            pays = n_keys <= FEW_KEYS or 4 * n_keys < link.unfiltered_size
            is_valid = link.is_filter(dimension) if link.is_negated else bool(link.pushable)
            pushed.append(may_push and is_valid and pays)
            probed.append(not (pushed[-1] and link.is_filter(dimension)))
        return FactAccess(tuple(pushed), tuple(probed), is_sorted)

    def observe(self, access: FactAccess, size: float) -> None:
        """Record the number of groups or rows that a read of the fact has returned."""
        for link, is_pushed in zip(self.links, access.pushed, strict=True):
            if not is_pushed:
                link.unfiltered_size = size

    def covers(self, access: FactAccess, predicted: Sequence[Dimension], actual: Sequence[Dimension]) -> bool:
        """Return whether a read that was made for some dimensions also suits their current rows."""
        for n, (link, old, new) in enumerate(zip(self.links, predicted, actual, strict=True)):
            if new is old or not access.pushed[n]:
                continue
            for key in link.pushable:
                sent, needed = set(old.keys[key].values), set(new.keys[key].values)
                if not (needed <= sent if access.probed[n] else needed == sent and link.is_filter(new)):
                    return False
        return True

    def read(self, access: FactAccess) -> tuple[Binding, list[str]]:
        """Return the fact's read, and the names of its columns or grouping keys."""
        if (found := self._reads.get(access)) is not None:
            return found
        names, lists = list(self._needed), []
        for link, is_pushed, is_probed in zip(self.links, access.pushed, access.probed, strict=True):
            if is_probed:
                names += (x for probe in link.probes for x in columns_of(probe) if x in self.columns)
            if is_pushed:
                lists += [link.test(self.columns[next(columns_of(link.probes[n]))]) for n in link.pushable]
        names = list(dict.fromkeys(names))
        terms = tuple((f"c{n}", self.columns[name]) for n, name in enumerate(names))
        template = Template(Kind.READ, _where(self.filters, *lists))
        if self.groups is not None:
            aggregates = tuple((f"a{n}", each) for n, each in enumerate(self.aggregates.values()))
            template = replace(template, group_by=terms, aggregates=aggregates)
        else:
            order = tuple((names.index(name), is_descending) for name, is_descending in self.order)
            outputs = terms or (("c", Literal(0)),)
            template = replace(
                template, outputs=outputs, order=order if access.is_sorted else (), limit=_LIMIT
            )
        found = self._reads[access] = binding(self._dispatcher, template, self.fact.schema), names
        return found

    def request(
        self, access: FactAccess, dimensions: Sequence[Dimension], values: ParamValues, limit: int
    ) -> Request:
        """Return the fact's read for one statement."""
        values[_LIMIT.key] = limit
        request = self.read(access)[0].request(values)
        lists = [
            (dimension.keys[n].values, dimension.n_bytes)
            for link, dimension, is_pushed in zip(self.links, dimensions, access.pushed, strict=True)
            if is_pushed
            for n in link.pushable
        ]
        if not lists:
            return request
        # The keys are physical values already, so they bypass the binder and replace its empty lists.
        where: Any = request.shape.where
        assert isinstance(where, Apply)
        tests: Any = where.args[-len(lists) :] if where.op == "and" else (where,)
        parameters = list(request.parameters)
        for test, (keys, _) in zip(tests, lists, strict=True):
            parameters[_list_index(test)] = keys
        ranges, bytes_max = request.ranges, self._dispatcher.backend.request_bytes_max
        if ranges != (FULL_RING,):
            ranges = key_ranges(self.fact.schema, where, tuple(parameters))
        request = msgspec.structs.replace(request, parameters=tuple(parameters), ranges=ranges)
        return checked_size(request, bytes_max) if 2 * sum(n for _, n in lists) > bytes_max else request


def binding(dispatcher: Dispatcher, template: Template, schema: TableSchema) -> Binding:
    """Return a binding whose reads fail after any schema change, which may change what a name means."""
    bound = Binding(dispatcher, template, schema)
    bound.is_for_one_version = True
    return bound


def count_template(conditions: Sequence[Expr]) -> Template:
    """Return the read that counts a table's rows."""
    return Template(Kind.READ, _where(conditions), aggregates=(("n", ROW_COUNT),))


def _list_index(test: Any) -> int:
    """Return the number of the list parameter in a bound `DimensionLink.test`."""
    return int(test.args[1].index) if test.op == "in" else _list_index(test.args[0])


def _where(filters: Sequence[Expr], *lists: Expr) -> Expr | None:
    return connect("and", *map(unnumbered, filters), *lists) if filters or lists else None


def _links(query: JoinQuery, fact: JoinTable, conditions: list[Expr]) -> list[DimensionLink]:
    """Order the dimensions, and remove the conjuncts that their links absorb from `conditions`."""
    typed = [(f"{t.number}.{each.name}", each.type) for t in query.tables for each in t.schema.columns]
    schema = TableSchema("join", tuple(ColumnDef(*each, True, n) for n, each in enumerate(typed)), "")
    links: list[DimensionLink] = []
    joined = {fact.number}
    while len(joined) < len(query.tables):
        for table in (each for each in query.tables if each.number not in joined):
            link, rest = _link(
                table, conditions if table.kind == "inner" else table.conditions, joined, schema
            )
            if link.keys and (table.kind == "inner" or not rest):
                break
        else:
            raise UnshareableError
        if table.kind == "inner":
            conditions[:] = rest
        links.append(link)
        joined.add(table.number)
    return links


def _link(
    table: JoinTable, conditions: Sequence[Expr], joined: set[int], schema: TableSchema
) -> tuple[DimensionLink, list[Expr]]:
    """Return the link that some conjuncts make, and the other conjuncts."""
    link, rest, own = DimensionLink(table, [], [], [], []), [], {table.number}
    for each in conditions:
        if tables_of(each) == own or (not tables_of(each) and table.kind != "inner"):
            link.filters.append(each)
            continue
        is_equality = isinstance(each, Call) and each.op == "=" and not placeholders([each])
        if is_equality and len(link.keys) < (1 if table.kind == "not in" else KEY_COLUMNS_MAX):
            probe, key = sorted(each.children(), key=lambda side: tables_of(side) == own)
            if tables_of(key) == own and tables_of(probe) and tables_of(probe) <= joined:
                left, right = (Binder(schema, {}).projection(side).type for side in (probe, key))
                # A literal in an expression takes its type from both sides if one is a decimal.
                is_plain = not (probe.children() or key.children()) or not (
                    left.is_decimal or right.is_decimal
                )
                if is_plain and not left.is_float and (left is right or (left.is_exact and right.is_exact)):
                    link.probes.append(probe)
                    link.keys.append(key)
                    link.types.append(left)
                    continue
        rest.append(each)
    return link, rest
