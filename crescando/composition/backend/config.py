"""Change the cluster's configuration through the log, and look it up at the leader.

The configuration holds the catalog, the ring and the open loads. Pins and feed leases are configuration
messages too, so that every storage process acts on them at the same log position.
"""

from collections.abc import Callable
from functools import lru_cache, partial
from typing import Any, Protocol, cast

from crescando.client.futures.promise import fail, resolve, then
from crescando.common.threads import Future
from crescando.composition.backend.driver import ClientDriver, resolving
from crescando.composition.runtime.loop import LoopThread
from crescando.errors import ClosedError
from crescando.roles.client.tracking.records import Completion
from crescando.routing.control import Follow, SetLock
from crescando.routing.ecast.messages import ConfigState
from crescando.routing.rubberband.messages import ConfigMessage
from crescando.routing.store import StoreConfig, decode_config
from crescando.routing.tables import TableConfig
from crescando.types import FULL_RING, KeyRange, ProcessId, Scope

POLL_INTERVAL_S = 0.02
"""Pause before another lookup of a configuration that does not show a change yet."""

POLL_ATTEMPTS = 50
"""One second's worth, which is longer than a new leader takes to learn its predecessor's decisions."""

_decoded = lru_cache(maxsize=1)(decode_config)
"""Most lookups find the same configuration again."""


class PollCheck[T](Protocol):
    """Inspects a polled configuration or catalog, and returns True to end the polling."""

    def __call__(self, state: T, /, *, is_last: bool) -> bool: ...


class ConfigRequests:
    """The `Configuration` of one session. Administration and the other parts use its further methods."""

    def __init__(self, driver: ClientDriver, loop: LoopThread) -> None:
        self._driver, self._loop = driver, loop
        self.named_locks: set[tuple[bytes, int]] = set()
        """The name and owner of each advisory lock that the client process holds."""
        self.polled_position = 0
        """That of the last configuration that `poll` has received."""

    def order(self, message: ConfigMessage, numbered: Callable[[int], object] | None = None) -> Future[None]:
        """Log a configuration message after the operations submitted so far; done when it is stable.

        `numbered` receives the message's sequence number when it is sent, before it can complete.
        """
        done: Future[None] = Future()
        self._driver.schedule(partial(self._driver.configure, message, resolving(done), numbered), done)
        return done

    def layout(self) -> Future[tuple[int, StoreConfig]]:
        """Fetch the leader's log position and configuration."""
        done: Future[tuple[int, StoreConfig]] = Future()
        self._driver.schedule(partial(self.fetch, done, lambda *state: resolve(done, state)), done)
        return done

    def holders(self) -> Future[tuple[ProcessId, ...]]:
        """Fetch the list of storage processes."""
        return then(self.layout(), lambda state: tuple(sorted(state[1].storages)))

    def ring_members(self, scope: Scope = (FULL_RING,)) -> Future[tuple[ProcessId, ...]]:
        """Fetch the storage processes that own key ranges within a scope."""

        def members(state: tuple[int, StoreConfig]) -> tuple[ProcessId, ...]:
            _, config = state
            return tuple(sorted(config.holders(scope) & config.storages))

        return then(self.layout(), members)

    def borders(self) -> tuple[int, ...]:
        """Return the cached key range boundaries, at which a writer splits its rows; empty if unknown."""
        config = self._driver.core.config_cache.config
        return () if config is None else cast("StoreConfig", config).borders()

    def has_lost_table(self) -> bool:
        """Return whether a table that a routing plug-in has placed has no responding replica."""
        config, responding = self._driver.core.config_cache.config, set(self._driver.responding_storages())
        if not isinstance(config, TableConfig):
            return False
        return any(responding.isdisjoint(each.owners) for each in config.replica_sets())

    def follow(self, table: int, lease: bytes, lease_s: float, keeps_all: bool) -> Future[None]:
        """Make the storage processes retain a table's changes for a feed."""
        return self.order(Follow(table, lease, lease_s, keeps_all))

    def set_lock(self, name: bytes, owner: int, is_exclusive: bool | None) -> Future[ProcessId]:
        """Change a named lock; the result is the process that holds it."""
        senders: list[ProcessId] = []
        stable = self.order(
            SetLock(name, owner, is_exclusive), lambda _: senders.append(self._driver.core.me)
        )

        def record(_: None) -> ProcessId:
            (self.named_locks.discard if is_exclusive is None else self.named_locks.add)((name, owner))
            return senders[-1]

        return then(stable, record)

    # In the loop's thread.

    def fetch(self, done: Future[Any], on_config: Callable[[int, StoreConfig], object]) -> None:
        """Pass the leader's log position and configuration to `on_config`, or fail `done`."""

        def on_reply(reply: Completion) -> None:
            if isinstance(reply.outcome, ConfigState):
                on_config(reply.outcome.position, self.decode(reply.outcome))
            else:
                fail(done, reply.error or ClosedError("no response was received"))

        self._driver.query_config(on_reply)

    def decode(self, state: ConfigState) -> StoreConfig:
        """Return the configuration in the leader's reply."""
        self.note_layout(config := _decoded(state.config))
        return config

    def note_layout(self, config: StoreConfig) -> None:
        """Record whether a table is divided among storage processes."""
        self._driver.is_partitioned = config.holders((KeyRange(0, 0),)) != config.holders((FULL_RING,))

    def poll(self, done: Future[Any], check: PollCheck[StoreConfig], attempt: int = 1) -> None:
        """Fetch the configuration until `check` accepts it, because a new leader may lag behind.

        If a change is still missing at the last attempt, a later change has undone it.
        """

        def on_config(position: int, config: StoreConfig) -> None:
            self.polled_position = position
            if not check(config, is_last=attempt >= POLL_ATTEMPTS):
                agenda = self._loop.scheduler
                retry = partial(self.poll, done, check, attempt + 1)
                agenda.call_at(agenda.now_s() + POLL_INTERVAL_S, retry)

        if not done.done():
            self._driver.when_connected(partial(self.fetch, done, on_config), done)
