"""Runs ``COPY ... FROM stdin`` with its data, in the text format that pg_dump writes."""

from __future__ import annotations

import re
from collections.abc import Callable
from decimal import Decimal

from crescando import DataType, Session, TableSchema
from crescando.catalog.constraints import quoted
from crescando.catalog.names import DATABASE, SCHEMA, Namespace
from crescando.errors import NotSupportedError, PostgresError, StatementError
from crescando.expressions.expression import ColumnName, Identifier
from crescando.query.ddl.changes import base_table, find_column
from crescando.schema import ColumnDef
from crescando.sql.dialects import CRESCANDO
from crescando.sql.lexicon import QUOTED, unescaped
from crescando.sql.parser import SCHEMAS
from crescando.sql.parser.copy import Copy, read_copy
from crescando.sql.parser.cursor import Cursor
from crescando.sql.postgres import inputs
from crescando.sql.postgres.inputs.strings import parse_bytea
from crescando.sql.postgres.types import type_of

HEADER = re.compile(
    rf"(?im)^[ \t]*+(copy\s++(?:{QUOTED}|[\w.])++\s*+(?:\((?:{QUOTED}|[\w\s,])++\)\s*+)?"
    r"from\s++stdin\b[^;\n]*+);[ \t]*+(?:\r?\n|\Z)"
)
END = re.compile(r"(?m)^\\\.\r?$")

_CELLS_PER_INSERT = 1 << 16


def copy(
    session: Session, command: str, schemas: dict[str, TableSchema], *, is_postgres: bool = False
) -> int:
    """Insert the rows that follow a COPY header, and return their number."""
    header = HEADER.match(command)
    assert header is not None
    table, columns = _target(header[1], schemas)
    if (end := END.search(command, header.end())) is None:
        raise StatementError("the data of COPY must follow it in a script, and end with the line \\.")
    lines = command[header.end() : end.start()].split("\n")[:-1]
    # Every line is converted first, so that a malformed one changes nothing.
    readers = [(column.name, _reader(column, is_postgres)) for column in columns]
    rows = [_row(line, number, readers) for number, line in enumerate(lines, 1)]
    names, marks = ", ".join(quoted(each.name) for each in columns), f"({','.join('?' * len(columns))})"
    head, step = (
        f"INSERT INTO {quoted(table)} ({names}) OVERRIDING SYSTEM VALUE",
        _CELLS_PER_INSERT // len(columns),
    )
    for start in range(0, len(rows), step):
        batch = rows[start : start + step]
        session.sql(f"{head} VALUES {','.join([marks] * len(batch))}", [x for row in batch for x in row])
    return len(rows)


def _target(header: str, schemas: dict[str, TableSchema]) -> tuple[str, list[ColumnDef]]:
    cursor = Cursor.of(header, CRESCANDO)
    parsed = read_copy(cursor)
    if parsed != Copy(True, parsed.table, parsed.columns, schema=parsed.schema, database=parsed.database):
        raise NotSupportedError("COPY with options is not supported; use crescando load for CSV")
    words = {each.text for each in cursor.tokens if each.kind == "word"}
    table, *names = [(Identifier if x in words else ColumnName)(x) for x in (parsed.table, *parsed.columns)]
    own = parsed.schema if parsed.schema.lower() not in ("", *SCHEMAS) else SCHEMA
    prefix = Namespace(parsed.database or DATABASE, own).prefix
    schema = base_table(type(table)(prefix + table.name), schemas)
    return schema.name, [find_column(schema, each) for each in names] or [
        x for x in schema.columns if not x.generated
    ]


def _row(line: str, number: int, readers: list[tuple[str, Callable[[str], object]]]) -> list[object]:
    fields, values = line.removesuffix("\r").split("\t"), list[object]()
    if len(fields) != len(readers):
        raise StatementError(
            f"row {number} of COPY has {len(fields)} fields instead of {len(readers)}", sqlstate="22P04"
        )
    for field, (name, read) in zip(fields, readers, strict=True):
        try:
            values.append(
                None
                if field == r"\N"
                else read(unescaped(field.encode()).decode() if "\\" in field else field)
            )
        except ValueError, KeyError, ArithmeticError, StatementError:
            raise StatementError(
                f"row {number} of COPY: {field!r:.80} does not fit column {name!r}", sqlstate="22P02"
            ) from None
    return values


def _reader(column: ColumnDef, is_postgres: bool) -> Callable[[str], object]:
    if not is_postgres:
        return _plain_reader(column.type)
    parse, plain = inputs.parser(type_of(column).oid), _plain_reader(column.type)

    def read(field: str) -> object:
        try:
            return parse(field)
        except PostgresError as error:
            # Only a malformed value is final; the store rounds or keeps some that the dialect cannot hold.
            if error.sqlstate == "22P02":
                raise
        return plain(field)

    return read


def _plain_reader(kind: DataType) -> Callable[[str], object]:
    if kind.is_number:
        return int if kind.is_integer else float if kind.is_float else Decimal
    if kind is DataType.BYTES:
        return parse_bytea
    return (lambda field: inputs.BOOLEANS[field.lower()]) if kind is DataType.BOOL else str
