"""Row values in PostgreSQL's text form."""

import re
from collections.abc import Callable
from datetime import UTC, timedelta
from decimal import Decimal
from functools import partial
from typing import Any

from crescando.catalog.datatypes import bytea, vardecimal
from crescando.catalog.datatypes.registry import DataError
from crescando.common.dates import dt
from crescando.compute.functions import record_vectors
from crescando.compute.functions.registry import define

NUMBER, STRING, PADDED, INSTANT, BYTES = "n", "s", "c", "z", "b"
"""The ways in which a field is compared."""

_define = partial(define, "arrays")

_NEEDS_QUOTES = re.compile(r'[",\\() \t\n\r\v\f]|\A\Z')
_FIELD = re.compile(r'[(,](?:"((?:[^"]|"")*)"|([^,)]*))')
_ESCAPED = re.compile(r'(["\\])\1')
_EPOCH = dt.datetime(1970, 1, 1, tzinfo=UTC)


def _quoted(field: str | None) -> str:
    if field is None or not _NEEDS_QUOTES.search(field):
        return field or ""
    return '"' + field.replace("\\", "\\\\").replace('"', '""') + '"'


@_define("record_of", "_: _text -> text", can_fail=False, vector=record_vectors.records)
def _record(fields: list[str | None]) -> str:
    """The text form of a row, given those of its fields."""
    return f"({','.join(map(_quoted, fields))})"


@_define("record_fields", "_: text -> _text", vector=record_vectors.field_arrays)
def fields_of(record: str) -> list[str | None]:
    """The text forms of the fields of a row."""
    return [
        found[2] or None if found[1] is None else _ESCAPED.sub(r"\1", found[1])
        for found in _FIELD.finditer(record)
    ]


def _number_key(field: str) -> bytes:
    number = Decimal(field)
    if number.is_finite():
        return b"\1" + vardecimal.pack(number)[:-2]  # The last two bytes are the scale.
    return b"\3" if number.is_nan() else b"\0" if number < 0 else b"\2"


def _instant_key(field: str) -> bytes:
    if field.endswith("infinity"):
        return _number_key(field)
    return _number_key(str((dt.datetime.fromisoformat(field) - _EPOCH) // timedelta(microseconds=1)))


_KEYS: dict[str, Callable[[str], bytes]] = {
    NUMBER: _number_key,
    STRING: lambda field: field.encode() + b"\0",
    PADDED: lambda field: field.rstrip(" ").encode() + b"\0",
    INSTANT: _instant_key,
    BYTES: lambda field: bytea.parse(field).hex().encode() + b"\0",
}
"""No key is a prefix of another, so that their concatenations compare field by field."""


@_define("record_key", "_: text text -> bytea")
def _record_key(record: str, kinds: str) -> bytes:
    """The comparison key of a row, given how each field is compared. A null field sorts last."""
    pairs = zip(fields_of(record), kinds, strict=True)
    try:
        return b"".join(b"\1" if field is None else b"\0" + _KEYS[kind](field) for field, kind in pairs)
    except ArithmeticError, KeyError, TypeError, ValueError:
        raise DataError("22P02", "malformed record literal") from None


@_define("record_keys", "_: _text text -> _bytea")
def _record_keys(records: list[Any], kinds: str) -> list[bytes | None]:
    """The `record_key` of each element."""
    return [None if each is None else _record_key(each, kinds) for each in records]
