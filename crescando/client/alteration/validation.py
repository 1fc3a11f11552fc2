"""Check the existing rows of locked tables against new constraints, in bounded memory.

Keys are compared as the seeded 64-bit hashes that certification uses. Storage computes those of plain
columns, so the keys themselves are read only to confirm or report a violation. A table with more rows than
`HASHES_MAX` is read in several passes, each for one residue class of the hashes.
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from dataclasses import replace as with_fields
from typing import Any

import numpy as np
from msgspec.structs import replace

from crescando.catalog.constraints import Constraint, ForeignKey, Key, Unique
from crescando.client.alteration.attempts import SchemaChange
from crescando.client.bulk.pin import Pinned, bind_read
from crescando.client.execution.local_rows import Values, hashable
from crescando.client.execution.merge import merged_groups
from crescando.client.integrity.checks import BoundCheck, row_condition
from crescando.client.integrity.key_changes import HashBag, Hashes, hashes_of, positions_in
from crescando.client.integrity.keys import ComputedKey
from crescando.client.integrity.violations import dangling, duplicate
from crescando.compute.statement.ranges import ranges_of_table
from crescando.compute.statement.shape import Aggregate, Column, Kind, Shape
from crescando.errors import ConstraintError, ReadLostError
from crescando.expressions.expression import Expr, call, col, connect
from crescando.expressions.values.columns import take
from crescando.roles.protocol.requests import Request
from crescando.schema import ColumnDef, TableSchema

HASHES_MAX = 1 << 25
"""The hashes kept in one pass: 256 MiB."""

DUPLICATED = "occurs in more than one row"


@dataclass(frozen=True, slots=True)
class Rows:
    """A table's rows under its new definition `schema`; `stored` is the pinned table that has them.

    For `in_stored_order`, see `SchemaChange.pages`.
    """

    change: SchemaChange
    pinned: Pinned
    stored: TableSchema
    schema: TableSchema
    in_stored_order: bool = False

    def pages(self, names: Sequence[str]) -> Iterator[tuple[Column, ...]]:
        """Yield the values of columns."""
        return self._read(self._columns(names) or [col(self.stored.columns[0].name)])

    def _read(self, outputs: Sequence[Expr], where: Expr | None = None) -> Iterator[tuple[Column, ...]]:
        name = self.stored.name
        return self.change.pages(self.pinned, name, outputs, where, in_stored_order=self.in_stored_order)

    def first_with_null(self, names: Sequence[str]) -> str | None:
        """Return the first of some columns that has a NULL. Storage counts them in the live table."""
        change, flags = self.change, [each.is_null() for each in self._columns(names)]
        if change.dispatcher.draft is not None:
            change.dispatcher.draft.require_stored(self.stored.name)
        outputs = [each.alias(f"c{index}") for index, each in enumerate(self._columns(names))]
        read = bind_read(change.dispatcher, self.stored, outputs, connect("or", *flags), ())
        counts = (
            Aggregate("count", None, "n"),
            *(Aggregate("count", x.term, x.name) for x in read.shape.projections),
        )
        shape = replace(read.shape, projections=(), aggregates=counts, names=0)
        n_rows, *n_values = (x.to_list() for x in merged_groups(change.send(replace(read, shape=shape))))
        return next((name for name, n in zip(names, n_values, strict=True) if n != n_rows), None)

    def _columns(self, names: Sequence[str]) -> list[Expr]:
        by_id = {each.id: each.name for each in self.stored.columns}
        return [col(by_id[self.schema.column(name).id]) for name in names]

    @property
    def n_passes(self) -> int:
        """The number of passes in which all hashes fit in memory."""
        return 1 + sum(part.n_rows for part in self.pinned.parts(self.stored.name)) // HASHES_MAX

    def hashes(self, key: Key, seed: int, residue: int, modulus: int) -> Iterator[Hashes]:
        """Yield the hashes in a residue class of the keys that are not exempt."""
        if isinstance(key, Unique):
            pages = (hashes for _, hashes in self._computed_keys(key, seed))
        else:
            columns = self._columns(key)
            read = self._without_nulls(columns, [call("hash_row", seed, *columns)])
            pages = (hashes.values.view(np.uint64) for (hashes,) in read)
        for hashes in pages:
            yield hashes if modulus == 1 else hashes[hashes % np.uint64(modulus) == residue]

    def sorted_hashes(self, key: Key, seed: int, residue: int, modulus: int) -> Hashes:
        """Return `hashes`, ascending."""
        found = HashBag()
        for hashes in self.hashes(key, seed, residue, modulus):
            found.add(hashes)
        return found.ascending()

    def keys_with(self, key: Key, seed: int, hashed: np.uint64) -> Iterator[list[Any]]:
        """Yield the key of each row that has one hash."""
        if isinstance(key, Unique):
            for parts, hashes in self._computed_keys(key, seed):
                yield from (_row(parts, int(at)) for at in np.flatnonzero(hashes == hashed))
            return
        columns = self._columns(key)
        has_hash = call("hash_row", seed, *columns) == int(hashed.astype(np.int64))
        for page in self._without_nulls(columns, columns, has_hash):
            yield from (_row(page, at) for at in range(len(page[0])))

    def keys_among(self, names: Sequence[str], seed: int, ascending: Hashes) -> Iterator[Values]:
        """Yield the key of each row that has one of some hashes."""
        columns = self._columns(names)
        for hashes, *page in self._without_nulls(columns, [call("hash_row", seed, *columns), *columns]):
            found = np.flatnonzero(positions_in(ascending, hashes.values.view(np.uint64)) >= 0)
            yield from map(hashable, zip(*(take(each, found).to_list() for each in page), strict=True))

    def _without_nulls(
        self, key: Sequence[Expr], outputs: Sequence[Expr], *conditions: Expr
    ) -> Iterator[tuple[Column, ...]]:
        where = connect("and", *(each.is_not_null() for each in key), *conditions)
        return self._read(outputs, where)

    def _computed_keys(self, unique: Unique, seed: int) -> Iterator[tuple[list[Column], Hashes]]:
        """Yield the keys that are not exempt, and their hashes."""
        computed, inputs = ComputedKey(unique, self.schema), unique.columns or self.schema.column_names[:1]
        for page in self.pages(inputs):
            parts = computed.of_columns(dict(zip(inputs, page, strict=True)))
            if len(parts[0]):
                yield parts, hashes_of(parts, seed)


def is_empty(change: SchemaChange, table: TableSchema) -> bool:
    """Return whether a locked table has no rows. That spares a migration the round trips of a pin."""
    if (draft := change.dispatcher.draft) is not None:
        if draft.is_empty(table):
            return True
        draft.require_stored(table.name)
    if table.shared_id in change.backend.long_tables:
        return False
    shape = Shape(Kind.READ, table.id, table.version, aggregates=(Aggregate("count", None, "n"),))
    (n_rows,) = merged_groups(change.send(Request(shape, (), ranges_of_table(table), schema=table)))
    return n_rows.to_list() == [0]


def verify_not_null(table: TableSchema, columns: Sequence[ColumnDef], page: Sequence[Column]) -> None:
    """Raise `ConstraintError` if a page has NULL in one of `columns` that is NOT NULL."""
    for column, values in zip(columns, page, strict=True):
        if not (column.nullable or values.valid is None or values.valid.all()):
            raise null_violation(table, column.name)


def null_violation(table: TableSchema, column: str) -> ConstraintError:
    """Return the error for an existing NULL."""
    name = table.key_name if column in table.declared_key else f"{table.name}_{column}_not_null"
    return ConstraintError("not null", table.name, name, (column,), (None,), "occurs in an existing row")


def verify(rows: Rows, constraint: Constraint, referenced: Rows | None) -> None:
    """Raise `ConstraintError` if a row violates a constraint; a foreign key's table may be missing."""
    try:
        _verify(_in_stored_order(rows), constraint, referenced and _in_stored_order(referenced))
    except ReadLostError:  # A replica has failed. The slower order survives that.
        _verify(rows, constraint, referenced)


