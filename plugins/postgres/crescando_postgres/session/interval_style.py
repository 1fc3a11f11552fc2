"""Encodes results for ``IntervalStyle = iso_8601``."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from crescando.datatypes.intervals import span_of
from crescando.datatypes.temporal.interval_strings import format_iso_interval
from crescando_postgres import messages
from crescando_postgres.types import ResultField, data_rows_of, oids

AS_STRINGS = {oids.INTERVAL: oids.TEXT, oids.TYPES[oids.INTERVAL].array_oid: oids.TYPES[oids.TEXT].array_oid}


def iso_data_rows(
    rows: Sequence[Sequence[Any]], fields: Sequence[ResultField], formats: tuple[int, ...], zone: str
) -> bytes:
    """Like `data_rows_of`, with the intervals of text format in that style."""
    codes = messages.expand_formats(formats, len(fields))
    styled = {n for n, each in enumerate(fields) if each.oid in AS_STRINGS and not codes[n]}
    fields = [ResultField.of(x.name, AS_STRINGS[x.oid]) if n in styled else x for n, x in enumerate(fields)]
    rows = [[_string(x) if n in styled else x for n, x in enumerate(row)] for row in rows]
    return data_rows_of(rows, fields, formats, zone)


def _string(value: Any) -> Any:
    if isinstance(value, list):
        return list(map(_string, value))
    return None if value is None else format_iso_interval(span_of(value))
