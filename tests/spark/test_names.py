"""Spark resolves qualified table names as the other interfaces do."""

import pytest

from crescando.spark import load
from tests.scale import full_only
from tests.spark.tables import fresh


@full_only
@pytest.mark.parametrize(("spelling", "prefix"), [("public.{}", ""), ('App."{}"', "app.")])
def test_a_qualified_name_is_created_written_and_read(spark, store, at, spelling, prefix):
    store.sql("CREATE SCHEMA IF NOT EXISTS app")
    local = fresh("named")
    name = spelling.format(local)
    load(spark.sql("SELECT 1 AS id"), name, url=at["url"], tls=at["tls"], create_table=True, primary_key="id")
    spark.sql("SELECT 2 AS id").write.format("crescando").options(**at, table=name).mode("append").save()
    assert prefix + local in store.tables()
    rows = spark.read.format("crescando").options(**at, table=name).load().collect()
    assert sorted(row.id for row in rows) == [1, 2]