def _in_stored_order(rows: Rows) -> Rows:
    return with_fields(rows, in_stored_order=True)


def _verify(rows: Rows, constraint: Constraint, referenced: Rows | None) -> None:
    if row_condition(constraint):
        _verify_check(rows, constraint)
    if isinstance(constraint, Unique):
        _verify_unique(rows, constraint)
    elif isinstance(constraint, ForeignKey):
        _verify_reference(rows, constraint, referenced)


def extreme(rows: Rows, column: ColumnDef) -> int | None:
    """Return the value of an identity column that is furthest in the direction of its step, if any."""
    assert column.identity is not None
    furthest = max if column.identity.step > 0 else min
    pages = (x.values if x.valid is None else x.values[x.valid] for (x,) in rows.pages([column.name]))
    return furthest((furthest(int(x.min()), int(x.max())) for x in pages if len(x)), default=None)


def _verify_check(rows: Rows, check: Constraint) -> None:
    bound, ids = BoundCheck(check, rows.schema), [rows.schema.column(name).id for name in check.columns]
    for page in rows.pages(check.columns):
        bound.verify_columns(dict(zip(ids, page, strict=False)), len(page[0]))


def _verify_unique(rows: Rows, unique: Unique) -> None:
    seed, n_passes = _seed(rows), rows.n_passes
    for residue in range(n_passes):
        hashes = rows.sorted_hashes(unique.key, seed, residue, n_passes)
        for repeated in hashes[1:][hashes[1:] == hashes[:-1]]:
            # Different keys may share a hash, so compare the values; repr makes NaN equal itself.
            seen = set()
            for key in rows.keys_with(unique.key, seed, repeated):
                if (text := repr([x + 0.0 if isinstance(x, float) else x for x in key])) in seen:
                    raise duplicate(rows.schema, unique, key, DUPLICATED)
                seen.add(text)


