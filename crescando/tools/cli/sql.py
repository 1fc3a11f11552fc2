"""``crescando sql`` runs statements up to the first error; ``crescando shell`` prompts for them.

Both pass commands to an `interpreter.Interpreter` on the store that ``--db`` names, and roll back a
transaction that is left open. With redirected input, ``shell`` behaves like ``sql``.
"""

import argparse
import io
import os
import re
import sys
from contextlib import ExitStack
from dataclasses import replace
from functools import partial

from crescando.common.paths import is_url
from crescando.errors import CrescandoError, ReadOnlyError, SpecError
from crescando.tools.cli.target import MEMORY, add_target, is_missing, open_target

TERMINAL_ROWS = 50


def register(commands: argparse._SubParsersAction[argparse.ArgumentParser]) -> None:
    sql = commands.add_parser(
        "sql",
        help="run SQL statements",
        description="Run SQL statements in order, print their results and stop at the first error.",
    )
    sql.add_argument(
        "statements",
        nargs="*",
        metavar="SQL",
        help="statements separated by semicolons, or a .sql file; omit them or pass - to read standard input",
    )
    sql.set_defaults(run=_sql)
    shell = commands.add_parser(
        "shell",
        help="start an interactive SQL shell",
        description="Start an interactive SQL shell. Redirected input runs as with 'crescando sql'.",
    )
    shell.add_argument("scripts", nargs="*", metavar="FILE", help="script files to run before the prompt")
    shell.set_defaults(run=_shell, statements=[])
    for command in (sql, shell):
        command.add_argument(
            "-f", "--file", action="append", default=[], help="a script file to run first (repeatable)"
        )
        command.add_argument(
            "--atomic-statements",
            action=argparse.BooleanOptionalAction,
            default=True,
            help="whether a statement that fails on one row changes nothing (default), or skips that row",
        )
        command.add_argument(
            "--continue-on-error",
            action="store_true",
            help="report a statement that fails and run the next one; the exit status is still 2",
        )
        add_target(command, required=False)
        modes = command.add_mutually_exclusive_group()
        for mode, form in (("json", "a JSON array of objects, on one line"), ("csv", "CSV with a header")):
            modes.add_argument(
                f"--{mode}",
                dest="mode",
                action="store_const",
                const=mode,
                help=f"print each result as {form}",
            )
        command.add_argument(
            "--raw",
            action="store_true",
            help="in CSV, do not escape strings that a spreadsheet would evaluate as formulas",
        )
        command.add_argument(
            "--max-rows",
            type=_row_count,
            metavar="N",
            help=f"rows shown in table format; 0 for all (default: {TERMINAL_ROWS} on a terminal, else all)",
        )
        command.set_defaults(mode="table")


def _row_count(argument: str) -> int:
    if not argument.isdecimal():
        raise argparse.ArgumentTypeError("must be a number of rows, or 0 for all")
    return int(argument)


def _prepare_output(args: argparse.Namespace) -> None:
    if args.max_rows and args.mode != "table":
        raise SpecError(f"--max-rows does not apply with --{args.mode}; use LIMIT in the query")
    if args.max_rows is None:
        args.max_rows = TERMINAL_ROWS if sys.stdout.isatty() else 0
    if isinstance(sys.stdout, io.TextIOWrapper):
        sys.stdout.reconfigure(errors="backslashreplace")


def _is_file_name(argument: str) -> bool:
    """Return whether an argument names a script. A file that is named like a statement does not count."""
    if is_url(argument) and re.fullmatch(r"[^\s;'\"]+", argument):
        return True  # `read_script` refuses it.
    if os.path.isfile(argument):
        return os.sep in argument or argument.lower().endswith(".sql")
    return re.fullmatch(r"(?i)(?!--)[^\s;'\"]+\.sql", argument) is not None


def _commands(args: argparse.Namespace) -> list[tuple[str, str, bool]]:
    """Return each command's location, a prefix for errors; the command; and whether pg_dump wrote it."""
    from crescando.tools.cli.pg_dumps import is_pg_dump
    from crescando.tools.cli.scripts import read_script, split_commands
    from crescando.tools.cli.sqlite_scripts import translated

    inputs = [(each, True) for each in args.file]
    inputs += [(each, each == "-" or _is_file_name(each)) for each in args.statements]
    found = []
    for source, is_file in inputs or [("-", True)]:
        script = read_script(source) if is_file else source
        path, is_dumped = source if is_file and source != "-" else "", is_pg_dump(script)
        numbered = translated(split_commands(script), path)
        found += [(path, line, command, is_dumped) for line, command in numbered]
    commands = []
    for number, (path, line, command, is_dumped) in enumerate(found, 1):
        location = f"statement {number} (line {line}): " if len(found) > 1 else ""
        commands.append((f"{path}, line {line}: " if path else location, command, is_dumped))
    return commands


def _sql(args: argparse.Namespace) -> int:
    from crescando.tools.cli.interpreter import Interpreter, report
    from crescando.tools.cli.scripts import creates_table, is_query

    if not (args.statements or args.file) and sys.stdin.isatty():
        raise SpecError(
            "no SQL was given; pass it as an argument, with --file or on standard input, "
            "or use 'crescando shell'"
        )
    commands = _commands(args)
    _prepare_output(args)
    creates = any(creates_table(command, set()) for _, command, _ in commands)
    only_reads = "://" not in args.db and all(is_query(command) for _, command, _ in commands)
    opened = partial(open_target, args, create=creates, atomic_statements=args.atomic_statements)
    with ExitStack() as stack:
        store = stack.enter_context(opened(only_reads=only_reads))
        interpreter = Interpreter(store, args.mode, args.raw, args.max_rows)
        n_failed = 0
        for location, command, is_dumped in commands:
            try:
                try:
                    interpreter.execute(command, is_dumped=is_dumped)
                except CrescandoError as error:
                    if not only_reads or error.sqlstate != ReadOnlyError.sqlstate:
                        raise
                    stack.close()  # The query has an effect, such as that of nextval().
                    only_reads = False
                    interpreter = replace(interpreter, session=stack.enter_context(opened()))
                    interpreter.execute(command, is_dumped=is_dumped)
            except CrescandoError as error:
                report(f"crescando: {location}{error}")
                n_failed += 1
            if interpreter.has_quit or (n_failed and not args.continue_on_error):
                break
        status = 2 if n_failed else 0
        if n_failed and args.continue_on_error:
            report(f"crescando: {n_failed:,} of {len(commands):,} statements failed")
        if interpreter.roll_back():
            hint = "" if status else "; end the script with COMMIT or ROLLBACK"
            report(f"crescando: the open transaction was rolled back{hint}")
            status = 2
        interpreter.end_script()
    return status


def _shell(args: argparse.Namespace) -> int:
    args.file = [*args.file, *args.scripts]
    if not sys.stdin.isatty():
        args.statements = ["-"]
        return _sql(args)
    from crescando.tools.cli.interpreter import Interpreter
    from crescando.tools.cli.shell import interact

    if args.db == MEMORY:
        banner = "Using a temporary store in memory; pass --db to keep your data."
    elif is_missing(args.db):
        banner = f"There is no store at {args.db!r} yet; a new one is kept if you create a table."
    else:
        banner = f"Connected to {args.db}."
    _prepare_output(args)
    with open_target(args, create=True, atomic_statements=args.atomic_statements) as store:
        interpreter = Interpreter(store, args.mode, args.raw, args.max_rows, timer=True)
        interact(interpreter, banner, args.file)
    return 0
