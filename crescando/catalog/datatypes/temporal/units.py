"""The units of time, and conversions between day numbers and the Gregorian calendar."""

from crescando.catalog.datatypes.registry import DataError
from crescando.common.dates import dt

SECOND, MINUTE, HOUR, DAY = 1_000_000, 60_000_000, 3_600_000_000, 86_400_000_000
MONTH_DAYS = 30
"""The length of a month where an interval is compared or divided."""

CYCLE_YEARS, CYCLE_DAYS = 400, 146_097
"""The period after which dates and weekdays repeat."""

JULIAN_EPOCH = 2_440_588
POSTGRES_EPOCH = 10_957 * DAY
"""The start of the year 2000."""

_EPOCH_DAY = dt.date(1970, 1, 1).toordinal()

Span = tuple[int, int, int]
"""An interval as months, days and microseconds."""

MICROS = {"microsecond": 1, "millisecond": 1000, "second": SECOND, "minute": MINUTE, "hour": HOUR}
MONTHS = {"month": 1, "quarter": 3, "year": 12, "decade": 120, "century": 1200, "millennium": 12_000}

# fmt: off
MONTH_NAMES = (
    "January", "February", "March", "April", "May", "June", "July", "August", "September", "October",
    "November", "December",
)
DAY_NAMES = ("Sunday", "Monday", "Tuesday", "Wednesday", "Thursday", "Friday", "Saturday")

_SPELLINGS = (
    "microsecond us usec usecs usecond useconds", "millisecond ms msec msecs msecond mseconds",
    "second s sec secs seconds", "minute m min mins minutes", "hour h hr hrs hours", "day d days",
    "week w weeks", "month mon mons months", "quarter qtr quarters", "year y yr yrs years",
    "decade dec decs decades", "century c cent centuries", "millennium mil mils millennia",
    "timezone", "timezone_hour", "timezone_minute", "epoch", "dow", "isodow", "doy", "isoyear", "julian j jd",
)
# fmt: on
_SIGNIFICANT = 10
_UNITS = {word[:_SIGNIFICANT]: line.split()[0] for line in _SPELLINGS for word in line.split()}


def unit_named(word: str) -> str:
    """Return the singular name of a unit or field, or an empty string."""
    return _UNITS.get(word[:_SIGNIFICANT].lower(), "") if word.isascii() else ""


def out_of_range(what: str) -> DataError:
    """Return the error for a result that its type cannot hold."""
    return DataError("22008", f"{what} out of range")


def divided(value: int, divisor: int) -> tuple[int, int]:
    """Like `divmod` with a positive divisor, but round towards zero."""
    quotient = value // divisor if value >= 0 else -(-value // divisor)
    return quotient, value - quotient * divisor


def rounded(micros: int, digits: int) -> int:
    """Round to fractional digits of a second, with ties away from zero."""
    size: int = 10 ** (6 - max(0, min(digits, 6)))
    return (abs(micros) + size // 2) // size * size * (-1 if micros < 0 else 1)


def rounded_timestamp(stored: int, digits: int) -> int:
    """Like `rounded`, with ties away from `POSTGRES_EPOCH`."""
    return rounded(stored - POSTGRES_EPOCH, digits) + POSTGRES_EPOCH


def _in_cycle(day: int) -> tuple[int, dt.date]:
    cycles, rest = divmod(day, CYCLE_DAYS)
    return cycles * CYCLE_YEARS, dt.date.fromordinal(_EPOCH_DAY + rest)


def civil(day: int) -> tuple[int, int, int]:
    """Return the year, month and day of any day since 1970."""
    years, found = _in_cycle(day)
    return years + found.year, found.month, found.day


def iso_week(day: int) -> tuple[int, int, int]:
    """Return the year, week and weekday of ISO 8601."""
    years, found = _in_cycle(day)
    year, week, weekday = found.isocalendar()
    return years + year, week, weekday


def day_number(year: int, month: int = 1, day: int = 1) -> int:
    """Return the days since 1970. A month or day beyond its range carries over."""
    cycles, months = divmod((year - 1) * 12 + month - 1, CYCLE_YEARS * 12)
    return (
        cycles * CYCLE_DAYS + dt.date(months // 12 + 1, months % 12 + 1, 1).toordinal() - _EPOCH_DAY + day - 1
    )


def month_length(year: int, month: int) -> int:
    """Return the number of days in a month."""
    return day_number(year, month + 1) - day_number(year, month)


def weekday(day: int) -> int:
    """Return 0 for a Sunday, up to 6 for a Saturday."""
    return (day + 4) % 7


def clock_string(micros: int) -> str:
    """Format a duration that is not negative, as in ``01:02:03.5``."""
    seconds, fraction = divmod(micros, SECOND)
    whole = f"{seconds // 3600:02}:{seconds // 60 % 60:02}:{seconds % 60:02}"
    return f"{whole}.{fraction:06}".rstrip("0") if fraction else whole
