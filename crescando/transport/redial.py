"""Reconnect backoff for the socket transport.

Delays grow exponentially and are randomised, so that processes that lost the same peer do not reconnect at
once. After a permanent refusal, attempts fail without dialling until a longer delay has passed.
"""

from __future__ import annotations

import random
from dataclasses import dataclass

from crescando.errors import SessionRefusedError
from crescando.transport.causes import Cause
from crescando.transport.handshake import SocketLimits
from crescando.types import ProcessId

PEERS_MAX = 4096
"""Limit on remembered peers; each incarnation counts separately."""

_DOUBLINGS_MAX = 16

SETTLED_S = 1.0
"""A shorter connection does not reset the backoff, or two incompatible peers would redial in a tight loop."""


@dataclass(slots=True)
class _Trouble:
    n_failures: int
    error: SessionRefusedError | None
    until_s: float
    begun_s: float = 0.0
    """When the current connection was established; valid if `error` is None."""


class Redials:
    """Tracks connection failures per peer. The transport counts its dials in `n_dials`."""

    def __init__(self, limits: SocketLimits, rng: random.Random) -> None:
        self.n_dials = 0
        self._limits = limits
        self._rng = rng
        self._troubles: dict[ProcessId, _Trouble] = {}

    def error_of(self, peer: ProcessId) -> SessionRefusedError | None:
        """Return why the last attempt failed; None if it succeeded or there was none."""
        trouble = self._troubles.get(peer)
        return trouble.error if trouble is not None else None

    def is_denied(self, peer: ProcessId, now_s: float) -> bool:
        """Return whether a permanent refusal still suppresses dialling."""
        error = self.error_of(peer)
        return error is not None and error.is_permanent and now_s < self._troubles[peer].until_s

    def pause_s(self, peer: ProcessId) -> float:
        """Return the delay before the next dial."""
        trouble = self._troubles.get(peer)
        if trouble is None:
            return 0.0
        grown = self._limits.redial_s * 2 ** min(trouble.n_failures, _DOUBLINGS_MAX)
        return self._rng.uniform(0.0, min(grown, self._limits.redial_s_max))

    def fail(self, peer: ProcessId, cause: Cause, now_s: float) -> None:
        """Record a failed dial or a lost connection."""
        known = self._troubles.pop(peer, None)
        is_settled = known is None or (known.error is None and now_s - known.begun_s >= SETTLED_S)
        n_failures = 1 if known is None or is_settled else known.n_failures + 1
        grown = self._limits.handshake_s / 16 * 2 ** min(n_failures, _DOUBLINGS_MAX)
        until_s = now_s + self._rng.uniform(0.5, 1.0) * min(grown, self._limits.denied_s_max)
        error = SessionRefusedError(str(peer), cause.text, cause.is_permanent)
        self._troubles[peer] = _Trouble(n_failures, error, until_s)
        if len(self._troubles) > PEERS_MAX:
            del self._troubles[next(iter(self._troubles))]

    def succeed(self, peer: ProcessId, now_s: float) -> None:
        """Record an established connection."""
        known = self._troubles.get(peer)
        if known is not None:
            known.error, known.begun_s = None, now_s

    def try_all_again(self) -> None:
        """Forget all failures; new credentials may have removed their cause."""
        self._troubles.clear()
