"""The arguments of ``crescando hosts``. `host_changes` implements its commands."""

import argparse
from pathlib import Path
from typing import Any

from crescando.tools.cli.clusters import DEFAULT_FILE, seconds
from crescando.tools.cli.elastic import MOVE_TIMEOUT_S


def register(commands: Any) -> None:
    hosts = commands.add_parser(
        "hosts",
        help="set up a cluster on several hosts, and add, replace or remove one",
        description="Run these commands on the operator's machine. They write a folder for each host under "
        "./hosts; copy it to that host, and run 'crescando up' in it.",
    )
    hosts.set_defaults(run=_run)
    actions = hosts.add_subparsers(dest="action", required=True, title="commands")

    init = actions.add_parser("init", help="write a cluster file, an authority and a folder for each host")
    init.add_argument("hosts", nargs="+", metavar="HOST", help="host name or IP address")
    init.add_argument("--name", default="crescando", help="cluster name (default: crescando)")
    init.add_argument(
        "--replication", type=int, metavar="N", help="replicas of each row (default: 3, or one on each host)"
    )
    init.add_argument(
        "--port",
        type=int,
        default=7401,
        help="port of the routers; storage nodes add 20 to it, and supervisors 60 (default: 7401)",
    )
    init.add_argument("--in-memory", action="store_true", help="keep no rows on disk")

    add = actions.add_parser("add", help="write the folder of an additional host")
    add.add_argument("host", help="host name or IP address")
    add.add_argument(
        "--as",
        dest="purpose",
        choices=("replica", "partition", "standby"),
        help="wait until the host has joined, and give it this purpose (default: it joins as a standby)",
    )

    replace = actions.add_parser(
        "replace",
        help="write the folder of a host that takes over another's nodes, and revoke the other's keys",
    )
    replace.add_argument("old", help="the host that is lost or stopped")
    replace.add_argument("new", help="its successor")

    remove = actions.add_parser(
        "remove", help="move a host's rows away, remove its nodes and revoke its keys"
    )
    remove.add_argument("host", help="a running or lost host")

    renew = actions.add_parser("renew", help="write the folders of all hosts again, with new certificates")
    renew.add_argument(
        "--revoke",
        action="append",
        default=[],
        metavar="HOST",
        help="deny every certificate that this host has received so far",
    )

    for command in (init, add, replace, renew):
        command.add_argument(
            "--days",
            type=float,
            help="validity of the certificates, at most 3650 (default: until the authority expires)",
        )
    for command in (add, remove):
        command.add_argument(
            "--timeout",
            type=seconds,
            metavar="SECONDS",
            default=MOVE_TIMEOUT_S,
            help=f"seconds to wait for each step (default: {MOVE_TIMEOUT_S:g})",
        )
    for command in (init, add, replace, remove, renew):
        command.add_argument(
            "-f", "--file", type=Path, default=DEFAULT_FILE, help=f"cluster file (default: {DEFAULT_FILE})"
        )
        command.add_argument("--json", action="store_true", help="print JSON, one object per line")


def _run(args: argparse.Namespace) -> int:
    from crescando.tools.cli.host_changes import ACTIONS

    ACTIONS[args.action](args)
    return 0
