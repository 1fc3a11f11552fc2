"""Change the cluster's configuration through the log, and look it up at the leader.

The configuration holds the catalog, the ring and the open loads. Pins and feed leases are configuration
messages too, so that every storage process acts on them at the same log position.
"""

from collections.abc import Callable
from functools import cached_property, lru_cache, partial
from typing import Any, Protocol

from crescando.client.futures.promise import fail, resolve, then
from crescando.common.threads import Future
from crescando.composition.backend.driver import Callback, ClientDriver, resolving
from crescando.errors import ClosedError
from crescando.roles.client.tracking.records import Completion
from crescando.routing.control import Follow, SetLock, encode_message
from crescando.routing.ecast.messages import ConfigState
from crescando.routing.rubberband.messages import ConfigMessage
from crescando.routing.store import StoreConfig, decode_config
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


class ConfigRequests(ClientDriver):
    """The backend's methods that send configuration messages or read the configuration."""

    _polled_position = 0
    """That of the last configuration that `_poll_config` has received."""

    def order(self, message: ConfigMessage, numbered: Callable[[int], object] | None = None) -> Future[None]:
        """Log a configuration message after the operations submitted so far; done when it is stable.

        `numbered` receives the message's sequence number when it is sent, before it can complete.
        """
        done: Future[None] = Future()
        self._schedule(partial(self._configure, message, resolving(done), numbered), done)
        return done

    def layout(self) -> Future[tuple[int, StoreConfig]]:
        """Fetch the leader's log position and configuration."""
        done: Future[tuple[int, StoreConfig]] = Future()
        self._schedule(partial(self._fetch_config, done, lambda *state: resolve(done, state)), done)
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

    def follow(self, table: int, lease: bytes, lease_s: float, keeps_all: bool) -> Future[None]:
        """Make the storage processes retain a table's changes for a feed."""
        return self.order(Follow(table, lease, lease_s, keeps_all))

    @property
    def process(self) -> ProcessId | None:
        """The client process, or None while the cluster has expelled it."""
        return None if self.core.is_closed else self.core.me

    def set_lock(self, name: bytes, owner: int, is_exclusive: bool | None) -> Future[ProcessId]:
        """Change a named lock; the result is the process that holds it."""
        senders: list[ProcessId] = []
        stable = self.order(SetLock(name, owner, is_exclusive), lambda _: senders.append(self.core.me))

        def record(_: None) -> ProcessId:
            (self._named_locks.discard if is_exclusive is None else self._named_locks.add)((name, owner))
            return senders[-1]

        return then(stable, record)

    @cached_property
    def _named_locks(self) -> set[tuple[bytes, int]]:
        return set()

    # In the loop's thread.

    def _configure(
        self, message: ConfigMessage, callback: Callback, numbered: Callable[[int], object] | None = None
    ) -> None:
        number = self.core.submit_config(self._register(callback), encode_message(message))
        if number is not None and numbered is not None:
            numbered(number)
        self._pump.schedule_turn()

    def _fetch_config(self, done: Future[Any], on_config: Callable[[int, StoreConfig], object]) -> None:
        """Pass the leader's log position and configuration to `on_config`, or fail `done`."""

        def on_reply(reply: Completion) -> None:
            if isinstance(reply.outcome, ConfigState):
                on_config(reply.outcome.position, self._config_of(reply.outcome))
            else:
                fail(done, reply.error or ClosedError("no response was received"))

        self.core.query_config(self._register(on_reply))
        self._pump.schedule_turn()

    def _config_of(self, state: ConfigState) -> StoreConfig:
        self._note_layout(config := _decoded(state.config))
        return config

    def _note_layout(self, config: StoreConfig) -> None:
        self.is_partitioned = config.holders((KeyRange(0, 0),)) != config.holders((FULL_RING,))

    def _poll_config(self, done: Future[Any], check: PollCheck[StoreConfig], attempt: int = 1) -> None:
        """Fetch the configuration until `check` accepts it, because a new leader may lag behind.

        If a change is still missing at the last attempt, a later change has undone it.
        """

        def on_config(position: int, config: StoreConfig) -> None:
            self._polled_position = position
            if not check(config, is_last=attempt >= POLL_ATTEMPTS):
                agenda = self._loop.scheduler
                retry = partial(self._poll_config, done, check, attempt + 1)
                agenda.call_at(agenda.now_s() + POLL_INTERVAL_S, retry)

        if not done.done():
            self._when_connected(partial(self._fetch_config, done, on_config), done)
