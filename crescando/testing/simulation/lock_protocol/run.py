"""Run one seed of the lock protocol: its clients, its faults, its supervisors and the final checks."""

import random
from collections.abc import Sequence
from contextlib import closing
from functools import partial
from hashlib import blake2b
from types import SimpleNamespace
from typing import cast

from crescando.locking.lock_manager import GIVE_UP_S, LockManager
from crescando.testing.harness.faults import Fault, draw_faults
from crescando.testing.harness.loop import client_clock
from crescando.testing.harness.verdict import Verdict
from crescando.testing.simulation.lock_protocol.client import LockClient
from crescando.testing.simulation.lock_protocol.cluster import LockCluster
from crescando.testing.simulation.lock_protocol.rows import simulated_rows
from crescando.testing.simulation.lock_protocol.workload import (
    PHASE_S,
    Application,
    draw_phase,
    hold_named_locks,
)
from crescando.transport.simulated import VirtualTime

N_PHASES = 3
SPAN_S = N_PHASES * PHASE_S
POLL_S = 0.25

REPAIR_S = 1.0
"""The time after a fault in which the clients reconnect, rejoin and report."""

PROTOCOL_KINDS = ("reset", "new_leader", "usurp", "pause", "cut_off", "crash_client", "expel", "unsupervised")
"""``usurp`` keeps clients at the old leader. ``unsupervised`` cuts one off without expelling it."""

PROTOCOL_SITUATIONS = (
    *("delegate_all", "delegate_sole", "delegate_common", "recall_all", "recall", "keep"),
    *("surrender", "surrender_voluntary", "surrender_with_waits", "surrender_after_write"),
    *("delegation_crosses_requests", "recall_crosses_surrender", "grant_crosses_withdrawal"),
    *("deadlock", "deadlocked", "watch", "attempt", "savepoint", "cancelled"),
    *("expelled_overdue", "expelled_silent", "rejoin", "rejected", "reclaimed", "lost", "commit_held"),
    *("unlocked_write", "weak_overlap", "left_to_validation"),
    *("large_write", "examined_remotely", "restate", "ballast", "busy", "locked_together"),
    *("borrowed", "lender_failed", "question", "gone", "injected_error"),
)


def draw_protocol_faults(seed: int) -> list[Fault]:
    """Return a seed's fault schedule. One seed in eight has none, so that its checks are the strictest."""
    if seed % 8 == 7:
        return []
    rng = random.Random(f"{seed}/faults")
    return draw_faults(rng, span_s=SPAN_S, kinds=PROTOCOL_KINDS, lengths_s=(0.05, 0.5, 3.0, 8.0), n_max=6)


def run_lock_protocol_seed(seed: int, *, faults: Sequence[Fault] | None = None) -> Verdict:
    """Run a seed, under its own fault schedule or the given one."""
    schedule = draw_protocol_faults(seed) if faults is None else list(faults)
    cluster = LockCluster(seed)
    model, clock = cluster.model, SimpleNamespace(now_s=lambda: cluster.model.now_s)
    with client_clock(cast("VirtualTime", clock)), simulated_rows(), closing(_World(cluster)) as world:
        for each in schedule:
            cluster.at(each.when_s, partial(world.inject, each))
        world.run()
    counted = dict(sorted((+model.counted).items()))
    digest = blake2b(repr((counted, world.rng.random())).encode(), digest_size=8).hexdigest()
    return Verdict(seed, model.violations, schedule, counted, digest, model.now_s)


