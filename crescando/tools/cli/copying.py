"""Runs ``COPY ... FROM stdin`` with its data, in the text format that pg_dump writes."""

import re
from collections.abc import Callable, Mapping
from contextvars import copy_context

from crescando import Session, TableSchema
from crescando.errors import NotSupportedError, StatementError
from crescando.query.ddl.rendering import written_name
from crescando.query.postgres.quotes import requoted
from crescando.schema import ColumnDef
from crescando.sql.clock import Clock
from crescando.sql.dialects import POSTGRES
from crescando.sql.lexicon import QUOTED, unescaped
from crescando.sql.parser.copy import Copy, read_copy
from crescando.sql.parser.cursor import Cursor
from crescando.sql.postgres import inputs
from crescando.sql.postgres.any_case import WORDS, respelled, words_of
from crescando.sql.postgres.resolver import Resolver, missing_column
from crescando.sql.postgres.types import type_of
from crescando.sql.search_path import Name

HEADER = re.compile(
    rf"(?im)^[ \t]*+(copy\s++(?:{QUOTED}|[\w.$])++\s*+(?:\((?:{QUOTED}|[\w\s,$])++\)\s*+)?"
    r"from\s++stdin\b[^;\n]*+);[ \t]*+(?:\r?\n|\Z)"
)
END = re.compile(r"(?m)^\\\.\r?$")

_CELLS_PER_INSERT = 1 << 16

_Parsers = list[tuple[str, Callable[[str], object]]]
"""The name and the input function of each column."""


def copy(session: Session, command: str, clock: Clock) -> int:
    """Insert the rows that follow a COPY header, and return their number. `clock` is the session's."""
    header = HEADER.match(command)
    assert header is not None
    catalog = session.schemas_nowait().result()
    table, columns = copy_context().run(_target, header[1], catalog, clock)
    if (end := END.search(command, header.end())) is None:
        raise StatementError("the data of COPY must follow it in a script, and end with the line \\.")
    lines = command[header.end() : end.start()].split("\n")[:-1]
    # Every line is checked first, so that a malformed one changes nothing.
    parsers: _Parsers = [(column.name, inputs.parser(type_of(column).oid)) for column in columns]
    rows = clock.run(lambda: [_row(line, number, parsers) for number, line in enumerate(lines, 1)])
    names = ", ".join(written_name(each.name) for each in columns)
    insert = (
        f"INSERT INTO {written_name(table.namespace.schema, table.local_name)} ({names}) "
        f"OVERRIDING SYSTEM VALUE VALUES ({', '.join('?' * len(columns))})"
    )
    step = _CELLS_PER_INSERT // len(columns)
    for start in range(0, len(rows), step):
        session.sql_many(insert, rows[start : start + step])
    return len(rows)


def _target(
    header: str, catalog: Mapping[str, TableSchema], clock: Clock
) -> tuple[TableSchema, list[ColumnDef]]:
    """Return the table and the copied columns. This sets `WORDS`, so it needs a context of its own."""
    cursor = Cursor.of(requoted(header), POSTGRES)
    parsed = read_copy(cursor)
    if parsed != Copy(True, parsed.table, parsed.columns, schema=parsed.schema, database=parsed.database):
        raise NotSupportedError("COPY with options is not supported; use crescando load for CSV")
    WORDS.set(words_of(cursor.tokens))
    table = Resolver(catalog, path=clock.path).required(Name(parsed.table, parsed.schema, parsed.database))
    if table.view:
        raise StatementError(f'cannot copy to {table.kind} "{table.local_name}"', sqlstate="42809")
    columns = [_column(table, each) for each in parsed.columns]
    return table, columns or [each for each in table.columns if not each.generated]


def _column(table: TableSchema, name: str) -> ColumnDef:
    stored = name if name in table.column_names else respelled(name, table.column_names)
    if not stored:
        raise missing_column(name, table, table.local_name)
    return table.column(stored)


def _row(line: str, number: int, parsers: _Parsers) -> list[str | None]:
    """Return the fields of a line without their escapes. Raise if one is not valid for its column."""
    fields, values = line.removesuffix("\r").split("\t"), list[str | None]()
    if len(fields) != len(parsers):
        raise StatementError(
            f"row {number} of COPY has {len(fields)} fields instead of {len(parsers)}", sqlstate="22P04"
        )
    for field, (name, parse) in zip(fields, parsers, strict=True):
        if field == r"\N":
            values.append(None)
            continue
        try:
            value = unescaped(field.encode()).decode() if "\\" in field else field
            parse(value)
        except (UnicodeError, StatementError) as error:
            raise StatementError(
                f"row {number} of COPY: {field!r:.80} does not fit column {name!r}: {error}",
                sqlstate=error.sqlstate if isinstance(error, StatementError) else "22021",
            ) from None
        values.append(value)
    return values
