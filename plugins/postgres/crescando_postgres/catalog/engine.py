"""A private DuckDB instance, without file or network access, that evaluates one catalog query at a time."""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Iterable
from datetime import UTC
from typing import Any

import duckdb

from crescando.constraints import quoted
from crescando_postgres.catalog import functions, terms
from crescando_postgres.catalog.builtin import OID_ALIASES, TYPES
from crescando_postgres.catalog.context import Scope
from crescando_postgres.catalog.relations import RELATIONS, Row
from crescando_postgres.errors import PgError
from crescando_postgres.types import Field

ROWS_MAX = 500_000
"""The maximum number of rows of a result."""

BYTES_MAX = 256_000_000
"""The limit on DuckDB's memory, and on the size of a result."""

_VALUE_BYTES = 40
"""What Python needs for a small value and the reference to it."""

_TOO_LARGE = "the catalog query needs too much memory; select fewer rows"

_BATCH_ROWS = 4096
"""Bounds the memory that loading a relation needs."""

Result = tuple[tuple[Field, ...], list[tuple[Any, ...]]]

_CONFIG: dict[str, Any] = {
    "enable_external_access": False,
    "autoinstall_known_extensions": False,
    "autoload_known_extensions": False,
    "allow_community_extensions": False,
    "allow_persistent_secrets": False,
    "python_enable_replacements": False,
    "temp_directory": "",
    "memory_limit": f"{BYTES_MAX}B",
    "threads": 1,
    "ieee_floating_point_ops": False,
    "integer_division": True,
    "default_null_order": "nulls_last_on_asc_first_on_desc",
}

_TYPE_NAMES = {each.engine: each.name for each in reversed(TYPES.values()) if each.name[0] != "_"} | {
    "HUGEINT": "int8",
    "TINYINT": "int2",
    "USMALLINT": "int2",
    "UBIGINT": "oid",
    '"NULL"': "text",
}

_ERRORS = (
    (r'Referenced column "(.*?)" (?:was )?not found|not have a column named "(.*?)"', "42703", None),
    (r"(?i)division by zero", "22012", "division by zero"),
    (r"More than one row", "21000", "more than one row returned by a subquery used as an expression"),
    (r"^Out of Memory", "53200", _TOO_LARGE),
    (r"^Parser", "42601", ""),
    (r"^Conversion", "22P02", ""),
    (r"^Out of Range", "22003", ""),
    (r"^Invalid Input", "22023", ""),
    (r"No function matches", "42883", ""),
    (r"^Binder", "42000", ""),
    (r"", "0A000", ""),
)
"""The first match gives the SQLSTATE code, and the message unless that is DuckDB's."""


