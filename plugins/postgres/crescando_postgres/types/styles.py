"""Applies ``IntervalStyle`` and ``bytea_output`` to results in the text format."""

from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Any

from crescando import Answer
from crescando.catalog.datatypes import bytea
from crescando.catalog.datatypes.array_literals import mapped
from crescando.catalog.datatypes.intervals import span_of, unpack
from crescando.catalog.datatypes.temporal.interval_strings import format_iso_interval
from crescando.sql.postgres import oids
from crescando.sql.postgres.fields import ResultField
from crescando.sql.postgres.inputs import parser
from crescando_postgres.types import arrays
from crescando_postgres.types.stored import rows_of

Styles = Mapping[int, Callable[[Any], str]]
"""The output functions that differ from the default, by the OID of their type."""

_Rows = Sequence[Sequence[Any]]


def styles_of(*, has_iso_intervals: bool, escapes_bytes: bool) -> Styles:
    """Return the styles of a session."""
    styles: dict[int, Callable[[Any], str]] = {}
    if has_iso_intervals:
        styles[oids.INTERVAL] = _iso_interval
    if escapes_bytes:
        styles[oids.BYTEA] = bytea.escaped
    return styles


def _iso_interval(value: Any) -> str:
    return format_iso_interval(unpack(value) if isinstance(value, bytes) else span_of(value))


def styled(
    rows: Answer | _Rows, fields: Sequence[ResultField], formats: Sequence[int], styles: Styles
) -> tuple[Answer | _Rows, Sequence[ResultField]]:
    """Convert the columns to which a style applies to strings. `formats` has a code for each field."""
    writers, new_fields = {}, list(fields)
    for n, field in enumerate(fields):
        element = arrays.element_of(field.oid)
        if not formats[n] and (write := styles.get(oids.built_in(element or field.oid))):
            writers[n] = partial(_written, write, field.oid)
            new_fields[n] = field._replace(oid=oids.TYPES[oids.TEXT].array_oid if element else oids.TEXT)
    if not writers:
        return rows, fields
    listed = rows_of(rows) if isinstance(rows, Answer) else rows
    return [[writers[n](x) if n in writers else x for n, x in enumerate(row)] for row in listed], new_fields


def _written(write: Callable[[Any], str], oid: int, value: Any) -> Any:
    if isinstance(value, str):
        value = parser(oid)(value)
    if isinstance(value, list):
        return mapped(write, value)
    return None if value is None else write(value)
