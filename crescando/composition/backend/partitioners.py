"""Check this process's partitioner plug-ins against the positions that the tables' rows store.

The first request that relies on a table's partitioner waits for a thorough sample, and fails if a row is not
where the partitioner would put it. Other clients can add rows, so the check is repeated from time to time.
`engine.position_samples` chooses the rows.

Invariants:

- Work leaves in the order of its submission; whatever follows a waiting request waits too.
- A table without rows proves nothing, so each request checks it again.
- A store without such a table pays nothing: `ClientDriver.gate` is then None.
"""

from collections import deque
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from itertools import takewhile
from typing import Any

import numpy as np

from crescando.client.futures.pending import copied_error
from crescando.client.futures.promise import fail, resolve
from crescando.common.logs import get_logger
from crescando.common.threads import Future
from crescando.composition.backend.catalog import CatalogCache
from crescando.composition.backend.config import ConfigRequests
from crescando.composition.backend.driver import ClientDriver
from crescando.composition.backend.samples import Sampler
from crescando.composition.runtime.loop import LoopThread
from crescando.compute.statement.partitioner import CheckedPartitioner, partitioner_of
from crescando.compute.statement.shape import Column, Kind
from crescando.engine.position_samples import LIGHT_ROWS
from crescando.errors import NoQuorumError, PluginError
from crescando.roles.client.tracking.records import TokenBatch
from crescando.roles.protocol.requests import Request, RequestBatch, StagedChunk
from crescando.roles.protocol.samples import SampleReply
from crescando.routing.control import Publish, decode_control
from crescando.schema import CustomPartition, TableSchema
from crescando.types import FULL_RING

logger = get_logger(__name__)

SLICE_KEYS = 512
"""The keys that the plug-in places in one iteration of the loop."""

COMPARE_S = 5.0
"""A slow plug-in is checked on the keys that it places in this time, so that statements do not time out."""

RECHECK_FACTOR = 100
"""A successful check expires after this multiple of its duration, which bounds the cost of all checks."""

_ALL_TOKENS = 1 << 63

_StalledWork = deque[tuple[Callable[[], object], Future[Any] | None]]
"""Calls that send work, in order. That of a control request comes with its future."""


@dataclass(slots=True)
class _Check:
    """One comparison of a partitioner with a table's rows."""

    partitioner: CheckedPartitioner
    last_token: int
    """The operations up to this one were submitted before it began, so it never expires for them."""
    n_passed: int
    """The consecutive earlier checks that found rows, all of which agreed."""
    seed: int
    is_thorough: bool
    is_blocking: bool
    done: Future[None] = field(default_factory=Future)
    n_rows: int = 0
    n_uses_left: int = 0
    expiry_s: float = 0.0

    @property
    def has_passed(self) -> bool:
        return self.done.done() and self.done.exception() is None

    @property
    def has_agreed(self) -> bool:
        """Whether it has passed on some rows or for good, or is still repeating a check that has."""
        if self.last_token == _ALL_TOKENS:
            return True
        return self.has_passed and self.n_rows > 0 if self.done.done() else self.n_passed > 0


