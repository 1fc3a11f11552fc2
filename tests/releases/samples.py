"""Stored values of every type, as arguments of operators."""

import inspect
import math
from contextlib import suppress
from functools import cache

from crescando.compute.functions import FUNCTIONS
from crescando.engine.validate import fits
from crescando.schema import DataType

_WORDS = [
    "",
    "a",
    "b",
    "ab",
    "Hello World",
    " a,b,,c ",
    "Zürich ß",
    "日本語",
    "it's",
    "a%",
    "_b",
    "\\",
    "x" * 40,
]
_NUMBERS = ["0", "1", "-1", "2", "0.5", "-2.50", "1.05", "12", "1234.567", "99999.99"]
_MOMENTS = ["1970-01-01 00:00:00", "2024-02-29 23:59:59.5", "2021-03-28 02:30:00", "0001-01-01 12:00:00"]
_SPANS = ["0", "1 day", "1 mon 2 days 03:04:05.678", "-90 minutes", "35 days 25 hours", "2 years"]
_DOCUMENTS = ['{"a": 1, "b": [2, null]}', '{"a": {"b": "c"}}', '[1, "a", {"a": null}]', '"a"', "1.50", "true"]
_PATTERNS = [
    "YYYY-MM-DD",
    "HH24:MI:SS",
    "Dy Mon IW",
    "999D99",
    "FM0000.0",
    "a",
    "(a)|b",
    "[a-z]+",
    "%b%",
    "_",
]
_UNITS = ["year", "month", "week", "day", "hour", "second", "epoch"]
_UUIDS = ["a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11", "018f3c5e-7b2a-7c3d-8e4f-5a6b7c8d9e0f"]
_ENUM = '[1,"mood",["a","b","ab"]]'

_BY_PARAMETER = {
    "document documents second value": _DOCUMENTS,
    "pattern layout written s": [*_PATTERNS, "t", "1.5"],
    "zone": ["UTC", "Europe/Zurich", "America/New_York", "+05:30"],
    "unit word": _UNITS,
    "flags options": ["", "i", "g"],
    "name encoding": ["hex", "base64", "escape", "UTF8", "LATIN1", "builtin:C", "bytes:utf8:C"],
    "collation": ["builtin:C"],
    "order": ["DMY", "MDY", "YMD"],
    "argument": [_ENUM],
    "record records row": ["(1,a)", '(,"b c")'],
    "kinds": ["ns", "ss"],
    "kind": ["string", "number", "boolean", "object", "array", "value", "json", "text"],
    "escape": ["\\", "#"],
    "template": ["%s and %L", "%I"],
    "random": _UUIDS,
    "first last": ["a", "b", "ab", *_DOCUMENTS[:3]],
    "expression": ["$0", "$0 neg/1", "$0 is_null/1", "$0 $0 =/2"],
    "formats": ["{}", '{"point": ",", "separator": "."}'],
    "key step": ["a", "b", "0"],
}
_STRINGS = {name: values for names, values in _BY_PARAMETER.items() for name in names.split()}
_ANY_STRING = [
    *_WORDS * 2,
    *_NUMBERS[:6],
    *_MOMENTS[:2],
    *_SPANS[1:3],
    *_DOCUMENTS[:3],
    *_PATTERNS[:4],
    *_UUIDS,
    *("2024-02-29", "12:30:00", "{}", "0101", "t", "UTC"),
]
_LITERALS = {
    "date": [each[:10] for each in _MOMENTS],
    "timestamp": _MOMENTS,
    "timestamp_ntz": _MOMENTS,
    "time": ["00:00:00", "12:34:56.789", "23:59:59"],
    "interval": _SPANS,
    "inet": ["192.0.2.1", "192.0.2.77/24", "2001:db8::1/64"],
    "cidr": ["192.0.2.0/24", "192.0.0.0/16", "2001:db8::/32"],
    "vardecimal": [*_NUMBERS, "NaN", "123456789012345678901234567890.123"],
}


@cache
def _values(kind):
    if kind is DataType.BOOL:
        return [False, True]
    if kind is DataType.STRING:
        return _ANY_STRING
    if kind is DataType.BYTES:
        return [b"\0\xff", *(each.encode() for each in _WORDS)]
    if kind.is_float:
        return [0.0, -0.0, 0.5, -1.0, 1.0, 2.5, 45.0, -1000.125, 2.0**100, math.inf, math.nan]
    if kind.is_exact:
        numbers = [0, 1, 1, 1, 2, 2, 3, -1, -7, 12, 28, 100, 2024, -(2**31), 2**63 - 1]
        return [each for each in numbers if fits(kind, each)]
    return [kind.descriptor.parse(each) for each in _LITERALS[kind.value]]


def draw(rng, kind, parameter=""):
    """Return a stored value. The name of a function's parameter selects strings that suit it."""
    descriptor = kind.descriptor
    if descriptor.element is not None:
        items = [draw(rng, descriptor.element, parameter) for _ in range(rng.randrange(4))]
        unpack = descriptor.element.descriptor.unpack or (lambda item: item)
        return descriptor.pack([None if rng.random() < 0.1 else unpack(each) for each in items])
    if kind is DataType.STRING and parameter in _STRINGS and rng.random() < 0.8:
        return rng.choice(_STRINGS[parameter])
    return rng.choice(_values(kind))


def parameter_names(op, n):
    """Return the names of the first `n` parameters of an operator, or empty strings."""
    if op.removeprefix("collated_") in ("array_map", "array_any", "array_all"):
        return ["", "expression", *[""] * n][:n]
    names = []
    if function := FUNCTIONS.get(op.removeprefix("localized_")):
        with suppress(ValueError):  # A built-in function has no signature.
            names = list(inspect.signature(function.scalar).parameters)[function.is_generic :]
    return [*names, *[""] * n][:n]