class _World:
    def __init__(self, cluster: LockCluster) -> None:
        self.cluster = cluster
        self.model, self.rng = self.cluster.model, self.cluster.rng
        self._clients: list[LockClient] = []
        self._applications: list[Application] = []
        self._silence_s = self.rng.choice((1.0, 10.0))
        """How long a client can be silent before the supervisors expel it by themselves."""
        self._unsupervised_until_s = 0.0
        self._n_locking = self.rng.choice((2, 3, 3))
        self._phases = [draw_phase(self.rng, self._n_locking) for _ in range(N_PHASES)]
        for _ in range(self._n_locking):
            self._start("locking")
        if self.rng.random() < 0.3:
            self._start("plain")
        if self.rng.random() < 0.2:
            named = self._start("named")
            named.threads.spawn(hold_named_locks(named, self.rng.uniform(0, SPAN_S)))

    def _start(self, kind: str) -> LockClient:
        client = LockClient(self.cluster, f"c{len(self._clients)}", kind)
        self._clients.append(client)
        client.threads.call(client.connect)
        for _ in range(self.rng.randint(2, 3) if kind == "locking" else 0):
            application = Application(client, len(self._clients) % self._n_locking, self._phases)
            self._applications.append(application)
            client.threads.spawn(application.run())
        return client

    def run(self) -> None:
        cluster, model = self.cluster, self.model
        while not model.violations and (
            model.now_s < model.healthy_s or model.questions or self._is_working()
        ):
            cluster.run_until(model.now_s + POLL_S)
            self._supervise()
            model.check_waits()
            if model.now_s > max(SPAN_S, model.healthy_s) + 30:
                model.fail("starvation: a transaction has not ended")
        cluster.run_until(model.now_s + 1.0)
        if not model.violations and (left := _leftovers(cluster.leader.manager)):
            model.fail(f"leak: the manager still has {left}")
        for client in self._clients:
            queues = client.queues
            if not (model.violations or client.threads.is_crashed) and (queues.known or queues.requests):
                model.fail(f"leak: {client.identity} still has holders or requests")

    def close(self) -> None:
        for each in self._clients:
            each.threads.close()

    def _is_working(self) -> bool:
        return any(not (each.is_done or each.client.threads.is_crashed) for each in self._applications)

    def _supervise(self) -> None:
        now_s, leader = self.model.now_s, self.cluster.leader
        if now_s < self._unsupervised_until_s or not leader.is_current:
            return
        overdue = leader.manager.overdue(now_s)
        for client in self._clients:
            if client.identity in overdue:
                if self.model.reachable_s[client.identity.node] + REPAIR_S < now_s:
                    self.model.fail(f"false expulsion: {client.identity} responds")
                if client.identity in self.cluster.config.clients:
                    self.model.fault_s = now_s
                self._expel(client, "expelled_overdue")

    def _expel_if_silent(self, client: LockClient) -> None:
        now_s = self.model.now_s
        if now_s < self._unsupervised_until_s:
            self.cluster.at(self._unsupervised_until_s, partial(self._expel_if_silent, client))
        elif client.threads.is_crashed or now_s < max(client.threads.paused_until_s, client.cut_until_s):
            self._expel(client, "expelled_silent")

    def _expel(self, client: LockClient, reason: str) -> None:
        if client.identity in self.cluster.config.clients:
            self.model.counted[reason] += 1
            self.cluster.expel(client.identity)
            client.threads.later(self.rng.choice((0.01, 0.3)), client.disconnect)

    def inject(self, fault: Fault) -> None:
        cluster, model, rng = self.cluster, self.model, random.Random(fault.choice)
        client = rng.choice([x for x in self._clients if x.kind != "named" and not x.threads.is_crashed])
        affected, end_s = [client], model.now_s + fault.length_s
        model.counted[fault.kind] += 1
        match fault.kind:
            case "reset":
                end_s = model.now_s
                client.disconnect()
            case "new_leader" | "usurp":
                affected, end_s = self._clients, model.now_s + min(fault.length_s, 4.0)
                self._change_leader(rng, end_s if fault.kind == "usurp" else model.now_s)
            case "pause":
                client.threads.paused_until_s = max(client.threads.paused_until_s, end_s)
            case "cut_off" | "unsupervised":
                if fault.kind == "unsupervised":
                    end_s = self._unsupervised_until_s = max(self._unsupervised_until_s, end_s + GIVE_UP_S)
                    model.expose(end_s + 4.0)
                client.cut_until_s = max(client.cut_until_s, end_s)
                client.disconnect()
            case "crash_client":
                end_s = max(model.now_s + self._silence_s, self._unsupervised_until_s)
                client.crash()
                self._start(client.kind)
            case "expel":
                end_s = model.now_s
                self._expel(client, "expelled_silent")
        if fault.kind in ("pause", "cut_off", "crash_client"):
            cluster.after(self._silence_s, partial(self._expel_if_silent, client))
        model.fault_s, model.healthy_s = model.now_s, max(model.healthy_s, end_s + REPAIR_S)
        for node in (each.identity.node for each in affected):
            model.reachable_s[node] = max(model.reachable_s[node], end_s)

    def _change_leader(self, rng: random.Random, deposed_until_s: float) -> None:
        self.cluster.elect()
        for each in self._clients:
            if deposed_until_s > self.model.now_s and rng.random() < 0.6:
                self.cluster.at(deposed_until_s, each.disconnect)
            else:
                each.disconnect()


def _leftovers(manager: LockManager) -> list[str]:
    queues, spaces = manager.queues, manager.delegations.spaces.values()
    parts = {
        "locks": queues.holders or queues.table_holders or queues.gates,
        "waits": queues.all_waits() or queues.lasting_waits or any(each.deferred for each in spaces),
        "holders": any(each.holders or each.parties for each in manager.sessions.values()),
        "users of spaces": any(each.users for each in spaces),
    }
    return [name for name, content in parts.items() if content]
