"""The names of types in the declaration of a function."""

import datetime
from decimal import Decimal

import numpy as np
import pyarrow as pa
import pytest

import crescando
from crescando.client.data.declared_types import declared_type
from crescando.errors import PluginError

NAMES = {
    "int8": ["int8", "TINYINT", np.int8, pa.int8()],
    "int64": ["BIGINT", int, np.dtype("int64"), pa.int64()],
    "float64": ["double precision", float, np.float64, pa.float64()],
    "bool": ["BOOLEAN", bool, pa.bool_()],
    "string": ["VARCHAR(20)", "text", "utf8", "str", str, pa.string(), pa.large_string()],
    "bytes": ["BLOB", bytes, pa.binary()],
    "date": [datetime.date, "date32", pa.date32()],
    "timestamp": ["timestamptz", datetime.datetime, pa.timestamp("us", "UTC")],
    "timestamp_ntz": ["timestamp without time zone", pa.timestamp("us")],
    "interval": [datetime.timedelta, pa.duration("us")],
    "decimal(12,2)": ["NUMERIC(12, 2)", pa.decimal128(12, 2)],
    "vardecimal": ["NUMERIC", Decimal],
    "int64[]": ["BIGINT[]", list[int], pa.list_(pa.int64())],
}


@pytest.mark.parametrize("name", NAMES)
def test_all_names_of_a_type(name):
    assert {declared_type(each).value for each in NAMES[name]} == {name}


@pytest.mark.parametrize("given", ["", "bigint x", "'", None, 7, list, list[list[int]], pa.null(), complex])
def test_anything_else_is_refused(given):
    with pytest.raises(PluginError, match="is not a type"):
        crescando.ScalarFunction("doubled", abs, [given], int)
