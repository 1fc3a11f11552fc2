"""PostgreSQL's input functions, which read literals, parameters and COPY data from strings."""

import re
from collections.abc import Callable
from functools import partial
from typing import Any

from crescando.catalog.datatypes.array_literals import ELEMENTS_MAX, mapped, split_array
from crescando.catalog.datatypes.elements import BOOLEANS as BOOLEANS
from crescando.catalog.datatypes.floats import parse_float
from crescando.catalog.datatypes.temporal.interval_strings import read_interval
from crescando.compute.expressions.python_values import python_value
from crescando.compute.expressions.strings import format_value
from crescando.errors import PostgresError
from crescando.sql.postgres import oids
from crescando.sql.postgres.inputs import datetimes, numbers, strings
from crescando.sql.postgres.inputs.invalid import SPACE, bad_syntax, quoted
from crescando.sql.postgres.oids import DESCRIBED

_INTEGER = re.compile(r"\s*+([+-]?)(?=\d)0*+(\d*+)\s*+", re.ASCII)
_PLAIN_INTEGERS = re.compile(r"\{-?+\d{1,19}+(?:,-?+\d{1,19}+)*+\}", re.ASCII)
_SIGNED = (oids.INT2, oids.INT4, oids.INT8)
TEMPORAL = (oids.DATE, oids.TIMESTAMP, oids.TIMESTAMPTZ)
PLAIN = (0, oids.UNKNOWN, oids.TEXT, oids.VARCHAR, oids.NAME)
VECTORS = {oids.INT2VECTOR: oids.INT2, oids.OIDVECTOR: oids.OID}


def parser(oid: int) -> Callable[[str], Any]:
    """Return the function that parses the text form of a type."""
    return _PARSERS.get(oids.built_in(oid)) or partial(refuse_type, oid)


def refuse_type(oid: int, _: object) -> None:
    """Stand in for the input function of an unsupported type."""
    raise PostgresError("0A000", f"values of type {oids.type_name(oid)} are not supported")


def _parse_bool(string: str) -> bool:
    value = BOOLEANS.get(string.strip(SPACE).lower())
    if value is None:
        raise bad_syntax(oids.BOOL, string)
    return value


def _integer_parser(oid: int) -> Callable[[str], int | str]:
    low, high = oids.INTEGER_RANGES[oid]

    def parse(string: str) -> int | str:
        if len(string) < 20 and string.isascii() and string.isdigit():
            value = int(string)
        elif found := _INTEGER.fullmatch(string):
            value = int(f"{found[1]}0{found[2][:20]}")
            if low == 0 and -(1 << 31) <= value < 0:
                value += 1 << 32
        elif oid in oids.ALIASES:
            return string
        else:
            raise numbers.unreadable_number(oid, string)
        if low <= value <= high:
            return value
        raise PostgresError("22003", f"value {quoted(string)} is out of range for type {oids.type_name(oid)}")

    return parse


def _parse_array(element: int, string: str) -> list[Any]:
    if element in _SIGNED and _PLAIN_INTEGERS.fullmatch(string) and string.count(",") < ELEMENTS_MAX:
        low, high = oids.INTEGER_RANGES[element]
        integers = list(map(int, string[1:-1].split(",")))
        if low <= min(integers) and max(integers) <= high:
            return integers
    return mapped(parser(element), split_array(string))


def _parse_vector(element: int, string: str) -> list[Any]:
    return list(map(parser(element), string.split(maxsplit=ELEMENTS_MAX)))


def _parse_described(oid: int, string: str) -> Any:
    """Read a type by its descriptor. A dictionary-encoded value stays a string, which loses nothing."""
    kind = DESCRIBED[oid]
    assert kind.descriptor.parse is not None
    try:
        stored = kind.descriptor.parse(string.strip(SPACE))
    except PostgresError:
        raise
    except ValueError:
        raise bad_syntax(oid, string) from None
    return python_value(kind, stored) if not kind.is_textual else format_value(stored, kind)


def _parse_interval(string: str) -> Any:
    read_interval(string.strip(SPACE))  # The descriptor accepts more, as stored casts always have.
    return _parse_described(oids.INTERVAL, string)


_PARSERS: dict[int, Callable[[str], Any]] = {
    **{oid: partial(_parse_described, oid) for oid in DESCRIBED},
    **dict.fromkeys(PLAIN, str),
    **{oid: _integer_parser(oid) for oid in oids.INTEGER_RANGES},
    **{oid: partial(parse_float, is_real=oid == oids.FLOAT4) for oid in (oids.FLOAT4, oids.FLOAT8)},
    **{oid: partial(datetimes.parse_datetime, oid=oid) for oid in (*TEMPORAL, oids.TIME)},
    **{oid: partial(strings.parse_json, oid=oid) for oid in (oids.JSON, oids.JSONB)},
    **{oid: partial(_parse_array, element) for oid, element in oids.ELEMENTS.items()},
    **{oid: partial(_parse_vector, element) for oid, element in VECTORS.items()},
    oids.BOOL: _parse_bool,
    oids.INTERVAL: _parse_interval,
    oids.NUMERIC: numbers.parse_numeric,
    oids.BYTEA: strings.parse_bytea,
    # Trailing spaces are not significant, so they are not stored; the output is padded instead.
    oids.BPCHAR: lambda string: string.rstrip(" "),
    oids.CHAR: lambda string: string[:1],
    oids.UUID: lambda string: strings.uuid_text(strings.parse_uuid(string)),
}
