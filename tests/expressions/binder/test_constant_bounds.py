"""Constant expressions, and comparisons of truncated times, reach storage as bounds of a column."""

import datetime as dt

import pytest

from crescando.compute.statement.shape import ColumnRef, Parameter
from crescando.expressions.binder.arguments import read_template
from crescando.expressions.binder.template import Prepared
from crescando.schema import ColumnDef, DataType, TableSchema

COLUMNS = {"id": DataType.INT64, "at": DataType.TIMESTAMP, "day": DataType.DATE, "tag": DataType.STRING}
COLUMNS["n"] = DataType.INT16
SCHEMA = TableSchema("t", tuple(ColumnDef(x, kind, False) for x, kind in COLUMNS.items()), "id").with_ids(1)
DAY = 86_400_000_000
FIRST, THIRD = dt.date(1970, 1, 1), dt.date(1970, 1, 3)


@pytest.mark.parametrize(
    ("where", "earlier", "value", "bounds"),
    [
        ("CAST(at AS DATE) > ?", FIRST, THIRD, {">=": 3 * DAY}),
        ("? >= CAST(at AS DATE)", FIRST, THIRD, {"<": 3 * DAY}),
        ("date_trunc('day', at) = ?", FIRST, THIRD, {">=": 2 * DAY, "<": 3 * DAY}),
        ("date_trunc('month', day) >= ?", FIRST, THIRD, {">=": 31}),
        ("at >= CAST(? AS DATE)", FIRST, THIRD, {">=": 2 * DAY}),
        ("extract(year FROM day) = ?", 99_999, 1971, {">=": 365, "<": 730}),
        ("id > ? * 2 - 1", 0, 5, {">": 9}),
        ("CAST(n AS int64) = ?", 1, 2**40, {"=": 2**40}),
        ("? < CAST(CAST(n AS int32) AS int64)", 1, 5, {">": 5}),
        ("tag LIKE upper(?) || '%'", "a", "b", {"like": "B%"}),
    ],
)
def test_storage_compares_the_column_with_parameters(where, earlier, value, bounds):
    prepared = Prepared(read_template("id", where), SCHEMA)
    prepared.request((earlier,))
    request = prepared.request((value,))
    tests = request.shape.where.args if request.shape.where.op == "and" else [request.shape.where]
    assert {tuple(map(type, each.args)) for each in tests} == {(ColumnRef, Parameter)}
    assert {each.op: request.parameters[each.args[1].index] for each in tests} == bounds


@pytest.mark.parametrize(
    ("tested", "is_column"),
    [("CAST(n AS int64)", True), ("CAST(id AS int16)", False), ("CAST(n AS float64)", False)],
)
def test_a_list_is_compared_with_a_column_only_through_a_widening_cast(tested, is_column):
    request = Prepared(read_template("id", f"{tested} IN (1, 2)"), SCHEMA).request(())
    assert isinstance(request.shape.where.args[0], ColumnRef) == is_column
