"""Derive what a change needs of a large catalog from the previous one, instead of from all its tables.

The results depend only on the arguments. The one `_Index` follows whichever catalog was used last.
"""

from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from hashlib import blake2b
from operator import attrgetter

import msgspec
from msgspec.structs import replace

from crescando.catalog.constraints import ForeignKey
from crescando.catalog.differences import changes
from crescando.catalog.names import DATABASE_ENTRY, SCHEMA_ENTRY, namespace_of
from crescando.catalog.sequences import sequences_of, used_sequences
from crescando.schema import TableSchema

INDEXED_TABLES = 64
"""A smaller catalog is visited whole."""

_ENCODER = msgspec.msgpack.Encoder(order="deterministic")
_DIGEST_BYTES = 64


class _Index:
    def __init__(self) -> None:
        self.tables: Sequence[TableSchema] = ()
        self.by_name: dict[str, TableSchema] = {}
        self.namespaces: set[str] = set()
        self.mentions = Counter[str]()
        """How many entries define or use each name."""
        self.hashes: dict[int, int] = {}
        self.hash_sum = self.n_references = 0

    def follow(self, tables: Sequence[TableSchema]) -> None:
        old, new = changes(self.tables, tables)
        self.tables = tables
        for each in old:
            self.by_name.pop(each.name, None)
            self.namespaces.discard(each.name)
            self.n_references -= each.is_reference
            self.hash_sum -= self.hashes.pop(each.id)
            for name in _mentioned(each):
                self.mentions[name] -= 1
                if not self.mentions[name]:
                    del self.mentions[name]
        for each in new:
            self.by_name[each.name] = each
            if each.name.startswith((SCHEMA_ENTRY, DATABASE_ENTRY)):
                self.namespaces.add(each.name)
            self.hashes[each.id] = int.from_bytes(blake2b(_ENCODER.encode(each)).digest())
            self.n_references += each.is_reference
            self.hash_sum += self.hashes[each.id]
            self.mentions.update(_mentioned(each))


_idle: dict[None, _Index] = {}


@contextmanager
def _indexed(tables: Sequence[TableSchema]) -> Iterator[_Index]:
    index = _idle.pop(None, None) or _Index()  # Another store of this process may be using it.
    index.follow(tables)
    yield index
    _idle[None] = index


def digest_of(tables: Sequence[TableSchema]) -> bytes:
    """Return a digest of all definitions."""
    if len(tables) < INDEXED_TABLES:
        return blake2b(_ENCODER.encode(tables)).digest()
    with _indexed(tables) as index:
        return index.hash_sum.to_bytes(_DIGEST_BYTES + 8)


def has_reference(tables: Sequence[TableSchema]) -> bool:
    """Return whether there is a reference table."""
    if len(tables) < INDEXED_TABLES:
        return any(each.is_reference for each in tables)
    with _indexed(tables) as index:
        return index.n_references > 0


def concerned_by(new: TableSchema, tables: Sequence[TableSchema]) -> list[TableSchema] | None:
    """Return the only entries that the creation of a table reads or changes, or None if that is unknown."""
    if len(tables) < INDEXED_TABLES or new.view or new.is_hidden or new.used_types or used_sequences(new):
        return None
    with _indexed(tables) as index:
        placed = replace(new, namespace=namespace_of(new.name, index.by_name))
        if any(name in index.mentions for name in _defined(placed)):
            return None
        found, pending = dict[str, TableSchema](), [*index.namespaces, *_referenced(new)]
        while pending:
            if (name := pending.pop()) not in found and (entry := index.by_name.get(name)) is not None:
                found[name] = entry
                pending += (each.table for each in entry.referenced_by)  # It is derived from those again.
    if any(each.is_hidden or each.locked_by for each in found.values()):
        return None
    return sorted(found.values(), key=attrgetter("id"))


def stands_alone(table: TableSchema, tables: Sequence[TableSchema]) -> bool:
    """Return whether dropping a table is known to read or change no other entry."""
    if len(tables) < INDEXED_TABLES or table.view or table.is_hidden or table.locked_by:
        return False
    if _referenced(table) or any(each.owns for each in table.columns):
        return False
    with _indexed(tables) as index:
        return all(index.mentions[name] == 1 for name in _defined(table))


def _defined(table: TableSchema) -> list[str]:
    return [table.name, *(each.name for each in sequences_of([table]))]


def _referenced(table: TableSchema) -> list[str]:
    return [key.table for key in (*table.constraints, *(table.pending or ())) if type(key) is ForeignKey]


def _mentioned(table: TableSchema) -> list[str]:
    sources = (each.table for each in table.view_sources)
    return [*_defined(table), *_referenced(table), *sources, *used_sequences(table)]