class PartitionerGate:
    """The `Partitioners` of one session, and the `Gate` for operations that rely on an unchecked one."""

    def __init__(
        self, driver: ClientDriver, loop: LoopThread, config: ConfigRequests, catalog: CatalogCache
    ) -> None:
        self._driver, self._loop, self._config, self._catalog = driver, loop, config, catalog
        self._sampler = Sampler(driver, loop, config)
        self._partitioned: dict[int, TableSchema] = {}
        """The tables that have a partitioner plug-in, by id."""
        self._checks: dict[int, _Check] = {}
        """The latest check of each table."""
        self._stalled: _StalledWork | None = None
        """Set while work is held back."""
        catalog.on_replaced = self._on_catalog

    def check(self, schema: TableSchema, *, is_fresh: bool) -> Future[None]:
        """See `Partitioners.check`."""
        partitioner, known = partitioner_of(schema), self._checks.get(schema.id)
        done: Future[None] = Future()

        def forward(checked: Future[None]) -> None:
            error = checked.exception()
            fail(done, copied_error(error)) if isinstance(error, Exception) else resolve(done, None)

        def start() -> None:
            self._start_check(schema, partitioner, is_awaited=True).done.add_done_callback(forward)

        is_known = known is not None and known.partitioner is partitioner and known.has_agreed
        if is_known and not is_fresh:
            resolve(done, None)
        else:
            self._driver.schedule(start, done)
        return done

    # In the loop's thread.

    def _on_catalog(self, added: Sequence[TableSchema]) -> None:
        if self._driver.gate is None and not any(type(each.partition) is CustomPartition for each in added):
            return
        tables = self._catalog.tables.values()
        self._partitioned = {each.id: each for each in tables if type(each.partition) is CustomPartition}
        for table in self._checks.keys() - self._partitioned.keys():
            del self._checks[table]
        self._driver.gate = self if self._partitioned or self._stalled else None

    def hold(self, start: Callable[[], object], done: Future[Any] | None) -> bool:
        """See `Gate.hold`."""
        if self._stalled is not None:
            self._stalled.append((start, done))
        return self._stalled is not None

    def admit(self, batch: TokenBatch) -> None:
        """See `Gate.admit`."""
        if self.hold(partial(self.admit, batch), None):
            return
        requests, checks = batch.requests, {}
        if type(requests) is RequestBatch and requests.shape.table not in self._partitioned:
            requests = ()
        for table in self._partitioned.keys() & {x for each in requests for x in _placed_tables(each)}:
            with suppress(PluginError):  # Without the plug-in, no position came from it.
                check = self._current_check(self._partitioned[table], batch.tokens[-1])
                if check.is_blocking and not check.has_passed:
                    checks[table] = check.done
        if checks:
            self._stall(batch, checks)
        else:
            self._release(batch, checks)

    def _stall(self, batch: TokenBatch, checks: dict[int, Future[None]]) -> None:
        """Hold a batch and all later work until some checks have ended."""
        self._stalled = stalled = _StalledWork([(partial(self._release, batch, checks), None)])
        lock_holder = self._driver.core if self._config.named_locks else None

        def resume(_: object) -> None:
            if self._stalled is not stalled or not all(each.done() for each in checks.values()):
                return
            self._stalled = None
            # The work may rely on the locks.
            if lock_holder is not None and lock_holder is not self._driver.core:
                error = NoQuorumError("the client was expelled, and lost its advisory locks", "no")
                self._driver.reject(range(batch.tokens[0], self._driver.last_dequeued + 1), error)
                for done in filter(None, [done for _, done in stalled]):
                    fail(done, error)
            while stalled and self._stalled is None:
                start, control = stalled.popleft()
                if control is None or not control.done():
                    start()
            if self._stalled is not None:
                self._stalled.extend(stalled)
            self._driver.schedule_turn()

        for each in checks.values():
            each.add_done_callback(resume)

    def _release(self, batch: TokenBatch, checks: dict[int, Future[None]]) -> None:
        """Send the operations of a batch, except those that rely on a failed check."""
        errors = {table: x for table, each in checks.items() if isinstance(x := each.exception(), Exception)}
        if not errors and self._driver.is_in_flight(batch.tokens[0]):
            self._driver.request(batch)
            return
        for token, request in batch.pairs():
            if failed := [errors[table] for table in _placed_tables(request) if table in errors]:
                self._driver.reject([token], copied_error(failed[0]))
            elif self._driver.is_in_flight(token):
                self._driver.request(TokenBatch.of_one(token, request))

    def _current_check(self, schema: TableSchema, token: int) -> _Check:
        """Return the check that decides on an operation; start one if the latest has expired."""
        partitioner, check = partitioner_of(schema), self._checks.get(schema.id)
        if check is None or check.partitioner is not partitioner:
            return self._start_check(schema, partitioner)
        if token <= check.last_token or not check.done.done():
            return check
        if check.n_uses_left > 0 and self._loop.scheduler.now_s() < check.expiry_s:
            check.n_uses_left -= 1
            return check
        return self._start_check(schema, partitioner)

    def _next_check(self, table: int, partitioner: CheckedPartitioner, is_awaited: bool) -> _Check:
        """Plan a check. Once many rows have agreed, it is light and runs in the background."""
        last, token = self._checks.get(table), self._driver.last_number
        if last is None or last.partitioner is not partitioner or not last.done.done():
            return _Check(partitioner, token, n_passed=0, seed=token, is_thorough=True, is_blocking=True)
        if not last.has_passed:  # Another sample might miss the rows that disagreed.
            return _Check(partitioner, token, 0, last.seed, last.is_thorough, is_blocking=True)
        is_thorough = is_awaited or last.n_rows < LIGHT_ROWS // 2
        n_passed = last.n_passed + 1 if last.n_rows else 0
        return _Check(
            partitioner, token, n_passed, seed=token, is_thorough=is_thorough, is_blocking=is_thorough
        )

    def _start_check(
        self, schema: TableSchema, partitioner: CheckedPartitioner, *, is_awaited: bool = False
    ) -> _Check:
        check = self._checks[schema.id] = self._next_check(schema.id, partitioner, is_awaited)
        agenda = self._loop.scheduler
        begin_s = agenda.now_s()

        def on_failed(error: Exception) -> None:
            check.is_blocking = True
            fail(check.done, error)

        def on_sampled(sampled: Future[list[SampleReply]]) -> None:
            if isinstance(error := sampled.exception(), Exception):
                on_failed(error)
            elif any(each.parts is None for each in sampled.result()):
                compare_fingerprint()
            else:
                end_s = agenda.now_s() + COMPARE_S
                compare(takewhile(lambda _: agenda.now_s() < end_s, _slices(sampled.result())))

        def compare_fingerprint() -> None:
            try:
                partitioner.require_fingerprint(schema.name)
            except PluginError as error:
                on_failed(error)
                return
            logger.warning(
                "the partitioner of table %r cannot be checked against its rows, because the engine lacks "
                "sample_positions(); a changed partitioner can store a key twice",
                schema.name,
            )
            check.last_token = _ALL_TOKENS
            resolve(check.done, None)

        def compare(slices: Iterator[tuple[Column, Column]]) -> None:
            if (part := next(slices, None)) is None:
                check.n_uses_left = (1 << min(check.n_passed, 30)) - 1 if check.n_rows else 0
                check.expiry_s = agenda.now_s() + RECHECK_FACTOR * (agenda.now_s() - begin_s)
                resolve(check.done, None)
                return
            keys, positions = part
            try:
                partitioner.require_positions(schema.name, keys, positions.values.view(np.uint64))
            except Exception as error:  # noqa: BLE001  # Any failure must release the waiting work.
                on_failed(error)
            else:
                check.n_rows += len(keys)
                agenda.call_at(agenda.now_s(), partial(compare, slices))

        self._sampler.fetch(schema, check.seed, check.is_thorough).add_done_callback(on_sampled)
        return check


def _slices(replies: list[SampleReply]) -> Iterator[tuple[Column, Column]]:
    for keys, positions in (part for each in replies for part in each.parts or ()):
        for start in range(0, len(keys), SLICE_KEYS):
            yield keys.slice(start, start + SLICE_KEYS), positions.slice(start, start + SLICE_KEYS)


def _placed_tables(request: Request) -> list[int]:
    """Return the tables in which a request places rows, or reads only a part of the ring."""
    shape = request.shape
    if request.is_config and isinstance(message := decode_control(request.entry), Publish):
        return list(message.written)
    tables = [each.shape.table for each in request.steps if each.shape.columns]
    is_pruned = shape.kind is Kind.READ and request.ranges != (FULL_RING,) and not request.entry
    if is_pruned or shape.columns or type(request.load) is StagedChunk:
        tables.append(shape.table)
    return tables
