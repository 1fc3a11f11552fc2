"""What a supervisor does about the nodes that respond but may be faulty.

It complains about slow members (`routing.membership` dismisses them), asks a slow leader to hand over, and
has the replicas compared. The processes of an embedded store share one host, so it needs none of this.

A *poll* is one call of `Oversight.poll`, every ``probe_s`` seconds. It judges the evidence, and chooses the
processes to *ping*; `pace` times their replies. A *pulse* is a heartbeat that the leader sends unasked. A
late one causes more pings to the routers, but is no evidence itself.
"""

from collections.abc import Callable, Collection, Sequence
from math import inf

import msgspec

from crescando.common.timers import CheckTimer
from crescando.roles.supervisor.detector import SuperTiming
from crescando.roles.supervisor.pace import WINDOW_S, Pace
from crescando.roles.supervisor.repair import HealingPolicy
from crescando.routing.control import Compare, Complain, Slowness
from crescando.routing.probation import Probations
from crescando.routing.store import StoreConfig
from crescando.types import ProcessId

POLLS_PER_PING = 3
"""Storage processes are pinged at every third poll, since the detector's pings can miss a periodic stall."""


class Oversight:
    """One supervisor's complaints and comparisons.

    Without `dismisses`, complaints only serve as reports, because no repair would follow. If the cluster
    `has_recovered`, the first comparison is due at once. `pulse_s` is the leader's interval of heartbeats.
    """

    def __init__(
        self,
        me: ProcessId,
        timing: SuperTiming,
        policy: HealingPolicy,
        submit: Callable[[msgspec.Struct], int],
        *,
        pulse_s: float,
        dismisses: bool,
        has_recovered: bool,
    ) -> None:
        self.pace = Pace(timing)
        self.timer = CheckTimer(timing.slow_s)
        self.successor: ProcessId | None = None
        """The router that should take over from a slow leader."""
        self._me, self._timing, self._policy, self._submit = me, timing, policy, submit
        self._dismisses = dismisses
        self._complaints: dict[ProcessId, Complain] = {}
        self._slow_at_s: dict[ProcessId, float] = {}
        self._pulse_s, self._pulses = pulse_s, CheckTimer(timing.slow_s)
        self._alerted_s = -inf
        self._n_polls = 0
        self._leader: ProcessId | None = None
        self._handovers = Probations(policy.probation_s)
        self._compared_s = -inf if has_recovered else None

    def on_input(self, now_s: float) -> None:
        """Check for a pause of this process, before any reply is timed."""
        if self.timer.pause_s(now_s):
            self.pace.on_pause(now_s)

    def on_pulse(self, now_s: float) -> None:
        """Time the leader's heartbeats, which show a stall sooner than the next ping would."""
        if self._pulses.pause_s(now_s):
            self._alerted_s = now_s
        self._pulses.due_s = now_s + self._pulse_s

    def poll(
        self,
        config: StoreConfig,
        routers: Sequence[ProcessId],
        leader: ProcessId | None,
        responding: Collection[ProcessId],
        now_s: float,
    ) -> list[ProcessId]:
        """Submit what is due, and return the processes to ping. Call it when `timer` is due."""
        self.on_input(now_s)
        self.timer.due_s = now_s + self._timing.probe_s
        members = sorted((config.storages | config.supers) - {self._me})
        self.pace.retain({*members, *routers}, now_s)
        accused = {each.accused for each in config.membership.complaints if each.voter != self._me}
        causes = {
            each: cause
            for each in members
            if (cause := self.pace.slowness(each, now_s, is_accused=each in accused))
        }
        self._complain(members, causes, responding, now_s)
        self._judge_leader(leader, now_s)
        self._compare_if_due(config, responding, now_s)
        stalled = [each for each in (*members, leader) if each is not None and self.pace.has_stalled(each)]
        roles = {each.role for each in stalled if each not in self._complaints}
        if now_s < self._alerted_s + WINDOW_S / 2:
            roles.add("router")
        self._n_polls += 1
        if roles or self._n_polls % POLLS_PER_PING == 0:  # A host's storage process matters most.
            roles.add("storage")
        return [each for each in (*members, *routers) if each.role in roles]

    def _complain(
        self,
        members: list[ProcessId],
        causes: dict[ProcessId, Slowness],
        responding: Collection[ProcessId],
        now_s: float,
    ) -> None:
        self._complaints = {x: each for x, each in self._complaints.items() if x in members}
        self._slow_at_s = {x: self._slow_at_s[x] for x in self._complaints} | dict.fromkeys(causes, now_s)
        prompt = [each for each in members if each in responding and each not in self._slow_at_s]
        for process, cause in causes.items():
            complaint = Complain(process, cause, (self._me, *prompt) if self._dismisses else ())
            if self._complaints.get(process) != complaint:
                self._complaints[process] = complaint
                self._submit(complaint)
        for process, at_s in self._slow_at_s.items():
            if now_s > at_s + WINDOW_S:
                del self._complaints[process]
                self._submit(Complain(process, None))

    def _judge_leader(self, leader: ProcessId | None, now_s: float) -> None:
        if self._leader is not None and leader != self._leader and self.successor is not None:
            self._handovers.begin(self._leader, now_s)
        self._leader, self.successor = leader, None
        if leader is not None and self.pace.slowness(leader, now_s):
            successor = self.pace.promptest_peer(leader)
            # If leading itself makes a router slow, the leadership must not go round in circles.
            if not self._handovers.remaining_s(successor.node, now_s):
                self.successor = successor

    def _compare_if_due(self, config: StoreConfig, responding: Collection[ProcessId], now_s: float) -> None:
        if self._compared_s is None or config.membership.comparison.awaited:
            self._compared_s = now_s
        if now_s < self._compared_s + self._policy.verify_s or self._me != min(config.supers, default=None):
            return
        if all(each in responding for each in config.storages):
            self._compared_s = now_s
            if any(len(each.owners) > 1 for each in config.replica_sets()):
                self._submit(Compare())
