"""How the holder of a shared directory and the other participants agree on the moment of its exit.

Each participant publishes its `Status` in a file of its own, and the holder publishes a `Phase`. The holder
first serves those that were waiting for it. It then calls a short pause, and exits once all are quiet. If one
is not, the others continue until that one has finished or fallen silent, and the holder tries again.
Outside a pause, it does not wait for newcomers, since a pool of short jobs always has some.

No write depends on this agreement, since the successor reports what was logged (`durability.receipts`). It
spares the work that a restart would end: loads, DDL, snapshots and advisory locks.
"""

import struct
from collections.abc import Callable
from enum import IntEnum
from functools import partial
from itertools import count
from math import inf
from typing import NamedTuple

from crescando.common.clock import time

POLL_S = 0.005

EXIT_S, LAST_PAUSE_S = 25.0, 5.0
"""How long an exiting holder waits for the others, and the last part of that, in which all stay paused. Web
servers typically allow a worker 30 s to exit."""

PAUSE_S = 0.5
"""The length of the other pauses."""

CONNECTING_S = 2.0
"""How long a pause is extended for participants that are connecting, and so cannot notice it yet."""

SILENT_S = 4.0
"""A participant that has not renewed its status for this long counts as suspended."""

_STATUS, _PHASE = struct.Struct("<qqBdd"), struct.Struct("<qqB")


class State(IntEnum):
    WAITING = 1
    """It has no holder, or the holder has not served it yet."""
    BUSY = 2
    QUIET = 3
    """It has reached a point in the pause at which the holder could exit."""
    OPENING = 4
    """It has become the holder, and is reading the rows. Unless it is suspended, it keeps renewing this."""


class Status(NamedTuple):
    """A participant's state in a `Phase`. The times are on the host's monotonic clock."""

    generation: int
    pause: int
    state: int
    renewed_s: float
    joined_s: float

    def encode(self) -> bytes:
        return _STATUS.pack(*self)

    @staticmethod
    def decode(data: bytes) -> Status | None:
        return Status(*_STATUS.unpack(data)) if len(data) == _STATUS.size else None


class Stage(IntEnum):
    SERVING = 0
    PAUSING = 1
    DELAYED = 2
    """The sessions that have become quiet in the pause may continue."""
    ENDING = 3
    """The last pause, which no longer spares the work that has lasted through all others."""


class Phase(NamedTuple):
    """The generation of the directory, which identifies the holder; the number of its pause; its `Stage`."""

    generation: int
    pause: int = 0
    stage: int = Stage.SERVING

    @property
    def is_paused(self) -> bool:
        return self.stage in (Stage.PAUSING, Stage.ENDING)

    def encode(self) -> bytes:
        return _PHASE.pack(*self)

    @staticmethod
    def decode(data: bytes) -> Phase | None:
        return Phase(*_PHASE.unpack_from(data)) if len(data) >= _PHASE.size else None

    @staticmethod
    def decode_failure(data: bytes) -> str:
        """Return the message that follows the phase of a holder whose store has failed."""
        return data[_PHASE.size :].decode(errors="replace")


class Exit:
    """The holder's side. `statuses` returns those of the other live participants."""

    def __init__(
        self, generation: int, statuses: Callable[[], list[Status]], publish: Callable[[Phase], None]
    ) -> None:
        self._phase, self._statuses, self._publish = Phase(generation), statuses, publish
        self._began_s = time.monotonic()

    def run(self) -> bool:
        """Wait until the holder may stop; return False if that interrupts a responsive participant."""
        last_pause_s = self._began_s + EXIT_S - LAST_PAUSE_S
        self._wait(self._has_earlier_waiters, min(self._began_s + SILENT_S, last_pause_s))
        self._began_s = time.monotonic()
        pauses = count(1)
        while time.monotonic() < last_pause_s:
            self._enter(next(pauses), Stage.PAUSING)
            self._wait(self._has_attached_waiters, time.monotonic() + CONNECTING_S)
            if self._wait(self._is_in_use, time.monotonic() + PAUSE_S):
                return True
            self._enter(self._phase.pause, Stage.DELAYED)
            self._wait(partial(self._is_in_use, joined_before_s=time.monotonic()), last_pause_s)
        self._enter(next(pauses), Stage.ENDING)
        return self._wait(self._is_in_use, time.monotonic() + LAST_PAUSE_S)

    def _enter(self, pause: int, stage: Stage) -> None:
        self._phase = Phase(self._phase.generation, pause, stage)
        self._publish(self._phase)

    def _waiters(self, renewed_within_s: float) -> list[Status]:
        since_s = time.monotonic() - renewed_within_s
        return [each for each in self._statuses() if each.state == State.WAITING and each.renewed_s > since_s]

    def _has_earlier_waiters(self) -> bool:
        return any(each.joined_s < self._began_s for each in self._waiters(SILENT_S))

    def _has_attached_waiters(self) -> bool:
        return any(each.generation == self._phase.generation for each in self._waiters(CONNECTING_S))

    def _is_in_use(self, joined_before_s: float = inf) -> bool:
        """Return whether an attached participant is neither quiet nor silent. An idle one renews nothing."""
        phase, since_s = self._phase, time.monotonic() - SILENT_S
        for each in self._statuses():
            is_attached = each.generation == phase.generation and each.joined_s < joined_before_s
            is_quiet = each.state == State.QUIET and each.pause == phase.pause
            is_silent = max(each.renewed_s, self._began_s) < since_s
            if is_attached and not (is_quiet or is_silent):
                return True
        return False

    @staticmethod
    def _wait(is_prevented: Callable[[], bool], deadline_s: float) -> bool:
        while is_prevented():
            if time.monotonic() > deadline_s:
                return False
            time.sleep(POLL_S)
        return True
