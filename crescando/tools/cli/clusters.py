"""Commands that start, stop and inspect a cluster, and the helpers with which all commands locate one.

``up`` runs the launcher (`cluster.nodes.launch`) or a single node, and ``down`` signals the launcher to stop.
``status`` queries every node, ``doctor`` also checks this host, and ``consensus`` sends a command to the
consensus plug-in. ``docs/reference/cli.md`` lists the exit statuses.
"""

import argparse
import json
import logging
import math
import os
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import chdir, closing, contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Any

from crescando.common.logs import LINE_FORMAT
from crescando.errors import SpecError

if TYPE_CHECKING:
    from crescando.cluster.nodes.clusterfile import ClusterFile
    from crescando.cluster.nodes.launch.run_directory import RunRecord
    from crescando.cluster.remote import RemoteCluster
    from crescando.cluster.session.store import Store
    from crescando.types import ProcessId

DEFAULT_FILE = Path("cluster.toml")

ADMIN = "admin"
"""The client name used by administrative commands. ``crescando certs init`` issues its certificate."""

WATCH_S = 2.0
WAIT_S = 120.0
POLL_S = 0.05

_CLEAR = "\x1b[H\x1b[2J"


def register(commands: Any) -> None:
    up = commands.add_parser(
        "up",
        help="start a cluster, or some of its nodes, on this host",
        description="Start each node in the cluster file as a separate process on this host and report "
        "when the cluster is ready. Ctrl-C stops it. In a folder from 'crescando hosts', run the nodes of "
        "that host. With --node, run a single node.",
    )
    up.add_argument(
        "-f", "--file", type=Path, default=DEFAULT_FILE, help=f"cluster file (default: {DEFAULT_FILE})"
    )
    up.add_argument(
        "-d",
        "--detach",
        action="store_true",
        help="run in the background and return when the cluster is ready; stop it with 'crescando down'",
    )
    up.add_argument(
        "--timeout",
        type=seconds,
        metavar="SECONDS",
        default=None,
        help="seconds to wait for startup (default: 120, and no limit in a host's folder)",
    )
    up.add_argument("--node", metavar="NAME", help="run only this node, in the foreground")
    up.add_argument(
        "--found",
        action="store_true",
        help="with --node or in a host's folder: found a new in-memory cluster instead of joining a "
        "running one; use only on the first start",
    )
    up.add_argument(
        "--replace",
        action="store_true",
        help="take the name of a node that was removed for good, or that has moved away from this address",
    )
    up.add_argument(
        "--without",
        action="extend",
        type=lambda names: names.split(","),
        default=[],
        metavar="NAME[,NAME...]",
        help="recover without these nodes, whose host is permanently lost; refused unless "
        "the other nodes cover every key range",
    )
    up.add_argument(
        "--accept-loss",
        action="store_true",
        help="recover although directories that are empty, damaged or rolled back may have held later writes",
    )
    up.set_defaults(run=_up)

    down = commands.add_parser(
        "down",
        help="stop the nodes started from this directory; a whole in-memory cluster loses its rows",
    )
    down.add_argument(
        "-f",
        "--file",
        type=Path,
        default=None,
        help="cluster file; required if several clusters were started from this directory",
    )
    down.set_defaults(run=_down)

    status = commands.add_parser(
        "status", help="show the health of the cluster and its nodes; exit with status 1 if unhealthy"
    )
    add_cluster_options(status)
    repeat = status.add_mutually_exclusive_group()
    repeat.add_argument(
        "--wait",
        nargs="?",
        type=seconds,
        const=WAIT_S,
        metavar="SECONDS",
        help="wait until the cluster is healthy, every node is ready and no rows are moving; exit with "
        f"status 1 after this time ({WAIT_S:g} seconds if no value is given)",
    )
    repeat.add_argument(
        "--watch",
        nargs="?",
        type=seconds,
        const=WATCH_S,
        metavar="SECONDS",
        help=f"refresh at this interval until interrupted ({WATCH_S:g} seconds if no value is given)",
    )
    status.set_defaults(run=_status)

    consensus = commands.add_parser("consensus", help="send a command to the consensus plug-in")
    consensus.add_argument("words", nargs="+", metavar="WORD", help="the command and its arguments")
    add_cluster_options(consensus)
    consensus.set_defaults(run=_consensus)

    doctor = commands.add_parser(
        "doctor",
        help="check the cluster and this host for problems and suggest fixes",
    )
    doctor.add_argument(
        "what",
        nargs="?",
        choices=("cluster", "spark"),
        default="cluster",
        help="check the cluster or the Spark installation (default: cluster)",
    )
    add_cluster_options(doctor)
    doctor.set_defaults(run=_doctor)


