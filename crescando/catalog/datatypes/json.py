"""Reads and writes ``json`` and ``jsonb``, which the store holds as strings.

Earlier releases stored such strings unchecked, so no reader assumes that one is valid or normalized.
A tree consists of dict, list, str, Decimal, bool and None.
"""

import json
import re
from collections.abc import Callable
from decimal import Decimal
from typing import Any

import msgspec
import numpy as np

from crescando.catalog.datatypes.registry import DataError, StoreLimitError

DEPTH_MAX = 128
"""Checked before parsing, and low enough that recursion over a tree never exhausts Python's stack."""

LENGTH_MAX = 1 << 25
"""The maximum number of characters in a document that a function builds."""

SPACE = " \t\n\r"

_WHOLE_DIGITS_MAX, _SCALE_MAX = 131_072, 16_383
_CONSTANTS = {None: "null", True: "true", False: "false"}
_STEPS = bytes.maketrans(b"[{]}", b"\x01\x01\xff\xff")
_NO_BRACKETS = bytes(set(range(256)) - set(b"[{]}"))

quoted: Callable[[str], str] = json.encoder.encode_basestring
"""Return a string as JSON."""


def _invalid(error: Exception) -> DataError:
    return DataError("22P02", "invalid input syntax for type json", detail=f"{error}."[:200])


def wrong_type() -> DataError:
    """Return the error for an operation on another kind of value, such as the array length of an object."""
    return DataError(
        "22023", "the JSON value has the wrong type for this operation; test it with jsonb_typeof"
    )


def _reject(constant: str) -> None:
    raise ValueError(f"{constant} is not a JSON value")


def _check_depth(document: str) -> None:
    if document.count("[") + document.count("{") > DEPTH_MAX:
        outside = "".join(document.replace("\\\\", "").replace('\\"', "").split('"')[::2])
        steps = outside.encode(errors="ignore").translate(_STEPS, _NO_BRACKETS)
        if np.frombuffer(steps, np.int8).cumsum(dtype=np.int32).max(initial=0) > DEPTH_MAX:
            raise DataError("54001", f"a JSON value can have at most {DEPTH_MAX} levels of nesting")


def check_escapes(document: str) -> None:
    """Refuse the escapes that ``json`` accepts but no string can hold: NUL and lone surrogates."""
    if "\\u" in document:
        pair = r"\\u[dD][89abAB]..\\u[dD][c-fC-F].."
        for escape in re.findall(rf"\\\\|{pair}|\\u(0000|[dD][89a-fA-F])", document):
            if escape == "0000":
                detail = "\\u0000 cannot be converted to text."
                raise DataError("22P05", "unsupported Unicode escape sequence", detail=detail)
            if escape:
                raise _invalid(ValueError("A Unicode surrogate must be part of a pair"))


def check_length(length: int) -> None:
    """Refuse a result of this many characters if it exceeds `LENGTH_MAX`."""
    if length > LENGTH_MAX:
        raise DataError("54000", f"a computed JSON value can have at most {LENGTH_MAX:,} characters")


def limited(document: str) -> str:
    """Return a document that a function has built, if it is within the limits."""
    check_length(len(document))
    _check_depth(document)
    return document


def decoder(number: Callable[[str], Any], pairs: Callable[[Any], Any] | None = None) -> json.JSONDecoder:
    """Return a strict decoder with these functions for numbers and objects."""
    return json.JSONDecoder(
        parse_float=number, parse_int=number, parse_constant=_reject, object_pairs_hook=pairs
    )


def decoded(document: str, reader: json.JSONDecoder) -> Any:
    """Parse a document with a `decoder`."""
    _check_depth(document)
    try:
        return reader.decode(document)
    except DataError:
        raise
    except ValueError as error:
        raise _invalid(error) from None


_CHECKER, _PLAIN = decoder(len), decoder(Decimal)
_EXPONENT = re.compile(r"[0-9][eE]")
_top_level = msgspec.json.Decoder(dict[str, msgspec.Raw] | list[msgspec.Raw]).decode


def checked(document: str) -> str:
    """Validate a ``json`` value and return it."""
    decoded(document, _CHECKER)
    return document


def normalized(document: str) -> str:
    """Validate a ``jsonb`` value and return its text form."""
    return written(tree_of(document))


def tree_of(document: str) -> Any:
    """Parse a ``jsonb`` value."""
    check_escapes(document)
    if len(document) <= _SCALE_MAX and not _EXPONENT.search(document):
        return decoded(document, _PLAIN)
    # Exponents are written out, so without a limit a short document could take gigabytes.
    budget = 1_000_000 + 8 * len(document)

    def number(token: str) -> Decimal:
        nonlocal budget
        digits, _, exponent = token.lower().partition("e")
        if not exponent and len(digits) <= _SCALE_MAX:
            return Decimal(token)
        if len(exponent.lstrip("+-0")) <= 9:
            value = Decimal(token)
            size = value.adjusted() if value else min(value.adjusted(), 0)
            if int(value.as_tuple().exponent) >= -_SCALE_MAX and size < _WHOLE_DIGITS_MAX:
                if (budget := budget - abs(size)) < 0:
                    raise DataError("54000", "the exponents of the numbers in a jsonb value are too large")
                return value
        # PostgreSQL permits zero a larger exponent.
        error = DataError if digits.strip("-0.") or exponent.startswith("-") else StoreLimitError
        raise error("22003", "value overflows numeric format")

    return decoded(document, decoder(number))


def top_level(document: str) -> Any:
    """Return an object or array with unparsed members, as buffers of UTF-8, or None for a scalar."""
    if len(document) > DEPTH_MAX:
        _check_depth(document)
    check_escapes(document)
    try:
        return _top_level(document)
    except msgspec.DecodeError, ValueError:
        checked(document)
        return None


def parts(document: str, opener: str) -> list[str]:
    """Return the elements of an array, or the keys and values of an object in turn, as they are written."""
    document = checked(document).strip(SPACE)
    if document[0] != opener:
        raise wrong_type()
    found, at, search = [], 1, re.compile(r"[^\s,:]").search
    while (token := search(document, at)) and token.end() < len(document):
        at = _CHECKER.raw_decode(document, token.start())[1]
        found.append(document[token.start() : at])
    return found


def unquoted(value: str) -> str | None:
    """Convert a valid value without surrounding space to ``text``."""
    if value[0] != '"':
        return None if value == "null" else value
    return str(_CHECKER.decode(value)) if "\\" in value else value[1:-1]


def sorted_keys(tree: dict[str, Any]) -> list[str]:
    """Return the keys of an object in the order of ``jsonb``: by their length in bytes, then bytewise."""
    return sorted(sorted(tree), key=len if "".join(tree).isascii() else lambda key: len(key.encode()))


def _number(value: Decimal) -> str:
    return f"{value or value.copy_abs():f}"


def written(tree: Any, number: Callable[[Decimal], str] = _number) -> str:
    """Return the text form of a ``jsonb`` value."""
    kind = type(tree)
    if kind is str:
        return quoted(tree)
    if kind is dict:
        return "{" + ", ".join([f"{quoted(x)}: {written(tree[x], number)}" for x in sorted_keys(tree)]) + "}"
    if kind is list:
        return "[" + ", ".join([written(each, number) for each in tree]) + "]"
    return number(tree) if kind is Decimal else _CONSTANTS[tree]


def canonical(document: str) -> str:
    """Return the one spelling of all ``jsonb`` values that equal this one."""
    return written(tree_of(document), _shortest)


def _shortest(value: Decimal) -> str:
    digits = _number(value)
    return digits.rstrip("0").rstrip(".") if "." in digits else digits
