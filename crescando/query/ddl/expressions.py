"""Adapts the stored strings of defaults, checks and indexes to their columns.

Dumps use defaults that have a standard equivalent, such as ``datetime('now')`` and ``nextval('name')``.
"""

from __future__ import annotations

import datetime as dt
import re
from decimal import Decimal
from typing import Any

from crescando.client.expressions.expression import ColumnName, Identifier, resolve
from crescando.constraints import Identity
from crescando.engine.expressions.python_values import python_values
from crescando.errors import CrescandoError
from crescando.query.ddl.sequences import NEXTVAL
from crescando.schema import ColumnDef, DataType, TableSchema
from crescando.sql.lexer import Scanner
from crescando.sql.lexicon import STRING
from crescando.sql.printer import quoted, quoted_name
from crescando.sql.tokens import Token, unquoted
from crescando.sql.type_names import type_name

_CAST = r"(?:::[a-z_ ]++(?:\([0-9, ]*+\))?)"
_NOW = r"(?:now\(\)|current_timestamp)"
_CLOCKS = {
    "current_date": re.compile(rf"date\('now'\)|\('now'{_CAST}\)::date|curdate\(\)"),
    "current_timestamp": re.compile(
        r"(?:current_timestamp|localtimestamp)(?:\([0-6]?\))?|(?:transaction|statement|clock)_timestamp\(\)"
        rf"|datetime\('now'\)|timezone\('utc'{_CAST}?, ?{_NOW}\)|{_NOW} at time zone 'utc'{_CAST}?"
    ),
}
_NEXTVAL = re.compile(rf"(?i)(?:pg_catalog\.)?nextval\(\(?({STRING}){_CAST}?\)?{_CAST}?\)")
_LAST_NAME = re.compile(r"""(?:"((?:[^"]|"")+)"|([^."]*))\Z""")
_NULL = re.compile(rf"null{_CAST}*")


class _Scanner(Scanner):
    """Accepts any operator, for an expression that is only recorded."""

    def _keeps(self, token: Token) -> bool:
        return True


def default_of(sql: str, column: ColumnDef) -> dict[str, Any]:
    """Return the fields of `ColumnDef` that a default sets. NULL is empty, and a sequence is an identity."""
    folded = sql.lower()
    if found := _NEXTVAL.fullmatch(sql):
        name = _LAST_NAME.search(found[1][1:-1])
        assert name is not None
        return {"identity": Identity(), "declared": NEXTVAL + (name[1] or name[2].lower())}
    if _NULL.fullmatch(folded):
        return {"default": "NULL" if column.domain else ""}  # It overrides the default of the domain.
    return {"default": next((x.upper() for x, pattern in _CLOCKS.items() if pattern.fullmatch(folded)), sql)}


def converted_default(column: ColumnDef, kind: DataType) -> str:
    """Return the default that a column has after a change of its type, converted like the rows.

    As in PostgreSQL, a number that stays fractional is converted from its expression, and so rounded once.
    """
    from crescando.client.execution.defaults import default_column

    def value(default: str, of: DataType) -> object:
        # Two distant times keep a default that reads the clock from passing for a constant.
        times = (dt.datetime(year, 1, 2, 3, 4, 5, tzinfo=dt.UTC) for year in (2000, 2001))
        try:
            found = {
                repr(x): x
                for now in times
                for x in python_values(default_column(ColumnDef("", of, default=default), 1, now))
            }
        except CrescandoError:
            return None
        return found.popitem()[1] if len(found) == 1 else None

    stays_fractional = column.type.is_number and (kind.is_float or kind.scale)
    if kind is column.type or stays_fractional or (old := value(column.default, column.type)) is None:
        return column.default
    literal = quoted(f"\\x{old.hex()}" if isinstance(old, bytes) else _plain(old))
    sql = f"CAST(CAST({literal} AS {type_name(column.type)}) AS {type_name(kind)})"
    new = value(sql, kind)
    return column.default if new is None or new == value(column.default, kind) else sql


def _plain(value: object) -> str:
    return format(value, "f") if isinstance(value, Decimal) else str(value)


def with_names_quoted(sql: str, schema: TableSchema) -> str:
    """Put the exact names of the columns in double quotes, in an expression that is never evaluated."""
    tokens, parts, copied = _Scanner(sql).tokens, list[str](), 0
    for at, token in enumerate(tokens[:-1]):
        is_other = tokens[at + 1].text == "(" or tokens[at - 1].text.lower() in ("::", "as", "collate")
        if token.kind not in ("word", "quoted") or is_other:
            continue
        name = (Identifier if token.kind == "word" else ColumnName)(unquoted(token))
        if (found := resolve(name, schema.column_names)) in schema.column_names or token.kind == "quoted":
            parts += sql[copied : token.start], quoted_name(schema.column(found).name)
            copied = token.start + len(token.text)
    return "".join([*parts, sql[copied:]])
