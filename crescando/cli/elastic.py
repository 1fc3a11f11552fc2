"""Commands that change and monitor a running cluster, such as ``expand``, ``ring`` and ``top``.

All of them use the public ``store.cluster`` API.
"""

from __future__ import annotations

import argparse
import json
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

from crescando.cli.clusters import WATCH_S, add_file, connected, find_file, seconds
from crescando.errors import DeadlineError, SpecError
from crescando.types import KeyRange, ProcessId

MOVE_S = 3600.0
"""Default wait for a ring change. The change continues after a timeout."""

LOOK_S = 0.5

ACTIONS = ("expand", "contract", "replace", "rebalance")


def add_to(commands: Any) -> None:
    """Register the commands."""
    plan = _command(commands, "plan", _plan, "preview a ring change without applying it")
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

    expand = _move(commands, "expand", "add a standby storage process to the ring")
    expand.add_argument("process", nargs="?", help="standby to add (default: the first standby)")
    expand.add_argument(
        "--at",
        metavar="POSITION",
        type=_position,
        help="ring position, in decimal or 0x hexadecimal (default: the one that best relieves the most "
        "loaded process)",
    )
    contract = _move(commands, "contract", "remove a storage process from the ring and make it a standby")
    contract.add_argument("process", help="storage process to remove, such as s4")
    contract.add_argument(
        "--force",
        action="store_true",
        default=None,
        help="allow fewer replicas than the replication factor; at least one always remains",
    )
    replace = _move(commands, "replace", "replace a storage process with a standby")
    replace.add_argument("process", help="storage process to replace, such as s4")
    replace.add_argument(
        "--by", metavar="STANDBY", help="standby that takes over (default: the first standby)"
    )
    rebalance = _move(commands, "rebalance", "move a storage process to another ring position")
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

    remove = _command(commands, "remove", _remove, "remove a standby or a supervisor from the cluster")
    remove.add_argument("process", help="process to remove, such as s5")
    routers = _command(commands, "routers", _routers, "list, add or remove routers")
    routers.add_argument(
        "action", nargs="?", choices=("add", "remove"), help="membership change; omit to list the routers"
    )
    routers.add_argument(
        "process",
        nargs="?",
        help="router name, such as r4; a router to be added must be running as a standby",
    )
    _command(commands, "ring", _ring, "show the ring's key ranges and their replicas")
    _command(commands, "moves", _moves, "show ring changes in progress")
    events = _command(commands, "events", _events, "print past cluster events and follow new ones")
    events.add_argument(
        "--after",
        metavar="POSITION",
        type=int,
        default=-1,
        help="start after this log position (default: the oldest retained event)",
    )
    top = _command(commands, "top", _top, "show live statistics for each node")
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


def _command(
    commands: Any, name: str, run: Callable[[argparse.Namespace], int], text: str
) -> argparse.ArgumentParser:
    parser: argparse.ArgumentParser = commands.add_parser(
        name, help=text, description=f"{text.capitalize()}."
    )
    add_file(parser)
    parser.set_defaults(run=run)
    return parser


