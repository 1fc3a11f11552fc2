"""``add-node``: add a storage node to the cluster file, have it started, and give it rows."""

import argparse
import sys
import time
from contextlib import chdir
from typing import TYPE_CHECKING, Any

from crescando.errors import DeadlineError, SpecError
from crescando.tools.cli.clusters import connected, find_file
from crescando.tools.cli.elastic import POLL_S, add_move_command, await_move, following_replication

if TYPE_CHECKING:
    from crescando.cluster.nodes.clusterfile import ClusterFile, NodeEntry
    from crescando.cluster.remote import RemoteCluster

LAUNCH_S = 120.0
"""How long a node that the launcher starts may take to join."""


def register(commands: Any) -> None:
    command = add_move_command(commands, "add-node", "add a storage node to the cluster file and to the ring")
    command.add_argument(
        "--as",
        dest="purpose",
        choices=("replica", "partition", "standby"),
        required=True,
        help="a replica adds read capacity, a partition adds room for rows, and a standby awaits a failure",
    )
    command.add_argument(
        "--address", metavar="HOST:PORT", help="where it listens (default, on one host: the next port)"
    )
    command.set_defaults(run=_add_node)


def _add_node(args: argparse.Namespace) -> int:
    from crescando.cluster.nodes.credentials import observer_credentials
    from crescando.cluster.nodes.discovery import survey
    from crescando.cluster.nodes.launch.additions import add_storage

    file, folder = find_file(args.file)
    with connected(file, folder) as store, chdir(folder):
        cluster = store.cluster
        # A cluster that does not respond must not get a changed file.
        if (idle := cluster.status().standbys) and args.purpose != "standby":
            print(f"note: {idle[0].node} remains on standby; crescando expand would use it", file=sys.stderr)
        roster = survey(file, observer_credentials(file.certificates)).roster
        file, entry = add_storage(file, args.address, roster)
        print(f"added {entry.node} at {entry.address} to {file.path}", file=sys.stderr, flush=True)
        await_member(cluster, entry, _have_started(file, entry, args.timeout))
        assign_rows(cluster, file, entry, args)
    return 0


def assign_rows(
    cluster: RemoteCluster, file: ClusterFile, entry: NodeEntry, args: argparse.Namespace
) -> None:
    """Assign a new standby the purpose that ``--as`` names."""
    if args.purpose == "standby":
        print(f'{{"standby": "{entry.node}"}}' if args.json else f"{entry.node} is on standby")
        return
    before = cluster.plan("expand", entry.node).before
    # An under-replicated ring gains a replica anyway, and must keep promising the missing ones.
    is_more = args.purpose == "replica" and before.replication == before.promised
    replication = before.promised + 1 if is_more else None
    if refusal := cluster.plan("expand", entry.node, replication=replication).refusal:
        raise SpecError(f"{entry.node} remains on standby: {refusal}")
    with following_replication(cluster, file):
        await_move(cluster.expand(entry.node, replication=replication), args)


def _have_started(file: ClusterFile, entry: NodeEntry, timeout_s: float) -> float:
    """Print how to start the node, unless the launcher does; return how long to wait for it."""
    from crescando.cluster.nodes.credentials import certificate_for
    from crescando.cluster.nodes.launch.host_folders import folder_of
    from crescando.cluster.nodes.launch.run_directory import find_running, request_start

    if file.is_local(entry) and (running := find_running(file.name)) is not None:
        request_start(running, entry.node)
        return min(timeout_s, LAUNCH_S)
    if folder_of(entry.host).exists():
        steps = f"run 'crescando hosts renew', copy {folder_of(entry.host)} to its host, and restart it"
    else:
        steps = (
            f"copy {file.path} and {certificate_for(file, entry)} to {entry.host}, and run there: "
            f"crescando up -f {file.path.name} --node {entry.node}"
        )
    print(steps, file=sys.stderr, flush=True)
    return timeout_s


def await_member(cluster: RemoteCluster, entry: NodeEntry, timeout_s: float) -> None:
    """Wait until a storage node has joined, or raise `DeadlineError`."""
    deadline_s = time.monotonic() + timeout_s
    while all(each.node != entry.node for each in cluster.config().storages):
        if time.monotonic() > deadline_s:
            raise DeadlineError(
                f"{entry.node} has not joined within {timeout_s:g} s; see: crescando status, and once it is "
                f"on standby, run: crescando expand {entry.node}"
            )
        time.sleep(POLL_S)
