"""What a server reports of its sessions, to its own system views and to those of other servers."""

from contextlib import suppress
from dataclasses import dataclass, field
from typing import NamedTuple

import msgspec

from crescando.client.locks.listing import Description, Lock, Parties
from crescando.types import ProcessId
from crescando_postgres.activity.backends import ABORTED, ACTIVE, IDLE, Backend

NO_PID = 0
"""Stands for a blocker that is not a known session, as PostgreSQL reports a prepared transaction."""


class AdvisoryLock(NamedTuple):
    """An advisory lock that a session holds or waits for."""

    key: tuple[int, ...]
    is_shared: bool
    is_granted: bool


class SessionRecord(msgspec.Struct):
    """A session at one moment. Servers of two releases exchange it, so a new field needs a default."""

    role: int
    database: str
    application_name: str | None
    address: tuple[str | None, int | None]
    state: str
    wait_event: tuple[str | None, str | None]
    connected_s: float
    transaction_s: float
    query_s: float
    changed_s: float
    n_transactions: int
    advisory_locks: list[AdvisoryLock]


@dataclass(slots=True)
class ListedSession:
    """A session of any server, with its locks. `client` is the identity of that server in the store."""

    client: ProcessId
    query: str
    record: SessionRecord
    held: set[Lock]
    awaited: Lock | None = None
    blocking_pids: set[int] = field(default_factory=set)


_decode = msgspec.msgpack.Decoder(SessionRecord).decode


def describe(backend: Backend) -> Description:
    """Return the description of a session, which contains no password. Any thread may call this."""
    activity, state = backend.transaction.activity, backend.state
    record = SessionRecord(
        role=backend.role,
        database=backend.database,
        application_name=backend.settings.get("application_name"),
        address=backend.address,
        state=state,
        wait_event=backend.wait_event,
        connected_s=activity.connected_s,
        # A transaction that AND CHAIN has begun has no statement yet.
        transaction_s=0.0 if state in (IDLE, ABORTED) else activity.transaction_s or activity.began_s,
        query_s=activity.began_s,
        changed_s=activity.began_s if state == ACTIVE else activity.ended_s,
        n_transactions=activity.n_commits + activity.counts["rollback"],
        advisory_locks=_advisory_locks(backend),
    )
    return Description(backend.pid, backend.activity().statement, msgspec.msgpack.encode(record))


def _advisory_locks(backend: Backend) -> list[AdvisoryLock]:
    locks = backend.locks
    granted = {awaited[:2]: False} if (awaited := locks.awaited) else {}
    granted |= {each[:2]: True for each in locks.lasting + locks.transactional}
    return [AdvisoryLock(key, is_shared, is_granted) for (key, is_shared), is_granted in granted.items()]


def sessions_of(parties: Parties) -> dict[int, ListedSession]:
    """Return the sessions among the parties of a listing, by process ID."""
    pids = {party: each.description.pid for party, each in parties.items() if each.description}
    servers = {party.client for party in pids}
    sessions: dict[int, ListedSession] = {}
    for party, each in parties.items():
        if (description := each.description) is None:
            continue
        with suppress(msgspec.DecodeError):
            listed = ListedSession(
                party.client, description.statement, _decode(description.details), each.held
            )
            if each.waiting is not None:
                # A server has yet to name the session that has locked a table in the catalog.
                known = [x for x in each.waiting.blockers if x.number or x.client not in servers]
                listed.awaited, listed.blocking_pids = each.waiting.lock, {pids.get(x, NO_PID) for x in known}
            sessions.setdefault(description.pid, listed)
    return sessions
