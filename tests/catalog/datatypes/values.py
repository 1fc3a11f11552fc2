"""Values of every registered type, and a table with a column of each."""

from datetime import time, timedelta
from decimal import Decimal

from crescando import ColumnDef, DataType, Interval, TableSchema
from crescando.catalog.datatypes import TYPES

_DECIMALS = ("decimal(9,2)", "decimal(19,4)", "decimal(38,0)", "decimal(38,38)")
KINDS = [kind for kind in TYPES if not kind.precision or kind.value in _DECIMALS]
NAMES = {kind: "c_" + kind.name.lower() for kind in KINDS}

_EDGES = {
    "int64": [-(2**63), 2**63 - 1],
    "float64": [0.1, float("-inf")],
    "string": ['a,"b"\\ {é}]', "NULL"],
    "bytes": [b"\0\1\xff", b""],
    "decimal(19,4)": [Decimal("-999999999999999.9999"), Decimal("0.0000")],
    "decimal(38,0)": [Decimal("9" * 38)],
    "vardecimal": [Decimal("-1234567890123456789012.34"), Decimal("0.00")],
    "time": [time.min, time.max],
    "interval": [timedelta(microseconds=-1), timedelta(days=-400, hours=5)],
    "inet": ["::1", "192.0.2.7"],
}

BEYOND_ARROW = {
    "interval": Interval.of(months=14, days=-3, microseconds=1),
    "interval[]": [Interval.of(months=1)],
    "time": "24:00:00",
    "int32[]": "[0:1]={7,8}",
}
BEYOND_DECIMAL = {"vardecimal": Decimal("NaN"), "vardecimal[]": [Decimal("1e60"), Decimal("1.0")]}


def values_of(kind: DataType) -> list:
    """Return three values and NULL."""
    own = kind.descriptor
    if own.element:
        return [own.sample, values_of(own.element), [], None]
    return [*[own.sample, *_EDGES.get(own.name, ()), own.sample, own.sample][:3], None]


def schema_of(name: str, kinds=KINDS) -> TableSchema:
    columns = (ColumnDef("id", DataType.INT64, False), *(ColumnDef(NAMES[x], x) for x in kinds))
    return TableSchema(name, columns, "id", ("id",))


def fill(store, name: str, *, is_extreme: bool = False):
    """Create a table of all types. `is_extreme` adds a row that Arrow cannot hold."""
    table = store.create_table(schema_of(name))
    table.insert({"id": range(4)} | {NAMES[kind]: values_of(kind) for kind in KINDS}).result()
    if is_extreme:
        extremes = BEYOND_ARROW | BEYOND_DECIMAL
        table.insert({"id": 4} | {NAMES[DataType(x)]: value for x, value in extremes.items()}).result()
    return table


def stored(table) -> dict:
    """Return the stored values, which distinguish 1.0 from 1.00, and one month from 30 days."""
    answer = table.select(order_by="id")
    return {name: column.to_list() for name, column in zip(answer.names, answer._columns, strict=True)}
