"""A time of day, stored as microseconds, and a hardware address, stored in its canonical spelling."""

import re
from datetime import datetime, time, timedelta

from crescando.datatypes.registry import Descriptor, PostgresType, register


def _micros(value):
    if value.tzinfo:
        raise ValueError
    return (datetime.combine(datetime.min, value) - datetime.min) // timedelta(microseconds=1)


def _time(stored):
    return (datetime.min + timedelta(microseconds=stored)).time()


def _address(string):
    if not re.fullmatch("[0-9a-f]{2}([-:][0-9a-f]{2}){5}", string, re.ASCII | re.IGNORECASE):
        raise ValueError
    return string.lower().replace("-", ":")


_TIME = PostgresType("time", 1083, 1183, 8, "clock", "time without time zone")
_MACADDR = PostgresType("macaddr", 829, 1040, 6, "macaddr", "macaddr")

# fmt: off
register(
    Descriptor(
        "time", int, "int64", time(12), [_TIME],
        arrow=lambda pa: pa.time64("us"), duckdb="TIME", spark="TimeType", bounds=(0, 86_400_000_000 - 1),
        to_python=_time, from_python=_micros,
        parse=lambda string: _micros(time.fromisoformat(string)), format=lambda stored: str(_time(stored)),
    ),
    Descriptor(
        "macaddr", str, "int32", "00:00:00:00:00:00", [_MACADDR],
        arrow=lambda pa: pa.string(), duckdb="VARCHAR", spark="StringType", parse=_address, format=str,
    ),
)
# fmt: on
