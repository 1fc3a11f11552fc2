"""The ``backup``, ``restore`` and ``recover`` commands.

The first two copy all tables between a directory and a cluster or embedded store (`cluster.backups.backup`).
``recover`` rebuilds a cluster without a data directory from the memory of its storage nodes after it has lost
its router majority (`cluster.nodes.recovery.coordinator`), and exits with status 1 if rows were lost.
"""

import argparse
import json
from contextlib import chdir
from dataclasses import asdict
from pathlib import Path
from typing import Any

import crescando
from crescando.errors import SpecError
from crescando.tools.cli.clusters import ADMIN, add_cluster_options, connected, find_file
from crescando.tools.cli.output import printable
from crescando.tools.cli.target import is_missing


def register(commands: Any) -> None:
    for name, summary in (
        ("backup", "copy all tables, as of one log position, into a new directory"),
        ("restore", "create and fill the tables of a backup"),
    ):
        command = commands.add_parser(name, help=summary, description=f"{summary.capitalize()}.")
        command.add_argument("directory", help="the directory of the backup")
        command.add_argument("--db", help="the data directory of an embedded store, instead of a cluster")
        add_cluster_options(command)
        command.set_defaults(run=_run)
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


def _run(args: argparse.Namespace) -> int:
    from crescando.cluster.commands import open_directory

    is_backup = args.command == "backup"
    if args.db is not None and args.file:
        raise SpecError("--db and --file name two stores; pass only one")
    if is_backup and args.db is not None and not Path(args.db).is_dir():
        raise SpecError(f"--db {args.db} is not a directory; specify the data directory of a store")
    if is_backup and args.db is not None and is_missing(args.db):
        raise SpecError(f"there is no store at {args.db!r}; check --db")
    if not is_backup:
        from crescando.cluster.backups.backup import open_backup

        open_backup(args.directory)  # Validate before --db creates a store.
    opened = (
        connected(*find_file(args.file), writes=not is_backup)
        if args.db is None
        else open_directory(args.db, only_reads=is_backup)
    )
    with opened as store:
        done = (crescando.backup if is_backup else crescando.restore)(store, args.directory)
    if args.json:
        print(json.dumps(asdict(done)))
        return 0
    _print_rows(done.rows)
    print(f"{args.command} complete, as of log position {done.position}")
    return 0
