"""Commands that change and monitor a running cluster, through the public ``store.cluster`` API.

``expand``, ``contract``, ``replace``, ``rebalance`` and ``replicate`` start a move and wait for it, and
``plan`` previews one.
``remove`` and ``routers`` change the membership. ``ring``, ``moves``, ``events`` and ``top`` only report.
``verify`` compares the replicas, and ``min-replicas`` sets how many a write needs.
"""

import argparse
import json
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any

from crescando.errors import DeadlineError, SpecError
from crescando.tools.cli.clusters import WATCH_S, add_cluster_options, connected, find_file, seconds
from crescando.tools.cli.progress import WAITING
from crescando.types import KeyRange, ProcessId

if TYPE_CHECKING:
    from crescando.cluster.nodes.clusterfile import ClusterFile
    from crescando.roles.protocol.branches import PreparationProgress

MOVE_TIMEOUT_S = 3600.0
"""Default wait for a ring change. The change continues after a timeout."""

POLL_S = 0.5

ACTIONS = ("expand", "contract", "replace", "rebalance", "replicate")

_OPTIONS = "process", "at", "by", "force", "replication"


def register(commands: Any) -> None:
    plan = _add_command(commands, "plan", _plan, "preview a ring change without applying it")
    plan.add_argument("action", choices=ACTIONS, help="ring change to preview")
    plan.add_argument(
        "process", nargs="?", help="storage process, such as s4; required for contract and replace"
    )
    plan.add_argument(
        "--at", metavar="POSITION", type=_position, help="for expand and rebalance: target ring position"
    )
    plan.add_argument("--by", metavar="STANDBY", help="for replace: the standby that takes over")
    plan.add_argument(
        "--force",
        action="store_true",
        default=None,
        help="for contract: allow fewer replicas than the replication factor",
    )

    expand = add_move_command(commands, "expand", "add a standby storage process to the ring")
    expand.add_argument("process", nargs="?", help="standby to add (default: the first standby)")
    expand.add_argument(
        "--at",
        metavar="POSITION",
        type=_position,
        help="ring position, in decimal or 0x hexadecimal (default: the one that best relieves the most "
        "loaded process)",
    )
    contract = add_move_command(
        commands, "contract", "remove a storage process from the ring and make it a standby"
    )
    contract.add_argument("process", help="storage process to remove, such as s4")
    contract.add_argument(
        "--force",
        action="store_true",
        default=None,
        help="allow fewer replicas than the replication factor; at least one always remains",
    )
    replace = add_move_command(commands, "replace", "replace a storage process with a standby")
    replace.add_argument("process", help="storage process to replace, such as s4")
    replace.add_argument(
        "--by", metavar="STANDBY", help="standby that takes over (default: the first standby)"
    )
    rebalance = add_move_command(commands, "rebalance", "move a storage process to another ring position")
    rebalance.add_argument(
        "process", nargs="?", help="storage process to move (default: the one that improves the balance most)"
    )
    rebalance.add_argument(
        "--at",
        metavar="POSITION",
        type=_position,
        help="ring position, in decimal or 0x hexadecimal (default: the one that best relieves the most "
        "loaded process)",
    )

    replicate = add_move_command(commands, "replicate", "change the number of replicas of each row")
    replicate.add_argument("replication", type=int, help="from 1 to the number of processes on the ring")
    for command in (plan, expand, contract):
        command.add_argument(
            "--replication",
            metavar="N",
            type=int,
            help="replicas of each row afterwards (default: unchanged)",
        )

    remove = _add_command(commands, "remove", _remove, "remove a node that holds no rows from the cluster")
    remove.add_argument("process", help="process to remove, such as s5")
    remove.add_argument(
        "--for-good",
        action="store_true",
        help="refuse the node if it starts again; required for a router, and for a node that is not running",
    )
    routers = _add_command(commands, "routers", _routers, "list, add or remove routers")
    routers.add_argument(
        "action", nargs="?", choices=("add", "remove"), help="membership change; omit to list the routers"
    )
    routers.add_argument(
        "process",
        nargs="?",
        help="router name, such as r4; a router to be added must be running as a standby",
    )
    verify = _add_command(
        commands, "verify", _verify, "compare the replicas of all rows; exit with status 1 if they differ"
    )
    verify.add_argument(
        "--timeout",
        type=seconds,
        metavar="SECONDS",
        default=MOVE_TIMEOUT_S,
        help=f"seconds to wait (default: {MOVE_TIMEOUT_S:g})",
    )
    minimum = _add_command(
        commands, "min-replicas", _min_replicas, "set the fewest replicas that may acknowledge a write"
    )
    minimum.add_argument("count", type=int, help="holds until the whole cluster next starts")
    _add_command(commands, "ring", _ring, "show the ring's key ranges and their replicas")
    _add_command(commands, "moves", _moves, "show ring changes in progress")
    events = _add_command(commands, "events", _events, "print past cluster events and follow new ones")
    events.add_argument(
        "--after",
        metavar="POSITION",
        type=int,
        default=-1,
        help="start after this log position (default: the oldest retained event)",
    )
    top = _add_command(commands, "top", _top, "show live statistics for each node, and waits for locks")
    top.add_argument(
        "--every",
        type=seconds,
        default=WATCH_S,
        metavar="SECONDS",
        help=f"refresh interval in seconds (default: {WATCH_S:g})",
    )
    top.add_argument(
        "--times", type=int, default=0, help="number of reports to print (default: until interrupted)"
    )