def _consensus(args: argparse.Namespace) -> int:
    from crescando.cluster.nodes.credentials import client_credentials
    from crescando.cluster.nodes.discovery import command_consensus

    file, folder = find_file(args.file)
    with chdir(folder):
        credentials = client_credentials(file.certificates, ADMIN)
    node = command_consensus(file, credentials, tuple(args.words))
    print(json.dumps({"accepted_by": node}) if args.json else f"{node} accepted the command")
    return 0


def _doctor(args: argparse.Namespace) -> int:
    from crescando.cluster.nodes.launch.doctor import run_checks

    if args.what == "spark":
        from crescando.spark.doctor import examine_spark

        findings = examine_spark()
    else:
        file, folder = find_file(args.file)
        with chdir(folder):
            findings = run_checks(file, client=ADMIN)
    is_healthy = all(finding.grade != "fault" for finding in findings)
    if args.json:
        records = [{"what": x.what, "grade": x.grade, "text": x.text, "mend": x.fix} for x in findings]
        print(json.dumps({"is_well": is_healthy, "findings": records}))
    else:
        print("\n".join(map(str, findings)))
    return 0 if is_healthy else 1


def seconds(text: str) -> float:
    """Parse a finite, non-negative duration for argparse."""
    value = float(text)
    if not 0 <= value < float("inf"):
        raise argparse.ArgumentTypeError("must be a number of seconds, at least 0")
    return value


def add_cluster_options(command: argparse.ArgumentParser) -> None:
    """Add the ``--file`` and ``--json`` options."""
    command.add_argument(
        "-f",
        "--file",
        type=Path,
        default=None,
        help=f"cluster file (default: that of the cluster started from this directory, or {DEFAULT_FILE})",
    )
    command.add_argument("--json", action="store_true", help="print JSON, one object per line")


# Starting and stopping.


def _up(args: argparse.Namespace) -> int:
    from crescando.cluster.nodes.clusterfile import read_cluster_file
    from crescando.cluster.nodes.launch.launcher import Launcher
    from crescando.cluster.nodes.server.lifecycle import READY_S

    file = read_cluster_file(args.file).giving_up(args.without, accepts_loss=args.accept_loss)
    default_s = math.inf if file.host else READY_S
    timeout_s = default_s if args.timeout is None else args.timeout
    if args.node is not None:
        if args.detach:
            raise SpecError("--node cannot be combined with --detach; omit -d, or use a service manager")
        return _run_node(file, args, timeout_s)
    if args.found and not file.host:
        raise SpecError("--found requires --node; omit it to start the whole cluster")
    if args.detach:
        return _up_detached(file, args)
    is_ready = False

    def report(line: str) -> None:
        # After the start, a line may be read weeks later.
        _print(f"{time.strftime('%Y-%m-%d %H:%M:%S')} {line}" if is_ready else line)

    launcher = Launcher(file, report, founds=args.found, replaces=args.replace)
    started_s = time.monotonic()
    with launcher.running():
        if launcher.wait_ready(timeout_s):
            _report_set_aside(file)
            _report_ready(
                f"{_subject(file)} is ready after {time.monotonic() - started_s:.1f} s{_where(file)}"
            )
            is_ready = True
            launcher.watch()
    _print(f"{_subject(file)} has stopped")
    return launcher.exit_status


def _where(file: ClusterFile) -> str:
    """Return the URL for a message, except on a host, whose file may have outdated addresses."""
    return "" if file.host else f": {url_of(file)}"


def _subject(run: ClusterFile | RunRecord) -> str:
    """Name what a launcher runs."""
    return f"the host {run.host}" if run.host else f"the cluster {run.name!r}"


