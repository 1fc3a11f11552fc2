"""Adapts the stored strings of defaults, checks and indexes to their columns.

Dumps use defaults that have a standard equivalent, such as ``datetime('now')`` and ``nextval('name')``.
"""

from __future__ import annotations

import re
from decimal import Decimal

from crescando.catalog.constraints import Identity
from crescando.catalog.sequences import SERIALS, find_sequence, nextval_sql
from crescando.client.execution.dispatcher import Catalog
from crescando.common.dates import dt
from crescando.engine.expressions.python_values import python_values
from crescando.errors import CrescandoError
from crescando.expressions.expression import ColumnName, Identifier, resolve
from crescando.query.ddl.changes import with_column_changed, with_identity
from crescando.schema import ColumnDef, DataType, TableSchema
from crescando.sql.clock import LATER_CLOCKS
from crescando.sql.lexer import Scanner
from crescando.sql.lexicon import STRING
from crescando.sql.printer import quoted, quoted_name
from crescando.sql.tokens import Token, unquoted
from crescando.sql.tree import Node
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


def with_default(table: TableSchema, name: str, action: Node, catalog: Catalog) -> TableSchema:
    """Give a column the default of a definition or an action, in place of any identity.

    In the store's dialect, ``nextval`` implies NOT NULL, and makes a serial column of a missing sequence.
    """
    column, sql = table.column(name), action.args["default"].value if "default" in action.args else ""
    is_postgres = action.args.get("is_postgres", True)
    if is_postgres and sql.removesuffix("()") in LATER_CLOCKS:
        return with_column_changed(table, name, identity=None, default=sql)
    if is_postgres or not (found := _NEXTVAL.fullmatch(sql)):
        return with_column_changed(table, name, identity=None, default=_standard(sql, column))
    last = _LAST_NAME.search(written := found[1][1:-1].replace("''", "'"))
    assert last is not None
    local, tables = last[1] or last[2].lower(), {**catalog, table.name: table}
    sequence = find_sequence(tables, written) or find_sequence(tables, table.namespace.prefix + local)
    if sequence and sequence.column is not column:
        return with_column_changed(
            table, name, identity=None, default=nextval_sql(sequence.name), nullable=False
        )
    table = with_column_changed(table, name, sequence=local, declared=SERIALS.get(column.type, ""))
    return with_identity(table, name, column.identity or Identity())


def _standard(sql: str, column: ColumnDef) -> str:
    folded = sql.lower()
    if _NULL.fullmatch(folded):
        return "NULL" if column.domain else ""  # It overrides the default of the domain.
    return next((x.upper() for x, pattern in _CLOCKS.items() if pattern.fullmatch(folded)), sql)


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
