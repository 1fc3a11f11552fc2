"""Build the requests with which a serializable transaction fetches and writes the rows of one table.

The caller is `Overlay`, which buffers the transaction's writes in the client. Rows are tuples of *physical*
values, as the engine stores them: for example, a date is a number of days.
"""

import math
from collections.abc import Callable, Collection, Hashable, Iterable, Mapping, Sequence
from functools import cached_property
from itertools import chain, groupby, product, repeat
from operator import itemgetter
from typing import Any, cast

from msgspec.structs import replace

from crescando.catalog.constraints import Check, ForeignKey, Key, Unique
from crescando.client.execution.dispatcher import Dispatcher
from crescando.client.execution.inserts import place_rows
from crescando.client.execution.local_rows import hashable
from crescando.client.integrity.checks import BoundCheck, row_condition
from crescando.client.integrity.keys import ComputedKey
from crescando.client.memory.row_memory import claim_rows
from crescando.client.transactions.atomic.infallible import fixed_columns
from crescando.common.scopes import merged
from crescando.compute.expressions.constants import as_value
from crescando.compute.expressions.row_hash import hash_each, hash_rows
from crescando.compute.statement.partition import (
    carries_positions,
    position_function,
    position_of,
    with_positions,
)
from crescando.compute.statement.ranges import (
    key_constant,
    key_ranges,
    merge_neighbours,
    number_of,
    ranges_of_positions,
    union,
)
from crescando.compute.statement.shape import (
    Apply,
    Column,
    ColumnRef,
    Kind,
    Parameter,
    Projection,
    Row,
    Shape,
    Term,
    column_of,
)
from crescando.expressions.binder.key_ranges import RangeResolver
from crescando.expressions.parameters import literal_type
from crescando.roles.protocol.requests import Request
from crescando.schema import DataType, TableSchema
from crescando.sql.tree import LockStrength
from crescando.types import FULL_RING, KeyRange

Name = tuple[int, tuple[int, ...], tuple[Any, ...]]
"""The name of a lock: the ids of a table and of the columns of a unique key, and their values."""

Values = tuple[Any, ...]
"""A row in schema order, a key, or the parameters of a statement."""

Predicate = tuple[Term | None, Values]
"""A WHERE clause and its parameters."""

Parts = tuple[int, ...] | ComputedKey
"""A `Key` in one layout: the positions of its columns, or its computation."""

FEW = 16
"""Above this many key lookups or writes on a table, `Overlay` combines them into bulk requests."""

WRITTEN_KEYS_MAX = 128
"""A write that lists up to this many keys looks them up, instead of testing all of the transaction's rows."""

_KEY_CACHE_MAX = 256


