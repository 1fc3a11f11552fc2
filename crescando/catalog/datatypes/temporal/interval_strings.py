"""Parses and formats intervals."""

import re
from collections.abc import Iterator

from crescando.catalog.datatypes.registry import DataError, StoreLimitError
from crescando.catalog.datatypes.temporal.units import (
    DAY,
    HOUR,
    MICROS,
    MINUTE,
    MONTH_DAYS,
    MONTHS,
    SECOND,
    Span,
    clock_string,
    divided,
    unit_named,
)

_LENGTH_MAX = 256
_TOKEN = r"(?a)(?:[-+]\s*)?\d[-\d:./]*|\.\d*|[a-z]+|[-+]|[^ -~\s]"
_CLOCK = r"([-+]?)(\d+):(\d*)(?::(\d*))?(\.\d*)?"
_NUMBER = r"([-+]?)(\d*)(?:(\.\d*)|-(\d+))?"
_ISO_NUMBER = r"-?(?:\d+\.?\d*|\.\d+)(?:[eE][-+]?\d+)?"
_ISO_UNITS = {"Y": "year", "M": "month", "D": "day", "W": "week"}, {"H": "hour", "M": "minute", "S": "second"}
_JOINED = r"[a-z][-/.]|(?<![a-z])(?!(?:[dhmsy]|mon|dec)[+\d])[a-z]+[+\d]"
"""PostgreSQL takes such a word for the start of a date."""
_RESPELLINGS = {
    r"(?i)(?<![a-z])(?:at|on)(?![a-z])": " ",
    r"(?i)^[ @]*(?:[-+] ?)?infinity[ :]*$": "0",
    r"(?<![\d.])0{9,}": "0",
    r"(\d-)(?!\d)": r"\g<1>0 ",
    r"(?<![\d:])(\d+[-.]\d+):|(\d-\d+)(?=\.)": r"\1\2 ",
    r"^(P.*?)0[xX][\da-fA-F.]+": r"\g<1>0",
    r"^(P.*?T).*T|^(P)-": r"\1\2",
}
"""Replacements that turn what only PostgreSQL reads into some interval that `parse_interval` reads."""
_DAYS = {"day": 1, "week": 7}

_Part = tuple[int, int, int, int]
"""Years, months, days and microseconds, each of which can overflow."""


def parse_interval(string: str, fields: str = "") -> Span:
    """Parse an interval. `fields`, as in ``day to hour``, supplies the unit of a final number."""
    try:
        return _span(string, fields)
    except ValueError:
        raise _invalid(
            string, StoreLimitError if _is_unusual_spelling(string, fields) else DataError
        ) from None
    except OverflowError:
        raise DataError("22015", f'interval field value out of range: "{string:.100}"') from None


def _span(string: str, fields: str) -> Span:
    if len(string) > _LENGTH_MAX or not string.isascii():
        raise ValueError
    is_iso = string.startswith("P") and len(string) > 1
    parts = [(0, 0, 0, 0), *_iso_parts(string[1:])] if is_iso else list(_parts(string.lower(), fields))
    years, months, days, micros = map(sum, zip(*parts, strict=True))
    if not (all(-(1 << 31) <= x < 1 << 31 for x in (years, months, days)) and -(1 << 63) <= micros < 1 << 63):
        raise OverflowError
    return 12 * years + months, days, micros


def _is_unusual_spelling(string: str, fields: str) -> bool:
    """Return whether PostgreSQL may read a string that `parse_interval` does not."""
    string = " ".join(string.split())[: 2 * _LENGTH_MAX] if string.isascii() else ""
    for pattern, replacement in _RESPELLINGS.items():
        string = re.sub(pattern, replacement, string)
    try:
        _span(string, fields)
    except ValueError, OverflowError:
        return False
    return True


def read_interval(string: str, fields: str = "") -> Span:
    """Like `parse_interval`, but each unit needs a number, and ``ago`` must come last.

    `parse_interval` cannot require that, because stored expressions use it.
    """
    span = parse_interval(string, fields)
    tokens = [] if string.startswith("P") else re.findall(_TOKEN, string.lower())
    follows_number = False
    for token in tokens[:-1] if tokens[-1:] == ["ago"] else tokens:
        if token == "ago" or (token.isalpha() and not follows_number):
            raise _invalid(string)
        follows_number = not token.isalpha()
    return span


def lacks_space(string: str) -> bool:
    """Return whether PostgreSQL would require another space, as in ``1day2h``. `read_interval` does not."""
    if string.startswith("P"):
        return False
    for token in re.finditer(_TOKEN, string := string.lower()):
        following = string[token.end() : token.end() + 1]
        if re.fullmatch(r"\d+\.", token[0]) and following.isalpha():
            return True
    return re.search(_JOINED, string) is not None


def _invalid(string: str, error: type[DataError] = DataError) -> DataError:
    return error("22007", f'invalid input syntax for type interval: "{string:.100}"')


