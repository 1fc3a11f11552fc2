"""Splits the patterns of ``to_char``, ``to_date`` and ``to_timestamp``."""

import re
from functools import lru_cache
from typing import NamedTuple

from crescando.catalog.datatypes.registry import DataError
from crescando.catalog.datatypes.temporal.units import DAY_NAMES, MONTH_NAMES

PATTERN_LENGTH_MAX = 1000

# fmt: off
DIGITS = {
    "CC": 2, "Y,YYY": 5, "YYYY": 4, "YYY": 3, "YY": 2, "Y": 1, "IYYY": 4, "IYY": 3, "IY": 2, "I": 1, "Q": 1,
    "MM": 2, "WW": 2, "IW": 2, "W": 1, "DDD": 3, "IDDD": 3, "DD": 2, "D": 1, "ID": 1, "J": 1,
    "HH24": 2, "HH12": 2, "MI": 2, "SS": 2, "SSSS": 4, "MS": 3, "US": 6, **{f"FF{n}": n for n in range(1, 7)},
}
"""The numeric fields and their widths."""

WORDS = {
    "MONTH": MONTH_NAMES, "MON": tuple(each[:3] for each in MONTH_NAMES),
    "DAY": DAY_NAMES, "DY": tuple(each[:3] for each in DAY_NAMES),
    "RM": ("I", "II", "III", "IV", "V", "VI", "VII", "VIII", "IX", "X", "XI", "XII"),
    "AM": ("AM", "PM"), "A.M.": ("A.M.", "P.M."), "AD": ("AD", "BC"), "A.D.": ("A.D.", "B.C."),
}
# fmt: on
FRACTIONS = ("MS", "US", *(f"FF{n}" for n in range(1, 7)))
ZONES = ("TZ", "TZH", "TZM", "OF")

_ALIASES = {"HH": "HH12", "SSSSS": "SSSS", "PM": "AM", "P.M.": "A.M.", "BC": "AD", "B.C.": "A.D."}
_UPPER = (*DIGITS, *WORDS, *ZONES, *_ALIASES, "FX")
_KEYS = sorted((*_UPPER, *map(str.lower, _UPPER), "Month", "Mon", "Day", "Dy"), key=len, reverse=True)
_PART = (
    rf"(?s)(FM|fm|TM|tm)?(?:({'|'.join(map(re.escape, _KEYS))})(TH|th|SP)?"
    r'|"((?:\\.|[^"])*+)"?|\\(")|(.)|\Z)'
)


class Part(NamedTuple):
    """A field with its modifiers, or a literal character if `key` is empty."""

    key: str
    written: str
    prefix: str = ""
    ordinal: str = ""
    is_quoted: bool = False


@lru_cache(maxsize=128)
def parts_of(pattern: str) -> list[Part]:
    """Return the parts of a pattern."""
    if len(pattern) > PATTERN_LENGTH_MAX:
        raise DataError("54000", f"a date pattern can have at most {PATTERN_LENGTH_MAX:,} characters")
    parts = []
    for prefix, key, suffix, quoted, quote, other in re.findall(_PART, pattern):
        if key:
            parts.append(
                Part(_ALIASES.get(key.upper(), key.upper()), key, prefix.upper(), suffix * (suffix != "SP"))
            )
        parts += (
            Part("", x, is_quoted=bool(quoted)) for x in re.findall(r"(?s)\\?(.)", quoted + quote + other)
        )
    return parts
