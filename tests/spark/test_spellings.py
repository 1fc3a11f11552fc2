"""Spark stores the same values and keys as the other ways in."""

from decimal import Decimal

import pyarrow as pa
import pytest
from pyspark.sql.types import StringType, StructField, StructType

from crescando.errors import TypeMismatchError
from crescando.schema import DataType
from crescando.spark import load, lookup
from crescando.spark.arrow import arrow_rows
from crescando.spark.types import is_checked_by_value, spark_type
from tests.catalog.datatypes.spellings import SETUP, VALUES
from tests.spark.tables import fresh


@pytest.fixture(scope="module", autouse=True)
def user_types(store):
    for statement in SETUP:
        store.sql(statement)


def spelled_table(spark, store, cases, is_key):
    """Create a table with a column per case; return it and a frame with a row per spelling."""
    name, names = fresh("spelled"), [f"c{n}" for n in range(len(cases))]
    columns = ", ".join(f"{column} {case.type}" for column, case in zip(names, cases, strict=True))
    key = f", PRIMARY KEY ({', '.join(names)})" if is_key else ""
    store.sql(f"CREATE TABLE {name} ({columns}, found boolean DEFAULT true{key})")
    table, fields, spellings = store.table(name), [], []
    for column, case in zip(table.schema.columns, cases, strict=False):
        takes_strings = column.type is DataType.STRING or is_checked_by_value(DataType.STRING, column.type)
        fields.append(StructField(column.name, StringType() if takes_strings else spark_type(column.type)))
        spellings.append(case.strings if takes_strings else [case.value])
    rows = [[each[n % len(each)] for each in spellings] for n in range(max(map(len, spellings)))]
    return table, spark.createDataFrame(rows, StructType(fields)).coalesce(1)


def test_stored_values_are_equal(spark, at, store):
    table, frame = spelled_table(spark, store, VALUES, is_key=False)
    load(frame, table.name, **at)
    assert table.select().rows() == [(*(case.value for case in VALUES), True)] * frame.count()


def test_keys_are_equal(spark, at, store):
    cases = [x for x in VALUES if x.type in ("uuid", "char(4)", "jsonb", "inet", "uuid[]", "numeric")]
    table, frame = spelled_table(spark, store, cases, is_key=True)
    table.insert([(*(case.value for case in cases), True)]).result()
    assert {row.found for row in lookup(frame, table.name, frame.columns, **at).collect()} == {True}
    load(frame.offset(1).limit(1), table.name, write="upsert", **at)
    assert table.count() == 1


def test_nested_values_are_documents_and_numerics_are_decimals(spark, at, store):
    name = fresh("nested")
    store.sql(f"CREATE TABLE {name} (s jsonb, m jsonb, a json, p numeric)")
    nested = (
        "named_struct('zz', array(1.50), 'a', 'é') AS s, map('k', map(1, true)) AS m, array(array(1)) AS a"
    )
    load(spark.sql(f"SELECT {nested}, 7000000000.25::decimal(38,18) AS p"), name, **at)
    found = store.sql(f"SELECT s, m, a FROM {name}").rows()
    assert found == [('{"a": "é", "zz": [1.50]}', '{"k": {"1": true}}', "[[1]]")]
    reader = spark.read.format("crescando").schema("p decimal(20,2)")
    assert reader.load(**at, table=name).collect() == [(Decimal("7000000000.25"),)]


@pytest.mark.parametrize("value", ["0.125", "1000", "NaN", "1e50", "1e-50"])
def test_a_numeric_that_does_not_fit_its_declared_decimal_is_an_error(store, value):
    columns = store.sql(f"SELECT '{value}'::numeric UNION ALL SELECT 1")._columns
    with pytest.raises(TypeMismatchError, match=r"'p'.*does not fit"):
        arrow_rows(columns, [pa.field("p", pa.decimal128(5, 2))])
