"""The long runs behind ``make soak-NAME``: ``python -m tests.soaks [NAME [SEEDS]]``."""

import shlex
import subprocess
import sys
from typing import NamedTuple

SIMULATE = "{python} -m crescando.testing soak --seeds {seeds} --world"
PYTEST = "CRESCANDO_TEST_FULL=1 {python} -m pytest -q -n 2 --timeout 0"
UPGRADE = "{python} -m benchmarks.upgrade --rows {seeds}"


class Soak(NamedTuple):
    purpose: str
    command: str
    seeds: int | None = None


SOAKS = {
    "order": Soak("Simulate the ordering layer under faults", f"{SIMULATE} ecast", 20_000),
    "transactions": Soak("Simulate transactions and feeds under faults", f"{SIMULATE} transactions", 1_000),
    "constraints": Soak("Simulate racing writes on constrained tables", f"{SIMULATE} constraints", 1_000),
    "atomic-writes": Soak(
        "Simulate failing writes and batches under faults", f"{SIMULATE} atomic-writes", 1_000
    ),
    "locks": Soak("Simulate the row locks of two clients under faults", f"{SIMULATE} locks", 1_000),
    "lock-protocol": Soak("Simulate the lock manager and its clients", f"{SIMULATE} lock-protocol", 2_000),
    "migrations": Soak("Simulate transactions with DDL under faults", f"{SIMULATE} migrations", 200),
    "branches": Soak(
        "Simulate prepared writes and column changes under faults",
        "CRESCANDO_BRANCH_SEEDS={seeds} " + PYTEST + " tests/testing/simulation/test_branches.py",
        2_000,
    ),
    "interrupts": Soak(
        "Interrupt each kind of write at every point, and then with real signals",
        PYTEST + " tests/interrupts && {python} -m tests.interrupts.signals --count {seeds}",
        5_000,
    ),
    "hosts": Soak(
        "Simulate slow hosts and damaged files",
        "{python} -m tests.cluster.nodes.simulation.bad_hosts 0 {seeds}",
        2_000,
    ),
    "starts": Soak(
        "Compare simulated starts after rollbacks and losses with a model",
        "{python} -m tests.cluster.nodes.starts.replay 0 {seeds}",
        500,
    ),
    "outages": Soak(
        "Simulate outages, slow links, clock steps and outdated cluster files",
        SIMULATE + " outages && {python} -m tests.cluster.nodes.simulation.rosters 0 {seeds}",
        2_000,
    ),
    "disk": Soak(
        "Simulate power failures and failing disks",
        "CRESCANDO_DISK_SEEDS={seeds} " + PYTEST + " tests/composition/durability/test_simulation.py",
        1_000,
    ),
    "elastic": Soak(
        "Simulate a crash at each stage of each ring change",
        "{python} -m tests.testing.simulation.crash_matrix {seeds}",
        200,
    ),
    "elastic-seeds": Soak(
        "Simulate clusters that grow, shrink and heal",
        "CRESCANDO_ELASTIC_SEEDS={seeds} " + PYTEST + " tests/testing/simulation -k elastic",
        2_000,
    ),
    "rewrites": Soak(
        "Compare nested statements with PostgreSQL, and count the rules",
        "PYTHONPATH=plugins/postgres/tests "
        "{python} -m tests.thresholds postgres_nested_queries --count {seeds}",
        20_000,
    ),
    "releases": Soak(
        "Run cursors beside writes and handovers, with earlier releases as oracles",
        "CRESCANDO_RELEASE_SEEDS={seeds} " + PYTEST + " tests/releases/test_programs.py",
        500,
    ),
    "upgrade": Soak("Upgrade three hosts under old clients; SEEDS counts rows", UPGRADE, 20_000_000),
    "upgrade-memory": Soak("The same without a data directory", f"{UPGRADE} --in-memory", 200_000),
    "upgrade-regions": Soak("The same with plugins/regions", f"{UPGRADE} --regions", 200_000),
    "upgrade-mixed": Soak(
        "Kill, move, back up and restart while the hosts run two releases",
        "CRESCANDO_TEST_FULL=1 {python} -m pytest -q "
        "tests/releases/test_upgrade.py tests/releases/test_upgrade_mixed.py",
    ),
    "upgrade-races": Soak(
        "Simulate a finalization that races with a rollback",
        "{python} -m tests.cluster.nodes.simulation.upgrades 0 {seeds}",
        200,
    ),
    "differential": Soak("Compare every engine layout with SQLite", "{python} -m tests.engine.soak"),
    "engine": Soak("Check that memory stays flat for ten minutes", "{python} -m tests.engine.churn"),
    "ageing": Soak(
        "Check that a server and three replicas neither grow nor slow down over many statements",
        "{python} -m plugins.postgres.tests.postgres_ageing {seeds}",
        1_000_000,
    ),
    "certificates": Soak(
        "Renew certificates under load for five minutes", "{python} -m tests.cluster.nodes.rotation"
    ),
}


def listing():
    return "\n".join(
        f"  soak-{name:<15} {each.purpose}" + (f" (SEEDS={each.seeds})" if each.seeds else "")
        for name, each in SOAKS.items()
    )


def main(name=None, seeds=None):
    """Run a soak, or list them all. Return an exit status or an error message."""
    if name is None:
        print(listing())
        return 0
    if name not in SOAKS:
        return f"there is no soak-{name}; choose one of these:\n{listing()}"
    soak = SOAKS[name]
    if seeds and soak.seeds is None:
        return f"soak-{name} has a fixed size; omit SEEDS"
    if seeds and not (seeds.isdecimal() and int(seeds) > 0):
        return f"SEEDS must be a positive integer, not {seeds!r}"
    command = soak.command.format(python=shlex.quote(sys.executable), seeds=seeds or soak.seeds)
    print(command, flush=True)
    return subprocess.call(["sh", "-c", command])


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
