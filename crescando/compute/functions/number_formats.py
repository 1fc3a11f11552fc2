"""``to_char`` and ``to_number`` for numbers."""

import math
import re
from decimal import Decimal
from functools import lru_cache, partial
from typing import NamedTuple

from crescando.catalog.datatypes import vardecimal
from crescando.catalog.datatypes.formats import PLAIN, Formats
from crescando.catalog.datatypes.registry import DataError
from crescando.catalog.datatypes.vardecimal import UNROUNDED, rescaled
from crescando.compute.expressions.slices import Incomplete
from crescando.compute.expressions.values import Value
from crescando.compute.functions import number_layouts
from crescando.compute.functions.registry import define
from crescando.compute.functions.vectors import with_constants
from crescando.schema import DIGITS_MAX

PATTERN_LENGTH_MAX = 1_000

_KEYS = "EEEE|FM|MI|PL|PR|RN|SG|SP|TH|[BCDGLSV09.,]"
_TOKEN = rf'(?s)({_KEYS}|{_KEYS.lower()})|"((?:\\.|[^"])*+)"?|\\(")|(.)'
_SIGNS = ("S", "MI", "PL", "SG")
_NOT_AFTER = {
    **dict.fromkeys("90", ("PR",)),
    **dict.fromkeys(("MI", "PL", "SG"), ("S",)),
    ".": (".", "V"),
    "V": (".",),
    "S": (*_SIGNS, "PR"),
    "PR": _SIGNS,
    "EEEE": (*_SIGNS, "PR", "FM", "RN", "V"),
}
_ROMAN_DIGITS = ("", "0", "00", "000", "01", "1", "10", "100", "1000", "02")
"""Each decimal digit, as indexes of the letters for one, five and ten."""


class _Pattern(NamedTuple):
    items: list[tuple[str, str]]
    """Each key as it is written, or an empty key and a literal character."""
    keys: frozenset[str]
    places: str
    """The keys 9, 0 and the point."""
    n_whole: int
    n_fraction: int
    shift: int
    """The number of nines after V."""
    is_sign_last: bool
    point: str
    separator: str
    """What G stands for."""
    currency: str


@lru_cache(maxsize=64)
def _parsed(pattern: str, formats: Formats) -> _Pattern:
    if len(pattern) > PATTERN_LENGTH_MAX:
        raise DataError("54000", f"a number format has at most {PATTERN_LENGTH_MAX:,} characters")
    items, seen, places, shift, sign_at = list[tuple[str, str]](), set[str](), "", 0, -1
    for written, quoted, quote, other in re.findall(_TOKEN, pattern):
        if not written:
            items += (("", each) for each in quote or other or re.sub(r"(?s)\\(.)", r"\1", quoted))
            continue
        key = {"D": ".", "G": ","}.get(written.upper(), written.upper())
        if conflicts := seen.intersection((*_NOT_AFTER.get(key, ()), "EEEE")):
            raise DataError("42601", f'"{written}" cannot follow "{min(conflicts)}" in a number format')
        items.append((key, written))
        seen.add(key)
        places += key * (key in ("9", "0", "."))
        shift += key == "9" and "V" in seen
        sign_at = len(places) if key == "S" else sign_at
    whole, _, fraction = places.partition(".")
    has_own_point = any(key == "." != written for key, written in items)
    return _Pattern(
        items,
        frozenset(seen),
        places,
        len(whole),
        len(fraction),
        shift,
        is_sign_last=sign_at >= len(whole) and not shift,
        point=formats.point if has_own_point else ".",
        separator=formats.separator if has_own_point else formats.lone_separator,
        currency=formats.currency,
    )


def _cells(pattern: _Pattern, digits: str, is_negative: bool) -> list[str]:
    """Return the output for each of `places`, with the sign. It ends early if `digits` do."""
    keys, n_whole = pattern.keys, pattern.n_whole
    blank, n_padding = "" if "FM" in keys else " ", n_whole - len(digits.partition(".")[0])
    first = pattern.places[:n_padding].ljust(n_padding + 1, "0").index("0")
    cells = [blank] * first + ["0"] * (n_padding - first) + list(digits)
    n_signed = len(cells) + ("." in keys and "." not in digits)
    if not blank and "." in digits:
        kept = max(n_padding + len(digits.rstrip("0")), pattern.places.rfind("0") + 1)
        cells[kept:] = [""] * (len(cells) - kept)
    if digits.startswith("0.") and "0" not in pattern.places[:n_whole] and cells[n_whole + 1]:
        cells[first], first = blank, first + 1
    before, after = "-" if is_negative else blank, ""
    if "S" in keys:
        before, after = ("", "+-"[is_negative]) if pattern.is_sign_last else ("+-"[is_negative], "")
    elif keys & {"MI", "SG"}:
        before = ""
    elif "PR" in keys:
        before, after = ("<", ">") if is_negative else (blank, blank)
    cells[first] = before + cells[first]
    if n_signed <= len(cells):
        cells[n_signed - 1] += after
    return cells


