"""Restore the values of the logical types that pyarrow returns as their storage.

A file names such a type in one of three places, at any depth of nesting: an Arrow extension, an annotation in
Parquet's schema, or the schema that Spark adds to the metadata. Each conversion raises ValueError for a value
that no column type holds.
"""

import json
from collections.abc import Callable, Sequence
from contextlib import suppress
from decimal import Decimal
from functools import partial
from typing import Any

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from crescando.client.data.arrow_strings import concat, decoded
from crescando.files import variants

Convert = Callable[[Any], Any]

_UNDERSTOOD = ("arrow.json", "arrow.uuid", "arrow.bool8", "geoarrow.", "ogc.wkb")
"""The extensions that `decoded` converts, or whose storage is the usual form of their values."""

_GREGORIAN_START, _STANDARD_TIME_START = np.datetime64("1582-10-15"), np.datetime64("1900-01-01")


class LogicalTypes:
    """The conversions for the columns of one file. `parquet` is the metadata of a Parquet file.

    Attributes
    ----------
    conversions : dict
        The function for each column that needs one.
    unknown : dict
        The name of the extension in each column whose meaning is unknown. It is read as its storage.
    int96 : set
        The columns with INT96 timestamps that may have nanoseconds.
    """

    def __init__(self, schema: Any, parquet: Any = None) -> None:
        metadata = (parquet and parquet.metadata) or {}
        self._leaves = iter(parquet.schema if parquet else ())
        self._printed = str(parquet.schema) if parquet else ""
        self._is_duckdb = bool(parquet and (parquet.created_by or "").startswith("DuckDB"))
        self._spark_version = metadata.get(b"org.apache.spark.version", b"")
        self._metadata = metadata
        self.conversions: dict[str, Convert] = {}
        self.unknown: dict[str, str] = {}
        self.int96: set[str] = set()
        spark = None
        with suppress(ValueError, KeyError):  # Absent or foreign metadata.
            spark = json.loads(metadata[b"org.apache.spark.sql.parquet.row.metadata"])
        for field in schema:
            if convert := self._conversion(field.name, field, _spark_child(spark, "fields", field.name)):
                self.conversions[field.name] = convert

    def _conversion(self, column: str, field: Any, spark: Any) -> Convert | None:
        """Return the conversion of a field, given its type in Spark. Consumes the field's Parquet leaves."""
        kind, name, parameters = _extension_of(field)
        if isinstance(spark, dict) and spark.get("type") == "udt":
            spark = spark.get("sqlType")
        if not pa.types.is_nested(kind):
            inner = self._leaf_conversion(column, kind, spark)
        else:
            parts = [
                self._conversion(column, child, _spark_child(spark, role, child.name))
                for role, child in _children(kind)
            ]
            inner = partial(_rebuilt, parts=parts) if any(parts) else None
        # pyarrow reveals the annotation of a group only in the printed schema.
        is_variant = spark == "variant" or f" {field.name} (Variant" in self._printed
        if (is_variant or name.endswith("parquet.variant")) and variants.has_variant_fields(kind):
            outer: Convert | None = variants.as_json
        else:
            outer = _extension_conversion(kind, name, parameters)
        # An opaque string is a value as its database prints it.
        is_printed = name == "arrow.opaque" and kind in (pa.string(), pa.large_string())
        if name and not (outer or is_printed or name.startswith(_UNDERSTOOD)):
            self.unknown[column] = parameters.get("type_name", name)
        steps = [each for each in (inner, outer) if each]
        return partial(_applied, steps) if steps else None

    def _leaf_conversion(self, column: str, kind: Any, spark: Any) -> Convert | None:
        if (leaf := next(self._leaves, None)) is None:
            return None
        if leaf.converted_type == "INTERVAL":
            return _parquet_intervals
        if isinstance(spark, str) and spark.startswith("interval ") and pa.types.is_integer(kind):
            return _months if spark.split()[1] in ("year", "month") else _microseconds
        if self._is_duckdb and (pa.types.is_date(kind) or pa.types.is_timestamp(kind)):
            return _finite
        # Other writers set this flag on every time of day.
        if self._is_duckdb and json.loads(leaf.logical_type.to_json()).get("isAdjustedToUTC"):
            return lambda times: concat(times.cast(pa.string()), "+00")
        is_int96 = leaf.physical_type == "INT96"
        is_instant = is_int96 or getattr(kind, "tz", None) is not None
        if self._spark_version and (is_instant or pa.types.is_date(kind)):
            # Spark writes instants as INT96, a type that Arrow reads without a zone.
            target = pa.timestamp("us", "UTC") if is_int96 else kind
            return partial(_spark_moments, target, self._first_gregorian(is_instant, is_int96))
        if is_int96:
            self.int96.add(column)
        return None

    def _first_gregorian(self, is_instant: bool, is_int96: bool) -> np.datetime64 | None:
        """Return the day before which Spark's legacy calendar differs, if the file uses that calendar."""
        flag, version = (b"legacyINT96", b"3.1") if is_int96 else (b"legacyDateTime", b"3.0")
        if b"org.apache.spark." + flag not in self._metadata and self._spark_version >= version:
            return None
        is_utc = self._metadata.get(b"org.apache.spark.timeZone") in (b"UTC", b"Etc/UTC", b"GMT")
        return _STANDARD_TIME_START if is_instant and not is_utc else _GREGORIAN_START


