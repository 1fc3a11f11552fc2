"""The number formats of a workbook (ECMA-376 §18.8.30 and §18.8.31).

A cell stores dates, times and codes as plain numbers, so only its format tells them from quantities.
"""

import operator
import re
from datetime import time, timedelta
from decimal import Decimal
from functools import lru_cache

from crescando.common.dates import dt

BUILT_IN = {
    # Some East Asian ids are a date in one locale and a time in another, so their value decides.
    **dict.fromkeys([*range(14, 18), *range(27, 37), *range(50, 59), *range(71, 75), 81], "y-m-d"),
    **dict.fromkeys([*range(18, 22), 32, 33, 45, 47, 75, 76, 78, 80], "h:mm:ss"),
    **dict.fromkeys([22, 77], "y-m-d h:mm"),
    **dict.fromkeys([46, 79], "[h]:mm:ss"),
}
"""Equivalents of the built-in formats of dates and times, by id. All other built-in formats are numbers."""

_THAI_CODES = str.maketrans("วดปชนท", "dmyhms")
_LITERAL = re.compile(r'"[^"]*"|[\\_*].|\[(?!(?:h+|m+|s+)\])[^]]*\]|am/pm')
_TOKEN = re.compile(r'"[^"]*"|[\\_*].|\[[^]]*\]|[Ee][-+](?=[0#])|(?i:general)|.', re.DOTALL)
_CONDITION = re.compile(r"\[(<=|>=|<>|[<>=])\s*(-?\d+(?:\.\d+)?)\]")
_COMPARISONS = {
    "<": operator.lt,
    "<=": operator.le,
    "=": operator.eq,
    "<>": operator.ne,
    ">=": operator.ge,
    ">": operator.gt,
}
_DIGITS = ("0", "#", "?")
_QUANTITY = re.compile(r"(?i)[.,%/]|e[-+]|general|\[\$[^-].*|[\"\\]?\s*[$€£¥]\s*\"?")
"""A token that marks a fraction, thousands, a percentage, an exponent or a currency."""

_ISO_DURATION = re.compile(r"(-?)P(?:([\d.]+)D)?T?(?:([\d.]+)H)?(?:([\d.]+)M)?(?:([\d.]+)S)?")
_EPOCH_1900, _EPOCH_1904 = dt.datetime(1899, 12, 30), dt.datetime(1904, 1, 1)
_FALSE_LEAP_DAY = 60
"""The serial number of 1900-02-29, which does not exist. Up to it, a time such as 24:00 is a duration."""


@lru_cache(maxsize=1024)
def temporal_kind(code: str) -> str | None:
    """Return ``date``, ``time``, ``timestamp`` or ``duration`` for a number format, or None for a number."""
    codes = _LITERAL.sub("", code.lower().translate(_THAI_CODES)).partition(";")[0]
    has_digits = re.search("[0#?]|general", re.sub(r"(?<=[s\]])[.,]0+", "", codes))
    if has_digits and not re.search(r"yy|dd|[h\]]:", codes):  # Other letters are a unit, as in 0.00 USD.
        return None
    if "[" in codes:
        return "duration"
    has_day = re.search("[dy]|bb|mmm|^g*e", codes)  # b, g and e are years of other calendars.
    if re.search("[hs]", codes):
        return "timestamp" if has_day else "time"
    return "date" if has_day or "m" in codes else None


def from_serial(serial: float, kind: str, is_1904: bool) -> str:
    """Spell a number of days as a value of a `temporal_kind`. Raise OverflowError if it is out of range."""
    days, fraction = divmod(serial, 1)
    elapsed = timedelta(days, milliseconds=round(fraction * 86_400_000))
    if kind == "duration" or (kind == "time" and (serial < 0 or 1 <= serial < _FALSE_LEAP_DAY + 1)):
        return _duration(elapsed)
    if not elapsed.days:
        return (_EPOCH_1900 + elapsed).time().isoformat()
    if is_1904:
        return _moment(_EPOCH_1904 + elapsed, kind)
    return _moment(_EPOCH_1900 + elapsed + timedelta(0 < serial < _FALSE_LEAP_DAY), kind)


