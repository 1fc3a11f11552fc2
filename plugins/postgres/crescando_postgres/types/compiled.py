"""Encodes result columns of the common types as DataRow messages, in one call of a compiled kernel."""

from collections.abc import Sequence
from functools import lru_cache
from typing import NamedTuple

import numpy as np

from crescando.compute import kernels
from crescando.compute.kernels import data_rows as forms
from crescando.compute.kernels.base import I64
from crescando.compute.kernels.data_rows import Layout
from crescando.compute.statement.shape import Column
from crescando.schema import DataType
from crescando.sql.postgres import oids, zones
from crescando.sql.postgres.fields import ResultField

_LAYOUTS = {
    (DataType.BOOL, oids.BOOL): (forms.BOOLEAN, 0),
    (DataType.FLOAT32, oids.FLOAT4): (forms.FLOAT, 4),
    (DataType.FLOAT64, oids.FLOAT8): (forms.FLOAT, 8),
    (DataType.DATE, oids.DATE): (forms.DATE, 0),
    (DataType.STRING, oids.UUID): (forms.UUID, 0),
    **{(DataType.STRING, oid): (forms.STRING, 0) for oid in (oids.TEXT, oids.VARCHAR, oids.NAME, oids.JSON)},
}
"""The form and size for a column's type and its field's type."""


class _Plan(NamedTuple):
    layouts: list[Layout]
    matrix: I64
    changes: I64
    offsets: I64


def compiled_rows(
    columns: Sequence[Column], fields: Sequence[ResultField], formats: Sequence[int], zone: str
) -> bytes | None:
    """Return the messages, or None if the kernel is not in use, or declines a type or a value.

    The formats are those of a Bind message, and `zone` is a setting of `zones`.
    """
    compiled = kernels.compiled("data_rows")
    plan = compiled and _plan(tuple([each.type for each in columns]), tuple(fields), tuple(formats), zone)
    if not plan:
        return None
    shape = plan.matrix.shape[0], columns[0].values.size
    values, is_null = np.empty(shape, np.int64), np.zeros(shape, np.bool_)
    dictionaries = np.empty((shape[0], 4), np.int64)
    for n, (column, layout) in enumerate(zip(columns, plan.layouts, strict=True)):
        own = column.values
        if layout.form == forms.FLOAT and own.dtype.kind == "f" and own.itemsize == layout.size:
            values[n] = own.view(np.int64 if layout.size == 8 else np.int32)
        elif layout.form != forms.FLOAT and own.dtype.kind in "bi":
            values[n] = own
        else:
            return None
        if column.valid is not None:
            is_null[n] = ~column.valid
        if layout.form >= forms.STRING:
            strings = column.strings
            heap, offsets = strings.heap.__array_interface__, strings.offsets.__array_interface__
            if heap["strides"] or offsets["strides"]:
                return None
            dictionaries[n] = (
                heap["data"][0],
                offsets["data"][0],
                strings.offsets.itemsize,
                strings.offsets.size,
            )
    encoded = compiled.messages(plan.matrix, values, is_null, dictionaries, plan.changes, plan.offsets)
    return encoded.tobytes() or None


@lru_cache(maxsize=1_024)
def _plan(
    kinds: tuple[DataType, ...], fields: tuple[ResultField, ...], formats: tuple[int, ...], zone: str
) -> _Plan | None:
    are_binary = list(map(bool, formats)) if len(formats) > 1 else [any(formats)] * len(fields)
    layouts = list(filter(None, map(_layout, kinds, fields, are_binary)))
    if not 0 < len(layouts) == len(kinds) == len(fields):
        return None
    needs_zone = any(each.form == forms.INSTANT and not each.is_binary for each in layouts)
    changes, offsets = _changes(zone if needs_zone else "")
    return _Plan(layouts, np.array(layouts, np.int64), changes, offsets)


def _layout(kind: DataType, field: ResultField, is_binary: bool) -> Layout | None:
    oid = oids.built_in(field.oid)
    if oid in (oids.INT2, oids.INT4, oids.INT8) and kind.is_integer:
        return Layout(forms.INTEGER, is_binary, oids.TYPES[oid].size)
    if oid in (oids.TIMESTAMP, oids.TIMESTAMPTZ) and kind.is_timestamp:
        return Layout(forms.TIMESTAMP if oid == oids.TIMESTAMP else forms.INSTANT, is_binary)
    if oid == oids.BPCHAR and kind is DataType.STRING:
        return Layout(forms.STRING, is_binary, max(field.typmod - oids.HEADER, 0))
    if oid == oids.NUMERIC:
        scale = oids.numeric_digits(field.typmod)[1] if field.typmod >= oids.HEADER else -1
        if scale > forms.SCALE_MAX:
            return None
        if kind.is_wide_decimal:
            return Layout(forms.WIDE_DECIMAL, is_binary, 0, scale)
        if kind.is_decimal or kind.is_integer:
            return Layout(forms.DECIMAL, is_binary, kind.scale, scale)
    if (kind, oid) not in _LAYOUTS:
        return None
    form, size = _LAYOUTS[kind, oid]
    return Layout(form, is_binary, size)


@lru_cache(maxsize=64)
def _changes(setting: str) -> tuple[I64, I64]:
    """Return the instants at which a zone changes, and its offsets. Only a fixed zone has a single offset."""
    zone = zones.of_setting(setting)
    if zone.is_fixed:
        return np.empty(0, np.int64), np.array([zone.first.offset], np.int64)
    found = zone.changes(forms.ZONE_START, forms.ZONE_STOP)
    offsets = [each.offset for each in (*found.periods, found.periods[-1])]
    return np.array([*found.instants, np.iinfo(np.int64).max], np.int64), np.array(offsets, np.int64)
