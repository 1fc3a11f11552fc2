"""Reconnect backoff for the socket transport.

Delays grow exponentially and are randomised, so that processes that lost the same peer do not reconnect at
once. After a permanent refusal, attempts fail without dialling until a longer delay has passed.
"""

import random
from dataclasses import dataclass

from crescando.errors import SessionRefusedError
from crescando.transport.causes import CloseReason
from crescando.transport.handshake import SocketLimits
from crescando.types import ProcessId

PEERS_MAX = 4096
"""Limit on remembered peers, counting each incarnation. Above it, the oldest failure is forgotten."""

_DOUBLINGS_MAX = 16

STABLE_S = 1.0
"""A shorter connection does not reset the backoff, or two incompatible peers would redial in a tight loop."""


@dataclass(slots=True)
class _PeerFailures:
    n_failures: int
    error: SessionRefusedError | None
    until_s: float  # After a permanent refusal, the time before which no dial is made.
    connected_s: float = 0.0
    """When the current connection was established; valid if `error` is None."""


class RedialBackoff:
    """Tracks connection failures per peer. The transport counts its dials in `n_dials`."""

    def __init__(self, limits: SocketLimits, rng: random.Random) -> None:
        self.n_dials = 0
        self._limits = limits
        self._rng = rng
        self._failures: dict[ProcessId, _PeerFailures] = {}

    def error_of(self, peer: ProcessId) -> SessionRefusedError | None:
        """Return why the last attempt failed; None if it succeeded or there was none."""
        failures = self._failures.get(peer)
        return failures.error if failures is not None else None

    def is_denied(self, peer: ProcessId, now_s: float) -> bool:
        """Return whether a permanent refusal still suppresses dialling."""
        error = self.error_of(peer)
        return error is not None and error.is_permanent and now_s < self._failures[peer].until_s

    def delay_s(self, peer: ProcessId) -> float:
        """Return the delay before the next dial."""
        failures = self._failures.get(peer)
        if failures is None:
            return 0.0
        ceiling_s = self._limits.redial_s * 2 ** min(failures.n_failures, _DOUBLINGS_MAX)
        return self._rng.uniform(0.0, min(ceiling_s, self._limits.redial_s_max))

    def fail(self, peer: ProcessId, cause: CloseReason, now_s: float) -> None:
        """Record a failed dial or a lost connection."""
        previous = self._failures.pop(peer, None)
        was_stable = previous is None or (previous.error is None and now_s - previous.connected_s >= STABLE_S)
        n_failures = 1 if previous is None or was_stable else previous.n_failures + 1
        ceiling_s = self._limits.handshake_s / 16 * 2 ** min(n_failures, _DOUBLINGS_MAX)
        until_s = now_s + self._rng.uniform(0.5, 1.0) * min(ceiling_s, self._limits.denied_s_max)
        error = SessionRefusedError(str(peer), cause.text, cause.is_permanent)
        error.is_plugin_mismatch = cause.is_plugin_mismatch
        self._failures[peer] = _PeerFailures(n_failures, error, until_s)
        if len(self._failures) > PEERS_MAX:
            del self._failures[next(iter(self._failures))]

    def succeed(self, peer: ProcessId, now_s: float) -> None:
        """Record an established connection."""
        previous = self._failures.get(peer)
        if previous is not None:
            previous.error, previous.connected_s = None, now_s

    def reset(self) -> None:
        """Forget all failures; new credentials may have removed their cause."""
        self._failures.clear()
