"""Log the waits for locks that last, since no timer ends a forgotten transaction."""

import threading
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import cast

from crescando.client.futures.waiting import Steps, result_steps
from crescando.client.locks.listing import Listing, Parties, PartyId
from crescando.client.locks.state import ClientHolder, LockState
from crescando.common.logs import get_logger
from crescando.errors import CrescandoError
from crescando.locking.queues import (
    ADVISORY,
    NEW_OBJECTS,
    STATEMENT_LENGTH_MAX,
    LoggedWait,
    TableWait,
    Wait,
    activity_of,
)

logger = get_logger("crescando.locks")

LONG_WAIT_S = 10.0

HOLDERS_MAX = 5
"""The holders that one warning names."""


def log_long_waits(state: LockState, listing: Listing, now_s: float) -> None:
    """Begin to log the waits that have become long since the last call. Call it in the store's thread."""
    with state.mutex:
        waits = [x for x in state.queues.all_waits() if now_s >= x.since_s + LONG_WAIT_S]
    if waits := [each for each in waits if not each.context.is_logged]:
        for each in waits:
            each.context.is_logged = True
        state.run_in_turns(_log(state, listing, waits))


def _log(state: LockState, listing: Listing, waits: Sequence[Wait]) -> Steps[None]:
    activities, threads = list(map(activity_of, waits)), _threads_of_holders(state, listing, waits)
    parties = yield from listing.fetch_steps()
    names: Mapping[int, str] | None = None  # They are unknown during an outage.
    with suppress(CrescandoError):
        catalog = yield from result_steps(state.backend.catalog.refresh())
        names = {each.shared_id: name for name, each in catalog.items()}
    for wait, activity in zip(waits, activities, strict=True):
        listed = parties.get(PartyId(listing.client, wait.holder.party.number))
        blockers = sorted(listed.waiting.blockers) if listed and listed.waiting else []
        holders = [_holder(parties, each, threads.get(each)) for each in blockers[:HOLDERS_MAX]]
        if len(blockers) > HOLDERS_MAX:
            holders.append(f"{len(blockers) - HOLDERS_MAX} more")
        logger.warning(
            "%s%s has waited %g s for %s, held by %s",
            f"pid {activity.pid}" if activity.pid else "a statement" if activity.statement else "a call",
            _quoted(activity.statement),
            LONG_WAIT_S,
            _awaited(wait, names),
            ", ".join(holders) or "a client that has not responded, or has just released it",
        )


def _threads_of_holders(state: LockState, listing: Listing, waits: Sequence[Wait]) -> dict[PartyId, str]:
    """Return the thread that has begun each of this client's transactions in the way of some waits."""
    names, threads = {each.ident: each.name for each in threading.enumerate()}, {}
    with state.mutex:
        for wait in waits:
            table = wait.context.table
            owner = None if table is None else state.owner_of(table.id)
            for each in filter(None, (owner, *state.queues.awaited_by(wait))):
                name = names.get(cast("ClientHolder", each).thread)
                threads[listing.id_of(each.party)] = f"thread {name!r}" if name else "a thread that has ended"
    return threads


def _holder(parties: Parties, party: PartyId, thread: str | None) -> str:
    description = parties[party].description if party in parties else None
    if description is not None:
        return f"pid {description.pid} of {party.client.node}{_quoted(description.statement)}"
    return f"a transaction of {thread or party.client.node}"


def _quoted(statement: str) -> str:
    return f" [{' '.join(statement[:STATEMENT_LENGTH_MAX].split())}]" if statement else ""


def _awaited(wait: Wait, names: Mapping[int, str] | None) -> str:
    if isinstance(wait, LoggedWait):
        table = wait.context.table
        return "an advisory lock" if table is None else f"a large write or DDL on table {table.name!r}"
    table_id = wait.table if isinstance(wait, TableWait) else wait.name[0]
    if names is None:
        table = "a table"
    else:
        table = f"table {names[table_id]!r}" if table_id in names else "an uncommitted table"
    if isinstance(wait, TableWait):
        return f"a lock on {table}"
    if table_id == ADVISORY:
        return f"the advisory lock {', '.join(map(str, wait.name[2]))}"
    if table_id == NEW_OBJECTS:
        return f"the name {wait.name[2][0]!r} of a new object"
    return f"a row of {table}" if wait.name[1] else f"a bulk load of {table}"
