"""PE02's Figures 5.3 and 5.13b: how purging shields a sender from a slow reader.

Three members run the real cores in virtual time. One sends a message 10 ms after its previous one was
admitted, and another is the slow reader. A share of the messages overwrites one of a few items.
"""

import random
import sys
from functools import partial
from pathlib import Path
from statistics import mean

from crescando_groups.semantic import SemanticMulticast, SemanticReliable, SemanticViews
from crescando_groups.testing.simulation import Event, Simulation
from crescando_groups.topology import Topology

RATE, BUFFER, TOLERANCE = 100.0, 20, 0.1
DELAYS_MS = (5, 10, 15, 20, 30, 40)
SHARES = (0.0, 0.25, 0.5, 0.75)


def _start(
    protocol: type[SemanticMulticast], share: float, n_items: int, seed: int = 0
) -> Simulation[SemanticMulticast]:
    topology, rng = Topology({"site": ["sender", "fast", "slow"]}), random.Random(seed)
    simulation = Simulation(topology, partial(protocol, buffer=BUFFER), seed=seed)
    sender = simulation.members["sender"]

    def send() -> None:
        item = str(rng.randrange(n_items)) if rng.random() < share else None
        simulation.send("sender", bytes(4), annotation=sender.protocol.annotate(sender.n_sent + 1, item))

    def on_event(event: Event) -> None:
        if event.is_send:
            simulation.at(event.at_s + 1 / RATE, send)

    simulation.on_event = on_event
    send()
    return simulation


def sustained_rate(
    protocol: type[SemanticMulticast], share: float, n_items: int, delay_s: float, span_s: float = 20.0
) -> float:
    """Return the messages sent per second, starting from a full buffer."""
    simulation = _start(protocol, share, n_items)
    simulation.read_s["slow"] = delay_s
    simulation.pause_reader("slow", 1.0)
    simulation.run(1.0)
    before = simulation.members["sender"].n_sent
    simulation.run(span_s)
    return (simulation.members["sender"].n_sent - before) / span_s


def estimated_pause_ms(share: float) -> float:
    """Return PE02's estimate: the buffer divided by the lowest read rate that costs the sender under 5%."""
    low, high = RATE / 4, RATE
    while high - low > 1:
        middle = (low + high) / 2
        is_tolerated = sustained_rate(SemanticViews, share, 5, 1 / middle) >= 0.95 * RATE
        low, high = (low, middle) if is_tolerated else (middle, high)
    return 1000 * BUFFER / high


def observed_pause_ms(share: float, seed: int) -> float:
    """Stop the reader, and return the time until the first message that has to wait."""
    simulation = _start(SemanticViews, share, 5, seed)
    simulation.pause_reader("slow", 2.0)
    simulation.run(1.0)
    return 1000 * simulation.members["sender"].n_sent / RATE


def _model(share: float, delay_ms: float) -> float:
    return min(RATE, 1000 / delay_ms / (1 - share))


def _compare(label: str, measured: float, expected: float) -> bool:
    is_met = abs(measured - expected) <= TOLERANCE * expected
    print(f"{label:<52}{measured:>9.1f}{expected:>10.1f}  {'ok' if is_met else 'MISSED'}")
    return is_met


def run(out: Path) -> bool:
    """Print the measurements, save their plot in `out`, and return whether all targets are met."""
    print(f"{'PE02 Figure 5.3: messages/s':<52}{'measured':>9}{'expected':>10}")
    rates = {x: [sustained_rate(SemanticReliable, x, 1, ms / 1000) for ms in DELAYS_MS] for x in SHARES}
    met = [
        _compare(f"  {share:.0%} overwrite one item, {ms} ms per read", rate, _model(share, ms))
        for share in SHARES
        for ms, rate in zip(DELAYS_MS, rates[share], strict=True)
    ]
    print("PE02 Figure 5.13b: tolerated pause in ms")
    pauses = {}
    for share, expected in ((0.0, 212.0), (0.5, 377.0)):
        estimated, observed = estimated_pause_ms(share), mean(observed_pause_ms(share, x) for x in range(40))
        met.append(_compare(f"  {share:.0%} overwrite five items, by PE02's estimate", estimated, expected))
        print(f"{'    observed with a stopped reader, mean of 40':<52}{observed:>9.1f}{'none':>10}")
        pauses[share] = expected, estimated, observed
    _plot(out, rates, pauses)
    return all(met)


def _plot(
    out: Path, rates: dict[float, list[float]], pauses: dict[float, tuple[float, float, float]]
) -> None:
    from matplotlib.figure import Figure

    figure = Figure(figsize=(11, 4), layout="constrained")
    left, right = figure.subplots(1, 2)
    delays = [step / 4 for step in range(4 * DELAYS_MS[0], 4 * DELAYS_MS[-1] + 1)]
    for n, (share, measured) in enumerate(rates.items()):
        left.plot(delays, [_model(share, ms) for ms in delays], color=f"C{n}", linewidth=1)
        left.plot(DELAYS_MS, measured, "o", color=f"C{n}", label=f"{share:.0%} overwrite")
    left.set(title="Sender's rate (lines: PE02's model)", xlabel="Time per read (ms)", ylabel="Messages/s")
    left.set_ylim(0)
    left.legend()
    for n, label in enumerate(("PE02", "PE02's estimate, measured", "Stopped reader, measured")):
        bars = right.bar(
            [x + n / 4 for x in range(len(pauses))], [x[n] for x in pauses.values()], 0.25, label=label
        )
        right.bar_label(bars, fmt="%.0f")
    right.set_xticks([x + 0.25 for x in range(len(pauses))], [f"{x:.0%} overwrite" for x in pauses])
    right.set(title=f"Tolerated pause, buffer of {BUFFER}", ylabel="ms")
    right.legend()
    out.mkdir(parents=True, exist_ok=True)
    figure.savefig(out / "purging.png", dpi=120)


if __name__ == "__main__":
    sys.exit(not run(Path(sys.argv[1] if len(sys.argv) > 1 else ".")))
