"""Read SQL scripts and split them into commands.

A command is a statement, a COPY with its data, or a line that begins with a dot or a backslash.
"""

import os
import re
import sys
from collections.abc import Iterator
from contextlib import suppress

from crescando.common.paths import local_path
from crescando.common.text import utf8_text
from crescando.errors import SpecError
from crescando.sql.scripts import is_complete, located_statements
from crescando.tools.cli import copying

_DOT_LINE = re.compile(r"^[ \t]*([.\\][A-Za-z].*)", re.MULTILINE)
_KEYWORD = re.compile(r"(?:[\s(]|--[^\n]*|/\*.*?\*/)*+(\w*)", re.DOTALL)


def read_script(path: str) -> str:
    """Return the content of a file, or of standard input for ``-``."""
    name = "standard input" if path == "-" else path
    file = local_path(path, "the script")
    try:
        data = sys.stdin.buffer.read() if path == "-" else file.read_bytes()
    except (OSError, ValueError) as error:
        raise SpecError(f"cannot read the script {name}: {getattr(error, 'strerror', error)}") from None
    return utf8_text(data, name)


def script_name(command: str) -> str | None:
    """Return the file of a ``.read`` command."""
    found = re.fullmatch(r"""(?i)\.read\s+(["']?)([^;\s].*?)\1[;\s]*""", command)
    return found[2] if found else None


def keyword(statement: str) -> str:
    """Return a statement's first word in upper case."""
    found = _KEYWORD.match(statement)
    return found[1].upper() if found else ""


def is_query(command: str) -> bool:
    """Return whether a command looks like one that changes neither the store nor the session."""
    if command.startswith("."):
        return script_name(command) is None
    return keyword(command) in ("SELECT", "WITH", "VALUES", "TABLE", "EXPLAIN", "SHOW")


def creates_table(command: str, seen: set[str]) -> bool:
    """Return whether a command, or a script that it reads, has a CREATE statement."""
    if (path := script_name(command)) is None:
        return keyword(command) == "CREATE"
    if path in seen:
        return False
    seen.add(path)
    if not os.path.isfile(os.path.expanduser(path)):
        return os.path.exists(path)  # A pipe can be read only once.
    with suppress(SpecError):  # Reported when the command runs.
        return any(creates_table(each, seen) for _, each in split_commands(read_script(path)))
    return False


def _sections(script: str) -> Iterator[tuple[str, str]]:
    """Yield each run of SQL with the dot command after it, which is empty for the last run."""
    start = 0
    for found in _DOT_LINE.finditer(script):
        # Inside a statement, string or comment, a leading dot is SQL.
        if is_complete(f";{script[start : found.start()]}"):
            yield script[start : found.start()], found[1].strip()
            start = found.end()
    yield script[start:], ""


def is_ready(script: str) -> bool:
    """Return whether the input ends outside any statement."""
    *_, (sql, _) = _sections(script)
    return is_complete(f";{sql}")


def split_commands(script: str) -> Iterator[tuple[int, str]]:
    """Yield the commands of a script with their line numbers."""
    line, start, at = 1, 0, 0
    # The data of COPY is not SQL, so it is cut out before quotes and comments are interpreted.
    while header := copying.HEADER.search(script, at):
        at = header.end()
        if is_ready(script[start : header.start()]):
            yield from _split_sql(script[start : header.start()], line)
            line += script.count("\n", start, header.start())
            end = copying.END.search(script, at)
            start = at = end.end() if end else len(script)
            yield line, script[header.start(1) : at]
            line += script.count("\n", header.start(), at)
    yield from _split_sql(script[start:], line)


def _split_sql(script: str, line: int) -> Iterator[tuple[int, str]]:
    for sql, dot_command in _sections(script):
        end = 0
        for statement, start in located_statements(sql):
            line, end = line + sql.count("\n", end, start), start
            yield line, statement
        line += sql.count("\n", end)
        if dot_command:
            yield line, dot_command
