"""Derives the names and types of a statement's outputs without executing it or reading any row."""

from __future__ import annotations

import datetime as dt
from collections.abc import Mapping, Sequence
from contextlib import suppress
from decimal import Decimal
from typing import Any

from crescando.client.execution.dispatcher import Catalog
from crescando.client.sql.analytic import Cancellation
from crescando.client.sql.analytic.compiler import QueryCompiler
from crescando.client.sql.parsing import Parsed
from crescando.errors import StatementError
from crescando.schema import ColumnDef, DataType

ParameterTypes = Sequence[DataType | None] | Mapping[str, DataType | None]

_SAMPLES: dict[DataType | None, Any] = {
    None: None,
    DataType.BOOL: True,
    DataType.STRING: "1",
    DataType.BYTES: b"1",
    DataType.DATE: dt.date(2000, 1, 1),
    DataType.TIMESTAMP: dt.datetime(2000, 1, 1, tzinfo=dt.UTC),
    DataType.TIMESTAMP_NTZ: dt.datetime(2000, 1, 1),
}


def describe(
    parsed: Parsed, catalog: Catalog, parameter_types: Mapping[int | str, DataType] | None = None
) -> tuple[ColumnDef, ...]:
    """Return the columns that a statement returns; none for DDL, or a write without RETURNING.

    A parameter is typed like a Python value of its type, so every integer is an int64. One without a type is
    taken to be NULL. Unknown names and mismatched types in a query or RETURNING list raise `StatementError`.
    """
    if parsed.is_explain:
        return (ColumnDef("plan", DataType.STRING),)
    if parsed.ddl is not None:
        return ()
    values = {key: _sample((parameter_types or {}).get(key)) for key in parsed.keys}

    def outputs() -> tuple[ColumnDef, ...]:
        fields = QueryCompiler(parsed, catalog, values, Cancellation()).outputs(parsed.tree)
        return tuple(ColumnDef(each.name, each.type) for each in fields)

    if strings := [key for key, value in values.items() if isinstance(value, str)]:
        with suppress(StatementError):
            return outputs()
        # A string may have to spell a date or another value; NULL adapts in the same places.
        values.update(dict.fromkeys(strings))
    return outputs()


def parameter_keys(parsed: Parsed) -> Sequence[int | str]:
    """Return the key of each value that a statement takes, including the numbers that it skips."""
    positions = [key for key in parsed.keys if isinstance(key, int)]
    return range(max(positions) + 1) if positions else parsed.keys


def given_types(keys: Sequence[int | str], given: ParameterTypes | None) -> dict[int | str, DataType]:
    """Return the caller's types by key, or raise `StatementError`."""
    types: dict[int | str, DataType] = {}
    if not isinstance(given, Mapping | Sequence | None):
        raise StatementError(f"parameter_types must be a sequence or a mapping, not {type(given).__name__}")
    for key, kind in given.items() if isinstance(given, Mapping) else enumerate(given or ()):
        if isinstance(kind, DataType) and key in keys:
            types[key] = kind
        elif not isinstance(kind, DataType | None):
            raise StatementError(f"a parameter type must be a DataType or None, not {kind!r:.200}")
    return types


def _sample(kind: DataType | None) -> Any:
    if kind is None or not kind.is_number:
        return _SAMPLES[kind]
    return Decimal(1).scaleb(-kind.scale) if kind.is_decimal else 1.0 if kind.is_float else 1