def _ordinal(digits: str) -> str:
    if not digits[-1].isdigit():
        raise DataError("22P02", f'"{digits}" is not a number')
    return "TH" if digits[-2:-1] == "1" else {"1": "ST", "2": "ND", "3": "RD"}.get(digits[-1], "TH")


def _roman(n: int) -> str:
    if not 0 < n < 4_000:
        return "#" * 15
    pairs = zip(f"{n:04}", ("M", "CDM", "XLC", "IVX"), strict=True)
    return "".join(letters[int(at)] for digit, letters in pairs for at in _ROMAN_DIGITS[int(digit)])


def _written(pattern: _Pattern, number: str) -> str:
    """Fill a pattern with a number that is already rounded, or with a Roman numeral."""
    digits, is_negative, is_roman = number.lstrip("-"), number[0] == "-", "RN" in pattern.keys
    is_too_wide = len(digits.partition(".")[0]) > pattern.n_whole
    if is_too_wide:
        has_point = "." in pattern.keys or not pattern.n_whole
        digits = "#" * pattern.n_whole + "." * has_point + "#" * pattern.n_fraction
    cells = iter([""] * len(pattern.places) if is_roman else _cells(pattern, digits, is_negative))
    blank, parts, is_inside = "" if "FM" in pattern.keys else " ", [], False
    fixed = {"MI": (blank, "-"), "PL": ("+", blank), "SG": ("+", "-"), "L": (pattern.currency,) * 2}
    for key, written in pattern.items:
        if key in ("9", "0", "."):
            if (part := next(cells, None)) is None:
                break
            is_inside = bool(part.strip(" +-<>."))
            part = part.replace(".", pattern.point)
        elif key == ",":
            separator = "," if written == "," else pattern.separator
            part = separator if is_inside else blank * len(separator)
        elif key == "RN":
            part = number.rjust(15 * len(blank))
        elif key == "TH":
            part = "" if is_negative or is_roman or is_too_wide or "." in pattern.keys else _ordinal(digits)
        else:
            part = fixed.get(key, ("", ""))[is_negative] if key else written
        parts.append(part.lower() if written in ("rn", "th") else part)
    return "".join(parts)


def _no_exponent(pattern: _Pattern) -> str:
    return f" {'#' * pattern.n_whole}.{'#' * (pattern.n_fraction + 4)}"


def _plain_pattern(layout: str, formats: Formats) -> _Pattern | None:
    """Return a valid pattern in which the places of the digits do not depend on their values."""
    try:
        pattern = _parsed(layout, formats)
    except DataError:
        return None
    is_plain = pattern.keys.isdisjoint(("RN", "EEEE", "TH", "V")) and pattern.n_fraction < DIGITS_MAX
    literals = layout + pattern.point + pattern.separator + pattern.currency
    return pattern if is_plain and pattern.places and set(literals).isdisjoint(number_layouts.MARKS) else None


@with_constants
def _all_to_char(x: Value, layout: str, formats: Formats = PLAIN) -> Value | None:
    pattern = _plain_pattern(layout, formats)
    return pattern and number_layouts.formatted(x, pattern.n_fraction, partial(_written, pattern))


@define("formatting", "numeric_to_char", "to_char: numeric text -> text", vector=_all_to_char)
def _numeric_to_char(x: Decimal, layout: str, *, formats: Formats = PLAIN) -> str:
    """Formats a number."""
    pattern = _parsed(layout, formats)
    if "RN" in pattern.keys:
        return _written(pattern, _roman(0 if x.is_nan() else int(rescaled(x, 0))))
    if "EEEE" not in pattern.keys:
        return _written(pattern, f"{rescaled(x.scaleb(pattern.shift, UNROUNDED), pattern.n_fraction):f}")
    if x.is_nan():
        return _no_exponent(pattern)
    exponent = x.adjusted() if x else 0
    return f"{rescaled(x.scaleb(-exponent, UNROUNDED), pattern.n_fraction): f}e{exponent:+03}"


