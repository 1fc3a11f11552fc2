"""The fields of UUIDs, as RFC 9562 lays them out."""

from __future__ import annotations

from functools import partial
from uuid import UUID

from crescando.datatypes.datetimes import TIMESTAMP_MAX
from crescando.engine.functions.registry import define
from crescando.engine.statement.functions import Cause

_define = partial(define, "uuids")

_GREGORIAN_MICROS = 12_219_292_800_000_000
"""From the epoch of version 1, in 1582, to that of Unix."""


def _parsed(string: str) -> UUID | Cause:
    try:
        return UUID(string)
    except ValueError:
        return Cause.INVALID_ARGUMENT


@_define("uuid_extract_version", "uuid_extract_version: uuid -> int2")
def _version(string: str) -> int | Cause | None:
    """The version, or NULL for another variant than that of RFC 9562."""
    value = _parsed(string)
    return value.version if isinstance(value, UUID) else value


@_define("uuid_extract_timestamp", "uuid_extract_timestamp: uuid -> timestamptz")
def _timestamp(string: str) -> int | Cause | None:
    """The time in a UUID of version 1 or 7, or else NULL."""
    if not isinstance(value := _parsed(string), UUID):
        return value
    if value.version == 1:
        return value.time // 10 - _GREGORIAN_MICROS
    if value.version != 7:
        return None
    micros = (value.int >> 80) * 1000
    return micros if micros <= TIMESTAMP_MAX else Cause.OUT_OF_RANGE


@_define("uuid_at", "_: timestamptz uuid -> uuid")
def _version_7(micros: int, random: str) -> str | Cause:
    """A UUID of version 7, with the last bits of a random one."""
    if not isinstance(value := _parsed(random), UUID) or micros < 0:
        return Cause.INVALID_ARGUMENT
    milliseconds, rest = divmod(micros, 1000)
    high = milliseconds << 16 | 7 << 12 | rest * 4096 // 1000
    return str(UUID(int=high << 64 | value.int % (1 << 64)))
