"""Simulated ordering systems with the default timeouts, under each consensus plug-in."""

from collections import Counter
from functools import partial

import pytest

from crescando.composition.components import Components
from crescando.consensus import ConsensusContext, MultiPaxos, PaxosTiming
from crescando.consensus.plugin import create_member
from crescando.registry import plugin
from crescando.routing.ecast.application import Application
from crescando.routing.ecast.limits import RouterLimits
from crescando.routing.ecast.messages import ConfigRequest, ConfigState, QuorumStatus
from crescando.spec import ClusterSpec
from crescando.testing.checks.checkers import check_agreement, check_delivery, check_liveness, check_order
from crescando.testing.checks.judge import build_log
from crescando.testing.harness.factories import Factories
from crescando.testing.harness.scenario import Draft
from crescando.testing.ordering.groups import GroupsConfig, GroupsScenario
from crescando.testing.ordering.world import OrderSpec, OrderWorld
from crescando.transport.base import size_of
from crescando.types import FULL_RING, MessageKind, ProcessId

R1, R2, R3 = (ProcessId("router", f"r{n}", 1) for n in (1, 2, 3))
M1, M2, M3 = MEMBERS = tuple(ProcessId("member", f"m{n}", 1) for n in (1, 2, 3))
CONSENSUS = ("multipaxos", "sites", "groups")
MB = 1_000_000


class Everyone(GroupsScenario):
    """Three members, which all receive every write."""

    def founders(self, rng):
        return MEMBERS

    def genesis(self, rng, founders):
        return GroupsConfig.of(founders, 1, notifies_all=True)


def member_of(consensus, epoch, n_routers, me, membership, timing, rng):
    context = ConsensusContext(me, membership, rng, timing, epoch)
    if consensus == "multipaxos":
        return MultiPaxos(context)
    if consensus == "groups":
        chosen = plugin(pytest.importorskip("crescando_groups.broadcast").GroupBroadcast)
    else:
        sites = {name: [f"r{n}" for n in range(i, n_routers + 1, 3)] for i, name in enumerate("abc", 1)}
        chosen = plugin(pytest.importorskip("crescando_sites.member").Sites, sites=sites)
    member = create_member(Components.of(ClusterSpec(consensus=chosen)).consensus, context)
    member.is_member = True  # The simulation reads this attribute of Multi-Paxos.
    return member


class System(OrderWorld):
    """An idle system with a leader. M1 polls for lag reports, as a supervisor does."""

    def __init__(self, seed=0, consensus="multipaxos", *, routers=3, epoch=0, codec=False):
        super().__init__(
            seed,
            scenario=Everyone(),
            factories=Factories(
                replica=partial(member_of, consensus, epoch, routers),
                application=partial(Application, epoch=epoch),
            ),
            spec=OrderSpec(routers, PaxosTiming(), RouterLimits()),
            codec=codec,
            delay_s=(0.0002, 0.002),
            turn_s=0.001,
        )
        self.is_loaded = False
        self.sent, self.bytes_to, self.alarms = Counter(), Counter(), []
        self.network.on_send = self._observe
        self._poll()
        self.run(2.0)
        self.sent.clear()

    def after_turn(self, core):
        """Count no situations, since those inspect Multi-Paxos."""

    def after_stop(self, node):
        """Restart nothing."""

    def _observe(self, sender, receiver, message):
        self.sent[type(message).__name__] += 1
        if (n_bytes := size_of(message)) > 20_000:  # The estimate for heartbeats is far too high.
            self.bytes_to[receiver] += n_bytes
        message = getattr(message, "message", message)
        if message == QuorumStatus(False) or (isinstance(message, ConfigState) and message.lagging):
            self.alarms.append(message)

    def _poll(self):
        if channel := self.nodes[M1].pump._channels.get(self.lead_of(M1)):
            channel.send(ConfigRequest(wants_config=False))
        self.later(0.25, self._poll)

    def lead_of(self, member):
        return self.members[member].multicast.lead

    @property
    def lagging(self):
        return {process for alarm in self.alarms for process in getattr(alarm, "lagging", ())}

    @property
    def ballots_and_members(self):
        broadcasts = [self.router(each).broadcast for each in self.alive("router")]
        return [(each.ballot, each.membership.members) for each in broadcasts]

    def run(self, seconds):
        self.time.run_until(self.time.now_s() + seconds)

    def links(self, some, others):
        return {pair for a in some for b in others for pair in ((a, b), (b, a))}

    def write(self, member=M2, n_bytes=10):
        self._submit(self.members[member], [Draft(MessageKind.WRITE, 0, (FULL_RING,), bytes(n_bytes))])

    def settle(self, limit_s):
        """Run until every message is stable, which must happen within `limit_s`."""
        deadline_s = self.time.now_s() + limit_s
        while any(each.multicast.n_unstable or each.multicast.has_events for each in self.members.values()):
            assert self.time.now_s() < deadline_s
            self.run(0.005)

    def check(self):
        trace, correct = self.trace, set(self.live_processes())
        learned = sorted({i: batch for known in trace.learned.values() for i, batch in known}.items())
        log = build_log(learned, self.scenario.view(self.genesis), self.scenario.judge)
        violations = [
            *check_agreement(trace),
            *check_order(trace, log),
            *check_delivery(trace, log, correct=correct),
            *check_liveness(trace, log, correct=correct),
            *(node.stopped for node in self.nodes.values() if node.stopped),
        ]
        assert not violations, violations
