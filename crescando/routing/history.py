"""Derive cluster events (see `events`) by comparing the Configs before and after a message.

It covers storage processes, supervisors and tables under any Config; `rubberband.history` adds ring changes.
"""

from collections.abc import Iterator

from crescando.catalog.differences import changes
from crescando.common.scopes import merged
from crescando.routing.batch import Message
from crescando.routing.control import Depart, Leave, decode_control
from crescando.routing.definitions import declared
from crescando.routing.events import Available, EventBody, Failed, Joined, Left, TableChanged, Unavailable
from crescando.routing.store import StoreConfig
from crescando.schema import TableSchema
from crescando.types import ProcessId, Scope


def events_of(before: StoreConfig, message: Message, after: StoreConfig) -> tuple[EventBody, ...]:
    """Return the events of a delivered message, given the Configs before and after it."""
    leaver = message.sender if isinstance(decode_control(message.payload), Leave | Depart) else None
    return *_members(before, after, leaver=leaver), *_availability(before, after), *_tables(before, after)


def unavailable_ranges(config: StoreConfig, process: ProcessId) -> Scope:
    """Return the ranges of a suspected process (`StoreConfig.pending`) that have no responding replica."""
    down = [x for x in config.replica_sets() if process in x.owners and config.pending.issuperset(x.owners)]
    return merged(tuple(sorted({each.key_range for each in down})))


def _members(before: StoreConfig, after: StoreConfig, *, leaver: ProcessId | None) -> Iterator[EventBody]:
    old, new = before.storages | before.supers, after.storages | after.supers
    for process in sorted(old - new):
        yield Left(process) if process == leaver else Failed(process)
    for process in sorted(new - old):
        yield Joined(process)


def _availability(before: StoreConfig, after: StoreConfig) -> Iterator[EventBody]:
    for process in sorted(before.pending - after.pending):
        yield Available(process)
    for process in sorted(after.pending - before.pending):
        yield Unavailable(process, unavailable_ranges(after, process))


def _listed(tables: list[TableSchema]) -> list[TableSchema]:
    return [each for each in tables if not (each.view or each.is_hidden or each.temporary_of)]


def _tables(before: StoreConfig, after: StoreConfig) -> Iterator[EventBody]:
    if before.tables is after.tables:
        return
    removed, added = changes(before.tables, after.tables)
    successors = before.catalog.successors(after.tables) if removed else {}
    old = {successors.get(table.id, table.id): table for table in _listed(removed)}
    new = {table.id: table for table in _listed(added)}
    for table in sorted(old.keys() | new.keys()):
        if table not in new:
            yield TableChanged(old[table].name, "dropped")
        elif table not in old:
            yield TableChanged(new[table].name, "created")
        elif declared(old[table]) != declared(new[table]):
            yield TableChanged(new[table].name, "altered")
