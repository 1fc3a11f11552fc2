"""The ordering layer against other replicated logs: latency, throughput and failover.

The method is described in docs/developers/benchmarks/distributed.md.
"""

import argparse
import asyncio
import time
from collections.abc import Sequence
from pathlib import Path
from statistics import median

from benchmarks.order.event_loop import run
from benchmarks.order.fleet import ANSWER_S, Fleet
from benchmarks.order.load import VALUE_BYTES, closed_loop, put
from benchmarks.peers.base import PEERS, Peer, PeerError, PeerResult
from benchmarks.peers.trio import WARM_UP_S, Load
from benchmarks.report import markdown, progress, save
from crescando.composition.runtime.interpreter import tune_interpreter

LOADS = ((1, 1), (1024, 1), (16, 64))
"""The requests in flight and the writes per request."""
HEADER = (
    "System",
    "One in flight, median (ms)",
    "1,024 in flight, writes/s",
    "Its 99th percentile (ms)",
    "16 batches of 64, writes/s",
    "Failover (ms)",
)
OURS = {"tls": "crescando, mutual TLS", "tcp": "crescando, TCP"}


def cells(results: Sequence[Sequence[Load | PeerResult]], failover_ms: float | None) -> list[str]:
    """Return the medians of the trials of each of `LOADS`, and the failover time."""
    single, many, batched = results

    def rate(trials: Sequence[Load | PeerResult]) -> str:
        return f"{round(median(each.operations / each.seconds for each in trials), -2):,.0f}"

    return [
        f"{median(each.p50_ms for each in single):.2f}",
        rate(many),
        f"{median(each.p99_ms for each in many):,.0f}",
        rate(batched),
        "none" if failover_ms is None else f"{failover_ms:,.0f}",
    ]


async def measure_ours(tls: bool, trials: int, seconds: float) -> list[str]:
    """Measure the ordering layer, and verify that load alone causes no election."""
    async with Fleet(tls=tls) as fleet:
        election, results = await fleet.check(), []
        for in_flight, batch in LOADS:
            await closed_loop(fleet.sender, in_flight, batch, min(seconds, WARM_UP_S))
            results.append(
                [await closed_loop(fleet.sender, in_flight, batch, seconds) for _ in range(trials)]
            )
        if await fleet.check() != election:
            raise RuntimeError("the routers held an election although none had failed")
        killed_s = fleet.kill_leader()
        await asyncio.wait_for(put(fleet.sender), ANSWER_S)
        failover_ms = 1e3 * (time.monotonic() - killed_s)
        await fleet.check()
    return cells(results, failover_ms)


def measure_peer(peer: Peer, trials: int, seconds: float) -> list[str]:
    """Measure a peer; each of its runs reads back what was acknowledged."""
    peer.start()
    try:
        results = [
            [
                peer.run(in_flight=in_flight, payload_bytes=VALUE_BYTES, seconds=seconds, batch=batch)
                for _ in range(trials)
            ]
            for in_flight, batch in LOADS
        ]
        return [f"{peer.name} {results[0][0].version}", *cells(results, peer.kill_leader_gap_ms())]
    finally:
        peer.stop()


def main() -> int:
    """Run the benchmark and print its table."""
    peers = {peer.name: peer for peer in PEERS}
    parser = argparse.ArgumentParser(prog="python -m benchmarks.order", description=__doc__)
    parser.add_argument("--quick", action="store_true", help="run one short trial")
    parser.add_argument("--only", nargs="+", choices=[*OURS, *peers], default=[*OURS, *peers])
    parser.add_argument("--out", type=Path, help="write the rows of the table to this JSON file")
    options = parser.parse_args()
    trials, seconds = (1, 0.2) if options.quick else (3, 1.0)
    tune_interpreter()
    rows, status = [], 0
    for name in options.only:
        if name in OURS:
            rows.append([OURS[name], *run(measure_ours(name == "tls", trials, seconds))])
        elif reason := peers[name].available():
            progress(f"skipping {name}: {reason}")
            continue
        else:
            try:
                rows.append(measure_peer(peers[name], trials, seconds))
            except PeerError as error:
                progress(f"{name} failed: {error}")
                status = 1
                continue
        progress(" | ".join(rows[-1]))
    print(markdown(HEADER, rows))
    save(options.out, "order.json", rows)
    return status


if __name__ == "__main__":
    raise SystemExit(main())
