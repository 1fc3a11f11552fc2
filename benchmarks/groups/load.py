"""Atomic multicast under closed-loop load between sites (SC09 Figures 5.3 to 5.6)."""

import random
from functools import partial
from pathlib import Path
from statistics import fmean
from typing import NamedTuple

from crescando_groups.catalog import CATALOG
from crescando_groups.contract import Message, MessageId
from crescando_groups.settings import Settings
from crescando_groups.testing import Network, Simulation
from crescando_groups.testing.simulation import Event

from benchmarks.groups.delays import sites
from benchmarks.plotting import figure

NETWORK = Network(local_s=0.0005, remote_s=0.1, jitter=0.05, bytes_per_s=125_000)
PAYLOAD, GLOBAL_SHARE = bytes(80), 0.1
START_S, WARM_UP_S, MEASURE_S = 0.5, 1.0, 1.5

S3, S4, S6K, S8K = "timestamps", "timestamps-local", "rounds-pipelined", "tolerant-pipelined"
LOW, HIGH = 2, 80
"""Clients per member."""


class Point(NamedTuple):
    """The result of one run. Latency ends when the sender delivers its message."""

    per_s: float
    mean_ms: float
    local_ms: float
    global_ms: float
    waiting: float
    """The share of local latency that follows the final timestamp; 0 for round-based protocols."""
    kb_per_s: float


def measure(name: str, n_groups: int, n_clients: int) -> Point:
    """Run clients that each keep one message in flight."""
    topology, rng = sites(n_groups), random.Random(0)
    protocol = partial(CATALOG[name], batching=True)
    simulation = Simulation(topology, protocol, network=NETWORK, settings=Settings(window=1 << 16))
    sent_s: dict[MessageId, float] = {}
    final_s: dict[MessageId, float] = {}
    done: list[tuple[bool, float, float]] = []

    def send(me: str) -> None:
        to = [topology.group_of[me]]
        if rng.random() < GLOBAL_SHARE:
            to.append(rng.choice([group for group in topology.groups if group not in to]))
        simulation.send(me, PAYLOAD, to)

    def on_final(me: str, message: Message) -> None:
        if message.sender == me:
            final_s[message.id] = simulation.now_s

    def on_event(event: Event) -> None:
        at_s, me, is_send, message = event
        if is_send:
            sent_s[message.id] = at_s
        elif message.sender == me:
            done.append(
                (len(message.to) == 1, at_s - sent_s.pop(message.id), at_s - final_s.pop(message.id, at_s))
            )
            send(me)

    simulation.on_event = on_event
    for me, member in simulation.members.items():
        if name in (S3, S4):
            member.protocol.on_final = partial(on_final, me)
        for _ in range(n_clients):
            simulation.at(START_S + rng.uniform(0, 0.2), partial(send, me))
    simulation.run(START_S + WARM_UP_S)
    done.clear()
    simulation.link_bytes.clear()
    simulation.run(MEASURE_S)
    local = [each for each in done if each[0]]
    return Point(
        len(done) / MEASURE_S,
        1000 * fmean(each[1] for each in done),
        1000 * fmean(each[1] for each in local),
        1000 * fmean(each[1] for each in done if not each[0]),
        sum(each[2] for each in local) / sum(each[1] for each in local),
        sum(n for (a, b), n in simulation.link_bytes.items() if a != b) / n_groups / MEASURE_S / 1000,
    )


def run(out: Path) -> bool:
    """Print and plot every run; return whether the rankings are those of the thesis."""
    print("Groups, clients per member: messages/s; mean, local and global ms; KB/s per group")
    points: dict[tuple[str, int, int], Point] = {}
    for n_groups, names in ((4, (S3, S4, S6K, S8K)), (8, (S4, S6K))):
        for name in names:
            for n in (LOW, HIGH):
                p = points[name, n_groups, n] = measure(name, n_groups, n)
                print(
                    f"  {name:20}{n_groups:2}{n:4}{p.per_s:9,.0f}{p.mean_ms:7.1f}{p.local_ms:7.1f}"
                    f"{p.global_ms:7.1f}{p.kb_per_s:7.1f}",
                    flush=True,
                )
    with figure(out / "load.png", 2) as panels:
        for axes, n_groups in zip(panels, (4, 8), strict=True):
            for name in (S3, S4, S6K, S8K):
                if curve := [p for key, p in points.items() if key[:2] == (name, n_groups)]:
                    axes.plot([p.per_s for p in curve], [p.mean_ms for p in curve], "o-", label=name)
            axes.set(
                title=f"{n_groups} groups", xlabel="messages/s", ylabel="mean latency (ms)", xscale="log"
            )
    return all([_report(*claim) for claim in _claims(points)])  # noqa: C419  # Report every claim.


def _claims(points: dict[tuple[str, int, int], Point]) -> list[tuple[str, bool]]:
    convoy, fast = points[S3, 4, HIGH], points[S4, 4, HIGH]
    rounds, genuine = points[S6K, 8, HIGH], points[S4, 8, HIGH]
    beats = points[S6K, 4, LOW].mean_ms / points[S4, 4, LOW].mean_ms
    slower = points[S8K, 4, LOW].mean_ms / points[S6K, 4, LOW].mean_ms
    return [
        (
            f"{S3}: local latency under load is {convoy.local_ms:.0f} ms (about 200)",
            150 < convoy.local_ms < 250,
        ),
        (f"{S3}: {convoy.waiting:.1%} of it is spent waiting (at least 97%)", convoy.waiting >= 0.97),
        (
            f"{S4}: local latency is {convoy.local_ms / fast.local_ms:.0f} times lower (up to 100)",
            convoy.local_ms > 10 * fast.local_ms,
        ),
        (f"4 groups: {S6K} takes {beats:.2f} of the latency of {S4} (below 1)", beats < 1),
        (
            f"8 groups, loaded: {S6K} has {rounds.per_s / genuine.per_s:.2f} of the rate of {S4} (below 1)",
            rounds.per_s < genuine.per_s,
        ),
        (f"4 groups: {S8K} takes {slower:.2f} times the latency of {S6K} (about 2)", 1.5 < slower < 2.5),
    ]


def _report(claim: str, is_met: bool) -> bool:
    print(f"  {claim}: {'met' if is_met else 'MISSED'}")
    return is_met
