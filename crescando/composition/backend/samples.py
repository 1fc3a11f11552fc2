"""Fetch a sample of a table's keys and ring positions from the storage processes."""

from dataclasses import dataclass, field
from functools import partial

from crescando.client.futures.promise import fail, resolve
from crescando.client.futures.waiting import outage_limit_s
from crescando.common.scopes import covers
from crescando.common.threads import Future
from crescando.composition.backend.config import POLL_INTERVAL_S, ConfigRequests
from crescando.composition.backend.driver import ClientDriver
from crescando.composition.runtime.loop import LoopThread
from crescando.errors import DeadlineError, NoQuorumError
from crescando.roles.client.tracking.records import Completion
from crescando.roles.protocol.samples import SampleReply, SampleRequest
from crescando.routing.store import StoreConfig
from crescando.schema import TableSchema
from crescando.types import KeyRange, ProcessId

CONNECT_S = 2.0
"""How long a sample waits for an unavailable process, once, before it does without its rows."""

TIMEOUT_S_MIN = 5.0


@dataclass(slots=True)
class _Fetch:
    schema: TableSchema
    seed: int
    is_thorough: bool
    begin_s: float
    done: Future[list[SampleReply]] = field(default_factory=Future)
    replies: list[SampleReply] = field(default_factory=list)
    covered: list[KeyRange] = field(default_factory=list)
    """The key ranges of the processes that have replied."""
    in_flight: set[ProcessId] = field(default_factory=set)


class Sampler:
    """Asks all replicas, and uses the first reply for each key range. It runs in the loop's thread."""

    def __init__(self, driver: ClientDriver, loop: LoopThread, config: ConfigRequests) -> None:
        self._driver, self._loop, self._config = driver, loop, config
        self._given_up: set[ProcessId] = set()
        """The processes that a sample has done without, and that have not replied since."""

    def fetch(self, schema: TableSchema, seed: int, is_thorough: bool) -> Future[list[SampleReply]]:
        """Fetch a sample from each key range of a table that has an available replica."""
        fetch = _Fetch(schema, seed, is_thorough, self._loop.scheduler.now_s())
        self._find_replicas(fetch)
        return fetch.done

    def _find_replicas(self, fetch: _Fetch) -> None:
        def on_failed(lookup: Future[None]) -> None:
            if isinstance(error := lookup.exception(), NoQuorumError):
                fail(fetch.done, NoQuorumError(error.reason, "no"))
            else:
                self._continue_later(fetch)

        if not fetch.done.done():
            lookup: Future[None] = Future()
            lookup.add_done_callback(on_failed)
            self._config.poll(lookup, partial(self._ask_replicas, fetch))

    def _ask_replicas(self, fetch: _Fetch, config: StoreConfig, *, is_last: bool) -> bool:
        make_request = partial(
            SampleRequest, table=fetch.schema.id, seed=fetch.seed, is_thorough=fetch.is_thorough
        )
        for process in self._awaited_replicas(fetch, config):
            if process in self._driver.core.reachable and process not in fetch.in_flight:
                fetch.in_flight.add(process)
                self._driver.send_to(process, make_request, partial(self._on_sample, fetch, config, process))
        self._finish_if_sampled(fetch, config)
        self._continue_later(fetch)
        return True

    def _on_sample(self, fetch: _Fetch, config: StoreConfig, process: ProcessId, reply: Completion) -> None:
        fetch.in_flight.discard(process)
        ranges = config.owned_arcs(process)
        if not isinstance(reply.outcome, SampleReply):
            return
        self._given_up.discard(process)
        if not covers(fetch.covered, ranges):
            fetch.replies.append(reply.outcome)
            fetch.covered += ranges
            self._finish_if_sampled(fetch, config)

    def _awaited_replicas(self, fetch: _Fetch, config: StoreConfig) -> list[ProcessId]:
        """Return the processes with a key range that is not sampled yet; none if the table is gone."""
        table = config.catalog.by_id(fetch.schema.id)
        if table is None or table.partition != fetch.schema.partition:
            return []
        holders = (each for each in sorted(config.storages) if config.stores(each, table.id))
        return [each for each in holders if not covers(fetch.covered, config.owned_arcs(each))]

    def _finish_if_sampled(self, fetch: _Fetch, config: StoreConfig) -> None:
        awaited = self._awaited_replicas(fetch, config)
        driver = self._driver
        if any(
            not fetch.replies or (x in driver.core.reachable and not driver.is_silent(x)) for x in awaited
        ):
            return
        # An unavailable key range must not stop the use of the others.
        if self._loop.scheduler.now_s() >= fetch.begin_s + CONNECT_S:
            self._given_up.update(awaited)
        if self._given_up.issuperset(awaited):
            resolve(fetch.done, list(fetch.replies))

    def _continue_later(self, fetch: _Fetch) -> None:
        agenda = self._loop.scheduler
        waited_s = agenda.now_s() - fetch.begin_s
        if waited_s < max(outage_limit_s(self._driver.timeout_s), TIMEOUT_S_MIN) and self._driver.is_running:
            pause_s = max(POLL_INTERVAL_S, waited_s / 4)
            agenda.call_at(agenda.now_s() + pause_s, partial(self._find_replicas, fetch))
            return
        error = DeadlineError(
            f"the replicas of table {fetch.schema.name!r} sent no rows to check its partitioner, so the "
            "operation was not sent; see 'crescando status', and retry"
        )
        error.applied = "no"
        fail(fetch.done, error)
