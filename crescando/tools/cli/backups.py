"""The ``backup``, ``restore`` and ``recover`` commands.

The first two copy tables between a folder of backups and a cluster or embedded store (`cluster.backups`).
``recover`` rebuilds a cluster without a data directory from the memory of its storage nodes after it has lost
its router majority (`cluster.nodes.recovery.coordinator`), and exits with status 1 if rows were lost.
"""

import argparse
import json
import re
import sys
import time
from contextlib import AbstractContextManager, chdir
from dataclasses import asdict
from datetime import datetime, timedelta
from typing import TYPE_CHECKING, Any

import crescando
from crescando.errors import CrescandoError, SpecError
from crescando.tools.cli.clusters import ADMIN, add_cluster_options, connected, find_file
from crescando.tools.cli.output import printable
from crescando.tools.cli.target import add_url_options, check_url_options, is_missing

if TYPE_CHECKING:
    from crescando.cluster.backups.backup import Backup

_DURATION = re.compile(r"(\d{1,6}(?:\.\d+)?) ?(s|m|min|h|d)")
_UNIT_S = {"s": 1, "m": 60, "min": 60, "h": 3600, "d": 86_400}


def _duration(text: str) -> timedelta:
    found = _DURATION.fullmatch(text)
    if not (found and (duration := timedelta(seconds=float(found[1]) * _UNIT_S[found[2]]))):
        raise argparse.ArgumentTypeError("must be a duration above zero, such as 30s, 5m, 12h or 7d")
    return duration


def _retention(text: str) -> int | timedelta:
    if not (text.isdecimal() and int(text)) and not _DURATION.fullmatch(text):
        raise argparse.ArgumentTypeError("must be a number of backups, such as 24, or a duration, such as 7d")
    return int(text) if text.isdecimal() else _duration(text)


def _time(text: str) -> datetime:
    try:
        return datetime.fromisoformat(text)
    except ValueError:
        raise argparse.ArgumentTypeError(
            "must be a time such as '2027-03-01 14:30' or 2027-03-01T13:30Z"
        ) from None


def _add_command(commands: Any, name: str, summary: str) -> Any:
    command = commands.add_parser(name, help=summary, description=f"{summary.capitalize()}.")
    command.add_argument("directory", help="the directory of the backups, or an s3://, gs:// or abfs:// URL")
    command.add_argument(
        "--db", metavar="TARGET", help="a data directory or a crescando:// URL, instead of a cluster file"
    )
    add_url_options(command)
    add_cluster_options(command)
    return command


def register(commands: Any) -> None:
    command = _add_command(commands, "backup", "copy all tables, or what has changed since the last backup")
    mode = command.add_mutually_exclusive_group()
    mode.add_argument(
        "--every",
        type=_duration,
        metavar="DURATION",
        help="repeat at this interval, such as 5m, until stopped",
    )
    mode.add_argument("--list", action="store_true", help="list the backups instead of taking one")
    command.add_argument(
        "--keep",
        type=_retention,
        metavar="N|DURATION",
        help="keep only this many backups, or only those of this period, such as 7d (default: all)",
    )
    command.set_defaults(run=_backup)
    command = _add_command(commands, "restore", "create and fill the tables of a backup")
    command.add_argument(
        "--at",
        type=_time,
        metavar="TIME",
        help="use the last backup before this time, which is local unless it has an offset",
    )
    command.add_argument("--table", metavar="NAME", help="restore only this table; requires --as")
    command.add_argument("--as", dest="name", metavar="NEW", help="the name of the restored table")
    command.set_defaults(run=_restore)
    summary = "recover an in-memory cluster that has lost a majority of its routers"
    command = commands.add_parser("recover", help=summary, description=f"{summary.capitalize()}.")
    command.add_argument(
        "--from-storages",
        action="store_true",
        required=True,
        help="use the rows in the storage nodes' memory",
    )
    command.add_argument(
        "--force", action="store_true", help="continue although a key range has no replica left"
    )
    add_cluster_options(command)
    command.set_defaults(run=_recover)


