"""A table's rows as tuples of physical values, and the requests that read and write them by key."""

from __future__ import annotations

import math
from collections.abc import Collection, Iterable, Iterator, Sequence
from itertools import chain, product, repeat
from typing import Any

from crescando.client.binder.key_ranges import Reach
from crescando.client.execution.inserts import place_rows
from crescando.client.expressions.parameters import literal_type
from crescando.engine.statement.partition import carries_positions, with_positions
from crescando.engine.statement.ranges import key_constant, key_ranges, number_of, ranges_of_positions
from crescando.engine.statement.shape import (
    Apply,
    Column,
    ColumnRef,
    Kind,
    Parameter,
    Projection,
    Row,
    Shape,
    Term,
)
from crescando.protocol.requests import Request
from crescando.schema import DataType, TableSchema
from crescando.types import FULL_RING, KeyRange

Values = tuple[Any, ...]
"""A row in schema order, a key, or the parameters of a statement."""

Predicate = tuple[Term | None, Values]
"""A WHERE clause and its parameters."""

FEW = 16
"""Up to this many lookups, writes or excluded predicates of a table are sent one by one."""

_POINTS_MAX = 256


class Layout:
    """What a session's transactions share about one version of a table."""

    def __init__(self, schema: TableSchema) -> None:
        self.schema = schema
        self.ids = tuple(column.id for column in schema.columns)
        self.types = tuple(column.type for column in schema.columns)
        self.places = {column: place for place, column in enumerate(self.ids)}
        self.key_places = [schema.column_names.index(name) for name in schema.primary_key]
        refs = list(map(ColumnRef, self.ids, self.types))
        self._key = [refs[place] for place in self.key_places]
        self._star = tuple(map(Projection, schema.column_names, refs))
        self._points: dict[int, tuple[Shape, list[Parameter], Term | None]] = {}
        self._by_key = self.shape(Kind.READ, self._on_key("="), projections=self._star)
        self._reach = Reach(schema, self._by_key.where)

    def shape(self, kind: Kind, where: Term | None = None, **clauses: Any) -> Shape:
        """Return a shape that is valid for this version of the table only."""
        return Shape(kind, self.schema.id, self.schema.version, where, names=-1, **clauses)

    def _on_key(self, op: str) -> Term | None:
        return _all(
            _test(op, column, Parameter(index, literal_type(column.type), op == "in"))
            for index, column in enumerate(self._key)
        )

    def key_of(self, row: Values) -> Values:
        """Return a row's primary key."""
        return hashable(map(row.__getitem__, self.key_places))

    def points(self, request: Request) -> tuple[list[Values] | None, Term | None]:
        """Return the few keys that a request can match, if it names them, and the rest of its predicate."""
        shape, values = request.shape, request.parameters
        found = self._points.get(id(shape))
        if found is None:
            if len(self._points) >= _POINTS_MAX:
                self._points.clear()
            found = self._points[id(shape)] = shape, *self._split(shape.where)
        _, constants, rest = found
        lists = [values[each.index] if each.many else (values[each.index],) for each in constants]
        if not lists or math.prod(map(len, lists)) > FEW or any(None in each for each in lists):
            return None, shape.where
        for place, (column, given) in enumerate(zip(self._key, constants, strict=True)):
            if given.type is not column.type:
                lists[place] = [key_constant(column.type, number_of(given.type, x)) for x in lists[place]]
        return [key for key in dict.fromkeys(map(hashable, product(*lists))) if None not in key], rest

    def _split(self, where: Term | None) -> tuple[list[Parameter], Term | None]:
        constants: dict[Term, Parameter] = {}
        rest, pending = [], [] if where is None else [where]
        while pending:
            match term := pending.pop():
                case Apply(op="and", args=args):
                    pending += args
                case Apply(op="=" | "in", args=(left, Parameter() as x)) if (
                    left in self._key and left not in constants
                ):
                    constants[left] = x
                case _:
                    rest.append(term)
        is_whole = len(constants) == len(self._key)
        return [constants[column] for column in self._key] if is_whole else [], _all(rest)

    def covering(self, keys: Collection[Values]) -> Predicate:
        """Return a predicate for some keys. It matches every combination of their columns' values."""
        return self._on_key("in"), tuple(tuple(dict.fromkeys(each)) for each in zip(*keys, strict=True))

    def read_key(self, key: Values) -> Request:
        """Return the read of one whole row."""
        return Request(self._by_key, key, self._reach.of_one(key), schema=self.schema)

    def read(self, where: Term | None, parameters: Values) -> Request:
        """Return a read of whole rows."""
        shape = self.shape(Kind.READ, where, projections=self._star)
        return Request(shape, parameters, key_ranges(self.schema, where, parameters), schema=self.schema)

    def no_write(self) -> Request:
        """Return a write that changes nothing."""
        never = self.shape(Kind.DELETE, Parameter(0, DataType.BOOL))
        return Request(never, (False,), (KeyRange(0, 0),), schema=self.schema)

    def supplied(self, request: Request) -> list[Values]:
        """Return the rows of an insert or upsert, with NULL in omitted columns."""
        given = request.parameters
        lists = zip(given.values) if type(given) is Row else map(Column.to_list, given)
        columns = dict(zip(request.shape.columns, lists, strict=False))
        return list(zip(*[columns.get(column, repeat(None)) for column in self.ids], strict=False))

    def write(self, kind: Kind, rows: Sequence[Values]) -> Request:
        """Return the insert or upsert of whole rows."""
        schema, columns = self.schema, Row.join([Row(self.types, row) for row in rows])
        positions = place_rows(schema, schema.column_names, columns)
        shape, sent = self.shape(kind, columns=self.ids), with_positions(schema, columns, positions)
        return Request(shape, sent, ranges_of_positions(positions), schema=schema)

    def deletes(self, keys: Collection[Values]) -> Iterator[Request]:
        """Yield deletes of exactly these keys, one per group that differs in a single column."""
        free = max(range(len(self._key)), key=lambda place: len({key[place] for key in keys}))
        groups: dict[Values, list[Values]] = {}
        for key in keys:
            groups.setdefault(key[:free] + key[free + 1 :], []).append(key)
        schema, shape = self.schema, self.shape(Kind.DELETE, self._on_key("in"))
        for where, lists in map(self.covering, groups.values()):
            # As for any write, a partitioner plug-in is not trusted to prune.
            ranges = (FULL_RING,) if carries_positions(schema) else key_ranges(schema, where, lists)
            yield Request(shape, lists, ranges, schema=schema)