def _extension_of(field: Any) -> tuple[Any, str, dict[str, Any]]:
    """Return a field's storage type, and the name and parameters of its extension, registered or not."""
    kind, metadata = field.type, field.metadata or {}
    while pa.types.is_dictionary(kind) or pa.types.is_run_end_encoded(kind):
        kind = kind.value_type
    name = metadata.get(b"ARROW:extension:name", b"").decode()
    serialized = metadata.get(b"ARROW:extension:metadata", b"")
    if isinstance(kind, pa.ExtensionType):
        serialized = kind.__arrow_ext_serialize__()
    parameters: dict[str, Any] = {}
    with suppress(ValueError, TypeError):  # An extension need not use JSON.
        parameters |= json.loads(serialized)
    if isinstance(kind, pa.BaseExtensionType):
        parameters |= {x: getattr(kind, x) for x in ("type_name", "shape", "permutation") if hasattr(kind, x)}
        return kind.storage_type, kind.extension_name, parameters
    return kind, name, parameters


def _extension_conversion(kind: Any, name: str, parameters: dict[str, Any]) -> Convert | None:
    match name, parameters:
        case "pandas.period", {"freq": str(frequency)} if kind == pa.int64():
            return partial(_periods, frequency)
        case "pandas.interval", {"closed": str(closed)} if pa.types.is_struct(kind):
            return partial(_ranges, closed)
        case "arrow.opaque", {"type_name": "hugeint" | "uhugeint" as own} if kind == pa.binary(16):
            return partial(_huge_integers, own == "hugeint")
        case "arrow.fixed_shape_tensor", {"shape": [_, *inner] as shape, "permutation": order}:
            is_row_major = not order or order == list(range(len(shape)))
            return partial(_tensors, inner) if is_row_major and all(shape) else None
    return None


# Nested values


def _children(kind: Any) -> list[tuple[str, Any]]:
    """Return the fields of a nested type, each with the key that holds its type in Spark's schema."""
    if pa.types.is_map(kind):
        return [("keyType", kind.key_field), ("valueType", kind.item_field)]
    role = "fields" if pa.types.is_struct(kind) else "elementType"
    return [(role, kind.field(index)) for index in range(kind.num_fields)]


def _spark_child(spark: Any, role: str, name: str) -> Any:
    child = spark.get(role) if isinstance(spark, dict) else None
    if role != "fields":
        return child
    return next((each.get("type") for each in child or () if each.get("name") == name), None)


def _applied(steps: Sequence[Convert], array: Any) -> Any:
    array = decoded(array)
    for step in steps:
        array = step(array)
    return array


def _rebuilt(array: Any, parts: Sequence[Convert | None]) -> Any:
    """Return a struct, map or list with its children converted."""

    def converted(children: Sequence[Any]) -> list[Any]:
        return [part(child) if part else child for part, child in zip(parts, children, strict=True)]

    kind, mask = array.type, array.is_null()
    if pa.types.is_union(kind):
        return array  # No column type holds it.
    if pa.types.is_struct(kind):
        return pa.StructArray.from_arrays(converted(array.flatten()), kind.names, mask=mask)
    if pa.types.is_map(kind):
        entries = array.cast(pa.list_(pa.struct([kind.key_field, kind.item_field])))
        return pa.MapArray.from_arrays(_offsets(entries), *converted(entries.flatten().flatten()), mask=mask)
    return pa.ListArray.from_arrays(_offsets(array), *converted([array.flatten()]), mask=mask)


def _offsets(lists: Any) -> Any:
    return pa.array(np.append(0, np.cumsum(pc.list_value_length(lists).fill_null(0).to_numpy())), pa.int32())


def _tensors(inner: Sequence[int], flat: Any) -> Any:
    """Return tensors as nested lists. `inner` is their shape without the first dimension."""
    items = flat.flatten()
    for size in reversed(inner):
        items = pa.FixedSizeListArray.from_arrays(items, size)
    offsets = pc.divide(_offsets(flat), pa.scalar(int(np.prod(inner)), pa.int32()))
    return pa.ListArray.from_arrays(offsets, items, mask=flat.is_null())


def _ranges(closed: str, bounds: Any) -> Any:
    """Add to pandas' intervals which of their bounds they include."""
    children = [*bounds.flatten(), pa.repeat(closed, len(bounds))]
    return pa.StructArray.from_arrays(children, [*bounds.type.names, "closed"], mask=bounds.is_null())


# Plain values


