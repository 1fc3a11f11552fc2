"""Execute SQL statements and dot commands (``.tables``), and print the results, for `sql` and `shell`."""

import re
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Any

from crescando import Answer, AnswerStream, DataType, Session, TableSchema
from crescando.catalog.names import resolve_name
from crescando.errors import CrescandoError, PostgresError, StatementError, UnknownTableError
from crescando.expressions.values.columns import string_column
from crescando.query.ddl.rendering import (
    catalog_statements,
    create_table_statement,
    create_view_statement,
)
from crescando.query.postgres.executor import PostgresExecutor
from crescando.tools.cli import copying
from crescando.tools.cli.leniency import run_leniently
from crescando.tools.cli.output import count_rows, print_data, print_table, printable
from crescando.tools.cli.pg_dumps import OWNER_CHANGE, SKIPPED, is_pg_dump
from crescando.tools.cli.progress import StatementBar
from crescando.tools.cli.scripts import keyword, read_script, script_name, split_commands
from crescando.tools.cli.sqlite_dumps import SqliteDump
from crescando.tools.cli.sqlite_scripts import translated
from crescando.types import Position

COMMANDS = {
    ".help": ("", "Show this list"),
    ".tables": ("", "List the tables and views"),
    ".schema": ("[NAME]", "Show the DDL of one table or view, or of all"),
    ".read": ("FILE", "Run a script file"),
    ".mode": ("table|csv|json", "Set the output format"),
    ".maxrows": ("N", "Show at most N rows in table format; 0 for all"),
    ".timer": ("on|off", "Report the duration of each statement"),
    ".quit": ("", "Leave the shell; also .exit or Ctrl-D"),
}
_KEYS = "End a statement with a semicolon. Tab completes, Ctrl-R searches the history and Ctrl-C cancels."
_READ_DEPTH_MAX = 16
_EXCERPT_CHARS = 40


def report(message: str) -> None:
    """Print to standard error, after any pending output."""
    sys.stdout.flush()
    print(printable(message), file=sys.stderr)


@dataclass
class Interpreter:
    """A session and its output settings."""

    session: Session
    mode: str = "table"
    raw: bool = False
    max_rows: int = 0
    timer: bool = False
    has_quit: bool = False
    shows_progress: bool = False
    _is_pg_dump: bool = False
    _read_depth: int = 0
    _elapsed_s: float = 0.0
    _dump: SqliteDump = field(init=False)

    def __post_init__(self) -> None:
        self._dump = SqliteDump(self.session, self.schemas)

    def execute(self, command: str, *, is_dumped: bool = False) -> None:
        """Run one statement or dot command and print its result. `is_dumped` means that pg_dump wrote it."""
        self._is_pg_dump = is_dumped
        if path := script_name(command):
            self.run_file(path)
        elif command.startswith("."):
            self._dot_command(command)
        elif command.startswith("\\"):
            _psql_command(command)
        elif copying.HEADER.match(command):
            n_rows = copying.copy(self.session, command, self._executor.clock)
            self._status(f"{count_rows(n_rows)} affected")
        else:
            self._statement(command)
        sys.stdout.flush()

    def run_file(self, path: str) -> None:
        """Run a script file up to its first error, which is raised with the file and line."""
        if self._read_depth >= _READ_DEPTH_MAX:
            raise StatementError(f"scripts are nested more than {_READ_DEPTH_MAX} deep; remove the cycle")
        self._read_depth += 1
        try:
            script = read_script(path)
            is_dumped = is_pg_dump(script)
            for line, command in translated(split_commands(script), path):
                try:
                    self.execute(command, is_dumped=is_dumped)
                except CrescandoError as error:
                    raise StatementError(f"{path}, line {line}: {error}", sqlstate=error.sqlstate) from error
                if self.has_quit:
                    break
        finally:
            self._read_depth -= 1
        if not self._read_depth and not self.session.in_transaction:
            self.end_script()

    def end_script(self) -> None:
        """Enforce the foreign keys that ``PRAGMA foreign_keys=OFF`` has suspended."""
        self._dump.finish()

    def schemas(self, timeout_s: float | None = None) -> dict[str, TableSchema]:
        """Return the current tables and views by name, including changes by other sessions."""
        catalog = self.session.schemas_nowait().result(timeout_s)
        return {name: x for name, x in sorted(catalog.items()) if x.is_listed and not x.temporary_of}

    def roll_back(self) -> bool:
        """Roll back the open transaction, and return whether there was one."""
        if not self.session.in_transaction:
            return False
        self.session.sql("ROLLBACK")
        return True

    def _statement(self, statement: str) -> None:
        self._elapsed_s = 0.0
        bar = StatementBar()
        with _reporting(statement, bar), self._showing(bar), self._timed():
            result = self._run(statement)
        if isinstance(result, AnswerStream):
            with _reporting(statement, bar), result:
                self._print_pages(self._timed_pages(result))
        elif isinstance(result, Answer):
            self._print(result)
        elif result is None:
            self._status("OK")
        else:
            if result.returned is not None:
                self._print(result.returned)
            self._status(f"{count_rows(result.affected)} affected")
        if self.timer:
            self._status(f"Time: {self._elapsed_s * 1e3:,.1f} ms")

    @contextmanager
    def _showing(self, bar: StatementBar) -> Iterator[None]:
        root = self.session._dispatcher.root
        try:
            root.preparation_observer = bar if self.shows_progress else None
            yield
        finally:
            root.preparation_observer = None
            bar.close()

    @contextmanager
    def _timed(self) -> Iterator[None]:
        began = time.perf_counter()
        yield
        self._elapsed_s += time.perf_counter() - began

    def _timed_pages(self, stream: AnswerStream) -> Iterator[Answer]:
        """Yield the pages. The statement's time includes fetching them, but not printing them."""
        while True:
            with self._timed():
                page = next(stream, None)
            if page is None:
                return
            yield page

    @property
    def _executor(self) -> PostgresExecutor:
        return self.session._executors.sql()

    def _run(self, statement: str) -> Any:
        if SKIPPED.fullmatch(statement) or (self._is_pg_dump and OWNER_CHANGE.fullmatch(statement)):
            return None
        if self._is_pg_dump or self._dump.is_active:
            return run_leniently(self._sql, statement, lambda x: report(f"crescando: warning: {x}"))
        return self._sql(statement)

    def _sql(self, statement: str) -> Any:
        if not self._is_pg_dump and self._dump.execute(statement):
            return None
        self._dump.prepare(statement)
        return self._executor.run(statement, (), None, may_stream=True)

    def _status(self, message: str) -> None:
        (print if self.mode == "table" else report)(message)

    def _print(self, answer: Answer) -> None:
        self._print_pages(AnswerStream.of(answer), len(answer))

    def _print_pages(self, pages: Iterator[Answer], n_total: int | None = None) -> None:
        if self.mode == "table":
            print_table(pages, self.max_rows, n_total)
        else:
            print_data(pages, self.mode, raw=self.raw)

    def _list_tables(self) -> None:
        names = tuple(self.schemas())
        if self.mode == "table":
            for name in names:
                print(printable(name))
        else:
            self._print(Answer.of(Position(0), ("name",), [string_column(DataType.STRING, names, None)]))

    def _print_schemas(self, name: str) -> None:
        schemas, catalog = self.schemas(), self.session.schemas()
        if name:
            entry = schemas[self._resolve(name, schemas)]
            script = (create_view_statement if entry.view else create_table_statement)(entry, catalog) + ";"
        else:
            script = "\n".join(catalog_statements(catalog))
        if script:  # Redirected output must recreate the exact names.
            print(printable(script) if sys.stdout.isatty() else script)

    def _resolve(self, name: str, schemas: dict[str, TableSchema]) -> str:
        if (exact := name.strip('"')) in schemas:
            return exact
        stored = resolve_name(name, self.session.schemas(), ignores_case=True)
        if stored not in schemas:
            raise UnknownTableError(exact, tuple(schemas))
        return stored

    def _dot_command(self, command: str) -> None:
        name, *arguments = command.rstrip("; \t").split()
        match name.lower(), *arguments:
            case (".help",):
                for each, (usage, summary) in COMMANDS.items():
                    print(f"{each + ' ' + usage:<22}{summary}")
                print(_KEYS.replace(". ", ".\n"))
            case (".tables",):
                self._list_tables()
            case ".schema", *_:
                self._print_schemas(command.rstrip("; \t")[len(name) :].strip())
            case ".mode", ("table" | "csv" | "json") as mode:
                self.mode = mode
            case ".maxrows", count if re.fullmatch(r"\d{1,18}", count):
                self.max_rows = int(count)
            case ".timer", ("on" | "off") as state:
                self.timer = state == "on"
            case (".quit" | ".exit" | ".q",):
                self.has_quit = True
            case known, *_ if known in COMMANDS:
                raise StatementError(f"usage: {known} {COMMANDS[known][0]}".rstrip())
            case _:
                raise StatementError(f"unknown command {name!r}; .help lists the commands")