def from_iso(stored: str, kind: str | None, is_1904: bool) -> str:
    """Spell a cell that is stored in ISO 8601, as in the strict form, like the equivalent serial number."""
    if found := _ISO_DURATION.fullmatch(stored):
        days, hours, minutes, seconds = (float(each or 0) for each in found.groups()[1:])
        serial = days + hours / 24 + minutes / 1440 + seconds / 86_400
        return from_serial(-serial if found[1] else serial, "duration", is_1904)
    # Excel spells out the error of its binary fraction, as in 10:10:09.99999979045242825.
    noise = re.search(r"\.\d{7,}", stored)
    rounded = timedelta(milliseconds=round(float(noise[0]) * 1000) if noise else 0)
    # A cell has no time zone, although some writers append Z.
    stored = (stored.replace(noise[0], "") if noise else stored).removesuffix("Z")
    if is_time := re.match(r"T?\d\d:", stored):
        moment = dt.datetime.combine(_EPOCH_1900, time.fromisoformat(stored)) + rounded
    else:
        moment = dt.datetime.fromisoformat(stored) + rounded
    epoch = _EPOCH_1904 if is_1904 and not is_time else _EPOCH_1900
    serial = (moment.replace(tzinfo=None) - epoch) / timedelta(1)
    if kind == "duration" or (kind == "time" and 1 <= serial < _FALSE_LEAP_DAY + 1):
        return from_serial(serial, "duration", is_1904)
    if is_time or (kind == "time" and 0 <= serial < 1):
        return moment.time().isoformat()
    return _moment(moment, kind)


def _moment(moment: dt.datetime, kind: str | None) -> str:
    is_date = moment.timetz() == time() and kind in ("date", None)
    return (moment.date() if is_date else moment).isoformat()


def _duration(elapsed: timedelta) -> str:
    hours, rest = divmod(abs(elapsed), timedelta(hours=1))
    return f"{'-' * (elapsed.days < 0)}{hours}:{str(rest).partition(':')[2]}"


def as_code(number: int, code: str) -> str | None:
    """Return a whole number as its format displays it, if that is a format of codes.

    Such a format pads with zeros, or has a hyphen between digits. For 21081234, ``00000-0000`` gives
    ``02108-1234``, whereas ``# ##0 "kg"`` only decorates a quantity.
    """
    for comparison, bound, mask in _sections(code):
        if _COMPARISONS[comparison](number, bound):
            return _filled(mask, str(number) if number else "") if mask and number >= 0 else None
    return None


@lru_cache(maxsize=1024)
def _sections(code: str) -> list[tuple[str, Decimal, list[str] | None]]:
    """Return the condition and the `_mask` of each section for numbers, or nothing if none has a mask."""
    sections: list[list[str]] = [[]]
    for token in _TOKEN.findall(code):
        if token == ";":
            sections.append([])
        else:
            sections[-1].append(token)
    sections = [tokens for tokens in sections[:3] if "@" not in tokens]
    # Three sections without conditions are for positive numbers, negative numbers and zero.
    defaults = (">", "<", ">=") if len(sections) == 3 else (">=", ">=")
    found = []
    for tokens, default in zip(sections, defaults, strict=False):
        given = next(filter(None, map(_CONDITION.fullmatch, tokens)), None)
        comparison, bound = given.groups() if given else (default, "0")
        found.append((comparison, Decimal(bound), _mask(tokens)))
    return found if any(mask for _, _, mask in found) else []


def _mask(tokens: list[str]) -> list[str] | None:
    """Return a section as literals that alternate with digit placeholders, or None if it is no code."""
    if any(map(_QUANTITY.fullmatch, tokens)):
        return None
    mask = [""]
    for token in tokens:
        if token in _DIGITS:
            mask += token, ""
        elif token[0] not in "[_*":  # Colours, conditions and alignment.
            mask[-1] += token[1:-1] if token[0] == '"' else token.removeprefix("\\")
    # The zero can also be a literal, as in "0"#########.
    is_padded = "0" in mask[1::2][:-1] or (len(mask) > 1 and mask[0].endswith("0"))
    return mask if is_padded or any("-" in literal for literal in mask[2:-1:2]) else None


def _filled(mask: list[str], digits: str) -> str:
    """Fill the placeholders from the right. The first one takes all digits that remain."""
    shown = mask[-1]
    for at in range(len(mask) - 2, 0, -2):
        taken, digits = (digits, "") if at == 1 else (digits[-1:], digits[:-1])
        shown = (taken or mask[at].strip("#?")) + shown
        # A separator with no digit before it would read as a sign.
        if at == 1 or digits or "0" in mask[1:at:2]:
            shown = mask[at - 1] + shown
    return shown.strip() or "0"
