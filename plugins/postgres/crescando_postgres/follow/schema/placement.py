"""Decide which followed tables are partitioned, and by which column. The others become reference tables."""

from collections import Counter
from collections.abc import Collection, Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass

from msgspec.structs import replace

from crescando import ReferencePartition, TableSchema
from crescando.catalog.names import EXTENDED_KEY
from crescando_postgres.follow.connection.driver import Link
from crescando_postgres.follow.definitions.publication import Column, Table
from crescando_postgres.follow.problems import FollowError, LockedError

SMALL_BYTES, REFERENCE_SHARE = 32 << 20, 0.25
"""The reference tables can together have this size on the source, or this share of all published tables."""

ROOM_SHARE = 0.5
"""They can also have at most this share of the free memory of any storage process."""


@dataclass(frozen=True, slots=True)
class Advice:
    """What the user has asked for.

    Attributes
    ----------
    columns : tuple of str
        Partition keys in order of preference: ``column`` for the large tables, or ``schema.table.column``.
    references : frozenset of str
        Reference tables, each as ``schema.table``.
    """

    columns: tuple[str, ...] = ()
    references: frozenset[str] = frozenset()

    def check(self, tables: Collection[Table]) -> None:
        """Raise `FollowError` unless all of it can be followed."""
        if unknown := self.references - {name for each in tables for name in each.qualified_names}:
            raise FollowError(f"--reference {min(unknown)} names no published table; write SCHEMA.TABLE")
        for name in self.columns:
            named = [
                (x, y) for x in tables for y in x.columns if name == y.name or _is_named(x, y.name, name)
            ]
            if not named:
                raise FollowError(
                    f"--partition-by {name} names no published column; "
                    "write COLUMN or SCHEMA.TABLE.COLUMN, with the source's current names"
                )
            if not any(_can_partition(column) for _, column in named):
                raise FollowError(f"--partition-by {name} names a column of floats; name another column")

    def _is_reference(self, table: Table) -> bool:
        return not self.references.isdisjoint(table.qualified_names)

    def _key(self, table: Table, *, is_large: bool) -> str | None:
        """Return the partition key that is asked for, if any."""
        usable = [each.name for each in table.columns if _can_partition(each)]
        own = (name for wanted in self.columns for name in usable if _is_named(table, name, wanted))
        general = (name for name in self.columns if is_large and name in usable)
        return next(own, None) or next(general, None)

    def placed(self, schema: TableSchema, table: Table, *, is_small: bool, default: str = "") -> TableSchema:
        """Return a table with its placement. `default` is its partition key unless one is asked for."""
        key = self._key(table, is_large=not is_small)
        if self._is_reference(table) or (is_small and key is None):
            return replace(schema, partition=ReferencePartition())
        key = key or next((x.name for x in table.columns if x.name == default and _can_partition(x)), None)
        if key is None:
            return schema
        if not _is_required(table, key):
            return replace(schema, partition_key=key).keyed_by(schema.primary_key)
        columns = tuple(replace(x, nullable=False) if x.name == key else x for x in schema.columns)
        schema = replace(schema, columns=columns, partition_key=key)
        if schema.primary_key and key not in schema.primary_key:
            options = (*schema.options, (EXTENDED_KEY, "true"))
            return replace(schema, primary_key=(*schema.primary_key, key), options=options)
        return schema

    def is_met(self, stored: TableSchema, table: Table) -> bool:
        """Return whether a followed table can keep its placement. Its size alone never changes that."""
        if self._is_reference(table):
            return stored.is_reference
        key = self._key(table, is_large=not stored.is_reference)
        if key is not None and (stored.is_reference or key != stored.partition_key):
            return False
        remaining = stored.required_keys.intersection(each.name for each in table.columns)
        return stored.partition_key not in remaining or _is_required(table, stored.partition_key)


def _is_named(table: Table, column: str, wanted: str) -> bool:
    return wanted.endswith(f".{column}") and wanted.removesuffix(f".{column}") in table.qualified_names


def _is_required(table: Table, name: str) -> bool:
    return name in table.key or any(each.name == name and each.is_required for each in table.columns)


def _can_partition(column: Column) -> bool:
    return column.base.name not in ("float4", "float8")


def small_tables(sizes: Mapping[int, int], room: int | None) -> set[int]:
    """Return the smallest tables, as many as every storage process should hold."""
    budget = max(SMALL_BYTES, REFERENCE_SHARE * sum(sizes.values()))
    budget = budget if room is None else min(budget, ROOM_SHARE * room)
    found = set()
    for oid in sorted(sizes, key=sizes.__getitem__):
        if (budget := budget - sizes[oid]) >= 0:
            found.add(oid)
    return found


def small_families(tables: Collection[Table], sizes: Mapping[int, int], room: int | None) -> set[int]:
    """Like `small_tables`, but a partition counts with its siblings, since a new one will grow like them."""
    totals = Counter[int]()
    for each in tables:
        totals[each.root] += sizes[each.oid]
    roots = small_tables(totals, room)
    return {each.oid for each in tables if each.root in roots}


def read_sizes(link: Link, tables: Collection[Table], roots: Collection[int] | None = None) -> dict[int, int]:
    """Return the bytes of each table's rows on the source.

    A table that is locked, or has none of the given ``roots``, has those of its last VACUUM or ANALYZE.
    """
    measured = [oid for table in tables if roots is None or table.root in roots for oid, _ in table.files]
    files = [oid for table in tables for oid, _ in table.files]
    sizes = _sizes(link, files, "relpages * current_setting('block_size')::int8")
    with suppress(LockedError):
        sizes |= _sizes(link, measured, "coalesce(pg_relation_size(oid), 0)")
    return {table.oid: sum(sizes.get(oid, 0) for oid, _ in table.files) for table in tables}


def _sizes(link: Link, oids: Iterable[int], size: str) -> dict[int, int]:
    listed = ",".join(map(str, oids))
    rows = link.run(f"SELECT oid, greatest({size}, 0) FROM pg_class WHERE oid = ANY ('{{{listed}}}')")
    return {int(oid): int(n_bytes) for oid, n_bytes in rows}