def _verify_reference(rows: Rows, key: ForeignKey, referenced: Rows | None) -> None:
    seed = _seed(rows)
    for missing in _dangling_hashes(rows, key, referenced, seed):
        raise dangling(rows.schema, key, next(rows.keys_with(key.columns, seed, missing[0])))


def dangling_values(rows: Rows, key: ForeignKey, referenced: Rows, n_max: int) -> list[Values] | None:
    """Return the values of a foreign key that no referenced row has, or None if there are over `n_max`."""
    seed, missing = _seed(rows), np.zeros(0, np.uint64)
    for each in _dangling_hashes(rows, key, referenced, seed):
        if len(missing := np.union1d(missing, each)) > n_max:
            return None
    return list(set(rows.keys_among(key.columns, seed, missing))) if len(missing) else []


def _dangling_hashes(rows: Rows, key: ForeignKey, referenced: Rows | None, seed: int) -> Iterator[Hashes]:
    n_passes = referenced.n_passes if referenced else 1
    for residue in range(n_passes):
        present = None  # Not read for an empty table.
        for hashes in rows.hashes(key.columns, seed, residue, n_passes):
            if present is None:
                present = (
                    hashes[:0]
                    if referenced is None
                    else referenced.sorted_hashes(key.references, seed, residue, n_passes)
                )
            wanted = np.sort(hashes)  # Searches in ascending order avoid most cache misses.
            if len(missing := wanted[positions_in(present, wanted) < 0]):
                yield missing


def _seed(rows: Rows) -> int:
    return int.from_bytes(rows.change.dispatcher.nonce()[:7], "little")


def _row(page: Sequence[Column], at: int) -> list[Any]:
    return [column.slice(at, at + 1).to_list()[0] for column in page]
