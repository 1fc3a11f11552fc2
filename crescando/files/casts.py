"""Convert Parquet and Arrow values for `columnar`. Floats round; other numbers must fit exactly."""

from typing import Any

import pyarrow as pa
import pyarrow.compute as pc

from crescando.client.data.arrow_strings import as_strings, is_parsed, is_uuid, spell
from crescando.files import dates, numbers
from crescando.files.base import as_numpy, matches
from crescando.files.jsonlines import array_literals
from crescando.schema import DataType

_NUMBER = r"[-+]?(?:(?:\d+\.?\d*|\.\d+)(?:[eE][-+]?\d{1,4})?|(?i:nan|inf|infinity))"


def is_formatted(stored: Any) -> bool:
    """Return whether an Arrow type is formatted for a string column even without ``--type``."""
    types = pa.types
    tests = is_wide, is_uuid, types.is_time, types.is_duration, types.is_interval, types.is_nested
    return any(test(stored) for test in tests)


def is_wide(stored: Any) -> bool:
    """Return whether a numeric type has values beyond int64 or 18 decimal digits."""
    return bool(stored == pa.uint64() or (pa.types.is_decimal(stored) and stored.precision > 18))


def cast(array: Any, kind: DataType, timezone: str | None) -> Any:
    """Convert an array.

    Raises ValueError if a value does not fit, and ``ArrowNotImplementedError`` if the types are unrelated.
    """
    stored, target, types = array.type, kind.descriptor.arrow(pa), pa.types
    if array.null_count == len(array):
        return pa.nulls(len(array), target)
    if kind is DataType.STRING:
        tests = types.is_decimal, is_uuid, types.is_nested, types.is_duration, types.is_interval
        return spell(array) if any(test(stored) for test in tests) else as_strings(array)
    if kind.descriptor.element and stored == pa.string():
        return array_literals(array)
    if kind.descriptor.element is DataType.TIMESTAMP and types.is_nested(stored) and timezone:
        return array_literals(spell(array))  # `DeclaredStrings` applies the zone.
    if is_parsed(kind):
        return array  # Staging converts it, and rounds nothing.
    is_temporal = types.is_timestamp(stored) or types.is_date(stored)
    if kind is DataType.DATE or kind.is_timestamp:
        if is_temporal:
            return _cast_temporal(array, target, timezone)
        if stored != pa.string():
            raise pa.ArrowNotImplementedError  # A number has neither a unit nor an epoch.
    elif is_temporal:
        raise pa.ArrowNotImplementedError
    is_number = types.is_integer(stored) or types.is_floating(stored) or types.is_decimal(stored)
    if kind.is_number and stored == pa.string() and not matches(array.drop_null(), _NUMBER).all():
        raise ValueError
    if kind.is_exact and (is_number or stored == pa.string()) and not types.is_integer(stored):
        # Arrow rounds floats to a decimal's scale; their shortest string is the intended value.
        is_lossless = types.is_floating(stored) and kind.is_integer
        return array.cast(target) if is_lossless else _exact(array.cast(pa.string()), kind)
    if kind.is_decimal and types.is_integer(stored):
        return _exact(array.cast(pa.string()), kind)
    converted = array.cast(target)
    if kind.is_float and (types.is_floating(stored) or stored == pa.string()):
        overflowed = array.filter(pc.is_inf(converted)).cast(pa.string())
        if not matches(overflowed, r"\D*").all():
            raise ValueError
    if kind is DataType.BOOL and is_number and not matches(array.drop_null().cast(pa.string()), "0|1").all():
        raise ValueError
    return converted


def _exact(strings: Any, kind: DataType) -> Any:
    converted = numbers.convert(strings.fill_null("0"), kind)
    return pc.if_else(strings.is_valid(), converted, pa.scalar(None, converted.type))


def _cast_temporal(array: Any, target: Any, timezone: str | None) -> Any:
    """Convert dates and timestamps. `timezone` applies to values without one; instants keep UTC."""
    is_zoned = getattr(array.type, "tz", None) is not None
    local = array.cast(pa.timestamp("us"))
    if pa.types.is_date(target):
        days = local.cast(target)
        if pc.any(pc.not_equal(days.cast(local.type), local)).as_py():
            raise ValueError
        return days
    if target.tz and not is_zoned:
        micros = dates.localize(as_numpy(local.cast(pa.int64()).fill_null(0)), timezone)
        return pa.array(micros, target, mask=as_numpy(local.is_null()))
    return local.cast(target)
