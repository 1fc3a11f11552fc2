"""Begin, renew, close and abort atomic loads by logging configuration messages, for `client.bulk.load`.

The rows and the commit are submitted as data operations, not here.
"""

from collections.abc import Mapping
from functools import partial

from msgspec.structs import replace

from crescando.catalog.jobs import JobWrite, difference
from crescando.catalog.load_rules import LOAD_OUTDATED
from crescando.client.futures.promise import fail, resolve
from crescando.common.threads import Future
from crescando.composition.backend.catalog import CatalogCache
from crescando.composition.backend.config import ConfigRequests
from crescando.composition.backend.driver import ClientDriver
from crescando.errors import LOAD_GONE, JobConflictError, LoadGoneError, RefusedError
from crescando.roles.client.tracking.records import Completion
from crescando.roles.protocol.requests import LoadBegin
from crescando.routing.control import AbortLoad, BeginLoad, CloseLoad, RenewLoad
from crescando.routing.store import StoreConfig
from crescando.schema import TableSchema
from crescando.types import LoadId


class LoadRequests:
    """The `Loads` of one session.

    Renewing, closing or aborting a load that is not open fails with `RefusedError`; the caller translates it.
    """

    def __init__(self, driver: ClientDriver, config: ConfigRequests, catalog: CatalogCache) -> None:
        self._driver, self._config, self._catalog = driver, config, catalog

    def begin(self, begin: LoadBegin) -> Future[tuple[LoadId, bool]]:
        """Begin a load; the result is its id, and whether its job has already committed the epoch.

        The id is this client and the number of its `BeginLoad` message. Once that is stable, the
        configuration is polled until it shows the load; if it never does, the future fails with
        `LoadGoneError`. The message is sent again if the table was only locked or unlocked in the meantime.
        It fails with `JobConflictError` if the epoch was committed in another mode or with other columns.
        """
        done: Future[tuple[LoadId, bool]] = Future()
        # A reconnecting session resends the message under a new id; the last counts.
        loads: list[LoadId] = []

        def is_begun(config: StoreConfig, *, is_last: bool) -> bool:
            load = loads[-1]
            is_repeat = config.loads.is_repeat(begin.table, begin.job, begin.epoch)
            if is_repeat and (conflict := _conflict(begin, config)):
                fail(done, conflict)
            elif is_repeat or config.loads.find(load) is not None:
                resolve(done, (load, is_repeat))
            elif is_last:
                fail(done, LoadGoneError(f"{LOAD_GONE}: {load}"))
            return done.done()

        def on_decided(completion: Completion) -> None:
            error = completion.error
            if error is None:
                self._config.poll(done, is_begun)
            elif isinstance(error, RefusedError) and error.reason.endswith(LOAD_OUTDATED):
                self._catalog.poll(done, partial(resend, error))
            else:
                fail(done, error)

        def resend(refusal: RefusedError, catalog: Mapping[str, TableSchema], *, is_last: bool) -> bool:
            nonlocal begin
            table = next((each for each in catalog.values() if each.id == begin.table), None)
            if table is not None and table.version == begin.version and not is_last:
                return False
            if table is None or table.version == begin.version or not _is_relocked(begin.schema, table):
                fail(done, refusal)
            else:
                begin = replace(begin, version=table.version)
                self._catalog.schedule_for_table(table, start, done)
            return True

        def start() -> None:
            message = BeginLoad(*(getattr(begin, name) for name in BeginLoad.__struct_fields__))
            self._driver.configure(
                message, on_decided, lambda number: loads.append(LoadId(self._driver.core.me, number))
            )

        schema = next((each for each in self._catalog.tables.values() if each.id == begin.table), None)
        self._catalog.schedule_for_table(schema, start, done)
        return done

    def job_writes(self, table: int, job: str, epoch: int) -> Future[tuple[JobWrite, ...]]:
        """Fetch the records of a job that is known to have committed this epoch or a later one."""
        done: Future[tuple[JobWrite, ...]] = Future()

        def is_recorded(config: StoreConfig, *, is_last: bool) -> bool:
            if config.loads.is_repeat(table, job, epoch):
                resolve(done, config.loads.writes_of(table, job))
            elif is_last:
                fail(done, LoadGoneError(f"the table of job {job!r} was dropped, truncated or rewritten"))
            return done.done()

        self._driver.schedule(partial(self._config.poll, done, is_recorded), done)
        return done

    def renew(self, load: LoadId) -> Future[None]:
        """Renew a load's lease."""
        return self._config.order(RenewLoad(load))

    def close(self, load: LoadId, attempts: tuple[tuple[int, int], ...]) -> Future[None]:
        """End the staging of a load, in preparation for its commit."""
        return self._config.order(CloseLoad(load, attempts))

    def abort(self, load: LoadId) -> Future[None]:
        return self._config.order(AbortLoad(load))


def _conflict(begin: LoadBegin, config: StoreConfig) -> JobConflictError | None:
    """Return the error of a load that cannot be a repeat, whatever its rows are."""
    if begin.fingerprint is None or begin.schema is None:
        return None
    found = difference(config.loads.writes_of(begin.table, begin.job), begin.epoch, begin.fingerprint)
    return None if found is None else JobConflictError(begin.schema.name, begin.job, begin.epoch, found)


def _is_relocked(old: TableSchema | None, new: TableSchema) -> bool:
    """Return whether two versions of a table differ at most in their lock."""
    return old is not None and old == replace(
        new,
        version=old.version,
        locked_by=old.locked_by,
        pending=old.pending,
        fence=old.fence,
        has_rules=old.has_rules,
    )