class Engine:
    """Holds copies of the relations that its queries have used, and replaces those that are out of date."""

    def __init__(self) -> None:
        self._connection: Any = duckdb.connect(config=_CONFIG)
        self.is_broken = False
        self._loaded: dict[str, list[Row]] = {}
        self._scope: Scope | None = None
        self._failure: PgError | None = None
        string, strings = map(self._connection.sqltype, ("VARCHAR", "VARCHAR[]"))
        for name in (terms.CALL, terms.CALL_VOLATILE):
            options: dict[str, Any] = {
                "null_handling": "special",
                "side_effects": name == terms.CALL_VOLATILE,
            }
            self._connection.create_function(name, self._call, [string, strings], string, **options)
        letters = ", ".join(map(terms.literal, ("", *map(chr, range(32, 127)))))
        self._connection.execute(
            f"CREATE TYPE {TYPES['char'].engine} AS ENUM ({letters});"
            "SET disabled_filesystems = 'LocalFileSystem'; SET lock_configuration = true"
        )

    def run(self, sql: str, relations: Iterable[str], scope: Scope, *, describe_only: bool) -> Result:
        """Evaluate a query on `relations`."""
        self._scope, self._failure = scope, None
        try:
            for name in relations:
                if not (describe_only and name in self._loaded):
                    self._load(name, scope.rows(name))
            statements = self._connection.extract_statements(sql)
            if [each.type for each in statements] != [duckdb.StatementType.SELECT]:
                raise PgError("0A000", "the system catalogs can only be queried")
            outputs = [(name, str(kind)) for name, kind, *_ in self._connection.sql(sql).description]
            columns = [_output(name, kind, scope) for name, kind in outputs]
            rows = [] if describe_only else self._rows(sql, [kind for _, kind in outputs])
        except duckdb.Error as error:
            self.is_broken = isinstance(error, (duckdb.FatalException, duckdb.InternalException))
            raise self._failure or _translated(error) from error
        finally:
            self._scope = None
        fields, conversions = zip(*columns, strict=True)
        if any(conversions):
            rows = [tuple(map(_converted, conversions, row)) for row in rows]
        return fields, rows

    def _rows(self, sql: str, kinds: list[str]) -> list[tuple[Any, ...]]:
        """Return the result, measured first in a table: DuckDB's memory limit does not cover a fetch."""
        execute, names = self._connection.execute, [f"c{n}" for n in range(len(kinds))]
        execute(
            f"CREATE OR REPLACE TEMP TABLE result AS FROM ({sql}) q({', '.join(names)}) LIMIT {ROWS_MAX + 1}"
        )
        try:
            sizes = ", ".join(f"sum({_size(name, kind)})" for name, kind in zip(names, kinds, strict=True))
            n_rows, *n_bytes = execute(f"SELECT count(*), {sizes} FROM temp.result").fetchone()
            if n_rows > ROWS_MAX:
                raise PgError(
                    "54000", f"a catalog query can return at most {ROWS_MAX:,} rows; add a condition"
                )
            if n_rows * len(kinds) * _VALUE_BYTES + sum(filter(None, n_bytes)) > BYTES_MAX:
                raise PgError("53200", _TOO_LARGE)
            rows: list[tuple[Any, ...]] = execute("FROM temp.result").fetchall()
            return rows
        finally:
            execute("DROP TABLE temp.result")

    def interrupt(self) -> None:
        """Stop the running query. This has no effect before DuckDB has started it."""
        self._connection.interrupt()

    def close(self) -> None:
        """Free the instance."""
        self._connection.close()

    def _call(self, name: str, arguments: list[str | None]) -> str | None:
        assert self._scope
        try:
            return functions.call(self._scope, name, arguments)
        except PgError as error:
            self._failure = error  # DuckDB keeps only the message.
            raise

    def _load(self, name: str, rows: list[Row]) -> None:
        if (known := self._loaded.pop(name, None)) is not rows and known != rows:
            for start in range(0, max(len(rows), 1), _BATCH_ROWS):
                head = "INSERT INTO {}" if start else "CREATE OR REPLACE TABLE {} AS"
                query = _constant_query(name, rows[start : start + _BATCH_ROWS])
                self._connection.execute(f"{head.format(quoted(name))} {query}")
        self._loaded[name] = rows


def _constant_query(relation: str, rows: list[Row]) -> str:
    columns = []
    for column, kind in RELATIONS[relation].columns.items():
        values = f"CAST({terms.literal(json.dumps([row[column] for row in rows]))} AS JSON)"
        columns.append(f"unnest(CAST({values} AS {TYPES[kind].engine}[])) AS {quoted(column)}")
    return f"SELECT {', '.join(columns)}"


def _size(name: str, kind: str) -> str:
    """Return an expression for the bytes that a value needs in addition to `_VALUE_BYTES`."""
    if kind.endswith("[]"):
        return f"len({name}) * {_VALUE_BYTES} + strlen(CAST({name} AS VARCHAR))"
    return f"strlen(CAST({name} AS VARCHAR))" if kind in ("VARCHAR", "BLOB", "JSON") else "0"


def _converted(conversion: Callable[[Any], Any] | None, value: Any) -> Any:
    if conversion is None or value is None:
        return value
    return [_converted(conversion, each) for each in value] if isinstance(value, list) else conversion(value)


def _output(name: str, engine: str, scope: Scope) -> tuple[Field, Callable[[Any], Any] | None]:
    """Return the field for a result column, and the conversion that its values or their elements need."""
    is_array = engine not in _TYPE_NAMES and engine.endswith("[]")
    base = engine.removesuffix("[]") if is_array else engine
    kind = _TYPE_NAMES.get(base) or {"ENUM": "char", "DECIMAL": "numeric"}.get(base.partition("(")[0])
    if kind is None or kind == "interval" or (is_array and kind.endswith("vector")):
        raise PgError("0A000", f'a catalog query cannot return the type of column "{name}"; cast it to text')
    conversion: Callable[[Any], Any] | None = None
    if (alias := kind) in OID_ALIASES:
        kind, conversion = "text", lambda value: functions.name_of(scope, int(value), alias)
    elif kind == "timestamptz":
        conversion = lambda value: value.replace(tzinfo=UTC)  # noqa: E731
    elif kind == "uuid":
        conversion = str
    found = TYPES[f"_{kind}" if is_array else kind]
    return Field(name, found.oid, -1, found.size), conversion


def _translated(error: Exception) -> PgError:
    line = str(error).partition("\n")[0]
    found, code, message = next((x, y, z) for pattern, y, z in _ERRORS if (x := re.search(pattern, line)))
    if message is None:
        message = f'column "{found[1] or found[2]}" does not exist'
    return PgError(code, message or re.sub(r"^[\w ]*Error: ", "", line)[:500])