class TableLayout:
    """Column indices and request builders for one schema version, shared by a session's transactions."""

    def __init__(self, schema: TableSchema) -> None:
        self.schema, self.shared_id = schema, schema.shared_id
        self.ids = tuple(column.id for column in schema.columns)
        self._names = schema.column_names
        self.types = tuple(column.type for column in schema.columns)
        self.indices = {column: index for index, column in enumerate(self.ids)}
        self.key_indices = [schema.column_names.index(name) for name in schema.declared_key]
        self.key_of = projector(self, self.key_indices)
        """Returns a row's primary key."""
        self.has_float_key = any(self.types[index].is_float for index in self.key_indices)
        self.identity = identity_columns(schema)
        self.placing_indices = frozenset(self.indices_of(schema.key_columns)).union(self.key_indices)
        """The columns that change only by deleting a row and inserting it again."""
        self._partition = schema.column_names.index(schema.partition_key) if schema.partition_key else 0
        self._constrained = frozenset(
            schema.column(name).id
            for names in (
                schema.key_columns,
                schema.global_key,
                *(x.columns for x in schema.enforced_beyond_key if not isinstance(x, Check)),
            )
            for name in names
        )
        self.refs = refs = list(map(ColumnRef, self.ids, self.types))
        self._key = [refs[index] for index in self.key_indices]
        self._all_columns = tuple(map(Projection, schema.column_names, refs))
        self._key_cache: dict[int, tuple[Shape, list[Parameter], Term | None, list[int]]] = {}
        self._by_key = self.shape(
            Kind.READ, conjunction(_tests("=", self._key)), projections=self._all_columns
        )
        self._by_keys = self.shape(
            Kind.READ, conjunction(_tests("in", self._key)), projections=self._all_columns
        )
        self._writing = {kind: self.shape(kind, columns=self.ids) for kind in (Kind.INSERT, Kind.UPSERT)}
        self._last_named: tuple[Request | None, Any] = None, None
        self._resolver = RangeResolver(schema, self._by_key.where)
        self._shapes: dict[Hashable, Shape] = {}
        self.lookups: dict[Hashable, Any] = {}
        """The instances of `rounds.Lookup`."""
        self.row_statements: dict[Hashable, Any] = {}
        """The plans of `row_statements`, by the identity of their shapes."""
        self._lock_namers: dict[Key, Callable[[Values], Name]] = {}
        self.checks = [BoundCheck(each, schema) for each in schema.enforced_beyond_key if row_condition(each)]
        self._computed = {
            x: ComputedKey(x, schema)
            for x in schema.enforced_beyond_key
            if isinstance(x, Unique) and x.key is x
        }

    def shape(self, kind: Kind, where: Term | None = None, **clauses: Any) -> Shape:
        """Return a shape that is valid for this version of the table only."""
        return Shape(kind, self.schema.id, self.schema.version, where, names=-1, **clauses)

    @cached_property
    def nothing(self) -> Request:
        """A read that matches no row, and fails unless this is the current version of the table."""
        shape = self.shared_shape(Kind.READ, Parameter(0, DataType.BOOL), projections=self._all_columns[:1])
        return Request(shape, (False,), (KeyRange(0, 0),), schema=self.schema)

    def shared_shape(self, kind: Kind, where: Term | None, **clauses: Any) -> Shape:
        """Like `shape`, but return the same object again, by which its encoding and its check are cached."""
        key = kind, where, *clauses.items()
        if (shape := self._shapes.get(key)) is None:
            if len(self._shapes) >= _KEY_CACHE_MAX:
                self._shapes.clear()
            shape = self._shapes[key] = self.shape(kind, where, **clauses)
        return shape

    def indices_of(self, names: Iterable[str]) -> tuple[int, ...]:
        """Return the positions of columns in a row."""
        return tuple(map(self._names.index, names))

    def parts_of(self, key: Key) -> Parts:
        """Return the form of a key that `projector` and `among` take."""
        return self._computed[key] if isinstance(key, Unique) else self.indices_of(key)

    def changes_keys(self, shape: Shape) -> bool:
        """Return whether an update or delete may change a key, a unique value or a reference."""
        if shape.kind is Kind.DELETE:
            return bool(self.schema.referenced_by)
        return not self._constrained.isdisjoint([each.column for each in shape.assignments])

    def identity_of(self, row: Values) -> Values:
        """Return the values that name a row's lock."""
        return self.key_of(row) or hashable(row)

    @cached_property
    def unique_keys(self) -> dict[tuple[str, ...], Callable[[Values], Values]]:
        """The `projector` of each unique constraint that a foreign key could reference."""
        keys = [
            x.columns for x in self.schema.enforced_beyond_key if isinstance(x, Unique) and x.is_on_columns
        ]
        return {each: projector(self, self.indices_of(each)) for each in keys}

    @cached_property
    def other_keys(self) -> list[Key]:
        """The enforced unique keys other than the primary key."""
        return [each.key for each in self.schema.enforced_beyond_key if isinstance(each, Unique)]

    @cached_property
    def foreign_keys(self) -> list[ForeignKey]:
        """The enforced foreign keys."""
        return [each for each in self.schema.enforced_beyond_key if isinstance(each, ForeignKey)]

    @cached_property
    def required(self) -> frozenset[int]:
        """The ids of the columns that cannot be NULL."""
        return frozenset(each.id for each in self.schema.columns if not each.nullable)

    @cached_property
    def _unique_values(self) -> Callable[[Values], Values]:
        return projector(self, [*self.key_indices, *self.indices_of(chain.from_iterable(self.unique_keys))])

    def strength_of(self, before: Values | None, after: Values | None) -> LockStrength:
        """Return the lock that a change needs. It stops FOR KEY SHARE if it removes a unique value."""
        if after is None or (before and self._unique_values(before) != self._unique_values(after)):
            return LockStrength.UPDATE
        return LockStrength.NO_KEY_UPDATE

    def lock_namer(self, columns: Key) -> Callable[[Values], Name]:
        """Return the function that names the lock on values. A foreign key may list columns in any order."""
        if isinstance(columns, Unique):
            table, number = self.shared_id, (-1 - self.schema.enforced_beyond_key.index(columns),)
            return lambda values: (table, number, values)
        if (namer := self._lock_namers.get(columns)) is None:
            table, ids = self.shared_id, [self.ids[index] for index in self.indices_of(columns)]
            ordered = tuple(sorted(ids))
            order = itemgetter(*map(ids.index, ordered)) if ids != sorted(ids) else None
            namer = self._lock_namers[columns] = lambda x: (table, ordered, order(x) if order else x)
        return namer

    def lock_names(self, columns: Key, values: Iterable[Values]) -> list[Name]:
        """Return the names of the locks on some values."""
        return list(map(self.lock_namer(columns), values))

    def named_keys(self, request: Request) -> tuple[list[Values] | None, Term | None]:
        """Return the primary keys that a request names, and the rest of its predicate.

        Unless ``=`` or ``IN`` limits it to few keys, return None and the whole predicate.
        """
        last = self._last_named  # A statement asks several times in a row.
        if last[0] is not request:
            n_keys_max = FEW if request.shape.kind is Kind.READ else WRITTEN_KEYS_MAX
            last = self._last_named = request, self.listed_keys(request, n_keys_max)
        named: tuple[list[Values] | None, Term | None] = last[1]
        return named

    def key_parameters(self, shape: Shape) -> tuple[list[Parameter], Term | None, list[int]]:
        """Return the result of `_split`, and the parameters' indices if they are one key as it is stored."""
        found = self._key_cache.get(id(shape))
        if found is None:
            if len(self._key_cache) >= _KEY_CACHE_MAX:
                self._key_cache.clear()
            constants, rest = self._split(shape.where)
            is_plain = all(map(_is_key_value, self._key, constants))
            found = shape, constants, rest, [each.index for each in constants if is_plain]
            self._key_cache[id(shape)] = found
        return found[1:]

    def listed_keys(self, request: Request, n_keys_max: int) -> tuple[list[Values] | None, Term | None]:
        """Like `named_keys`, for up to `n_keys_max` keys."""
        shape, values = request.shape, request.parameters
        constants, rest, plain = self.key_parameters(shape)
        if plain and None not in (key := tuple(map(values.__getitem__, plain))):
            return [key], rest
        lists = [values[each.index] if each.many else (values[each.index],) for each in constants]
        if not lists or math.prod(map(len, lists)) > n_keys_max or any(None in each for each in lists):
            return None, shape.where
        for index, (column, parameter) in enumerate(zip(self._key, constants, strict=True)):
            lists[index] = _key_values(column.type, parameter.type, lists[index])
        return list(dict.fromkeys(product(*lists))), rest

    def allowed_values(self, request: Request) -> dict[int, Sequence[Any]]:
        """Return, by index, the values to which ``=`` or ``IN`` limits some columns in a predicate."""
        equal, pending = dict[int, Sequence[Any]](), [request.shape.where]
        while pending:
            match pending.pop():
                case Apply(op="and", args=args):
                    pending += args
                case Apply(op="=", args=(ColumnRef() as left, Parameter() as x)) if _is_key_value(left, x):
                    equal[self.indices[left.column]] = (request.parameters[x.index],)
                case Apply(op="in", args=(ColumnRef() as left, Parameter() as x)) if _has_key_type(left, x):
                    equal.setdefault(self.indices[left.column], request.parameters[x.index])
        return equal

    def _split(self, where: Term | None) -> tuple[list[Parameter], Term | None]:
        """Split a predicate into one parameter per key column (none unless all have one) and the rest."""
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
        is_full_key = len(constants) == len(self._key)
        return [constants[column] for column in self._key] if is_full_key else [], conjunction(rest)

    def key_predicate(self, keys: Collection[Values], seed: int) -> Predicate:
        """Return a predicate that selects these distinct keys; see `among`."""
        where, parameters = self.among(self.key_indices, list(zip(*keys, strict=True)), seed)
        return self._by_keys.where if len(parameters) == len(self._key) else where, parameters

    def among(self, indices: Sequence[int] | ComputedKey, columns: Sequence[Values], seed: int) -> Predicate:
        """Return a predicate that selects distinct combinations of values, given as one tuple per column.

        One IN list per column matches every combination of their values. There is no IN for rows, so the
        unwanted combinations are excluded by a hash; a random `seed` makes collisions improbable.
        """
        if isinstance(indices, ComputedKey):
            return indices.among(columns, seed)
        refs = [self.refs[index] for index in indices]
        lists = tuple(tuple(dict.fromkeys(each)) for each in columns) if len(refs) > 1 else tuple(columns)
        if math.prod(map(len, lists)) == len(columns[0]):
            return conjunction(_tests("in", refs)), lists
        values = [as_value(list(each), literal_type(x.type)) for each, x in zip(columns, refs, strict=True)]
        hashes = hash_rows([as_value([seed], DataType.INT64), *values]).data.tolist()
        hashed = Apply("hash_row", (Parameter(len(lists), DataType.INT64), *refs), DataType.INT64)
        exact = condition("in", hashed, Parameter(len(lists) + 1, DataType.INT64, True))
        return conjunction((*_tests("in", refs), exact)), (*lists, seed, tuple(hashes))

    def among_rows(self, rows: Sequence[Values], seed: int, names: Sequence[str] = ()) -> tuple[Term, Values]:
        """Like `among`, for rows that may have NULLs. They consist of the columns `names`, or else of all."""
        refs = [self.refs[index] for index in self.indices_of(names)] or self.refs
        hashed = Apply("hash_row", (Parameter(0, DataType.INT64), *refs), DataType.INT64)
        where = condition("in", hashed, Parameter(1, DataType.INT64, True))
        parameters = seed, tuple(dict.fromkeys(hash_each(seed, rows)))
        # A list of values lets the store skip most rows without hashing them.
        for ref, values in zip(refs, zip(*rows, strict=True), strict=True):
            if ref.type.is_integer and None not in values:
                listed = condition("in", ref, Parameter(2, literal_type(ref.type), True))
                return condition("and", listed, where), (*parameters, tuple(dict.fromkeys(values)))
        return where, parameters

    def between(self, index: int, low: int, high: int) -> Predicate:
        """Return a predicate for a range of an integer column, which storage tests faster than a list."""
        column = self.refs[index]
        first, last = (Parameter(at, literal_type(column.type)) for at in range(2))
        return conjunction([condition(">=", column, first), condition("<=", column, last)]), (low, high)

    def equal(self, indices: Sequence[int]) -> Term | None:
        """Return the predicate that compares some columns with as many parameters."""
        return conjunction(_tests("=", [self.refs[index] for index in indices]))

    def read_key(self, key: Values) -> Request:
        """Return a request that reads one row by key."""
        return Request(self._by_key, key, self._resolver.ranges_of(key), schema=self.schema)

    def read(self, where: Term | None, parameters: Values) -> Request:
        """Return a request that reads all columns of the matching rows."""
        # Reusing the shape also reuses its encoding and its check.
        shape = self._by_keys
        if where is not shape.where:
            shape = self.shape(Kind.READ, where, projections=self._all_columns)
        return Request(shape, parameters, key_ranges(self.schema, where, parameters), schema=self.schema)

    def whole_rows(self, where: Term | None) -> Shape:
        """Return the shared shape that reads all columns of the matching rows."""
        return self.shared_shape(Kind.READ, where, projections=self._all_columns)

    def names_one_row(self, request: Request) -> bool:
        """Return whether a predicate fixes the primary key or another unique key."""
        if (keys := self.named_keys(request)[0]) is not None:
            return len(keys) == 1
        fixed = fixed_columns(request.shape.where)
        return any(
            isinstance(each, Unique)
            and each.is_on_columns
            and not each.is_deferrable
            and fixed.issuperset(self.ids[x] for x in self.indices_of(each.columns))
            for each in self.schema.established
        )

    def noop_write(self) -> Request:
        """Return a write that changes nothing, for the commit of a read-only transaction."""
        never = self.shape(Kind.DELETE, Parameter(0, DataType.BOOL))
        return Request(never, (False,), (KeyRange(0, 0),), schema=self.schema)

    def inserted_rows(self, request: Request) -> list[Values]:
        """Return the rows of an insert or upsert, with NULL in omitted columns."""
        values = request.parameters
        if type(values) is not Row:
            claim_rows(len(values[0]), len(self.ids))
        lists = zip(values.values) if type(values) is Row else map(Column.to_list, values)
        columns = dict(zip(request.shape.columns, lists, strict=False))
        return list(zip(*[columns.get(column, repeat(None)) for column in self.ids], strict=False))

    def write(self, kind: Kind, rows: Sequence[Values]) -> Request:
        """Return a request that inserts or upserts complete rows."""
        schema, shape = self.schema, self._writing[kind]
        if len(rows) == 1 and not carries_positions(schema):
            value = rows[0][self._partition]
            position = position_of(schema, None) if value is None else self._position(value)
            return Request(
                shape, cast("Any", Row(self.types, rows[0])), (KeyRange(position, position),), schema=schema
            )
        columns = tuple(map(column_of, self.types, zip(*rows, strict=True)))
        positions = place_rows(schema, schema.column_names, columns)
        sent = with_positions(schema, columns, positions)
        return Request(shape, sent, ranges_of_positions(positions), schema=schema)

    def replace(self, rows: Mapping[Values, Values | None], seed: int) -> list[Request]:
        """Return the requests that give keys these rows, where None deletes one."""
        deleted, kept = [key for key, row in rows.items() if row is None], list(filter(None, rows.values()))
        kind = Kind.UPSERT
        if self.schema.global_key:  # Storage cannot upsert, since the old row may be in another partition.
            deleted, kind = list(rows), Kind.INSERT
        writes = [self._delete_keys(deleted, seed)] if deleted else []
        return writes + ([self.write(kind, kept)] if kept else [])

    def _delete_keys(self, keys: Sequence[Values], seed: int) -> Request:
        schema = self.schema
        if len(self._key) > 1 or len(keys) > FEW or schema.global_key or carries_positions(schema):
            return self.delete(*self.key_predicate(keys, seed))
        values = tuple([value for (value,) in keys])
        ranges = merged([KeyRange(each, each) for each in map(self._position, values)])
        return Request(self._deleting, (values,), ranges, schema=schema)

    @cached_property
    def _deleting(self) -> Shape:
        return self.shared_shape(Kind.DELETE, self._by_keys.where)

    @cached_property
    def _position(self) -> Callable[[Any], int]:
        return position_function(self.schema)

    def delete(self, where: Term | None, parameters: Values) -> Request:
        """Return a request that deletes the matching rows."""
        schema = self.schema
        # If only clients can compute ring positions, as with a partitioner plug-in, a write goes to all
        # ranges.
        ranges = (FULL_RING,) if carries_positions(schema) else key_ranges(schema, where, parameters)
        return Request(self.shared_shape(Kind.DELETE, where), parameters, ranges, schema=schema)


