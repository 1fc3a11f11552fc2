"""The fields of UUIDs, as RFC 9562 lays them out."""

import re
from functools import partial

from crescando.catalog.datatypes.datetimes import TIMESTAMP_MAX
from crescando.compute.functions.registry import define
from crescando.compute.statement.functions import Cause

_define = partial(define, "uuids")

_GREGORIAN_MICROS = 12_219_292_800_000_000
"""From the epoch of version 1, in 1582, to that of Unix."""


def _digits(string: str) -> str | None:
    """Return the 32 hexadecimal digits, unless the string is no UUID."""
    digits = string.replace("-", "").lower()
    return digits if re.fullmatch("[0-9a-f]{32}", digits) else None


def _version_of(digits: str) -> int | None:
    return int(digits[12], 16) if digits[16] in "89ab" else None


@_define("uuid_extract_version", "uuid_extract_version: uuid -> int2")
def _version(string: str) -> int | Cause | None:
    """The version, or NULL for another variant than that of RFC 9562."""
    digits = _digits(string)
    return _version_of(digits) if digits else Cause.INVALID_ARGUMENT


@_define("uuid_extract_timestamp", "uuid_extract_timestamp: uuid -> timestamptz")
def _timestamp(string: str) -> int | Cause | None:
    """The time in a UUID of version 1 or 7, or else NULL."""
    if not (digits := _digits(string)):
        return Cause.INVALID_ARGUMENT
    if (version := _version_of(digits)) == 1:
        return int(digits[13:16] + digits[8:12] + digits[:8], 16) // 10 - _GREGORIAN_MICROS
    if version != 7:
        return None
    micros = int(digits[:12], 16) * 1000
    return micros if micros <= TIMESTAMP_MAX else Cause.OUT_OF_RANGE


@_define("uuid_at", "_: timestamptz uuid -> uuid")
def _version_7(micros: int, random: str) -> str | Cause:
    """A UUID of version 7, with the last bits of a random one."""
    if not (digits := _digits(random)) or not 0 <= micros <= TIMESTAMP_MAX:
        return Cause.INVALID_ARGUMENT
    milliseconds, rest = divmod(micros, 1000)
    time = f"{milliseconds:012x}"
    return f"{time[:8]}-{time[8:]}-7{rest * 4096 // 1000:03x}-{digits[16:20]}-{digits[20:]}"
