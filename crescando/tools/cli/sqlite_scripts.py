"""Recognize a SQLite dump, and translate its statements before any of them runs.

The types of a table depend on all its rows, and a foreign key can precede its parent. The definitions are
therefore written last, when the whole script has been read.
"""

import re
from collections.abc import Iterable
from contextlib import suppress

from crescando.catalog.constraints import quoted
from crescando.errors import SqlError
from crescando.schema import TableSchema
from crescando.tools.cli.sqlite_definitions import Table, index_sql, view_sql
from crescando.tools.cli.sqlite_values import NAME, folded, read_insert, unquoted

_SUSPEND = re.compile(r"(?i)pragma\s+foreign_keys\s*=\s*(?:off|false|no|0)")
_CREATE = re.compile(
    r"(?i)(?P<verb>create\s+(?:unique\s+)?(?P<kind>table|view|index)\b\s*(?:if\s+not\s+exists\s*)?+)"
    rf"(?P<name>{NAME})(?:\s*on\s*(?P<table>{NAME})(?=\s*\())?(?P<has_list>(?=\s*\(.*\)))?(?!\s*\.)",
    re.DOTALL,
)
_TARGET = re.compile(
    r"(?i)(?P<verb>(?:(?:drop|alter)\s+(?:table|view|index)(?:\s+if\s+exists)?"
    rf"|(?:insert(?:\s+or\s+\w+)?|replace)\s+into|update|delete\s+from)\b\s*)(?P<name>{NAME})"
)


def translated(commands: Iterable[tuple[int, str]], path: str = "") -> list[tuple[int, str]]:
    """Return the numbered commands of a script, which are translated if it is a SQLite dump.

    Raises `StatementError` if no type holds the values of a column.
    """
    commands = list(commands)
    if _is_iterdump([command for _, command in commands]):
        commands.insert(0, (commands[0][0], "PRAGMA foreign_keys=OFF"))
    if not (commands and _SUSPEND.fullmatch(commands[0][1])):
        return commands
    creations = {index: found for index, (_, x) in enumerate(commands) if (found := _CREATE.match(x))}
    names = {folded(each["name"]): unquoted(each["name"]) for each in creations.values()}
    tables: dict[str, Table] = {}
    definitions: dict[int, Table] = {}
    for index, (line, command) in enumerate(commands):
        if found := creations.get(index):
            if found["kind"].lower() == "table" and found["has_list"] is not None:
                with suppress(SqlError):  # A malformed token is reported when its statement runs.
                    table = Table(unquoted(found["name"]), _head(found), command[found.end() :])
                    definitions[index] = tables[folded(found["name"])] = table
        elif (insert := read_insert(command)) and (target := tables.get(folded(insert.table))):
            target.add(insert, f"{path}, line {line}" if path else f"line {line}")
            columns = list(map(target.spelled, insert.columns))
            commands[index] = line, insert._replace(table=quoted(target.name), columns=columns).sql()
        else:
            commands[index] = line, _with_exact_target(insert.sql() if insert else command, names)
    for table in definitions.values():
        table.follow_parents(tables)
    schemas = {each.name: each.schema for each in tables.values()}
    for index, found in creations.items():
        own = definitions.get(index)
        with suppress(SqlError):
            sql = own.sql(tables) if own else _definition(found, tables, schemas)
            commands[index] = commands[index][0], sql
    return commands


def _is_iterdump(commands: list[str]) -> bool:
    """Return whether a script has the form of Python's ``iterdump``, which lacks the shell's PRAGMA."""
    inserts = [each for each in commands if each[:6].upper() == "INSERT"]
    is_quoted = bool(inserts) and all(each.startswith('INSERT INTO "') for each in inserts)
    return is_quoted and (commands[0], commands[-1]) == ("BEGIN TRANSACTION", "COMMIT")


def _head(creation: re.Match[str]) -> str:
    return f"{creation['verb'].rstrip()} {quoted(unquoted(creation['name']))} "


def _definition(creation: re.Match[str], tables: dict[str, Table], schemas: dict[str, TableSchema]) -> str:
    """Translate a CREATE statement other than that of a table with a list of columns."""
    head, body = _head(creation), creation.string[creation.end() :]
    if creation["kind"].lower() == "view":
        return view_sql(unquoted(creation["name"]), head, body, schemas)
    if not creation["table"]:
        return head + body
    if table := tables.get(folded(creation["table"])):
        return index_sql(f"{head}ON {quoted(table.name)}", body, table)
    return f"{head}ON {creation['table']}{body}"


def _with_exact_target(statement: str, names: dict[str, str]) -> str:
    """Spell the table, view or index that a statement changes as the script creates it."""
    found = _TARGET.match(statement)
    if not found or (name := names.get(folded(found["name"]))) is None:
        return statement
    return f"{found['verb']}{quoted(name)}{statement[found.end() :]}"