def _move(commands: Any, name: str, text: str) -> argparse.ArgumentParser:
    parser = _command(commands, name, _change, text)
    parser.add_argument(
        "--timeout",
        type=seconds,
        metavar="SECONDS",
        default=MOVE_S,
        help=f"seconds to wait; the change continues after a timeout (default: {MOVE_S:g})",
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
def _cluster(parsed: argparse.Namespace) -> Iterator[Any]:
    file, folder = find_file(parsed.file)
    with connected(file, folder) as store:
        yield store.cluster


def _given(parsed: argparse.Namespace, *names: str) -> dict[str, Any]:
    return {name: getattr(parsed, name) for name in names if getattr(parsed, name, None) is not None}


def _plan(parsed: argparse.Namespace) -> int:
    with _cluster(parsed) as cluster:
        plan = cluster.plan(parsed.action, **_given(parsed, "process", "at", "by", "force"))
    print(_json(plan) if parsed.json else plan)
    return 1 if plan.refusal else 0


def _change(parsed: argparse.Namespace) -> int:
    with _cluster(parsed) as cluster:
        move = getattr(cluster, parsed.command)(**_given(parsed, "process", "at", "by", "force"))
        told = ""
        deadline_s = time.monotonic() + parsed.timeout
        while not move.outcome.done() and time.monotonic() < deadline_s:
            if not parsed.json and str(move.progress) != told:
                told = str(move.progress)
                print(told, file=sys.stderr, flush=True)
            try:
                move.result(LOOK_S)
            except DeadlineError:
                continue
        moved = move.result(0.0)
    print(_json(moved) if parsed.json else moved)
    return 0


def _remove(parsed: argparse.Namespace) -> int:
    with _cluster(parsed) as cluster:
        gone = cluster.remove(parsed.process)
    print(_json({"removed": gone}) if parsed.json else f"{gone} has left the cluster")
    return 0


def _routers(parsed: argparse.Namespace) -> int:
    if (parsed.action is None) != (parsed.process is None):
        raise SpecError(f"routers {parsed.action} requires a router name, such as r4")
    with _cluster(parsed) as cluster:
        if parsed.action is not None:
            change = cluster.add_router if parsed.action == "add" else cluster.remove_router
            changed = change(parsed.process)
            if not parsed.json:
                print(f"{changed} is {'a member' if parsed.action == 'add' else 'no longer a member'}")
        members = cluster.members()
    print(_json({"routers": members}) if parsed.json else "\n".join(map(str, members)))
    return 0


def _ring(parsed: argparse.Namespace) -> int:
    with _cluster(parsed) as cluster:
        status = cluster.status()
    print(_json(status) if parsed.json else status)
    return 1 if status.failed or status.unavailable else 0


def _moves(parsed: argparse.Namespace) -> int:
    with _cluster(parsed) as cluster:
        status = cluster.status()
    if parsed.json:
        print(_json({"moves": status.changes}))
    else:
        print("\n".join(map(str, status.changes)) or "no ring changes in progress")
    return 0


def _events(parsed: argparse.Namespace) -> int:
    with _cluster(parsed) as cluster:
        for event in cluster.events(parsed.after):
            print(_json(event) if parsed.json else event, flush=True)
    return 0


def _top(parsed: argparse.Namespace) -> int:
    with _cluster(parsed) as cluster:
        before: dict[str, dict[str, int]] = {}
        shown = 0
        since_s = time.monotonic()
        while True:
            counted, now_s = cluster.statistics(), time.monotonic()
            if parsed.json:
                print(_json(counted), flush=True)
            else:
                print(_table(before, counted, now_s - since_s), flush=True)
            before, since_s, shown = counted, now_s, shown + 1
            if shown == parsed.times:
                return 0
            time.sleep(parsed.every)


def _table(before: dict[str, dict[str, int]], counted: dict[str, dict[str, int]], took_s: float) -> str:
    """Format one table of counters per role, with rates since the previous sample."""
    heads = f"{'process':<24} {'rows':>12} {'MiB':>8} {'pins':>5} {'pin MiB':>9}"
    storages = [f"{heads} {'operations/s':>13} {'cycles/s':>9} {'queued':>8}"]
    routers = [f"{'process':<24} {'leader':>12} {'instances/s':>13} {'pending':>9} {'unstable MiB':>13}"]
    supers = [f"{'process':<24} {'monitored':>12} {'unresponsive':>13} {'suspicions':>11}"]
    for name, now in counted.items():
        then = before.get(name, now)
        if "rows" in now:
            rates = [(now[key] - then[key]) / took_s for key in ("operations", "cycles")]
            storages.append(
                f"{name:<24} {now['rows']:>12,} {now['bytes'] / 2**20:>8,.1f} {now['pins']:>5,} "
                f"{now['pinned_bytes'] / 2**20:>9,.1f} {rates[0]:>13,.0f} {rates[1]:>9,.0f} "
                f"{now['queued']:>8,}"
            )
        elif "learned_instances" in now:
            rate = (now["learned_instances"] - then["learned_instances"]) / took_s
            routers.append(
                f"{name:<24} {'yes' if now['leads'] else 'no':>12} {rate:>13,.0f} {now['pending']:>9,} "
                f"{now['unstable_bytes'] / 2**20:>13,.1f}"
            )
        elif "watched" in now:
            supers.append(f"{name:<24} {now['watched']:>12,} {now['silent']:>13,} {now['suspicions']:>11,}")
    kinds = [lines for lines in (storages, routers, supers) if len(lines) > 1]
    return "\n\n".join("\n".join(lines) for lines in kinds)


def _json(value: Any) -> str:
    return json.dumps(_plain(value))


def _plain(value: Any) -> Any:
    """Convert a value to JSON-compatible types."""
    if isinstance(value, ProcessId):
        return str(value)
    if isinstance(value, KeyRange):
        return [value.low, value.high]
    if isinstance(value, dict):
        return {str(key): _plain(item) for key, item in value.items()}
    if isinstance(value, tuple | list | set | frozenset):
        return [_plain(item) for item in value]
    if value is None or isinstance(value, bool | int | float | str):
        return value
    if hasattr(value, "__dataclass_fields__"):
        return {name: _plain(getattr(value, name)) for name in value.__dataclass_fields__}
    return str(value)
