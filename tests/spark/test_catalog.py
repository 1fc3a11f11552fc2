"""A declared table's options reach its own scans, and no other table or scan."""

import pytest
from pyspark.errors import PySparkException
from pyspark.sql.types import LongType, StructField, StructType

from crescando.errors import SpecError
from crescando.spark import catalog, configure
from pyspark_crescando import DefaultSource
from tests.scale import full_only, scaled
from tests.spark.conftest import needs_spark
from tests.spark.declared import clause, ids
from tests.spark.tables import fresh, keyed

pytestmark = full_only

needs_4_3 = needs_spark(4, 3)


@pytest.fixture
def declared(spark, at, store):
    table = store.create_table(keyed(fresh("declared")))
    table.insert([{"id": number} for number in (1, 2, 3)]).result()
    spark.sql(f"CREATE TABLE {table.name} USING crescando OPTIONS ({clause({**at, 'table': table.name})})")
    yield table.name
    spark.sql(f"DROP TABLE {table.name}")


def test_a_saved_table_does_not_read_its_source(spark, at, store, declared):
    copy = store.create_table(keyed(fresh("copy"))).name
    source = spark.table(declared)
    source.where("id = 2").write.saveAsTable(copy, format="crescando", mode="append", **at, table=copy)
    assert ids(spark.read.schema(source.schema).format("crescando").load(**at, table=copy)) == [2]
    with pytest.raises(PySparkException, match=r"SpecError: a read needs the option table.*saveAsTable"):
        spark.table(copy).collect()


def test_a_sql_upsert_of_some_columns_clears_the_others(spark, at, store, declared):
    table = store.table(declared)
    table.update("id = 1", {"note": "old"}).result()
    options = clause({**at, "table": declared, "write": "upsert"})
    spark.sql(f"INSERT INTO {declared} WITH ({options}) (id, amount) VALUES (1, 5)")
    assert table.select(["amount", "note"], "id = 1").rows() == [(5, None)]


@needs_4_3
def test_a_frame_does_not_carry_the_options(spark, declared):
    assert [field.metadata for field in spark.table(declared).schema] == [{}] * 3


SCANS = [
    (
        "SELECT id FROM {t} UNION ALL SELECT id FROM {t} {one} UNION ALL SELECT id FROM {t} {two}",
        [1, 1, 2, 2, 3],
    ),
    ("SELECT id FROM {t} {two} UNION ALL SELECT id FROM {t}", [1, 2, 2, 3]),
    ("SELECT id FROM {t} WHERE id NOT IN (SELECT id FROM {t} {one})", [2, 3]),
    ("SELECT (SELECT max(id) FROM {t} {one}) * 10 + (SELECT max(id) FROM {t} {two})", [12]),
    ("WITH c AS (SELECT id FROM {t} {one}) SELECT t.id + c.id FROM {t} t, c", [2, 3, 4]),
]


@needs_4_3
@pytest.mark.parametrize(("query", "expected"), scaled(SCANS[:1], SCANS))
def test_each_scan_has_its_own_options(spark, declared, query, expected):
    statement = query.format(t=declared, one="WITH ('where' = 'id = 1')", two="WITH ('where' = 'id = 2')")
    assert ids(spark.sql(statement)) == expected


@needs_4_3
def test_a_scan_of_a_cached_table_keeps_its_predicate_and_its_snapshot(spark, store, declared):
    spark.sql(f"CACHE TABLE {declared}")
    frame = spark.read.option("where", "id > 2").table(declared)
    assert ids(frame) == [3]
    store.table(declared).insert([{"id": 4}]).result()
    assert ids(frame.select("id")) == [3]
    assert ids(spark.table(declared)) == [1, 2, 3]


@full_only
def test_a_session_without_the_rule_refuses_another_predicate(spark, declared):
    with pytest.raises(PySparkException, match="SpecError: a scan cannot change the option where"):
        spark.newSession().read.option("where", "id = 2").table(declared).collect()


def test_the_rule_is_installed_once(spark):
    assert configure(type(spark).builder).getOrCreate() is spark
    assert spark._jsparkSession.experimental().extraOptimizations().size() == 1


OPTIONS = {"url": "crescando://first:1", "tls": "/certs", "table": "orders", "where": "id > 0"}


def schema_of(metadata=None, nullable=False):
    schema = StructType([StructField("id", LongType(), nullable, metadata)])
    if metadata is None:
        catalog.store_options(schema, OPTIONS)
    return schema


@pytest.mark.parametrize(
    ("given", "name"),
    [
        ({"where": "id = 1"}, "where"),
        ({"url": "crescando://second:1"}, "url"),
        pytest.param({**OPTIONS, "table": "other"}, "table", marks=needs_4_3),
        pytest.param({"url": OPTIONS["url"], "table": "orders"}, "where", marks=needs_4_3),
    ],
)
def test_a_shared_data_source_cannot_select_other_rows(given, name):
    with pytest.raises(SpecError, match=f"cannot change the option {name} of the catalog table for 'orders'"):
        catalog.scan_options(schema_of(), given)


@pytest.mark.parametrize("given", [{}, {"lease_s": "5"}, OPTIONS])
def test_a_shared_data_source_accepts_options_that_select_the_same_rows(given):
    assert catalog.scan_options(schema_of(), given) == OPTIONS | given


def test_a_declaration_of_an_earlier_release_is_read_but_not_its_copy():
    metadata, other = {"crescando.options": OPTIONS}, {"table": "other"}
    assert catalog.scan_options(schema_of(metadata), {}) == OPTIONS
    assert catalog.scan_options(schema_of(metadata), other) == other
    with pytest.raises(SpecError, match="a read needs the option table"):
        catalog.scan_options(schema_of(metadata, nullable=True), {})


def test_a_catalog_table_is_not_a_stream():
    with pytest.raises(SpecError, match="cannot read a catalog table"):
        DefaultSource({"changes": "true"}).streamReader(schema_of())