def _run_node(file: ClusterFile, args: argparse.Namespace, timeout_s: float) -> int:
    from crescando.cluster.nodes.server.lifecycle import make_node, run_node

    logging.basicConfig(level=logging.WARNING, format=LINE_FORMAT)
    node = make_node(file, args.node, founds=args.found, replaces=args.replace)
    return run_node(
        node,
        ready=lambda: _report_ready(f"{node.me} takes part, at {file.entry(args.node).address}"),
        failed=lambda why: print(
            f"crescando: {node.me if node.me.incarnation else args.node}: {why}", file=sys.stderr
        ),
        ready_s=timeout_s,
    )


def _report_set_aside(file: ClusterFile) -> None:
    from crescando.cluster.nodes.launch.doctor import set_aside_here
    from crescando.composition.durability.set_aside import HINT, describe_set_aside

    if paths := set_aside_here(file):
        _print(f"warning: {describe_set_aside(paths)}; {HINT}")


def _report_ready(line: str) -> None:
    from crescando.cluster.nodes.server.systemd import notify

    _print(line)
    notify("READY=1")


def _up_detached(file: ClusterFile, args: argparse.Namespace) -> int:
    """Start a launcher in the background, and return once its nodes are ready or it has failed."""
    from crescando.cluster.nodes.launch.launcher import launcher_command
    from crescando.cluster.nodes.launch.run_directory import LAUNCHER_LOG, RUN_ROOT, find_running, make_folder

    folder = make_folder(RUN_ROOT, file.name)
    path = folder / LAUNCHER_LOG
    # Append mode, because the log may be truncated while the launcher writes to it.
    with path.open("ab") as log, path.open(errors="replace") as output:
        output.seek(0, os.SEEK_END)  # The lines before are those of earlier runs.
        launcher = subprocess.Popen(
            launcher_command(file, args.timeout, founds=args.found, replaces=args.replace),
            stdin=subprocess.DEVNULL,
            stdout=log,
            stderr=log,
            start_new_session=True,
        )
        try:
            while launcher.poll() is None:
                progress = output.read() if file.host else ""
                running = find_running(file.name)
                if running is not None and running.pid == launcher.pid and running.is_ready:
                    sys.stderr.write(progress.partition(f"{_subject(file)} is ready")[0])
                    _report_set_aside(file)
                    _print(f"{_subject(file)} is ready{_where(file)}")
                    return 0
                sys.stderr.write(progress)
                time.sleep(POLL_S)
        except BaseException:
            # An interrupted start must not leave a cluster running.
            _stop_launcher(launcher, folder)
            raise
        sys.stderr.write(output.read())
    return max(launcher.returncode, 0) or 2


def _stop_launcher(launcher: subprocess.Popen[bytes], folder: Path) -> None:
    """Stop a launcher and its nodes, and clear the run directory in case the launcher did not."""
    from crescando.cluster.nodes.launch.run_directory import is_locked, remove
    from crescando.cluster.nodes.server.lifecycle import STOP_TIMEOUT_S

    launcher.terminate()
    try:
        launcher.wait(2 * STOP_TIMEOUT_S)
    except subprocess.TimeoutExpired:
        # The nodes exit when their launcher dies.
        launcher.kill()
        launcher.wait()
    if not is_locked(folder):
        remove(folder)


def _down(args: argparse.Namespace) -> int:
    from crescando.cluster.nodes.clusterfile import read_cluster_file
    from crescando.cluster.nodes.launch.run_directory import find_running, stop_cluster

    name = None if args.file is None else read_cluster_file(args.file).name
    running = find_running(name)
    if running is None:
        raise SpecError(
            "no cluster is running in this directory; change to the directory it was started from"
        )
    if running.host:
        _stop_host(running)
    else:
        stop_cluster(running)
    _print(f"{_subject(running)} has stopped")
    return 0


def _stop_host(running: RunRecord) -> None:
    """Wait while a host's nodes drain, and show what a detached launcher logs meanwhile."""
    from crescando.cluster.nodes.launch.run_directory import LAUNCHER_LOG, RUN_ROOT, stop_cluster

    with (RUN_ROOT / running.name / LAUNCHER_LOG).open("a+", errors="replace") as log:
        stop_cluster(running, math.inf)
        sys.stderr.write(log.read().removesuffix(f"{_subject(running)} has stopped\n"))


