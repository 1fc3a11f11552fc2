"""Take a stopping storage process or supervisor out of the cluster without a failure detector.

A storage process logs `Drain`, after which other replicas serve its reads and report its writes. It still
applies writes, and so remains a complete replica. When `Drain` is stable, every other member has responded
since. Once the process has also answered what it was sent, it logs `Depart`, which removes it if each of its
ranges has a replica that is not stopping. A supervisor departs at once.

A process that cannot depart stops as a member, as if it had crashed.
"""

from typing import Any

from crescando.roles.membership import submit_config
from crescando.roles.storage.core import Storage
from crescando.roles.supervisor.core import Supervisor
from crescando.routing.control import Depart, Drain

POLL_S = 0.01

LEADERLESS_S = 1.0
"""How long to wait without a connection to a leader; enough for an election after a crash."""

LOG_S = 2.0
"""How long to wait for a message to be logged; enough to replace a leader that hangs."""

FINISH_S = 5.0
"""How long to wait for the other members and for running operations."""


class Drainer:
    """Drains one process. Its driver calls `poll` every `POLL_S` between turns, and then schedules a turn."""

    def __init__(self, core: Storage | Supervisor[Any], now_s: float) -> None:
        self._core = core
        self._began_s = now_s
        self._led_s = now_s
        self._submitted_s = now_s
        self._number = 0  # That of the last message submitted.

    def poll(self, now_s: float) -> bool:
        """Take the next step if it is due; return whether the process should stop now."""
        core, follower = self._core, self._core.follower
        if core.multicast.lead is not None:
            self._led_s = now_s
        if follower.is_expelled or not follower.is_joined or now_s - self._led_s > LEADERLESS_S:
            return True
        is_stable = core.multicast.acknowledged >= self._number
        is_unanswered = now_s - self._submitted_s > LOG_S
        membership = follower.config.membership
        if follower.is_departing:
            # Members that stop together do not confirm each other's messages.
            return is_stable or is_unanswered or not membership.staying()
        if not isinstance(core, Storage):
            self._submit(Depart(), now_s)
            return False
        if not self._number:
            self._submit(Drain(), now_s)
            return False
        if core.me not in membership.draining:
            return is_stable or is_unanswered  # A routing plug-in may have refused it.
        is_late = now_s - self._began_s > FINISH_S
        if not (is_late or (core.is_idle and core.reporter.is_idle)):
            return False
        if is_stable and membership.staying():
            self._submit(Depart(), now_s)
            return False
        return is_late or not membership.staying()

    def _submit(self, body: Drain | Depart, now_s: float) -> None:
        self._number, self._submitted_s = submit_config(self._core.multicast, self._core.me, body), now_s
        self._core.follower.is_departing = isinstance(body, Depart)