def _periods(frequency: str, ordinals: Any) -> Any:
    """Return pandas' periods of a day as dates, and the others as pandas prints them."""
    if frequency == "D":
        return ordinals.cast(pa.int32()).view(pa.date32())
    if ordinals.null_count == len(ordinals):
        return pa.nulls(len(ordinals), pa.string())
    try:
        import pandas as pd
    except ImportError:
        raise ValueError("periods need pandas; install crescando[pandas]") from None
    encoded = ordinals.dictionary_encode()
    periods = [str(pd.Period(ordinal=each, freq=frequency)) for each in encoded.dictionary.to_pylist()]
    return pa.array(periods, pa.string()).take(encoded.indices)


def _huge_integers(is_signed: bool, stored: Any) -> Any:
    numbers = [x and Decimal(int.from_bytes(x, "little", signed=is_signed)) for x in stored.to_pylist()]
    return pa.array(numbers, pa.decimal256(39, 0))


def _parquet_intervals(stored: Any) -> Any:
    """Convert three unsigned 32-bit integers: months, days and milliseconds."""
    parts = np.frombuffer(b"".join(stored.fill_null(bytes(12)).to_pylist()), "<u4").reshape(-1, 3)
    if (parts[:, :2] >= 1 << 31).any():
        raise ValueError("the interval has more than 2,147,483,647 months or days; correct it")
    return _intervals(stored, parts[:, 0], parts[:, 1], parts[:, 2].astype(np.int64) * 1_000_000)


def _months(counts: Any) -> Any:
    return _intervals(counts, counts.fill_null(0).to_numpy(), 0, 0)


def _intervals(source: Any, months: Any, days: Any, nanoseconds: Any) -> Any:
    """Return intervals that are NULL where `source` is."""
    parts = np.empty(len(source), "i4,i4,i8")
    parts["f0"], parts["f1"], parts["f2"] = months, days, nanoseconds
    buffers = [source.is_valid().buffers()[1], pa.py_buffer(parts.view(np.uint8))]
    return pa.Array.from_buffers(pa.month_day_nano_interval(), len(source), buffers)


def _microseconds(counts: Any) -> Any:
    return counts.cast(pa.duration("us"))


def _ticks(moments: Any) -> Any:
    return moments.view(pa.int32() if moments.type.bit_width == 32 else pa.int64())


def _finite(moments: Any) -> Any:
    """Refuse DuckDB's infinities, which it stores as the largest number and its negation."""
    largest = (1 << moments.type.bit_width - 1) - 1
    if pc.any(pc.equal(pc.abs(_ticks(moments)), largest)).as_py():
        raise ValueError("dates and timestamps cannot be infinite; write NULL or a finite value")
    return moments


def _spark_moments(target: Any, first: np.datetime64 | None, moments: Any) -> Any:
    if first is not None and (moments.drop_null().to_numpy(zero_copy_only=False) < first).any():
        raise ValueError(
            f"a value before {first} is in Spark's legacy calendar; write the file with "
            "spark.sql.parquet.datetimeRebaseModeInWrite and int96RebaseModeInWrite set to CORRECTED"
        )
    return moments.cast(target)


# Nanoseconds


def truncate_nanoseconds(array: Any, warn: Callable[[], None]) -> Any:
    """Return temporal values, or lists of them, in microseconds. Calls `warn` if that changes a value."""
    kind, types = array.type, pa.types
    if types.is_list(kind) or types.is_large_list(kind) or types.is_fixed_size_list(kind):
        return _rebuilt(array, [lambda items: truncate_nanoseconds(decoded(items), warn)])
    if kind == pa.month_day_nano_interval():
        filled = array.fill_null(pa.scalar((0, 0, 0), kind))
        parts = np.frombuffer(filled.buffers()[1], "i4,i4,i8", len(filled), 16 * filled.offset)
        if (finer := np.fmod(parts["f2"], 1_000)).any():
            warn()
        return _intervals(array, parts["f0"], parts["f1"], parts["f2"] - finer)
    if getattr(kind, "unit", "") != "ns":
        return array
    ticks = _ticks(array).fill_null(0).to_numpy()
    micros, finer = np.divmod(ticks, 1_000)
    if finer.any():
        warn()
    if types.is_duration(kind):
        # Dropping digits moves a duration toward zero, but a timestamp always toward the past.
        return array.cast(pa.duration("us"), safe=False)
    target = pa.timestamp("us", kind.tz) if types.is_timestamp(kind) else pa.time64("us")
    return pa.array(micros, mask=array.is_null().to_numpy(zero_copy_only=False)).view(target)


def have_same_timestamps(coarse: Any, fine: Any) -> bool:
    """Return whether two readings of an INT96 column, in microseconds and in nanoseconds, agree."""
    kind = coarse.type
    if pa.types.is_struct(kind):
        return all(map(have_same_timestamps, coarse.flatten(), fine.flatten()))
    if pa.types.is_map(kind):
        return have_same_timestamps(coarse.values, fine.values)
    if pa.types.is_nested(kind):
        return have_same_timestamps(coarse.flatten(), fine.flatten())
    if kind == fine.type:
        return True
    # Outside the years 1677 to 2262, both sides wrap around in the same way.
    return bool(pc.multiply(_ticks(coarse), 1_000).equals(_ticks(fine)))
