"""Compare the round trips of single operations with PostgreSQL's. It needs root, for network namespaces.

Every host and the client are equally far from each other. Both systems are durable, and acknowledge a write
only when another host has it. The hosts are those of the tests of failures.
"""

import argparse
import json
import os
import shutil
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path
from statistics import geometric_mean
from tempfile import TemporaryDirectory

from benchmarks.kernels import wait_for_kernels
from benchmarks.peers.databases.postgres_server import program_folder
from benchmarks.report import markdown, progress, save
from benchmarks.round_trips import client
from tests.cluster.nodes.clusters import until
from tests.cluster.nodes.torture.hosts.distance import Cable
from tests.cluster.nodes.torture.hosts.fleet import Fleet, Machine

ROUND_TRIP_MS = 40
"""It is long enough that the processing of a statement hardly counts."""

PASSWORD = "benchmark"

PRIMARY_SETTINGS = """
listen_addresses = '*'
unix_socket_directories = ''
synchronous_standby_names = '*'
"""


def _program(name: str) -> Path:
    return Path(program_folder() or "", name)


def _run(machine: Machine, *words: object, user: str = "root") -> None:
    command = machine.link.command("setpriv", f"--reuid={user}", *map(str, words))
    subprocess.run(command, cwd=machine.folder, check=True, stdout=subprocess.DEVNULL)


def start_servers(fleet: Fleet, stack: ExitStack) -> dict[str, str]:
    """Start three hosts, with a server on the leader's and on another. Return their connection strings."""
    hosts = [fleet.new_host() for _ in range(3)]
    fleet.operate("hosts", "init", *hosts)
    for host in hosts:
        fleet.deploy(host)
    fleet.await_health()
    servers = {"at_leader": fleet.leader, "elsewhere": next(x for x in hosts if x is not fleet.leader)}
    for name, host in servers.items():
        fleet.operate("certs", "issue", f"client/{name}")
        pem = fleet.desk.folder / "certs" / f"client-{name}.pem"
        # The clients do not verify the server, so any certificate and key serve for their TLS.
        options = "--db", fleet.url, "--tls", pem, "--client", name, "--ssl-cert", pem, "--ssl-key", pem
        command = sys.executable, "-m", "crescando_postgres", "--listen", "0.0.0.0:5432", *map(str, options)
        environment = os.environ | {"CRESCANDO_PASSWORD": PASSWORD}
        server = subprocess.Popen(host.link.command(*command), env=environment, stdout=subprocess.PIPE)
        stack.enter_context(server)
        stack.callback(server.kill)
        if server.stdout is None or not server.stdout.readline():
            raise RuntimeError(f"the server on {host} has not started")
    return {name: f"host={host} user=crescando password={PASSWORD}" for name, host in servers.items()}


def start_postgres(fleet: Fleet) -> str:
    """Start a primary and a synchronous standby, and return the connection string of the primary."""
    primary, standby = fleet.new_host(), fleet.new_host()
    for host in primary, standby:
        shutil.chown(host.folder, "postgres")
    start = _program("pg_ctl"), "start", "-D", "data", "-l", "postgres.log"
    _run(primary, _program("initdb"), "-D", "data", "-A", "trust", "--locale=C", "-N", user="postgres")
    (primary.folder / "data/postgresql.auto.conf").write_text(PRIMARY_SETTINGS)
    (primary.folder / "data/pg_hba.conf").write_text(
        "host all all all trust\nhost replication all all trust\n"
    )
    _run(primary, *start, user="postgres")
    _run(standby, _program("pg_basebackup"), "-D", "data", "-R", "-c", "fast", "-h", primary, user="postgres")
    _run(standby, *start, user="postgres")
    log = primary.folder / "postgres.log"
    until(lambda: "is now a synchronous standby" in log.read_text(), "the standby is synchronous")
    return f"host={primary} user=postgres"


def compare(round_trip_ms: float) -> dict[str, dict[str, float]]:
    """Return the time of each operation on each server, in round trips, and the mean ratio to PostgreSQL."""
    with TemporaryDirectory() as folder, ExitStack() as stack:
        os.chmod(folder, 0o755)
        # A round trip passes the cables of two machines, each in both directions.
        fleet = Fleet(Path(folder), stack, Cable(delay_s=round_trip_ms / 4e3))
        targets = start_servers(fleet, stack) | {"postgresql": start_postgres(fleet)}
        found = {}
        for name, conninfo in targets.items():
            progress(name)
            times_ms = json.loads(fleet.apps[0].run(client.__name__, conninfo))
            measured_ms = times_ms.pop("round_trip")
            found[name] = {operation: each / measured_ms for operation, each in times_ms.items()}
    peer = dict(found["postgresql"])
    for figures in found.values():
        figures["ratio"] = geometric_mean(peer[operation] / figures[operation] for operation in peer)
    return found


def main() -> None:
    """Run the benchmark."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.round_trips", description=__doc__)
    parser.add_argument("--out", type=Path, help="write the figures to this JSON file")
    options = parser.parse_args()
    if os.geteuid() or not (program_folder() and shutil.which("ip")):
        parser.error("root, PostgreSQL and iproute2 are required; run apt-get install postgresql iproute2")
    wait_for_kernels()
    found = compare(ROUND_TRIP_MS)
    rows = [[name, *(f"{each[name]:.2f}" for each in found.values())] for name in found["postgresql"]]
    print(markdown(["Round trips", *found], rows))
    save(options.out, "round_trips.json", found)


if __name__ == "__main__":
    main()
