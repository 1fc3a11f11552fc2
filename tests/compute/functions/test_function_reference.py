"""The SQL and Python spellings in ``docs/reference/functions.md`` agree on both engines."""

import re
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from pathlib import Path

import pytest

import crescando
from crescando import agg, col, functions
from crescando.compute.functions import registry
from crescando.schema import DataType
from crescando.spec import ClusterSpec
from docs.tables import reference_table
from tests.scale import quick_cases

REFERENCE = (Path(__file__).parents[3] / "docs" / "reference" / "functions.md").read_text(encoding="utf-8")
SPELLINGS = [
    (sql.replace("\\", ""), python)
    for cell, python in re.findall(r"^\| (`.*?`) \| `([^`]*)` \| .* \| .* \|$", REFERENCE, re.MULTILINE)
    for sql in re.findall("`(.*?)`", cell)
]
GENERATED = "\n".join(map(reference_table, re.findall(r"^```\{functions\} (\w+)$", REFERENCE, re.MULTILINE)))
SPELLINGS += [
    (f"{each}({parameters})", f"f.{name}({parameters})")
    for name, parameters, aliases in re.findall(r"^\| `(\w+)\((.*?)\)` .*\|(.*)\|$", GENERATED, re.MULTILINE)
    for each in (name, *re.findall(r"\w+", aliases))
]
ROW = {
    "s": "aBca ",
    "t": "a",
    "u": "xy",
    "i": 3,
    "n": 2,
    "x": Decimal("2.675"),
    "y": 3,
    "p": True,
    "d": date(2024, 3, 1),
    "d2": date(2024, 2, 1),
    "v": datetime(2023, 12, 31, 23),
    "ts": datetime(2024, 3, 1, tzinfo=UTC),
    "ts2": datetime(2024, 2, 1, tzinfo=UTC),
}
NAMES = {"f": functions, "timedelta": timedelta, **{name: col(name) for name in ROW}}


@pytest.fixture(scope="module", params=["scan", "kv"])
def table(request):
    with crescando.open(spec=ClusterSpec(engine=request.param)) as store:
        made = store.create_table("t", like=[ROW], primary_key="v")
        made.insert(ROW).result()
        yield made


@quick_cases("scan")
def test_spellings_agree(table):
    assert {sql.partition("(")[0] for sql, _ in SPELLINGS} > {
        x for x, y in registry.NAMES.items() if y.parameters
    }
    for spellings in SPELLINGS:
        for optional in ("", r"\1"):
            sql, python = (re.sub(r"\[(.*?)\]", optional, each) for each in spellings)
            if sql.startswith(("acos(", "acosd", "asin(", "asind", "atanh")):  # Defined from -1 to 1.
                sql, python = sql.replace("(x)", "(x - 2)"), python.replace("(x)", "(x - 2)")
            ((first, second),) = table.select([f"{sql} AS a", eval(python, NAMES).alias("b")]).rows()
            assert first is not None, sql
            assert first == second, sql


def test_timestamp_without_zone_as_key(table):
    key = ROW["v"]
    assert table.schema.column("v").type is DataType.TIMESTAMP_NTZ
    assert table.select(["v"], col("v") == key).rows() == [(key,)]
    assert table.count(col("v") > key) == 0
    assert table.aggregate(group_by="v", last=agg.max("v")).rows() == [(key, key)]
