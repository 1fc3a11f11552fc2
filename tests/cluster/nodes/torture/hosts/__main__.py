"""Inject faults into a cluster whose hosts are network namespaces, and check its history. Needs root."""

import argparse
import json
import signal
import sys
import tempfile
from contextlib import nullcontext
from pathlib import Path

from tests.cluster.nodes.hosts import why_not
from tests.cluster.nodes.torture.hosts.bad_hosts import BAD_HOSTS
from tests.cluster.nodes.torture.hosts.distance import Cable
from tests.cluster.nodes.torture.hosts.faults import FAULTS
from tests.cluster.nodes.torture.hosts.run import run, shuffled


def main():
    parser = argparse.ArgumentParser(prog="python -m tests.cluster.nodes.torture.hosts", description=__doc__)
    parser.add_argument("--minutes", type=float, default=30, help="begin no fault after this time")
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument(
        "--only",
        nargs="+",
        choices=FAULTS + BAD_HOSTS,
        default=FAULTS + BAD_HOSTS,
        help="inject only these faults",
    )
    parser.add_argument("--keep", type=Path, help="a new folder in which logs, histories and data remain")
    parser.add_argument("--delay-ms", type=float, default=0, help="the round trip between two machines")
    parser.add_argument("--jitter-ms", type=float, default=0, help="the most that is added to it at random")
    parser.add_argument("--loss", type=float, default=0, help="the share of packets that two machines lose")
    args = parser.parse_args()
    # A packet crosses two cables, and a round trip four.
    cable = Cable(args.delay_ms / 4000, args.jitter_ms / 4000, args.loss / 2)
    if reason := why_not():
        parser.error(reason)
    if args.keep is not None:
        if args.keep.exists():
            parser.error(f"{args.keep} already exists")
        args.keep.mkdir(parents=True)
    signal.signal(signal.SIGTERM, _exit_once)
    signal.signal(signal.SIGINT, _exit_once)
    with nullcontext(args.keep) if args.keep else tempfile.TemporaryDirectory(prefix="torture-") as folder:
        kinds = shuffled(args.only, args.seed, args.minutes)
        summary = run(Path(folder).resolve(), args.seed, kinds, cable if any(cable) else None)
    found = summary["violations"]
    for violation in found[:20]:
        print(f"VIOLATION {violation[:6000]}")
    print(json.dumps(summary | {"violations": len(found), "ok": not found}))
    return 1 if found else 0


def _exit_once(number, _):
    """Unwind, and let no further signal interrupt the removal of the processes and namespaces."""
    signal.signal(signal.SIGTERM, signal.SIG_IGN)
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    sys.exit(128 + number)


if __name__ == "__main__":
    sys.exit(main())
