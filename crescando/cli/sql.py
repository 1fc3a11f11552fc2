"""The ``sql`` and ``shell`` commands."""

from __future__ import annotations

import argparse
import io
import os
import sys
from contextlib import ExitStack

from crescando.cli.target import MEMORY, add_target, is_missing, open_target
from crescando.errors import CrescandoError, SpecError

TERMINAL_ROWS = 50
SHORT_SCRIPT = 20
"""Up to this many statements, loading the compiled kernels would cost more time than it saves."""


def add_to(commands: argparse._SubParsersAction[argparse.ArgumentParser]) -> None:
    """Add the commands to a parser."""
    sql = commands.add_parser(
        "sql",
        help="run SQL statements",
        description="Run SQL statements in order, print their results and stop at the first error.",
    )
    sql.add_argument(
        "statements",
        nargs="*",
        metavar="SQL",
        help="statements separated by semicolons; omit them or pass - to read standard input",
    )
    sql.set_defaults(run=_sql)
    shell = commands.add_parser(
        "shell",
        help="start an interactive SQL shell",
        description="Start an interactive SQL shell. Redirected input runs as with 'crescando sql'.",
    )
    shell.set_defaults(run=_shell, statements=[])
    for command in (sql, shell):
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


def _prepare_output(parsed: argparse.Namespace) -> None:
    if parsed.max_rows is None:
        parsed.max_rows = TERMINAL_ROWS if sys.stdout.isatty() else 0
    if isinstance(sys.stdout, io.TextIOWrapper):
        sys.stdout.reconfigure(errors="backslashreplace")


def _read_input() -> str:
    try:
        return sys.stdin.buffer.read().decode("utf-8-sig")
    except UnicodeDecodeError as error:
        raise SpecError(f"standard input is not valid UTF-8 at byte {error.start}; convert it") from None


def _sql(parsed: argparse.Namespace) -> int:
    from crescando.cli.interpreter import Interpreter, keyword, report, split_commands
    from crescando.warming import VARIABLE

    if not parsed.statements and sys.stdin.isatty():
        raise SpecError(
            "no SQL was given; pass it as an argument or on standard input, or use 'crescando shell'"
        )
    scripts = [_read_input() if each == "-" else each for each in parsed.statements or ["-"]]
    commands = [each for script in scripts for each in split_commands(script)]
    _prepare_output(parsed)
    creates = any(keyword(command) == "CREATE" for _, command in commands)
    with ExitStack() as stack:
        if len(commands) <= SHORT_SCRIPT and VARIABLE not in os.environ:
            os.environ[VARIABLE] = "numpy"
            stack.callback(os.environ.pop, VARIABLE)
        store = stack.enter_context(open_target(parsed, create=creates))
        interpreter = Interpreter(store, parsed.mode, parsed.raw, parsed.max_rows)
        status = 0
        for number, (line, command) in enumerate(commands, 1):
            try:
                interpreter.execute(command)
            except CrescandoError as error:
                place = f"statement {number} (line {line}): " if len(commands) > 1 else ""
                report(f"crescando: {place}{error}")
                status = 2
            if status or interpreter.has_quit:
                break
        if interpreter.roll_back():
            hint = "" if status else "; end the script with COMMIT or ROLLBACK"
            report(f"crescando: the open transaction was rolled back{hint}")
            status = 2
    return status


def _shell(parsed: argparse.Namespace) -> int:
    if not sys.stdin.isatty():
        return _sql(parsed)
    from crescando.cli.interpreter import Interpreter
    from crescando.cli.shell import interact

    if parsed.db == MEMORY:
        banner = "Using a temporary store in memory; pass --db to keep your data."
    elif is_missing(parsed.db):
        banner = f"There is no store at {parsed.db!r} yet; a new one is kept if you create a table."
    else:
        banner = f"Connected to {parsed.db}."
    _prepare_output(parsed)
    with open_target(parsed, create=True) as store:
        interact(Interpreter(store, parsed.mode, parsed.raw, parsed.max_rows, timer=True), banner)
    return 0
