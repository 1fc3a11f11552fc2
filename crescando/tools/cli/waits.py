"""The table in which ``top`` shows who waits for whom."""

from collections.abc import Mapping
from typing import TYPE_CHECKING

from crescando.client.futures.waiting import block
from crescando.client.locks.listing import LISTING_S, Parties, PartyId, Waiting
from crescando.client.locks.table import LockTable
from crescando.locking.queues import ADVISORY, NEW_OBJECTS
from crescando.tools.cli.output import printable

if TYPE_CHECKING:
    from crescando.cluster.session.store import Session

STATEMENT_LENGTH_MAX = 60


def format_waits(store: Session) -> str:
    """Return a line for each waiter, followed by one for each of its blockers; or nothing without waits."""
    table = LockTable.of(store._dispatcher)
    parties = table.listing.fetch()
    waits = {party: each.waiting for party, each in parties.items() if each.waiting is not None}
    if not waits:
        return ""
    block(table.backend.catalog.refresh(), LISTING_S)
    names = {each.id: name for name, each in store._dispatcher.catalog().items()}
    rows = [("session", "waits for", "statement")]
    for party, waiting in sorted(waits.items()):
        rows.append((_name(parties, party), _awaited(waiting, names), _statement(parties, party)))
        for each in sorted(waiting.blockers):
            rows.append((f"  blocked by {_name(parties, each)}", "", _statement(parties, each)))
    rows = [(_one_line(name), _one_line(lock), statement) for name, lock, statement in rows]
    name_width, lock_width = (max(len(row[column]) for row in rows) for column in (0, 1))
    lines = (f"{name:<{name_width}}  {lock:<{lock_width}}  {statement}" for name, lock, statement in rows)
    return "\n".join(each.rstrip() for each in lines)


def _name(parties: Parties, party: PartyId) -> str:
    description = parties[party].description if party in parties else None
    return party.client.node if description is None else f"pid {description.pid} of {party.client.node}"


def _statement(parties: Parties, party: PartyId) -> str:
    description = parties[party].description if party in parties else None
    line = "" if description is None else _one_line(description.statement)
    return line if len(line) <= STATEMENT_LENGTH_MAX else f"{line[: STATEMENT_LENGTH_MAX - 3]}..."


def _awaited(waiting: Waiting, names: Mapping[int, str]) -> str:
    if waiting.table is None:
        return "a lock"
    if waiting.table == ADVISORY:
        return "an advisory lock"
    if waiting.table == NEW_OBJECTS:
        return "the name of a new object"
    name = names.get(waiting.table, "an uncommitted table")
    return name if waiting.lock is not None and waiting.lock.kind == "relation" else f"a row of {name}"


def _one_line(string: str) -> str:
    return printable(" ".join(string.split()))