def layout_of(dispatcher: Dispatcher, schema: TableSchema) -> TableLayout:
    """Return the session's layout of a table."""
    layout: TableLayout | None = dispatcher.statements.get(("layout", id(schema)))
    if layout is None:
        dispatcher.cache(("layout", id(schema)), layout := TableLayout(schema))
    return layout


def identity_columns(schema: TableSchema) -> tuple[str, ...]:
    """Return the columns that identify a row for its lock: the primary key, or else all."""
    return schema.declared_key or schema.column_names


def lock_order(identity: Values) -> list[tuple[bool, Any]]:
    """Return the sort key of the order in which a statement locks rows."""
    return [(each is None, each) for each in identity]


def _is_key_value(column: ColumnRef, parameter: Parameter) -> bool:
    """Return whether a parameter is one value that can be looked up without a conversion."""
    return not parameter.many and _has_key_type(column, parameter)


def _has_key_type(column: ColumnRef, parameter: Parameter) -> bool:
    is_same = parameter.type is column.type or (parameter.type.is_integer and column.type.is_integer)
    return is_same and not column.type.is_float


def _key_values(kind: DataType, given: DataType, constants: Sequence[Any]) -> Sequence[Any]:
    """Return those of some constants that a key column can have, as `hashable` physical values."""
    is_same = given is kind
    if not is_same and kind.is_integer and given.is_integer and constants:
        is_same = None not in (key_constant(kind, min(constants)), key_constant(kind, max(constants)))
    if not is_same:
        converted = (key_constant(kind, number_of(given, each)) for each in constants)
        constants = [each for each in converted if each is not None]
    return hashable(constants) if kind.is_float else constants