def hashable(values: Iterable[Any]) -> Values:
    """Return values as a dictionary key. Tuples compare by identity first, so one NaN equals itself."""
    return tuple([each if each == each else math.nan for each in values])


def excluding(request: Request, others: Iterable[Predicate]) -> Predicate:
    """Return a request's predicate, restricted to the rows that match none of `others`.

    FALSE outranks an error in AND, so an excluded row cannot make the read fail.
    """
    terms, parameters = [request.shape.where], request.parameters
    for where, more in others:
        assert where is not None
        terms.append(_test("not", _test("is_true", _shifted(where, len(parameters)))))
        parameters += more
    conjuncts = (x.args if isinstance(x, Apply) and x.op == "and" else (x,) for x in terms if x is not None)
    return _all(chain.from_iterable(conjuncts)), parameters


def _shifted(term: Term, offset: int) -> Term:
    if isinstance(term, Apply):
        return Apply(term.op, tuple(_shifted(each, offset) for each in term.args), term.type)
    return Parameter(term.index + offset, term.type, term.many) if isinstance(term, Parameter) else term


def _test(op: str, *args: Term) -> Term:
    return Apply(op, args, DataType.BOOL)


def _all(terms: Iterable[Term]) -> Term | None:
    args = tuple(terms)
    return _test("and", *args) if len(args) > 1 else args[0] if args else None
