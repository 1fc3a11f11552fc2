"""The dispatcher behind `Pinned.table` and `Pinned.sql`, which sends every read to a snapshot."""

from collections.abc import Iterable, Mapping, Sequence
from functools import partial
from types import SimpleNamespace
from typing import Any, NoReturn, cast

from crescando.client.bulk.snapshot import READ_ONLY, Snapshot
from crescando.client.execution.backend import PARTS, Backend
from crescando.client.execution.dispatcher import Dispatcher
from crescando.client.futures.pending import Pending
from crescando.common.threads import Future
from crescando.engine.table_profiles import TableProfile
from crescando.errors import StatementError
from crescando.roles.protocol.requests import Request
from crescando.schema import TableSchema

_SHARED = frozenset(
    {"call_later", "cancel", "flush", "in_flight", "request_bytes_max", "throttle", "timeout_s"}
)
"""The members of the session's backend that change nothing in the store."""


class PinnedDispatcher(Dispatcher):
    """Runs queries on a snapshot, whose catalog `entries` extends, and refuses everything else."""

    def __init__(self, home: Dispatcher, snapshot: Snapshot, entries: Iterable[TableSchema] = ()) -> None:
        catalog = {**{each.name: each for each in entries}, **snapshot.schemas}
        super().__init__(cast("Backend", _PinnedBackend(home.backend, snapshot, catalog)), home.timeout_s)
        self._home, self.snapshot = home, snapshot

    @property
    def home(self) -> Dispatcher:
        """The session's dispatcher."""
        return self._home

    def check_usable(self) -> None:
        """Raise `ClosedError` if the session is closed."""
        self._home.check_usable()

    def before_ddl(self, table: str | None) -> None:
        """Refuse DDL."""
        _refuse()

    def fetch_tables(self, fetch: Any) -> Any:
        """Read a query's tables from the snapshot."""
        return fetch.by_reads(self)


class _RefusingPart(SimpleNamespace):
    """A part of a backend that refuses all but its given members."""

    def __getattr__(self, name: str) -> Any:
        return _refuse


class _PinnedBackend:
    def __init__(self, backend: Backend, snapshot: Snapshot, catalog: Mapping[str, TableSchema]) -> None:
        self._backend, self._snapshot = backend, snapshot
        self.long_tables: Mapping[int, TableProfile] = {}  # A write must be refused, not prepared.
        self.catalog = _RefusingPart(tables=catalog, refresh=partial(_fetched, catalog))
        self.out_of_band = _RefusingPart(explain=backend.out_of_band.explain)

    def __getattr__(self, name: str) -> Any:
        if name in PARTS:
            return _RefusingPart()
        return getattr(self._backend, name) if name in _SHARED else _refuse

    def submit_batch(
        self, requests: Sequence[Request], pendings: Sequence[Pending], *, may_defer: bool = False
    ) -> None:
        self._snapshot.submit(requests, pendings)


def _fetched(catalog: Mapping[str, TableSchema]) -> Future[Mapping[str, TableSchema]]:
    done: Future[Mapping[str, TableSchema]] = Future()
    done.set_result(catalog)
    return done


def _refuse(*_: object, **__: object) -> NoReturn:
    raise StatementError(READ_ONLY, sqlstate="25006")
