"""Turn the buffered changes of a table into columnar writes."""

from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import chain, islice, repeat
from typing import Any

import numpy as np
from msgspec.structs import replace

from crescando.client.data.intake import TypedRows, convert_rows
from crescando.client.execution.inserts import PART_BYTES, ROWS_MAX, load_requests
from crescando.client.execution.local_rows import hashable
from crescando.client.transactions.buffer.layout import TableLayout, Values, condition, conjunction, layout_of
from crescando.client.transactions.sender import Sender
from crescando.compute.expressions.row_hash import hash_rows
from crescando.compute.expressions.values import Value, from_column
from crescando.compute.statement.shape import (
    Apply,
    Assignment,
    Column,
    Kind,
    Parameter,
    Projection,
    Term,
    column_of,
)
from crescando.expressions.binder.sizes import bytes_of_all
from crescando.roles.protocol.requests import Request
from crescando.schema import ColumnDef, DataType, TableSchema
from crescando.types import FULL_RING
from crescando_postgres.mirror.changes import (
    UNCHANGED,
    Changes,
    KeyedChanges,
    KeylessChanges,
    RawRow,
    diverged,
)
from crescando_postgres.mirror.link import Link

Convert = Callable[[ColumnDef, list[Any]], object]
"""Converts raw values and None to a column in any form that `Table.insert` accepts."""

VALUE_BYTES = 16
"""What a value counts towards the size of a batch, in addition to its length."""


def size_of(row: RawRow) -> int:
    """Estimate the size of a row in a commit."""
    return sum(map(len, filter(None, row))) + VALUE_BYTES * len(row)


