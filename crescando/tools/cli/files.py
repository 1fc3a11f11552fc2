"""``crescando load`` and ``export``: copy files into a table atomically, or a table to a file.

`crescando.files` detects formats and does the work; this module adds options, progress and signal handling.
"""

import argparse
import json
import logging
import signal
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from typing import Any

import crescando
from crescando.tools.cli.output import count_rows, printable
from crescando.tools.cli.progress import transient_bar
from crescando.tools.cli.target import add_target, open_target

_FORMATS = ("csv", "tsv", "jsonl", "parquet")
_LOADED = (*_FORMATS, "json", "xlsx", "arrow", "feather")


def register(commands: Any) -> None:
    summary = "CSV, TSV, JSON, xlsx, Parquet or Arrow files into a table, atomically"
    load = commands.add_parser("load", help=f"load {summary}", description=f"Load {summary}.")
    load.add_argument(
        "file",
        metavar="FILE",
        help="a file, which may be compressed, a folder or a quoted pattern; - for standard input",
    )
    add_target(load)
    load.add_argument("--table", metavar="NAME", required=True, help="the table; it is created if missing")
    load.add_argument("--json", action="store_true", help="print the report as one JSON object")
    add, override = load.add_argument, load.add_argument_group("options that override detection").add_argument
    names = {"metavar": "COLUMN[,...]", "action": "extend", "type": _names}
    pairs = {"action": "append", "type": _pair, "default": []}
    options = [
        add("--key", **names, help="the primary key of a new table (default: none)"),
        add(
            "--on-conflict",
            choices=("fail", "keep", "replace"),
            default="fail",
            help="on a duplicate key: load nothing (default), keep the earlier row, or replace it",
        ),
        add(
            "--replace-where",
            metavar="PREDICATE",
            help="replace the rows that match this SQL predicate, as every row of the file must",
        ),
        add("--ignore", **names, help="columns of the file to omit"),
        add("--encoding", metavar="NAME", help="the character encoding, such as cp1252 (default: UTF-8)"),
        add("--sheet", metavar="NAME", help="the name or number of a workbook's sheet (default: the first)"),
        override("--records", metavar="PATH", help="where the rows of a JSON document are, as in data.items"),
        override(
            "--orient", choices=("rows", "columns", "single"), help="how to read a JSON object's members"
        ),
        override("--format", choices=_LOADED, help="the file format"),
        override("--delimiter", metavar="CHAR", help="the field separator: one character, or 'tab'"),
        override("--quote", metavar="CHAR", default='"', help="the quote character; empty for none"),
        override("--header", action=argparse.BooleanOptionalAction, help="whether the file has a header"),
        override("--names", **names, help="column names to use instead of the header's"),
        override("--skip", metavar="N", type=int, help="lines to skip at the start"),
        override("--skip-footer", metavar="N", type=int, help="non-empty lines to skip at the end"),
        override("--null", metavar="STRING", action="append", help="a spelling of NULL (repeatable)"),
        override("--decimal", metavar="CHAR", help="the decimal separator: a point or a comma"),
        override("--date-order", choices=("dmy", "mdy"), help="how to read 03/04/2024"),
        override("--timezone", metavar="ZONE", help="the time zone of timestamps without an offset"),
        override("--raw", action="store_true", help="keep names, spaces, apostrophes and all rows"),
    ]
    override("--type", metavar="COLUMN=TYPE", **pairs, help="a column's SQL type (repeatable)")
    override("--date-format", metavar="COLUMN=FORMAT", **pairs, help="a strptime format (repeatable)")
    load.set_defaults(run=_load, options=[option.dest for option in options])

    summary = "a table to a CSV, TSV, JSON Lines or Parquet file"
    export = commands.add_parser("export", help=f"write {summary}", description=f"Write {summary}.")
    export.add_argument("file", metavar="FILE", help="the file, such as out.csv.gz; - for standard output")
    add_target(export)
    export.add_argument("--table", metavar="NAME", required=True, help="the table to export")
    export.add_argument("--format", choices=_FORMATS, help="the file format (default: from the file name)")
    export.add_argument("--raw", action="store_true", help="do not escape spreadsheet formulas")
    export.set_defaults(run=_export)


def _names(argument: str) -> list[str]:
    return [name.strip() for name in argument.split(",")]


def _pair(argument: str) -> tuple[str, str]:
    name, _, value = argument.rpartition("=")
    if not name or not value:
        raise argparse.ArgumentTypeError(f"expected COLUMN=VALUE, not {argument!r}")
    return name, value


def _load(args: argparse.Namespace) -> int:
    # The report includes the warnings.
    logging.getLogger("crescando.files").addHandler(logging.NullHandler())
    with _interruptible(), open_target(args, create=True) as store, _progress("loading") as progress:
        report = crescando.load_file(
            store,
            args.file,
            args.table,
            types=dict(args.type),
            date_formats=dict(args.date_format),
            progress=progress,
            **{name: getattr(args, name) for name in args.options},
        )
    if args.json:
        fields = {
            name: getattr(report, name) for name in ("rows", "created", "position", "notes", "warnings")
        }
        columns = {column.name: column.type.value for column in report.schema.columns}
        print(json.dumps({"table": args.table, "columns": columns, **fields}))
    else:
        _print(str(replace(report, warnings=())), sys.stdout)
    for warning in report.warnings:
        _print(f"warning: {warning}", sys.stderr)
    return 0


def _export(args: argparse.Namespace) -> int:
    from crescando.files.export import find_source

    with _interruptible(), open_target(args, create=False, only_reads=True) as store:
        with _progress("exporting", is_wanted=args.file != "-") as bar:
            source = find_source(store, args.table) if bar else None
            total = store.table(source.name).count() if source and source.kind == "table" else 0
            progress = (lambda n_rows: bar(n_rows, max(n_rows, total))) if bar else None
            report = crescando.export_file(
                store, args.table, args.file, format=args.format, raw=args.raw, progress=progress
            )
        summary = f"exported {count_rows(report.rows)}, as of log position {report.position}"
        _print(summary, sys.stderr if args.file in ("-", "/dev/stdout") else sys.stdout)
    return 0


def _print(message: str, stream: Any) -> None:
    # The work is done, so a name that the locale cannot encode must not turn it into a failure.
    encoding = stream.encoding or "utf-8"
    print(printable(message).encode(encoding, "backslashreplace").decode(encoding), file=stream, flush=True)


@contextmanager
def _interruptible() -> Iterator[None]:
    """Clean up on SIGTERM and SIGHUP as on Ctrl-C, and print the notes of an exception."""
    with ExitStack() as stack:
        for number in (signal.SIGTERM, signal.SIGHUP):
            if threading.current_thread() is threading.main_thread() and not signal.getsignal(number):
                stack.callback(signal.signal, number, signal.signal(number, signal.default_int_handler))
        try:
            yield
        except BaseException as error:
            for note in getattr(error, "__notes__", ()):
                _print(f"crescando: {note}", sys.stderr)
            raise


@contextmanager
def _progress(action: str, is_wanted: bool = True) -> Iterator[Callable[[int, int], None] | None]:
    if not (is_wanted and sys.stderr.isatty()):
        yield None
        return
    with transient_bar() as bar:
        task = bar.add_task(action, total=None)
        yield lambda done, total: bar.update(task, completed=done, total=total)
