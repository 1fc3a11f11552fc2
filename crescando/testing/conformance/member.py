"""The process of the broadcast tests, which drives one member and manages its connections and snapshots."""

import hashlib
from typing import Any

import msgspec

from crescando.consensus.base import AtomicBroadcast
from crescando.process import Output, earliest
from crescando.testing.conformance.rules import ConformanceError
from crescando.types import ProcessId

RECONNECT_S = 0.05
ATTEST_EVERY = 4

Log = list[tuple[int, bytes | None]]


class BroadcastMember:
    """A `ProcessCore` whose replicated state is the list of learned values.

    It periodically attests that state: it passes a digest to `broadcast`, which compares the members'
    digests. Setting `diverges` makes the digest wrong. `installed` lists the instances of installed
    snapshots.
    """

    def __init__(self, me: ProcessId, broadcast: AtomicBroadcast[bytes]) -> None:
        self.me = me
        self.broadcast = broadcast
        self.log: Log = []
        self.installed: list[int] = []
        self.diverges = False
        self._connected: set[ProcessId] = set()
        self._connecting: set[ProcessId] = set()
        self._retry_s: dict[ProcessId, float] = {}

    @property
    def learned(self) -> int:
        """The last instance in the log. `broadcast` may have learned more that it has not yet returned."""
        return self.log[-1][0] if self.log else 0

    @property
    def values(self) -> list[bytes]:
        """The learned values, without no-ops."""
        return [value for _, value in self.log if value is not None]

    def on_start(self, now_s: float) -> None:
        self.broadcast.on_start(now_s)

    def on_connected(self, peer: ProcessId, now_s: float) -> None:
        self._connecting.discard(peer)
        self._connected.add(peer)
        self.broadcast.on_connected(peer, now_s)

    def on_disconnected(self, peer: ProcessId, now_s: float) -> None:
        self._connected.discard(peer)
        self.broadcast.on_disconnected(peer, now_s)

    def on_refused(self, peer: ProcessId, now_s: float) -> None:
        self._connecting.discard(peer)
        self._retry_s[peer] = now_s + RECONNECT_S
        self.broadcast.on_refused(peer, now_s)

    def on_message(self, peer: ProcessId, message: Any, now_s: float) -> None:
        self.broadcast.on_message(peer, message, now_s)

    def on_executed(self, result: Any, now_s: float) -> None:
        """Unused: this process has no engine."""

    def flush(self, now_s: float) -> Output:
        result = self.broadcast.flush(now_s)
        if result.install is not None:
            instance, state = result.install
            self.log = list(state)
            self.installed.append(instance)
            if self.log and self.log[-1][0] != instance:
                self._fail(
                    "snapshot",
                    f"the state of instance {self.log[-1][0]} was installed as instance {instance}",
                )
        for instance, value in result.learned:
            self._learn(instance, value)
        send = list(result.send)
        for peer in result.snapshot_for:
            self.broadcast.provide_snapshot(peer, self.broadcast.learned, tuple(self.log))
        wake_at_s, stop = result.wake_at_s, result.stop
        if result.snapshot_for or result.learned:
            # Attestations and snapshots may have produced more messages.
            again = self.broadcast.flush(now_s)
            if again.learned or again.install is not None:
                self._fail("gaps", "the second flush of one turn returned learned values")
            send += again.send
            wake_at_s, stop = again.wake_at_s, stop or again.stop
        connect = self._peers_to_connect(now_s)
        return Output(
            connect=connect,
            send=send,
            wake_at_s=earliest(wake_at_s, min(self._retry_s.values(), default=None)),
            stop=stop,
        )

    def _learn(self, instance: int, value: bytes | None) -> None:
        if instance != self.learned + 1:
            self._fail("gaps", f"instance {instance} was learned, but {self.learned + 1} was expected")
        self.log.append((instance, value))
        if instance % ATTEST_EVERY == 0:
            state = msgspec.msgpack.encode((self.log, self.diverges))
            self.broadcast.attest(instance, hashlib.blake2b(state, digest_size=16).digest())

    def _peers_to_connect(self, now_s: float) -> list[ProcessId]:
        """Return the peers to connect to. Either member of a pair may connect."""
        wanted = []
        for peer in self.broadcast.peers:
            due_s = self._retry_s.get(peer, now_s)
            if peer not in self._connected | self._connecting and now_s >= due_s:
                wanted.append(peer)
        for peer in list(self._retry_s):
            if peer in self._connected or now_s >= self._retry_s[peer]:
                del self._retry_s[peer]
        self._connecting.update(wanted)
        return wanted

    def _fail(self, rule: str, text: str) -> None:
        raise ConformanceError(rule, f"{self.me}: {text}")