class Writes:
    """The writes that apply `changes` to the table `stored`, once that has their columns.

    They are generated in order, a few megabytes at a time. Stored values are read through `reader`, which
    must not see the writes if the changes read stored rows.
    """

    def __init__(
        self, link: Link, reader: Sender, convert: Convert, changes: Changes, stored: TableSchema
    ) -> None:
        self._link, self._reader, self._convert, self._changes = link, reader, convert, changes
        added = changes.schema.columns[len(stored.columns) :]
        self._schema = replace(stored, columns=stored.columns + added) if added else stored
        self._stored, self._layout = (layout_of(link.dispatcher, x) for x in (stored, self._schema))
        key = changes.schema.unique_key
        self._can_move = key != changes.schema.primary_key
        self._row_kind = Kind.UPSERT if stored.primary_key else Kind.INSERT
        if self._can_move:
            # The source names a row without its partition key, and an update can change that.
            self._stored = TableLayout(replace(stored, primary_key=key, partition_key=""))
            self._layout = TableLayout(replace(self._schema, primary_key=key, partition_key=""))

    def __iter__(self) -> Iterator[Request]:
        changes = self._changes
        if changes.is_truncated:
            yield self._layout.delete(None, ())
        for index, value in changes.fills.items():
            column, (values,) = self._schema.columns[index], self._columns([index], [[value]])
            assignment = Assignment(column.id, Parameter(0, column.type))
            shape = self._layout.shape(Kind.UPDATE, assignments=(assignment,))
            yield Request(shape, tuple(values.to_list()), (FULL_RING,), schema=self._schema)
        if isinstance(changes, KeyedChanges):
            yield from self._keyed(changes)
        else:
            assert isinstance(changes, KeylessChanges)
            yield from self._keyless(changes)

    def _columns(self, indices: Iterable[int], raw: Iterable[Sequence[Any]]) -> tuple[Column, ...]:
        part = TableSchema(self._changes.schema.name, tuple(self._schema.columns[x] for x in indices), "")
        if self._schema.partition_key in part.column_names:
            part = replace(part, partition_key=self._schema.partition_key)
        values = {x.name: self._convert(x, list(y)) for x, y in zip(part.columns, raw, strict=True)}
        return convert_rows(part, values, nan_is_null=False).columns

    def _write(self, kind: Kind, columns: dict[int, Column]) -> Iterator[Request]:
        indices = sorted(columns)
        definitions, values = (tuple(y[x] for x in indices) for y in (self._schema.columns, columns))
        rows = TypedRows(len(columns[indices[0]]), definitions, values)  # type: ignore[arg-type]
        backend = self._link.backend
        return load_requests(
            kind, self._schema, rows, (), backend.request_bytes_max, borders=backend.config.borders
        )

    def _supplied(self, rows: Sequence[RawRow]) -> dict[int, Column]:
        """Convert rows that all omit the same columns."""
        raw = {at: x for at, x in enumerate(zip(*rows, strict=True)) if x[0] is not UNCHANGED}
        return dict(zip(raw, self._columns(raw, raw.values()), strict=True))

    def _keys(self, raw: Sequence[RawRow]) -> list[Values]:
        columns = self._columns(self._layout.key_indices, zip(*raw, strict=True))
        return list(map(hashable, zip(*map(Column.to_list, columns), strict=True)))

    def _keyed(self, changes: KeyedChanges) -> Iterator[Request]:
        deleted: list[RawRow] = []
        kept: dict[tuple[int, ...], list[RawRow]] = {}
        moved: dict[tuple[int, ...], list[tuple[RawRow, RawRow]]] = {}
        for key, row in changes.rows.items():
            if row is None or (self._can_move and key in changes.replaced):
                deleted.append(key)
            if row is None:
                continue
            omitted = tuple([at for at, x in enumerate(row) if x is UNCHANGED]) if UNCHANGED in row else ()
            if omitted and (key in changes.origins or self._can_move):
                moved.setdefault(omitted, []).append((changes.origins.get(key, key), row))
            else:
                kept.setdefault(omitted, []).append(row)
        # Deletes come first, because two raw keys can be equal, as 1.5 and 1.50 are.
        if deleted:
            keys = dict.fromkeys(self._keys(deleted))
            yield self._layout.delete(*self._layout.key_predicate(keys, self._reader.seed()))
        for rows in kept.values():
            yield from self._write(self._row_kind, self._supplied(rows))
        for omitted, pairs in moved.items():
            yield from self._moved(omitted, iter(pairs))

    def _moved(self, omitted: Sequence[int], pairs: Iterator[tuple[RawRow, RawRow]]) -> Iterator[Request]:
        """Write rows with values from their old keys. Sizes are unknown, so the chunks start small."""
        layout, n_rows = self._stored, 4
        while chunk := list(islice(pairs, n_rows)):
            origins, rows = zip(*chunk, strict=True)
            keys, columns = self._keys(origins), self._supplied(rows)
            read = layout.read(*layout.key_predicate(keys, self._reader.seed()))
            found = {layout.key_of(row): row for row in self._link.read(read, self._reader)}
            if not all(map(found.__contains__, keys)):
                raise diverged(self._changes.schema)
            for at in omitted:
                columns[at] = column_of(layout.types[at], [found[key][at] for key in keys])
            yield from self._write(self._row_kind, columns)
            n_rows = min(4 * n_rows, ROWS_MAX, 1 + PART_BYTES * n_rows // bytes_of_all(columns.values()))

    def _keyless(self, changes: KeylessChanges) -> Iterator[Request]:
        """A predicate cannot select one of several equal rows, so all go, and the rest are inserted again."""
        if removed := [row for row, n in changes.counts.items() if n < 0]:
            read, hashes = self._equal_to(removed)
            left = Counter(
                x for (x,) in (() if changes.is_truncated else self._link.read(read, self._reader))
            )
            for row, each in zip(removed, hashes, strict=True):
                left[each] += changes.counts[row]
            if min(left.values()) < 0:
                raise diverged(changes.schema)
            yield self._layout.delete(read.shape.where, read.parameters)
            if spared := {row: n for row, x in zip(removed, hashes, strict=True) if (n := left.pop(x, 0))}:
                yield from self._insert(spared, min(ROWS_MAX, 1 + PART_BYTES // max(map(size_of, spared))))
        yield from self._insert(changes.counts, ROWS_MAX)

    def _insert(self, counts: dict[RawRow, int], n_rows: int) -> Iterator[Request]:
        rows = chain.from_iterable(map(repeat, counts, counts.values()))
        while chunk := list(islice(rows, n_rows)):
            yield from self._write(Kind.INSERT, self._supplied(chunk))

    def _equal_to(self, rows: Sequence[RawRow]) -> tuple[Request, list[int]]:
        """Return the read of the hash of each stored row that equals one of these, and their own hashes."""
        layout, seed = self._stored, self._reader.seed()
        parameters: list[Any] = []

        def parameter(value: Any, kind: DataType) -> Parameter:
            parameters.append(value)
            return Parameter(len(parameters) - 1, kind, type(value) is tuple)

        # An added column has one value in all stored rows.
        columns = dict(zip(layout.refs, self._supplied(rows).values(), strict=False))
        terms: list[Term] = [parameter(seed, DataType.INT64), *columns]
        values = [Value(DataType.INT64, np.array([seed], np.int64)), *map(from_column, columns.values())]
        tests: list[Term] = []
        for ref, column in columns.items():
            if ref.type.is_float and 0 in column.to_list():  # The hash ignores the sign of zero.
                wide = DataType.FLOAT64
                angle = Apply("atan2", (Apply("cast", (ref,), wide), parameter(-1.0, wide)), wide)
                terms.append(condition("<", angle, parameter(0.0, wide)))
                is_negative = np.signbit(column.values) & ~np.isnan(column.values)
                values.append(Value(DataType.BOOL, is_negative, column.valid))
            # These spare most rows the hash.
            is_cheap = ref.type.is_integer or ref.type.is_timestamp or ref.type is DataType.STRING
            if is_cheap and len(tests) < 2 and None not in (distinct := dict.fromkeys(column.to_list())):
                kind = DataType.INT64 if ref.type.is_integer else ref.type
                tests.append(condition("in", ref, parameter(tuple(distinct), kind)))
        hashed, hashes = Apply("hash_row", tuple(terms), DataType.INT64), hash_rows(values).data.tolist()
        tests.append(condition("in", hashed, parameter(tuple(hashes), DataType.INT64)))
        shape = layout.shared_shape(Kind.READ, conjunction(tests), projections=(Projection("hash", hashed),))
        return Request(shape, tuple(parameters), (FULL_RING,), schema=layout.schema), hashes
