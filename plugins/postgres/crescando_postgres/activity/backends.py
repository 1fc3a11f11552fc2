"""The sessions of one server, and the counters of those that have ended."""

import asyncio
import threading
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from time import time
from typing import TYPE_CHECKING

import msgspec

from crescando.catalog.names import BUILT_IN_DATABASES, DATABASE_ENTRY, has_database
from crescando.client.locks.listing import awaited_kind
from crescando.locking.queues import Activity
from crescando_postgres.activity.statements import StatementStatistics
from crescando_postgres.auth import without_password

if TYPE_CHECKING:
    import crescando
    from crescando_postgres.advisory import AdvisoryLocks
    from crescando_postgres.errors import PgError
    from crescando_postgres.output import Output
    from crescando_postgres.session.settings import Settings
    from crescando_postgres.session.transactions import Transaction

STATES = ACTIVE, IDLE, IN_TRANSACTION, ABORTED = (
    "active",
    "idle",
    "idle in transaction",
    "idle in transaction (aborted)",
)

SHOWN_LENGTH_MAX = 1023

Totals = defaultdict[str, float]
Counters = dict[str, int | float]


class Census(msgspec.Struct, frozen=True):
    """The sessions by state, the number that wait for a lock, and the counters of each database."""

    states: dict[str, int] = {}
    n_waiting: int = 0
    totals: dict[str, Counters] = {}


def summed(parts: Iterable[Mapping[str, Counters]]) -> dict[str, Counters]:
    """Add the counters of several processes, by database."""
    found: dict[str, Counters] = {}
    for part in parts:
        for database, counters in part.items():
            sums = found.setdefault(database, {})
            for name, value in counters.items():
                sums[name] = sums.get(name, 0) + value
    return found


@dataclass(frozen=True, eq=False)
class Backend:
    """A session as others see it. Any thread may read it; only its `loop` may cancel or terminate it."""

    pid: int
    role: int
    database: str
    address: tuple[str | None, int | None]
    server_address: tuple[str | None, int | None]
    store: crescando.Session
    settings: Settings
    transaction: Transaction
    locks: AdvisoryLocks
    output: Output
    awaits_client: Callable[[], bool]
    loop: asyncio.AbstractEventLoop
    cancel: Callable[[], None]
    cancel_with_key: Callable[[bytes], None]
    terminate: Callable[[PgError], None]

    def activity(self) -> Activity:
        """Return its current or latest statement, without a password."""
        query = without_password(self.transaction.activity.query[:SHOWN_LENGTH_MAX])
        return Activity(query, self.pid, self.role)

    @property
    def state(self) -> str:
        """One of `STATES`. An implicit transaction is active until its Sync."""
        transaction = self.transaction
        if transaction.activity.step:
            return ACTIVE
        if transaction.is_explicit:
            return ABORTED if transaction.is_failed else IN_TRANSACTION
        return ACTIVE if transaction.activity.transaction_s else IDLE

    @property
    def wait_event(self) -> tuple[str, str] | tuple[None, None]:
        """The type and the name of what the session waits for."""
        if self.output.is_blocked:
            return "Client", "ClientWrite"
        if self.awaits_client():
            return "Client", "ClientRead"
        if kind := "advisory" if self.locks.awaited else awaited_kind(self.store._dispatcher.party):
            return "Lock", kind
        return ("Timeout", "PgSleep") if self.transaction.activity.is_sleeping else (None, None)


class Backends:
    """The sessions by process ID. It is thread-safe."""

    def __init__(self, store: crescando.Session) -> None:
        self.store, self.started_s = store, time()
        self.statements = StatementStatistics()
        self._open: dict[int, Backend] = {}
        self._ended: dict[tuple[str, int], Totals] = {}
        self._lock = threading.Lock()

    def add(self, backend: Backend) -> None:
        self._open[backend.pid] = backend
        if (party := backend.store._dispatcher.party) is not None:
            party.describe = backend.activity

    def get(self, pid: int) -> Backend | None:
        return self._open.get(pid)

    def all(self) -> list[Backend]:
        return list(self._open.copy().values())

    def remove(self, pid: int, ending: str) -> None:
        """Keep the counters of a session that has ended, and count how it did."""
        with self._lock:
            if (backend := self._open.pop(pid, None)) is None:
                return
            if (key := self._key(backend.database)) not in self._ended:
                self._forget_dropped()
                self._ended[key] = Totals(int)
            _add(self._ended[key], backend)
            self._ended[key][ending] += 1

    def totals(self) -> defaultdict[str, Totals]:
        """Return the counters of each database since the server started."""
        with self._lock:
            self._forget_dropped()
            ended, backends = {name: x.copy() for (name, _), x in self._ended.items()}, self.all()
        totals = defaultdict(lambda: Totals(int), ended)
        for each in backends:
            _add(totals[each.database], each)
        return totals

    def census(self) -> Census:
        """Return the figures for monitoring."""
        backends = self.all()
        n_waiting = sum(each.wait_event[0] == "Lock" for each in backends)
        return Census(dict(Counter(each.state for each in backends)), n_waiting, summed([self.totals()]))

    def _key(self, database: str) -> tuple[str, int]:
        """Distinguish a database from a dropped one of the same name."""
        entry = (
            None if database in BUILT_IN_DATABASES else self.store.schemas().get(DATABASE_ENTRY + database)
        )
        return database, -1 if entry is None else entry.id

    def _forget_dropped(self) -> None:
        schemas, ended = self.store.schemas(), self._ended.items()
        self._ended = {x: y for x, y in ended if has_database(schemas, x[0]) and x == self._key(x[0])}


def _add(totals: Totals, backend: Backend) -> None:
    for name, value in backend.transaction.activity.totals().items():
        totals[name] += value