def _recover(args: argparse.Namespace) -> int:
    from crescando.cluster.nodes.credentials import client_credentials
    from crescando.cluster.nodes.recovery.coordinator import recover
    from crescando.cluster.session.inspection import row_counts

    file, folder = find_file(args.file)
    with chdir(folder):
        done = recover(file, client_credentials(file.certificates, ADMIN), force=args.force)
    with connected(file, folder, connect_s=120) as store:
        rows = row_counts(store, store.tables())
    if args.json:
        print(json.dumps(asdict(done) | {"rows": rows}))
    else:
        _print_rows(rows)
        for line in (*(f"LOST: {x}" for x in done.lost), *(f"uncertain: {x}" for x in done.uncertain)):
            print(line)
        print(
            "recovery complete; a write that was not acknowledged may be applied fully, partly or not at all"
        )
    return 1 if done.lost else 0


def _print_rows(rows: dict[str, int]) -> None:
    for table, n_rows in rows.items():
        print(f"{printable(table)}: {n_rows:,} {'row' if n_rows == 1 else 'rows'}")


def _opened(args: argparse.Namespace, *, only_reads: bool) -> AbstractContextManager[crescando.Store[Any]]:
    from crescando.cluster.commands import open_directory
    from crescando.cluster.remote import connect, connect_operator

    if args.db is not None and args.file:
        raise SpecError("--db and --file name two stores; pass only one")
    check_url_options(args, args.db or "")
    if args.db is None:
        return connected(*find_file(args.file), writes=not only_reads)
    if "://" in args.db:
        opener = connect_operator if only_reads else connect
        return opener(args.db, tls=args.tls, client=args.client, transport=args.transport)
    if (only_reads or args.table is not None) and is_missing(args.db):
        raise SpecError(f"there is no store at {args.db!r}; check --db")
    return open_directory(args.db, only_reads=only_reads)


def _backup(args: argparse.Namespace) -> int:
    if args.list:
        if args.keep is not None:
            raise SpecError("--list removes no backups; omit --keep")
        for each in crescando.list_backups(args.directory):
            print(_json(each) if args.json else f"{_moment(each)}: {sum(each.rows.values()):,} rows")
        return 0
    # An error in the first backup ends a schedule, since it is more likely to be a mistake than an outage.
    due_s = time.monotonic()
    _back_up_once(args)
    while args.every is not None:
        due_s = max(due_s + args.every.total_seconds(), time.monotonic())
        time.sleep(max(due_s - time.monotonic(), 0))
        try:
            _back_up_once(args)
        except CrescandoError as error:
            now = time.strftime("%Y-%m-%d %H:%M:%S")
            print(f"{now} the backup has failed: {printable(str(error))}", file=sys.stderr, flush=True)
    return 0


def _back_up_once(args: argparse.Namespace) -> None:
    with _opened(args, only_reads=True) as store:
        done = crescando.backup(store, args.directory, keep=args.keep)
    if not args.json and args.every is None:
        _print_rows(done.rows)
    summary = f"backup complete, as of {_moment(done)}; wrote {done.written_bytes / 1e6:,.1f} MB"
    print(_json(done) if args.json else summary, flush=True)


def _restore(args: argparse.Namespace) -> int:
    from crescando.cluster.backups.restore import find_backup

    if (args.table is None) != (args.name is None):
        raise SpecError("--table and --as go together; specify both the table and its new name")
    find_backup(args.directory, args.at)  # Validate before --db creates a store.
    with _opened(args, only_reads=False) as store:
        done = crescando.restore(store, args.directory, at=args.at, table=args.table, name=args.name)
    if not args.json:
        _print_rows(done.rows)
    print(_json(done) if args.json else f"restore complete, as of {_moment(done)}")
    return 0


def _moment(backup: Backup) -> str:
    time = f" ({backup.time.astimezone().isoformat(' ')})" if backup.time else ""
    return f"log position {backup.position}{time}"


def _json(backup: Backup) -> str:
    return json.dumps(asdict(backup), default=datetime.isoformat)
