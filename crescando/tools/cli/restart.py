"""``crescando restart --rolling``: restart nodes one at a time while the cluster stays available.

This module chooses how a node is restarted. `RollingRestart` orders the nodes (storage, supervisors, routers,
the leader last), waits for readiness after each and stops at the first failure. The timeout is per node.
"""

import argparse
import json
import os
import shlex
import signal
import subprocess
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any

from crescando.errors import CredentialsError, CrescandoError, DeadlineError, SpecError
from crescando.tools.cli.clusters import add_cluster_options, connected, find_file, seconds

if TYPE_CHECKING:
    from crescando.cluster.nodes.clusterfile import ClusterFile, NodeEntry
    from crescando.cluster.nodes.launch.rolling import RollingRestart
    from crescando.types import ProcessId

TIMEOUT_S = 600.0


def register(commands: Any) -> None:
    restart = commands.add_parser(
        "restart",
        help="restart nodes one at a time while the cluster stays available",
        description="Restart each node and wait until the cluster is ready again. Refuses if the cluster "
        "is unhealthy, or if stopping a node would lose rows or the router majority.",
    )
    restart.add_argument("nodes", nargs="*", metavar="NODE", help="nodes or hosts to restart (default: all)")
    restart.add_argument("--rolling", action="store_true", required=True, help="restart one node at a time")
    add_restart_options(restart)
    add_cluster_options(restart)
    restart.set_defaults(run=_restart)


def add_restart_options(command: argparse.ArgumentParser) -> None:
    """Add the options that `rolling_restart` reads."""
    command.add_argument(
        "--exec",
        metavar="COMMAND",
        help="command that restarts a node, run without a shell after substituting {node} and {host}; "
        "without {node}, it must restart all nodes of the host; "
        "required unless the cluster was started from this directory with 'crescando up'",
    )
    command.add_argument(
        "--timeout",
        type=seconds,
        metavar="SECONDS",
        default=TIMEOUT_S,
        help=f"seconds to wait for each node (default: {TIMEOUT_S:g})",
    )


def _restart(args: argparse.Namespace) -> int:
    file, folder = find_file(args.file)
    file = current_file(file, folder)
    # The launcher of a host can restart only its own nodes.
    names = args.nodes or ([file.host] if file.host and args.exec is None else [])
    entries = [entry for name in names for entry in _named(file, name)]
    rolling_restart(file, folder, args).run(entries)
    return 0


def current_file(file: ClusterFile, folder: Path) -> ClusterFile:
    """Return a cluster file with the nodes and addresses that the cluster reports."""
    from crescando.cluster.nodes.credentials import observer_credentials
    from crescando.cluster.nodes.discovery import survey

    with suppress(CredentialsError):  # It is reported after any error in the arguments.
        return survey(file, observer_credentials(folder / file.certificates)).file
    return file


def rolling_restart(file: ClusterFile, folder: Path, args: argparse.Namespace) -> RollingRestart:
    """Return the rolling restart that a command's options describe."""
    from crescando.cluster.nodes.credentials import observer_credentials
    from crescando.cluster.nodes.launch.rolling import RollingRestart
    from crescando.cluster.nodes.monitor.health import fetch_health

    restart = _by_launcher(file) if args.exec is None else _by_command(args.exec, args.timeout)
    credentials = observer_credentials(folder / file.certificates)
    by_host = args.exec is not None and "{node}" not in args.exec

    def replace(process: ProcessId) -> None:
        with connected(file, folder) as store:
            store.cluster.replace(process).result(args.timeout)

    def report(process: ProcessId) -> None:
        record = {"node": process.node, "process": str(process)}
        print(json.dumps(record) if args.json else f"{process.node} restarted as {process}", flush=True)

    return RollingRestart(
        file, lambda: fetch_health(file, credentials), restart, replace, report, args.timeout, by_host
    )


def _named(file: ClusterFile, name: str) -> list[NodeEntry]:
    """Return the nodes of a host, or the node of that name."""
    return [entry for entry in file.remaining if entry.host == name] or [file.entry(name)]


def _by_launcher(file: ClusterFile) -> Callable[[NodeEntry], None]:
    """Return a function that sends SIGTERM to a node, which the local launcher then starts again."""
    from crescando.cluster.nodes.launch.run_directory import find_running

    running = find_running(file.name)
    # Clusters can share a name, so make sure that the running one was started from this cluster file.
    if running is None or running.file != str(file.path.resolve()):
        raise SpecError(
            f"the cluster of {file.path} was not started from this directory; specify how to restart a node, "
            "such as --exec 'ssh {host} systemctl restart --no-block crescando'"
        )
    if not file.restart:
        raise SpecError(
            f"{file.path} sets restart = false, so the launcher would not start a node again; use --exec"
        )

    def restart(entry: NodeEntry) -> None:
        current = find_running(file.name)
        if current is None or entry.node not in current.nodes:
            raise SpecError(f"{entry.node} is not run by the launcher in this directory; use --exec")
        os.kill(current.nodes[entry.node], signal.SIGTERM)

    return restart


def _by_command(template: str, timeout_s: float) -> Callable[[NodeEntry], None]:
    """Return a function that runs the ``--exec`` command with ``{node}`` and ``{host}`` substituted."""
    try:
        words = shlex.split(template)
    except ValueError as error:
        raise SpecError(f"--exec is not a valid command: {error}") from error
    if "{node}" not in template and "{host}" not in template:
        raise SpecError("--exec must contain {node} or {host}, so that it restarts only that node or host")

    def restart(entry: NodeEntry) -> None:
        command = [word.replace("{node}", entry.node).replace("{host}", entry.host) for word in words]
        try:
            # Its output goes to standard error, to keep --json parseable.
            status = subprocess.run(command, stdout=2, timeout=timeout_s, check=False).returncode
        except subprocess.TimeoutExpired:
            raise DeadlineError(f"'{shlex.join(command)}' did not finish within {timeout_s:g} s") from None
        except OSError as error:
            raise SpecError(
                f"--exec cannot run {command[0]!r}: {error.strerror}; the command runs without a shell, "
                'so write sh -c "..." if it needs one'
            ) from error
        if status:
            raise CrescandoError(
                f"the rolling restart stopped at {entry.node}: '{shlex.join(command)}' exited "
                f"with status {status}"
            )

    return restart
