"""Measure the kinds of SQL that applications write on a follower, against its indexed source."""

import argparse
import json
from dataclasses import asdict
from pathlib import Path

from benchmarks.apps import report
from benchmarks.apps.carrier import Carrier
from benchmarks.apps.load import PERIODS, TEMPLATES
from benchmarks.apps.measure import loaded
from benchmarks.kernels import wait_for_kernels
from benchmarks.peers.databases.postgres_server import unavailable
from benchmarks.report import machine, out_path
from benchmarks.shared.pgbench import pgbench_unavailable


def _kind(name: str) -> str:
    return name.partition(":")[0].lower()


def _options() -> argparse.Namespace:
    kinds = list(dict.fromkeys(map(_kind, TEMPLATES)))
    parser = argparse.ArgumentParser(prog="python -m benchmarks.apps", description=__doc__)
    add = parser.add_argument
    add("--scale", type=float, default=1.0, help="the number of parcels, in millions")
    add("--quick", dest="scale", action="store_const", const=0.1, help="use scale 0.1")
    add("--seconds", type=float, default=8.0, help="how long a run of the mix begins new decks")
    add("--decks", type=int, default=len(PERIODS), help="the timed decks alone, and the least in a mix")
    add("--clients", type=int, nargs="*", default=[1, 8], help="the clients of each mix; none omits the mix")
    add("--storages", type=int, default=1, help="the follower's storage processes")
    add("--only", nargs="+", choices=kinds, default=kinds, help="the kinds of statements")
    add("--out", type=Path, help="the JSON file")
    args = parser.parse_args()
    if args.decks < 1:
        parser.error("--decks must be at least 1")
    if reason := unavailable() or pgbench_unavailable():
        parser.error(reason)
    return args


def main() -> None:
    """Run the benchmark."""
    args = _options()
    templates = {name: sql for name, sql in TEMPLATES.items() if _kind(name) in args.only}
    wait_for_kernels()
    setting = {"machine": machine(), "scale": args.scale, "storages": args.storages}
    with loaded(Carrier(args.scale), args.storages) as systems:
        systems.wait_for_kernels()
        alone = systems.alone(templates, args.decks)
        accepted = {each.name: templates[each.name] for each in alone if not each.refusal}
        mixes = [systems.mixed(accepted, n, args.seconds, args.decks) for n in args.clients if accepted]
        n_compared = systems.check(accepted) if mixes else 0
    results = {**setting, "alone": list(map(asdict, alone)), "mixes": list(map(asdict, mixes))}
    out_path(args.out, "apps.json").write_text(json.dumps(results, indent=1), encoding="utf-8")
    print(report.alone(alone))
    if mixes:
        print(f"\n{report.mixes(mixes)}\n")
        print(f"The mix has {len(accepted)} statements. After the writes, {n_compared} answers were equal.")


if __name__ == "__main__":
    main()
