"""Dates and timestamps in the years 1 to 9999, as days and microseconds since 1970, and times of day."""

import re
from datetime import UTC, time, timedelta
from functools import partial

from crescando.catalog.datatypes.registry import BY_CLASS, DataType, Descriptor, PostgresType, register
from crescando.catalog.datatypes.temporal.units import DAY, HOUR, MINUTE, SECOND, clock_string
from crescando.common.dates import dt
from crescando.errors import TypeMismatchError

DATE_MIN, DATE_MAX = -719_162, 2_932_896
TIMESTAMP_MIN, TIMESTAMP_MAX = -62_135_596_800_000_000, 253_402_300_799_999_999

EPOCH = dt.datetime(1970, 1, 1, tzinfo=UTC)
EPOCH_NTZ = EPOCH.replace(tzinfo=None)
_EPOCH_DAY = EPOCH.toordinal()
_MICROSECOND = timedelta(microseconds=1)

_DATE = re.compile(r"[0-9]{4}-[0-9]{2}-[0-9]{2}", re.ASCII)
_TIMESTAMP = re.compile(
    r"([0-9]{4}-[0-9]{2}-[0-9]{2})(?:[T ]([0-9]{2}:[0-9]{2})(:[0-9]{2}(\.[0-9]{1,6})?)?"
    r"(Z|[+-][0-9]{2}(?::[0-9]{2})?)?)?",
    re.ASCII,
)


def days(value: dt.date) -> int:
    """Return the stored form of a date."""
    return value.toordinal() - _EPOCH_DAY


def microseconds(value: dt.datetime) -> int:
    """Return the stored form of a timestamp."""
    return (value - (EPOCH_NTZ if value.tzinfo is None else EPOCH)) // _MICROSECOND


def _date(stored: int) -> dt.date:
    return dt.date.fromordinal(_EPOCH_DAY + stored)


def _datetime(epoch: dt.datetime, stored: int) -> dt.datetime:
    try:
        return epoch + timedelta(microseconds=stored)
    except OverflowError:
        # A parameter such as datetime.max in a western zone is a valid bound, but exceeds the range in UTC.
        message = "timestamp out of range; years 1 to 9999 are supported"
        raise TypeMismatchError(message, sqlstate="22008") from None


def _parse_date(string: str) -> int:
    if _DATE.fullmatch(string) is None:
        raise ValueError
    return days(dt.date.fromisoformat(string))


def _parse_timestamp(has_zone: bool, string: str) -> int:
    found = _TIMESTAMP.fullmatch(string)
    # Python accepts the hour 24 since 3.14.
    if found is None or (found[5] and not has_zone) or (found[2] or "").startswith("24"):
        raise ValueError
    return microseconds(dt.datetime.fromisoformat(string))


def _format_timestamp(zone: str, stored: int) -> str:
    return (EPOCH_NTZ + stored * _MICROSECOND).isoformat(" ", "microseconds").rstrip("0").rstrip(".") + zone


class _EndOfDay(time):
    """24:00:00, which Python lacks. It equals `time.max`, and keeps its value when it is stored again."""

    def __str__(self) -> str:
        return clock_string(DAY)


def _time(stored: int) -> time:
    return _EndOfDay(23, 59, 59, 999_999) if stored == DAY else (EPOCH_NTZ + stored * _MICROSECOND).time()


def _since_midnight(value: time) -> int:
    if value.tzinfo:
        raise ValueError
    if isinstance(value, _EndOfDay):
        return DAY
    return value.hour * HOUR + value.minute * MINUTE + value.second * SECOND + value.microsecond


def _parse_time(string: str) -> int:
    if re.fullmatch(r"(?a)([01]\d|2[0-3]):\d\d(:\d\d(\.\d{1,6})?)?", string):
        return _since_midnight(time.fromisoformat(string))
    if string not in ("24:00", "24:00:00"):
        raise ValueError
    return DAY


# fmt: off
def _timestamp(
    name: str, epoch: dt.datetime, postgres: PostgresType, spark: str, spellings: str
) -> Descriptor:
    has_zone = epoch.tzinfo is not None
    return Descriptor(
        name, int, "int64", epoch.replace(year=2000), [postgres],
        arrow=lambda pa: pa.timestamp("us", "UTC" if has_zone else None), spark=spark,
        # Instants are passed as UTC without a zone, so the host's time zone cannot affect them.
        duckdb="TIMESTAMP", spellings=spellings, family="timestamp", bounds=(TIMESTAMP_MIN, TIMESTAMP_MAX),
        to_python=partial(_datetime, epoch), from_python=microseconds,
        parse=partial(_parse_timestamp, has_zone), format=partial(_format_timestamp, "+00" * has_zone),
    )


_NAIVE = PostgresType("timestamp", 1114, 1115, 8, "time", "timestamp without time zone")
_INSTANT = PostgresType("timestamptz", 1184, 1185, 8, "time", "timestamp with time zone")
_TIME = PostgresType("time", 1083, 1183, 8, "clock", "time without time zone")

register(
    Descriptor(
        "date", int, "int32", dt.date(2000, 1, 1), [PostgresType("date", 1082, 1182, 4, "time", "date")],
        arrow=lambda pa: pa.date32(), duckdb="DATE", spark="DateType", bounds=(DATE_MIN, DATE_MAX),
        to_python=_date, from_python=days, parse=_parse_date, format=lambda stored: _date(stored).isoformat(),
    ),
    _timestamp("timestamp_ntz", EPOCH_NTZ, _NAIVE, "TimestampNTZType", "timestamp_ntz datetime"),
    _timestamp("timestamp", EPOCH, _INSTANT, "TimestampType", "timestamp timestamptz"),
    Descriptor(
        "time", int, "int64", time(12), [_TIME],
        arrow=lambda pa: pa.time64("us"), duckdb="TIME", spark="TimeType", bounds=(0, DAY),
        to_python=_time, from_python=_since_midnight, parse=_parse_time, format=clock_string,
    ),
)
# fmt: on
BY_CLASS[_EndOfDay] = DataType("time")
