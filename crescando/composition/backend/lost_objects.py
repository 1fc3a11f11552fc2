"""Remember the temporary objects that ended with a client's membership, although their sessions continue.

Each gets a tombstone in the client's cached catalog, so that its name does not silently come to mean a
permanent object. Being a catalog entry, a tombstone also invalidates the plans that predate the object.
It lasts until the name is created again, or the session ends. The cluster never receives one.
"""

from collections.abc import Iterable, Iterator
from itertools import count

from msgspec.structs import replace

from crescando.catalog.constraints import Unique
from crescando.catalog.names import LOST, TOMBSTONE_ENTRY, Namespace
from crescando.catalog.namespaces import ON_COMMIT, new_entry
from crescando.catalog.sequences import sequences_of
from crescando.routing.store import StoreConfig
from crescando.schema import TableSchema
from crescando.types import ProcessId


class LostObjects:
    """The temporary objects of one backend, and the `tombstones` of those that it has lost, by name."""

    def __init__(self) -> None:
        self.tombstones: dict[str, TableSchema] = {}
        self._live: list[TableSchema] = []
        self._ids = count(-2, -1)

    def expect(self, tables: Iterable[TableSchema], me: ProcessId) -> None:
        """Record committed definitions, which can be lost before any fetched catalog has shown them."""
        self._live += [replace(each, temporary_of=me) for each in tables if each.namespace.is_temporary]

    def update(self, config: StoreConfig, me: ProcessId, added: Iterable[TableSchema]) -> bool:
        """Follow a configuration with some `added` definitions; return whether objects have been lost."""
        if not (self._live or any(each.temporary_of for each in added)):
            return False
        owners = {me, *(each.temporary_of for each in self._live)}
        lost = [x for x in self._live if x.temporary_of and not config.is_member(x.temporary_of)]
        self._live = [each for each in config.tables if each.temporary_of and each.temporary_of in owners]
        for each in lost:
            for name in _tombstone_names(each):
                entry = new_entry(name, LOST).with_ids(next(self._ids))
                self.tombstones[name] = replace(entry, temporary_of=each.temporary_of)
        for each in self._live if self.tombstones else ():
            for name in _tombstone_names(each):
                self.tombstones.pop(name, None)
        return bool(lost)

    def forget(self, namespace: Namespace) -> None:
        """Drop the tombstones of a session that has ended."""
        prefix = TOMBSTONE_ENTRY + namespace.prefix
        self.tombstones = {name: x for name, x in self.tombstones.items() if not name.startswith(prefix)}


def _tombstone_names(entry: TableSchema) -> Iterator[str]:
    """Yield those of an entry, its indexes and its sequences, unless it was due to end anyway."""
    if entry.is_hidden or (ON_COMMIT, "drop") in entry.options:
        return
    keys = (each.name for each in entry.constraints if isinstance(each, Unique))
    indexes = (each.name for each in entry.indexes)
    sequences = (each.local_name for each in sequences_of([entry]))
    for name in filter(None, (entry.local_name, entry.key_name, *keys, *indexes, *sequences)):
        yield TOMBSTONE_ENTRY + entry.namespace.prefix + name