def _add_command(
    commands: Any, name: str, run: Callable[[argparse.Namespace], int], summary: str
) -> argparse.ArgumentParser:
    parser: argparse.ArgumentParser = commands.add_parser(
        name, help=summary, description=f"{summary.capitalize()}."
    )
    add_cluster_options(parser)
    parser.set_defaults(run=run)
    return parser


def add_move_command(commands: Any, name: str, summary: str) -> argparse.ArgumentParser:
    parser = _add_command(commands, name, _change, summary)
    parser.add_argument(
        "--timeout",
        type=seconds,
        metavar="SECONDS",
        default=MOVE_TIMEOUT_S,
        help=f"seconds to wait; the change continues after a timeout (default: {MOVE_TIMEOUT_S:g})",
    )
    return parser


def _position(text: str) -> int:
    try:
        return int(text, 0)
    except ValueError:
        raise argparse.ArgumentTypeError(
            "must be a decimal integer, or a hexadecimal one prefixed with 0x"
        ) from None


@contextmanager
def _cluster(args: argparse.Namespace) -> Iterator[Any]:
    file, folder = find_file(args.file)
    with connected(file, folder) as store:
        yield store.cluster


def _options(args: argparse.Namespace, *names: str) -> dict[str, Any]:
    return {name: getattr(args, name) for name in names if getattr(args, name, None) is not None}


def _plan(args: argparse.Namespace) -> int:
    if args.action == "replicate" and args.replication is None:
        raise SpecError("plan replicate needs --replication N")
    with _cluster(args) as cluster:
        plan = cluster.plan(args.action, **_options(args, *_OPTIONS))
    print(_json(plan) if args.json else plan)
    return 1 if plan.refusal else 0


def _change(args: argparse.Namespace) -> int:
    file, folder = find_file(args.file)
    with connected(file, folder) as store:
        cluster: Any = store.cluster
        with following_replication(cluster, file):
            await_move(getattr(cluster, args.command)(**_options(args, *_OPTIONS)), args)
        while args.command == "rebalance" and args.process is None and _can_separate(cluster):
            await_move(cluster.rebalance(), args)
    return 0


@contextmanager
def following_replication(cluster: Any, file: ClusterFile) -> Iterator[None]:
    """Keep ``min_replicas`` at its default, if it is there, when a move changes the number of replicas."""
    from crescando.cluster.administration.status import replication_of
    from crescando.spec import default_min_replicas

    before = cluster.config()
    yield
    old, new = (default_min_replicas(replication_of(each)) for each in (before, cluster.config()))
    if file.spec.min_replicas is None and before.membership.min_replicas == old != new:
        cluster.set_min_replicas(new)


def _can_separate(cluster: Any) -> bool:
    """Return whether another move would put replicas on more hosts."""
    config = cluster.config()
    if not config.crowding().n_missing:
        return False
    plan = cluster.plan("rebalance")
    return not plan.refusal and bool(config.crowding(plan.transformation) < config.crowding())


def _verify(args: argparse.Namespace) -> int:
    with _cluster(args) as cluster:
        result = cluster.verify(timeout_s=args.timeout)
    print(_json(result) if args.json else result)
    return 1 if result.differences else 0


def _min_replicas(args: argparse.Namespace) -> int:
    with _cluster(args) as cluster:
        cluster.set_min_replicas(args.count)
    message = (
        f"min_replicas is {args.count} until the whole cluster next starts; to keep it, set "
        "cluster.min_replicas in the file of every host"
    )
    print(_json({"min_replicas": args.count}) if args.json else message)
    return 0


def await_move(move: Any, args: argparse.Namespace) -> None:
    """Show the progress of a move, and print its result."""
    last_line = ""
    deadline_s = time.monotonic() + args.timeout
    while not move.outcome.done() and time.monotonic() < deadline_s:
        if not args.json and str(move.progress) != last_line:
            last_line = str(move.progress)
            print(last_line, file=sys.stderr, flush=True)
        try:
            move.result(POLL_S)
        except DeadlineError:
            continue
    moved = move.result(0.0)
    print(_json(moved) if args.json else moved)


def _remove(args: argparse.Namespace) -> int:
    with _cluster(args) as cluster:
        removed = (cluster.remove_node if args.for_good else cluster.remove)(args.process)
    print(_json({"removed": removed}) if args.json else f"{removed} has left the cluster")
    return 0