def _tests(op: str, columns: Sequence[ColumnRef]) -> list[Term]:
    """Compare each column with the parameter at its index."""
    return [condition(op, x, Parameter(at, literal_type(x.type), op == "in")) for at, x in enumerate(columns)]


def projector(layout: TableLayout, indices: Sequence[int] | ComputedKey) -> Callable[[Values], Values]:
    """Return the function that extracts some columns of a row as a dict key."""
    if isinstance(indices, ComputedKey):
        return indices.of_row
    if any(layout.types[index].is_float for index in indices):
        return lambda row: hashable(map(row.__getitem__, indices))
    if len(indices) > 1:
        return itemgetter(*indices)
    return itemgetter(slice(indices[0], indices[0] + 1) if indices else slice(0))


def inputs_of(parts: Parts) -> tuple[int, ...]:
    """Return the positions of the columns that a key depends on."""
    return parts.indices if isinstance(parts, ComputedKey) else parts


def excluding(request: Request, others: Iterable[Predicate]) -> Predicate:
    """Return a request's predicate, restricted to the rows that match none of `others`.

    `Overlay` uses this to skip stored rows that it holds locally. ``FALSE AND <error>`` is FALSE, so an
    excluded row cannot make the read fail.
    """
    terms, parameters = [request.shape.where], request.parameters
    for where, more in others:
        assert where is not None
        terms.append(condition("not", condition("is_true", shifted(where, len(parameters)))))
        parameters += more
    conjuncts = (x.args if isinstance(x, Apply) and x.op == "and" else (x,) for x in terms if x is not None)
    return conjunction(chain.from_iterable(conjuncts)), parameters