@contextmanager
def _reporting(statement: str, bar: StatementBar) -> Iterator[None]:
    """Report the interruption of a statement, and add the position to its error."""
    try:
        yield
    except KeyboardInterrupt:
        verb = keyword(statement)
        is_read = verb in ("SELECT", "EXPLAIN", "VALUES") or (
            verb == "WITH" and not re.search(r"(?i)\b(into|update|delete)\b", statement)
        )
        if bar.is_preparing and verb in ("UPDATE", "DELETE", "MERGE"):
            report("Statement cancelled; it had no effect.")
        else:
            report("Query cancelled." if is_read else "Interrupted; the statement may still take effect.")
        raise
    except PostgresError as error:
        raise StatementError(_explained(error, statement), sqlstate=error.sqlstate) from error


def _explained(error: PostgresError, statement: str) -> str:
    """Return the message of an error with its position, detail and hint, in the layout of psql."""
    lines = [error.message]
    if error.position:
        before, after = statement[: error.position - 1], statement[error.position - 1 :]
        number, head = before.count("\n") + 1, before.rpartition("\n")[2]
        tail = after.partition("\n")[0].rstrip()
        head = head if len(head) <= _EXCERPT_CHARS else f"...{head[-_EXCERPT_CHARS:]}"
        tail = tail if len(tail) <= _EXCERPT_CHARS else f"{tail[:_EXCERPT_CHARS]}..."
        prefix = printable(f"LINE {number}: {head}".replace("\t", " "))
        lines += prefix + tail.replace("\t", " "), " " * len(prefix) + "^"
    lines += [f"{name}: {value}" for name, value in (("DETAIL", error.detail), ("HINT", error.hint)) if value]
    return "\n".join(lines)


def _psql_command(command: str) -> None:
    name = command.split()[0]
    # These only restrict the other backslash commands, none of which exists here.
    if name not in (r"\restrict", r"\unrestrict"):
        fix = "choose the store with --db" if name in (r"\c", r"\connect") else ".help lists the commands"
        raise StatementError(f"the psql command {name:.80} is not supported; {fix}", sqlstate="0A000")
