"""Classify number strings by their form, such as 1,234 or 1,5, and convert them for `fields`."""

from decimal import Decimal
from typing import Any, NamedTuple

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from crescando.files.base import Indices, as_numpy, matches
from crescando.schema import DataType


class Form(NamedTuple):
    """A spelling of numbers.

    `mark` is the decimal separator that it proves. A weak form is as common in codes as in numbers.
    """

    pattern: str
    mark: str = ""
    is_whole: bool = False
    is_weak: bool = False


_GAP = "[ \xa0\u2009\u202f'’]"
_SIGN, _DIGITS, _EXPONENT = "[-+−]?", r"(?:0|[1-9]\d*)", r"[eE][-+]?\d{1,4}"


def _grouped(separator: str) -> str:
    return rf"[1-9]\d{{0,2}}(?:{separator}\d{{3}})+"


def _fraction(mark: str, separator: str) -> str:
    return rf"{_SIGN}(?:{_DIGITS}|{_grouped(separator)}|{_grouped(_GAP)})?{mark}\d+(?:{_EXPONENT})?"


FORMS = {
    "1": Form(f"-?{_DIGITS}", is_whole=True),
    "1.234": Form(rf"{_SIGN}[1-9]\d{{0,2}}\.\d{{3}}"),
    "1.5": Form(_fraction("[.]", ","), "."),
    "1,234": Form(rf"{_SIGN}[1-9]\d{{0,2}},\d{{3}}"),
    "1,5": Form(_fraction(",", "[.]"), ","),
    "1,234,567": Form(_SIGN + _grouped(","), ".", is_whole=True),
    "10.100.100.100": Form(r"[1-9]\d{0,2}(?:\.[0-2]\d\d){3}", ",", is_whole=True, is_weak=True),
    "1.234.567": Form(_SIGN + _grouped("[.]"), ",", is_whole=True),
    "007": Form(rf"{_SIGN}0\d+|\+\d{{7,}}", is_whole=True),
    "00.5": Form(rf"{_SIGN}0\d+\.\d+", "."),
    "00,5": Form(rf"{_SIGN}0\d+,\d+", ","),
    "+1": Form(rf"\+\d+|{_SIGN}{_grouped(' ')}", is_whole=True, is_weak=True),
    "1'234": Form(rf"−\d+|{_SIGN}{_grouped(_GAP)}", is_whole=True),
    "1e5": Form(rf"{_DIGITS}[eE]\d{{1,4}}", is_weak=True),
    "1e-5": Form(_SIGN + _DIGITS + _EXPONENT),
    "NaN": Form(r"[-+]?(?:NaN|nan|NAN|(?i:inf|infinity))"),
}
"""Named by example. A value has the first form that it matches."""

CODES = ("007", "00.5", "00,5")
"""Forms that lose information as numbers."""

AMBIGUOUS = {"1.234": ".", "1,234": ","}
"""Forms whose separator is either a decimal or a thousands separator."""


def plain(strings: Any, mark: str) -> Any:
    """Rewrite numbers with the decimal separator `mark` in the syntax that Arrow parses."""
    if matches(strings, r"-?[\d.]+" if mark != "," else r"-?\d+").all():
        return strings
    strings = pc.replace_substring_regex(strings, rf"^\+|{_GAP}|[{'.' if mark == ',' else ','}]", "")
    return pc.replace_substring(pc.replace_substring(strings, ",", "."), "−", "-")


def inexact(strings: Any) -> Indices:
    """Return the index of the first plain number that loses digits as float64, if any."""
    long = np.flatnonzero(matches(strings, r".{16,}|.*[eE][-+]?\d{3,}"))
    candidates = strings.take(long)
    differs = as_numpy(pc.not_equal(candidates.cast(pa.float64()).cast(pa.string()), candidates))
    for index, string in zip(long[differs], candidates.filter(differs).to_pylist(), strict=True):
        exact, rounded = Decimal(string), float(string)
        # printf("%.17g") writes more digits than the shortest form, but the float determines all of them.
        spellings = repr(rounded), f"{rounded:.{len(exact.as_tuple().digits) - 1}e}"
        if exact not in map(Decimal, spellings):
            return np.array([index])
    return long[:0]


def digits(strings: Any) -> tuple[int, int]:
    """Return the most digits before and after the point of plain numbers without exponents."""
    strings = pc.ascii_ltrim(strings, "-0")
    lengths, points = as_numpy(pc.binary_length(strings)), as_numpy(pc.find_substring(strings, "."))
    whole = np.where(points < 0, lengths, points)
    return int(whole.max()), int((lengths - whole - 1).max(initial=0))


def fraction_lengths(strings: Any) -> Indices:
    """Return the number of characters after the point of each number. All must have one."""
    lengths, points = as_numpy(pc.binary_length(strings)), as_numpy(pc.find_substring(strings, "."))
    return np.asarray(lengths - points - 1)


def convert(strings: Any, kind: DataType) -> Any:
    """Convert plain numbers. Raises ValueError if one does not fit; only floats are rounded."""
    if kind.is_float:
        numbers = strings.cast(kind.value)
        if not matches(strings.filter(pc.is_inf(numbers)), r"\D*").all():
            raise ValueError
        return numbers
    if kind.is_integer:
        try:
            return strings.cast(kind.value)
        except pa.ArrowInvalid:
            return _decimals(strings, pa.decimal128(19, 0)).cast(kind.value)
    return _decimals(strings, pa.decimal128(kind.precision, kind.scale))


def _decimals(strings: Any, kind: Any) -> Any:
    # Arrow's parser can overflow silently on long numbers and large exponents.
    if matches(strings, r"-?[\d.]{1,20}").all():
        return strings.cast(pa.decimal128(38, kind.scale)).cast(kind)
    exact = []
    for number in map(Decimal, strings.to_pylist()):
        if not number.is_finite() or abs(number) >= 10 ** (kind.precision - kind.scale):
            raise ValueError
        exact.append(round(number, kind.scale))
        if exact[-1] != number:
            raise ValueError
    return pa.array(exact, kind)