def _parts(string: str, fields: str) -> Iterator[_Part]:
    tokens = ["".join(each.split()) for each in re.findall(_TOKEN, string)]
    unit, seen, sign = fields.rpartition(" ")[2] or "second", set[str](), -1 if "ago" in tokens else 1
    # A unit follows its number, and a bare number before hours counts days.
    for token in reversed(tokens):
        if token.isalpha():
            if not (unit := unit_named(token)) and token != "ago":
                raise ValueError
            continue
        if clock := re.fullmatch(_CLOCK, token):
            part, used = (0, 0, 0, _clock(clock, has_hours=fields != "minute to second")), set(MICROS)
        elif (number := re.fullmatch(_NUMBER, token)) and token not in "+-":
            whole, fraction = int(f"{number[1]}0{number[2]}"), float(f"{number[1]}0{number[3] or ''}")
            if number[4]:
                if int(number[4]) > 11:
                    raise OverflowError
                unit, whole = "month", whole * 12 + int(number[1] + number[4])
            part = _amount(whole, fraction, unit)
            used = {unit, "millisecond", "microsecond"} if unit == "second" and fraction else {unit}
        else:
            raise ValueError
        if used & seen:
            raise ValueError
        seen |= used
        unit = "day" if "hour" in used else unit
        yield sign * part[0], sign * part[1], sign * part[2], sign * part[3]


def _clock(found: re.Match[str], *, has_hours: bool) -> int:
    hours, minutes, seconds = (int(each or 0) for each in found.group(2, 3, 4))
    if found[4] is None and (found[5] or not has_hours):
        hours, minutes, seconds = 0, hours, minutes
    if minutes > 59 or seconds > 60:
        raise ValueError if found[1] else OverflowError
    micros = hours * HOUR + minutes * MINUTE + seconds * SECOND + round(float(f"0{found[5] or ''}") * SECOND)
    return -micros if found[1] == "-" else micros


def _iso_parts(string: str) -> Iterator[_Part]:
    halves = string.partition("T")[::2]
    for half, units, mark, width in zip(halves, _ISO_UNITS, "-:", (8, 6), strict=True):
        if re.fullmatch(f"(?:(?>{_ISO_NUMBER})[{''.join(units)}])*", half):
            pairs = [(x, units[letter]) for x, letter in re.findall(f"({_ISO_NUMBER})(.)", half)]
        else:
            is_compact = half.isdigit() and len(half) == width
            numbers = [half[:-4], half[-4:-2], half[-2:]] if is_compact else half.split(mark, 2)
            pairs = list(zip(numbers, units.values(), strict=False))
        for number, unit in pairs:
            if not re.fullmatch(_ISO_NUMBER, number):
                raise ValueError
            yield _amount(whole := int(float(number)), float(number) - whole, unit)


def _amount(whole: int, fraction: float, unit: str) -> _Part:
    """Convert a number of units. A fraction passes to the smaller fields, but from years only to months."""
    if unit in MICROS:
        return 0, 0, 0, whole * MICROS[unit] + _nearest(fraction * MICROS[unit])
    if unit == "quarter" or not (unit in MONTHS or unit in _DAYS):
        raise ValueError
    years = MONTHS.get(unit, 0) // 12
    if not -(1 << 31) <= whole * (years or 1) < 1 << 31:
        raise OverflowError
    if years:
        return whole * years, round(fraction * years * 12), 0, 0
    days = fraction * _DAYS.get(unit, MONTH_DAYS)
    return (
        0,
        whole * (unit == "month"),
        whole * _DAYS.get(unit, 0) + int(days),
        _nearest((days - int(days)) * DAY),
    )


def _nearest(value: float) -> int:
    """Round with ties towards zero."""
    rest = value - int(value)
    return int(value) + (rest > 0.5) - (rest < -0.5)


def format_interval(span: Span) -> str:
    """Format an interval in the style ``postgres``, in which a field after a negative one has a sign."""
    months, days, micros = span
    words, plus = [], ""
    for count, unit in zip((*divided(months, 12), days), ("year", "mon", "day"), strict=True):
        if count:
            words.append(f"{count:{plus}} {unit}{'s' * (count != 1)}")
            plus = "+" * (count < 0)
    if micros or not words:
        words.append(("-" if micros < 0 else plus) + clock_string(abs(micros)))
    return " ".join(words)


def format_iso_interval(span: Span) -> str:
    """Format an interval in the style ``iso_8601``."""
    hours, rest = divided(span[2], HOUR)
    minutes, micros = divided(rest, MINUTE)
    date = "".join(f"{n}{x}" for n, x in zip((*divided(span[0], 12), span[1]), "YMD", strict=True) if n)
    time = "".join(f"{n}{x}" for n, x in ((hours, "H"), (minutes, "M")) if n)
    if micros or not any(span):
        time += f"{micros / SECOND:f}".rstrip("0").rstrip(".") + "S"
    return f"P{date}T{time}".removesuffix("T")
