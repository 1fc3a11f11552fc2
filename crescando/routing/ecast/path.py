"""Decide when an application process asks a follower to relay its session to the leader (see `relay`).

A process without a responding lead router probes all routers. It requests a relay only if a follower replies
that it has a leader, while the lead router remains silent. A slow link of the process delays all replies, so
it changes no path. Silence is counted in checks, so a pause of the process counts as one interval.

The process keeps dialling the leader, and its hello on a direct connection ends the relay.
"""

from collections.abc import Sequence

from crescando.routing.ecast.messages import PathProbe, PathReply, RelayRequest
from crescando.types import ProcessId

CHECK_S = 0.5
"""Interval between checks, and the time that routers have to reply to a probe."""

SILENT_CHECKS = 2
"""Checks that pass after the lead router's last message without a probe."""


class PathMonitor:
    """The owner clears `silent_checks` at each sign of life from the lead router."""

    def __init__(self) -> None:
        self.silent_checks = 0
        self.check_at_s: float | None = None
        self._probed: set[ProcessId] = set()  # The routers that owe a reply.
        self._offer: tuple[ProcessId, RelayRequest] | None = None

    def on_reply(self, router: ProcessId, reply: PathReply) -> None:
        """Record a reply. The first follower to offer a relay is presumably the nearest."""
        self._probed.discard(router)
        if self._offer is None and reply.leader is not None:
            self._offer = router, RelayRequest(reply.leader)

    def on_connected(self, router: ProcessId) -> None:
        """Allow another probe, because the last one was lost with its connection."""
        self._probed.discard(router)

    def check(
        self, routers: Sequence[ProcessId], now_s: float, *, has_lead: bool
    ) -> list[tuple[ProcessId, PathProbe | RelayRequest]]:
        """Return the messages to send; call it at `check_at_s`."""
        self.check_at_s = now_s + CHECK_S
        self.silent_checks += 1
        offer, self._offer = self._offer, None
        if has_lead and self.silent_checks <= SILENT_CHECKS:
            return []
        if offer is not None:
            return [offer]
        due = [router for router in routers if router not in self._probed]
        self._probed = set(routers)
        return [(router, PathProbe()) for router in due]