def _float_to_char(n_reliable: int, x: float, written: str, *, formats: Formats = PLAIN) -> str:
    pattern = _parsed(written, formats)
    if "RN" in pattern.keys:
        return _written(pattern, _roman(round(x) if math.isfinite(x) else 0))
    if "EEEE" in pattern.keys:
        return f"{x: .{pattern.n_fraction}e}" if math.isfinite(x) else _no_exponent(pattern)
    x *= float(f"1e{pattern.shift}")
    special = "" if math.isfinite(x) else repr(x).replace("inf", "Infinity").replace("nan", "NaN")
    places = max(min(pattern.n_fraction, n_reliable - len(special.lstrip("-") or f"{abs(x):.0f}")), 0)
    return _written(pattern._replace(n_fraction=places), special or f"{x:.{places}f}")


@define("formatting", "int4_to_char", "to_char: int4 text -> text", vector=_all_to_char)
def _integer_to_char(n: int, written: str, *, formats: Formats = PLAIN) -> str:
    if "EEEE" in _parsed(written, formats).keys:
        return _float_to_char(15, float(n), written, formats=formats)
    return _numeric_to_char(Decimal(n), written, formats=formats)


define("formatting", "int8_to_char", "to_char: int8 text -> text", vector=_all_to_char)(
    lambda n, s, **options: _numeric_to_char(Decimal(n), s, **options)
)
define("formatting", "float8_to_char", "to_char: float8 text -> text")(partial(_float_to_char, 15))
define("formatting", "float4_to_char", "to_char: float4 text -> text")(partial(_float_to_char, 6))


class _Reader:
    """Collects the sign and the digits of a string. It skips whatever else is in their places."""

    def __init__(self, string: str, pattern: _Pattern) -> None:
        self._string, self._pattern, self._at = string, pattern, 0
        self._sign = self._digits = ""
        self._offsets: list[int] = []

    def _take(self, characters: str) -> str:
        found = self._string[self._at : self._at + 1]
        if not found or found not in characters:
            return ""
        self._at += 1
        return found

    def _skip_symbols(self, count: int) -> None:
        for _ in range(count):
            self._at += self._string[self._at : self._at + 1] not in "0123456789.,+-"

    def _place(self, key: str) -> None:
        keys = self._pattern.keys
        self._take(" ")
        if key != "." and not self._sign and not self._digits.strip("."):
            self._sign = self._take("+-<" if "PR" in keys else "+-")
        _, point, fraction = self._digits.partition(".")
        found = self._take("0123456789" + self._pattern.point * ("." in keys and not point))
        found = "." if found == self._pattern.point else found
        if found and point and len(fraction) == self._pattern.n_fraction:
            return
        self._digits += found
        self._offsets += [self._at - 1] * found.isdigit()
        may_follow = "S" in keys if found else not keys.isdisjoint(_SIGNS[1:])
        if may_follow and not self._sign and self._digits.strip("."):
            self._sign = self._take("+-")
            found += self._sign
        self._at += not found

    def reading(self) -> number_layouts.Reading | None:
        """Return where the digits of the number are, or None if the string has none."""
        try:
            scale = vardecimal.scale_of(self.number())
        except DataError:
            return None
        return number_layouts.Reading(self._offsets, scale, self._sign in ("-", "<"))

    def number(self) -> Decimal:
        keys = self._pattern.keys
        for key, written in self._pattern.items:
            if key in ("9", "0", "."):
                self._place(key)
            elif key == "," and "FM" not in keys:
                self._take("," if written == "," else self._pattern.separator)
            elif key in _SIGNS[1:] and (sign := self._take({"MI": "-", "PL": "+"}.get(key, "+-"))):
                self._sign = sign
            elif key in ("L", *_SIGNS[1:]) or (key == "TH" and "." not in keys):
                self._skip_symbols({"TH": 2, "L": len(self._pattern.currency)}.get(key, 1))
            elif not key:
                self._at += 1
        return vardecimal.parse(self._sign.replace("<", "-") + self._digits)


@with_constants
def _all_to_number(s: Value, layout: str, formats: Formats = PLAIN) -> Incomplete | None:
    if (pattern := _plain_pattern(layout, formats)) is None:
        return None
    return number_layouts.parsed(s, pattern.n_whole, lambda shape: _Reader(shape, pattern).reading())


@define("formatting", "to_number", "to_number: text text -> numeric", vector=_all_to_number)
def _to_number(s: str, layout: str, *, formats: Formats = PLAIN) -> Decimal | None:
    """Reads a formatted number."""
    if not layout:
        return None
    pattern = _parsed(layout, formats)
    if pattern.keys & {"RN", "EEEE"}:
        raise DataError("0A000", '"RN" and "EEEE" are not supported for input')
    number = _Reader(s, pattern).number()
    number = vardecimal.fitted(number, pattern.n_whole + (scale := vardecimal.scale_of(number)), scale)
    return rescaled(number.scaleb(-pattern.shift, UNROUNDED), 16) if "V" in pattern.keys else number
