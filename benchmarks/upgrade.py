"""Upgrade a cluster from wheels of the previous release, under three kinds of client of that release.

The hosts go forward, back and forward again, and the upgrade is finalized. No operation may fail and no write
may be lost. The report has the longest wait of each client, and the step during which it began.
"""

import argparse
import shutil
import statistics
import sys
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path

from benchmarks.report import save
from tests.releases.checkouts import ROOT, TODAY
from tests.releases.hosts import running_hosts
from tests.releases.hosts_installations import PREVIOUS, from_wheels
from tests.releases.load_pgbench import PgbenchLoad
from tests.releases.loads import PythonLoad, SparkLoad
from tests.system import missing

ENVIRONMENTS = ROOT / "build" / "releases"
TIMEOUT_S = 900.0
TARGET_S = 5.0
SPARK_ROWS = 10_000


def upgrade_under_load(hosts, n_rows):
    """Run all steps, print the report, and return its figures once the stored rows have been checked."""
    loads = [PythonLoad(hosts, n_rows), PgbenchLoad(hosts), SparkLoad(hosts, SPARK_ROWS)]
    with ExitStack() as stack:
        for load in loads:
            stack.enter_context(load)
        hosts.await_health()
        started = time.time()
        steps = {
            "upgrade": hosts.upgrade,
            "roll back": lambda: hosts.restart(hosts.old),
            "upgrade again": hosts.upgrade,
            "finalize": hosts.finalize,
        }
        try:
            for name, step in steps.items():
                print(f"{time.time() - started:6.1f} s  {name}", flush=True)
                step()
                for load in loads:
                    load.await_progress()
        finally:
            for load in loads:
                load.finish()
            figures = report(hosts.events(), loads, started)
    for load in loads:
        load.check_writes(hosts.new)
    print("no acknowledged write is lost")
    print(f"verify found no difference in {hosts.verify():,} rows")
    assert not any(load.failures() for load in loads), "operations have failed"
    return figures


def report(events, loads, started):
    """Print the steps, and for each kind of operation since `started` its count and longest wait.

    Return these figures, by client and kind.
    """
    figures = {}
    print("\nSteps")
    for event in events:
        if event.time >= started:
            print(f"{event.time - started:6.1f} s  {event.description}")
    print(f"\nOperations (the target for a wait is {TARGET_S:g} s; that of a Spark load includes its work)")
    for load in loads:
        operations = [each for each in load.operations() if each.ended >= started]
        for kind in sorted({each.kind for each in operations}):
            of_kind = [each for each in operations if each.kind == kind]
            waits_s = [each.wait_s for each in of_kind]
            longest = max(of_kind, key=lambda each: each.wait_s)
            figures[f"{load.name.lower()}_{kind}"] = {
                "calls": len(waits_s),
                "median_s": statistics.median(waits_s),
                "longest_s": longest.wait_s,
            }
            step = max(event for event in events if event.time <= longest.started)
            print(
                f"{load.name} {kind}: {len(waits_s):,} calls, median {statistics.median(waits_s):.3f} s, "
                f"{sum(each > TARGET_S for each in waits_s)} over the target; longest {longest.wait_s:.2f} s "
                f"from {longest.started - started:.1f} s, which is {longest.started - step.time:.1f} s after "
                f"'{step.description}'"
            )
        print(f"{load.name}: {len(load.failures())} failures", *load.failures()[:20], sep="\n  ")
    return figures


def main():
    parser = argparse.ArgumentParser(prog="python -m benchmarks.upgrade", description=__doc__)
    parser.add_argument("--rows", type=int, default=20_000_000, help="rows of the largest table")
    parser.add_argument("--in-memory", action="store_true", help="run without a data directory")
    parser.add_argument("--regions", action="store_true", help="place the rows with plugins/regions")
    parser.add_argument("--out", type=Path, help="write the figures to this JSON file")
    args = parser.parse_args()
    if reason := missing("java", "pgbench", "psql"):
        return reason
    print(f"installing both releases in {ENVIRONMENTS}, and compiling their kernels", flush=True)
    old, new = (from_wheels(release, ENVIRONMENTS / release) for release in (PREVIOUS, TODAY))
    folder = Path(tempfile.mkdtemp(prefix="crescando-upgrade-"))
    print(
        f"from {old.version} to {new.version} with {args.rows:,} rows; a failure leaves its logs in {folder}"
    )
    options = {"is_durable": not args.in_memory, "has_regions": args.regions, "timeout_s": TIMEOUT_S}
    with running_hosts(folder, old, new, **options) as hosts:
        save(args.out, "upgrade.json", upgrade_under_load(hosts, args.rows))
    shutil.rmtree(folder)
    return 0


if __name__ == "__main__":
    sys.exit(main())