def shifted(term: Term, offset: int) -> Term:
    """Return a term whose parameters follow `offset` others."""
    if isinstance(term, Apply):
        return Apply(term.op, tuple(shifted(each, offset) for each in term.args), term.type)
    return Parameter(term.index + offset, term.type, term.many) if isinstance(term, Parameter) else term


def condition(op: str, *args: Term) -> Term:
    """Return a Boolean expression."""
    return Apply(op, args, DataType.BOOL)


def conjunction(terms: Iterable[Term]) -> Term | None:
    """Return the AND of some terms, or None if there are none."""
    args = tuple(terms)
    return condition("and", *args) if len(args) > 1 else args[0] if args else None


def coalesced(log: list[Request]) -> list[Request]:
    """Merge consecutive inserts of the same columns, and drop RETURNING, which the client has evaluated."""
    writes: list[Request] = []
    for (_, columns), group in groupby(log, lambda each: (each.shape.kind, each.shape.columns)):
        run = list(group)
        if columns and len(run) > 1:
            parts: list[Any] = []
            for kind, same_type in groupby([each.parameters for each in run], type):
                rows = list(same_type)
                parts += [Row.join(rows)] if kind is Row else rows
            ranges = merge_neighbours(union(tuple(chain.from_iterable(each.ranges for each in run)), ()))
            run = [
                replace(run[0], parameters=tuple(map(Column.join, zip(*parts, strict=True))), ranges=ranges)
            ]
        writes += run
    return [
        replace(x, shape=replace(x.shape, returning=(), names=-1)) if x.shape.returning else x for x in writes
    ]
