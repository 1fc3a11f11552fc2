"""The ``backup`` and ``restore`` commands."""

from __future__ import annotations

import argparse
import json
from dataclasses import asdict
from pathlib import Path
from typing import Any

import crescando
from crescando.cli.clusters import add_file, connected, find_file
from crescando.errors import SpecError


def add_to(commands: Any) -> None:
    """Add the commands to a parser."""
    for name, summary in (
        ("backup", "copy all tables, as of one log position, into a new directory"),
        ("restore", "create and fill the tables of a backup"),
    ):
        command = commands.add_parser(name, help=summary, description=f"{summary.capitalize()}.")
        command.add_argument("directory", help="the directory of the backup")
        command.add_argument("--db", help="the data directory of an embedded store, instead of a cluster")
        add_file(command)
        command.set_defaults(run=_run)


def _run(parsed: argparse.Namespace) -> int:
    is_backup = parsed.command == "backup"
    if parsed.db is not None and parsed.file:
        raise SpecError("--db and --file name two stores; pass only one")
    if is_backup and parsed.db is not None and not Path(parsed.db).is_dir():
        raise SpecError(f"--db {parsed.db} is not a directory; specify the data directory of a store")
    if not is_backup:
        from crescando.durability.backup import open_backup

        open_backup(parsed.directory)  # Before --db creates a store.
    with connected(*find_file(parsed.file)) if parsed.db is None else crescando.open(parsed.db) as store:
        done = (crescando.backup if is_backup else crescando.restore)(store, parsed.directory)
    if parsed.json:
        print(json.dumps(asdict(done)))
        return 0
    for table, n_rows in done.rows.items():
        print(f"{table}: {n_rows:,} {'row' if n_rows == 1 else 'rows'}")
    print(f"{parsed.command} complete, as of log position {done.position}")
    return 0
