"""Reads the usual spellings of literals directly, for statements that reuse a translation.

A reader returns the value that the function in `literals` would put into its node. It returns None for any
other spelling and for invalid input, which that function then reads or reports.
"""

import re
from collections.abc import Callable
from datetime import UTC, timedelta
from decimal import Decimal
from functools import partial
from typing import TYPE_CHECKING

from crescando.catalog.datatypes import uuids
from crescando.catalog.datatypes.datetimes import EPOCH, microseconds
from crescando.common.dates import dt
from crescando.common.lazy import lazy_import
from crescando.sql.clock import CLOCK
from crescando.sql.constant import Numeral
from crescando.sql.postgres import literals, oids
from crescando.sql.postgres.types import Type
from crescando.sql.tree import Node, literal

if TYPE_CHECKING:
    from crescando.catalog.datatypes.temporal.datetime_strings import ISO
    from crescando.sql.postgres import zones
else:
    lazy_import(globals(), "crescando.catalog.datatypes.temporal.datetime_strings", "ISO")
    lazy_import(globals(), "crescando.sql.postgres", "zones")

Reader = Callable[[str], object]

_INTEGER = re.compile(r"-?[0-9]{1,18}")
_NUMBER = re.compile(r"(?!-[0.]*$)-?[0-9]{1,18}(\.[0-9]{1,18})?")
"""It excludes a negative zero, whose sign only a float keeps."""


def plain_reader(slot: Node) -> Reader | None:
    """Return the reader for the literals that can replace a slot's own, if its type has one."""
    source, render = slot.value
    read: Reader | None = None
    if render is literal:
        read = str
    elif render is literals.integer:
        read = int
    elif isinstance(render, partial) and render.args and isinstance(kind := render.args[0], Type):
        is_input = render.func is literals.reader(kind) or render.func is literals.rounded
        if is_input and not kind.is_array and kind.name in _READERS:
            read = partial(_READERS[kind.name], kind)
    return partial(_signed, read, source.sign) if read and source.sign else read


def _signed(read: Reader, sign: str, text: str) -> object:
    return read(sign + text)


def _string(kind: Type, text: str) -> str | None:
    return None if kind.length and len(text) > kind.length else text


def _uuid(_: Type, text: str) -> str | None:
    return text.lower() if uuids.STANDARD.fullmatch(text.lower()) else None


def _integer(oid: int, _: Type, text: str) -> int | None:
    low, high = oids.INTEGER_RANGES[oid]
    return value if _INTEGER.fullmatch(text) and low <= (value := int(text)) <= high else None


def _numeric(kind: Type, text: str) -> int | Numeral | None:
    if kind.length or not (found := _NUMBER.fullmatch(text)):
        return None
    return Numeral(Decimal(text)) if found[1] else int(text)


def _float(_: Type, text: str) -> float | None:
    if not _NUMBER.fullmatch(text):
        return None
    shortest = repr(value := float(text))
    return value if "e" in shortest else Numeral(Decimal(shortest))


def _temporal(kind: Type, text: str) -> str | None:
    if not ISO.fullmatch(text):
        return None
    try:
        value = dt.datetime.fromisoformat(text)
        if kind.name == "date":
            return text[:10]
        if kind.name == "timestamp":
            return str(value.replace(tzinfo=None))
        if value.tzinfo:
            return str(value.astimezone(UTC))
        if not (setting := CLOCK.get().zone):
            return f"{value}+00:00"
        return str(EPOCH + timedelta(microseconds=zones.of_setting(setting).instant(microseconds(value))))
    except ValueError, OverflowError:
        return None


_READERS: dict[str, Callable[[Type, str], object]] = {
    **dict.fromkeys(("text", "varchar"), _string),
    **dict.fromkeys(("date", "timestamp", "timestamptz"), _temporal),
    **dict.fromkeys(("float4", "float8"), _float),
    **{oids.TYPES[oid].name: partial(_integer, oid) for oid in (oids.INT2, oids.INT4, oids.INT8)},
    "numeric": _numeric,
    "uuid": _uuid,
}