@contextmanager
def demo_cluster(table: str) -> Iterator[tuple[Store[Any], int, Callable[[ProcessId], None]]]:
    """Connect the demo to the cluster started from this directory, and drop `table` afterwards.

    Yields the store, its replication factor and a function that kills a process. Raises `SpecError` if no
    cluster is running or `table` already exists.
    """
    from crescando.cluster.nodes.launch.run_directory import find_running

    running = find_running()
    if running is None:
        raise SpecError("no cluster is running in this directory; start one with: crescando up -d")
    file, _ = find_file(Path(running.file))

    def kill(process: ProcessId) -> None:
        # Look up the PID again, since it changes when a node restarts.
        current = find_running(running.name)
        if current is None or process.node not in current.nodes:
            raise SpecError(f"{process} is not running on this host")
        os.kill(current.nodes[process.node], signal.SIGKILL)

    with connected(file, Path(running.folder), writes=True) as store:
        if table in store.tables():
            raise SpecError(
                f"table {table!r} already exists and the demo would drop it; drop it first, or run the demo "
                "on another cluster"
            )
        # The first administrative request opens connections, which must not happen under load.
        status = store.cluster.status()
        try:
            yield store, status.replication, kill
        finally:
            if table in store.tables():
                store.drop_table(table)


@contextmanager
def connected(
    file: ClusterFile, folder: Path, *, writes: bool = False, **options: Any
) -> Iterator[Store[RemoteCluster]]:
    """Connect to a cluster as its administrator, through any node of the file that still exists.

    A command that `writes` rows or tables is refused until an upgrade is final, like any other client.
    """
    from crescando.cluster.nodes.credentials import certificate_path
    from crescando.cluster.remote import connect, connect_operator

    certificates = folder / file.certificates
    if file.host and not certificate_path(certificates, "client", ADMIN).exists():
        raise SpecError(
            f"the folder of {file.host} has no administrator's certificate; run this command on the "
            "operator's machine"
        )
    url = f"crescando://{','.join(entry.address for entry in file.entries)}"
    opener: Callable[..., Store[RemoteCluster]] = connect if writes else connect_operator
    with opener(url, tls=certificates, client=ADMIN, transport=file.spec.transport, **options) as store:
        yield store


# Status and lookup.


def _status(args: argparse.Namespace) -> int:
    from crescando.cluster.nodes.credentials import observer_credentials
    from crescando.cluster.nodes.discovery import Connections
    from crescando.cluster.nodes.launch.rolling import wait_for
    from crescando.cluster.nodes.monitor.health import fetch_health

    file, folder = find_file(args.file)
    credentials = observer_credentials(folder / file.certificates)
    if args.wait is not None:
        with closing(Connections()) as connections:
            health, reason = wait_for(lambda: fetch_health(file, credentials, connections), args.wait)
        print(json.dumps(health.to_json()) if args.json else health)
        if reason:
            print(f"crescando: not ready after {args.wait:g} s: {reason}", file=sys.stderr)
        return 1 if reason else 0
    while True:
        health = fetch_health(file, credentials)
        text = json.dumps(health.to_json()) if args.json else str(health)
        if args.watch is None:
            print(text)
            return 0 if health.is_healthy else 1
        print(text if args.json else _CLEAR + text, flush=True)
        time.sleep(args.watch)


def find_file(path: Path | None) -> tuple[ClusterFile, Path]:
    """Return the cluster file and the directory to which its paths are relative.

    Without an explicit path, use the file of the cluster started from this directory, or else `DEFAULT_FILE`.
    """
    from crescando.cluster.nodes.clusterfile import read_cluster_file
    from crescando.cluster.nodes.launch.run_directory import find_running

    if path is not None:
        return read_cluster_file(path), Path.cwd()
    running = find_running()
    if running is not None:
        return read_cluster_file(running.file), Path(running.folder)
    if DEFAULT_FILE.exists():
        return read_cluster_file(DEFAULT_FILE), Path.cwd()
    raise SpecError(
        f"no cluster is running in this directory and {DEFAULT_FILE} does not exist; "
        "specify a cluster file with -f"
    )


def url_of(file: ClusterFile) -> str:
    """Return the ``crescando://`` URL that lists the cluster's routers."""
    routers = [entry.address for entry in file.entries if entry.role == "router"]
    return f"crescando://{','.join(routers)}"


def _print(line: str) -> None:
    print(line, flush=True)