def _routers(args: argparse.Namespace) -> int:
    if (args.action is None) != (args.process is None):
        raise SpecError(f"routers {args.action} requires a router name, such as r4")
    with _cluster(args) as cluster:
        if args.action is not None:
            change = cluster.add_router if args.action == "add" else cluster.remove_router
            changed = change(args.process)
            if not args.json:
                print(f"{changed} is {'a member' if args.action == 'add' else 'no longer a member'}")
        members = cluster.members()
    print(_json({"routers": members}) if args.json else "\n".join(map(str, members)))
    return 0


def _ring(args: argparse.Namespace) -> int:
    with _cluster(args) as cluster:
        status = cluster.status()
    print(_json(status) if args.json else status)
    return 1 if status.failed or status.unavailable else 0


def _moves(args: argparse.Namespace) -> int:
    with _cluster(args) as cluster:
        status = cluster.status()
    if args.json:
        print(_json({"moves": status.changes}))
    else:
        print("\n".join(map(str, status.changes)) or "no ring changes in progress")
    return 0


def _events(args: argparse.Namespace) -> int:
    with _cluster(args) as cluster:
        for event in cluster.events(args.after):
            print(_json(event) if args.json else event, flush=True)
    return 0


def _top(args: argparse.Namespace) -> int:
    from crescando.cluster.nodes.monitor.statements import being_prepared
    from crescando.tools.cli.waits import format_waits

    with connected(*find_file(args.file)) as store:
        cluster = store.cluster
        before: dict[str, dict[str, int]] = {}
        n_reports = 0
        since_s = time.monotonic()
        while True:
            processes = cluster._running_processes()
            counters, now_s = cluster._counters_of(processes), time.monotonic()
            if args.json:
                print(_json(counters), flush=True)
            else:
                print(_format_counters(before, counters, now_s - since_s), flush=True)
                if statements := being_prepared(processes):
                    print(f"\n{_format_statements(statements)}", flush=True)
                if waits := format_waits(store):
                    print(f"\n{waits}", flush=True)
            before, since_s, n_reports = counters, now_s, n_reports + 1
            if n_reports == args.times:
                return 0
            time.sleep(args.every)


def _format_counters(
    before: dict[str, dict[str, int]], counters: dict[str, dict[str, int]], elapsed_s: float
) -> str:
    """Format one table of counters per role, with rates since the previous sample."""
    header = f"{'process':<24} {'rows':>12} {'MiB':>8} {'pins':>5} {'pin MiB':>9}"
    storages = [f"{header} {'operations/s':>13} {'cycles/s':>9} {'queued':>8}"]
    routers = [f"{'process':<24} {'leader':>12} {'instances/s':>13} {'pending':>9} {'unstable MiB':>13}"]
    supers = [f"{'process':<24} {'monitored':>12} {'unresponsive':>13} {'suspicions':>11}"]
    for name, current in counters.items():
        previous = before.get(name, current)
        if "rows" in current:
            rates = [(current[key] - previous[key]) / elapsed_s for key in ("operations", "cycles")]
            storages.append(
                f"{name:<24} {current['rows']:>12,} {current['bytes'] / 2**20:>8,.1f} {current['pins']:>5,} "
                f"{current['pinned_bytes'] / 2**20:>9,.1f} {rates[0]:>13,.0f} {rates[1]:>9,.0f} "
                f"{current['queued']:>8,}"
            )
        elif "learned_instances" in current:
            rate = (current["learned_instances"] - previous["learned_instances"]) / elapsed_s
            routers.append(
                f"{name:<24} {'yes' if current['leads'] else 'no':>12} {rate:>13,.0f} "
                f"{current['pending']:>9,} {current['unstable_bytes'] / 2**20:>13,.1f}"
            )
        elif "watched" in current:
            supers.append(
                f"{name:<24} {current['watched']:>12,} {current['silent']:>13,} {current['suspicions']:>11,}"
            )
    kinds = [lines for lines in (storages, routers, supers) if len(lines) > 1]
    return "\n\n".join("\n".join(lines) for lines in kinds)


def _format_statements(statements: list[PreparationProgress]) -> str:
    from crescando.tools.cli.output import printable

    lines = [f"{'table':<24} {'statement':<14} {'done':>5}  state"]
    for each in statements:
        table, state = printable(each.table).replace("\n", "\\n"), WAITING if each.is_waiting else "preparing"
        if each.waiter:
            state = f"{each.waiter} waits for a transaction of {each.holder}"
        lines.append(f"{table:<24} {each.kind:<14} {each.share_done:>5.0%}  {state}")
    return "\n".join(lines)


def _json(value: Any) -> str:
    return json.dumps(_jsonable(value))


def _jsonable(value: Any) -> Any:
    """Convert a value to JSON-compatible types."""
    if isinstance(value, ProcessId):
        return str(value)
    if isinstance(value, KeyRange):
        return [value.low, value.high]
    if isinstance(value, dict):
        return {str(key): _jsonable(item) for key, item in value.items()}
    if isinstance(value, tuple | list | set | frozenset):
        return [_jsonable(item) for item in value]
    if value is None or isinstance(value, bool | int | float | str):
        return value
    if hasattr(value, "__dataclass_fields__"):
        return {name: _jsonable(getattr(value, name)) for name in value.__dataclass_fields__}
    return str(value)
