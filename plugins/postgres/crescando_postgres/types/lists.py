"""Encode lists of values without a Python call for each. The results equal those of `encoding`."""

import datetime as dt
from collections.abc import Iterable, Sequence
from decimal import Decimal
from itertools import repeat
from operator import attrgetter
from types import NoneType
from typing import Any

from crescando.compute.functions.json_normalizing import are_normalized
from crescando.sql.postgres import oids
from crescando.sql.postgres.fields import ResultField
from crescando_postgres.types.encoding import JSONB_TESTED_LENGTH_MIN, encoder


def encode_list(values: Sequence[Any], field: ResultField, is_binary: bool, zone: str) -> list[Any]:
    """Return the bytes of each value, and None for NULL."""
    kinds = set(map(type, values))
    if NoneType in kinds:
        present = iter(encode_list([each for each in values if each is not None], field, is_binary, zone))
        return [None if each is None else next(present) for each in values]
    strings: Iterable[str] | None = None
    if kinds == {str} and field.oid == oids.JSONB and sum(map(len, values)) >= JSONB_TESTED_LENGTH_MIN:
        return _documents(values, is_binary)
    if kinds == {str}:
        strings = _padded(values, field)
    elif len(kinds) == 1 and not is_binary:
        strings = _formatted(values, field, zone)
    if strings is None:
        return list(map(encoder(field.oid, field.typmod, is_binary, zone), values))
    return list(map(str.encode, strings))


def _documents(values: Sequence[str], is_binary: bool) -> list[bytes]:
    version, encode = b"\1" if is_binary else b"", encoder(oids.JSONB, -1, is_binary)
    pairs = zip(values, are_normalized(values).tolist(), strict=True)
    return [version + each.encode() if is_normalized else encode(each) for each, is_normalized in pairs]


def _padded(values: Sequence[str], field: ResultField) -> Iterable[str] | None:
    if field.oid == oids.BPCHAR:
        return map(str.ljust, values, repeat(field.typmod - oids.HEADER))
    return values if field.oid in (oids.TEXT, oids.VARCHAR) else None


def _formatted(values: Sequence[Any], field: ResultField, zone: str) -> Iterable[str] | None:
    """Return the text form of values of one class, or None if they may need a conversion."""
    kind, oid = type(values[0]), field.oid
    if kind is int and oid in oids.INTEGER_RANGES:
        low, high = oids.INTEGER_RANGES[oid]
        return map(str, values) if low <= min(values) and max(values) <= high else None
    if kind is Decimal and oid == oids.NUMERIC:
        if field.typmod < oids.HEADER:
            return map(format, values, repeat("f"))
        unit = Decimal((0, (1,), -oids.numeric_digits(field.typmod)[1]))
        return map(format, values, repeat("zf")) if all(map(unit.same_quantum, values)) else None
    if kind is dt.date and oid == oids.DATE:
        return map(dt.date.isoformat, values)
    if kind is dt.datetime and (oid == oids.TIMESTAMP or (oid == oids.TIMESTAMPTZ and not zone)):
        return _timestamps(values, "" if oid == oids.TIMESTAMP else "+00")
    return None


def _timestamps(values: Sequence[dt.datetime], suffix: str) -> Iterable[str] | None:
    if not {None, dt.UTC}.issuperset(map(attrgetter("tzinfo"), values)):
        return None
    # The first 26 characters omit the offset. The keys of groups often repeat.
    strings = {x: x.isoformat(" ", "microseconds")[:26].rstrip("0").rstrip(".") + suffix for x in set(values)}
    return map(strings.__getitem__, values)
