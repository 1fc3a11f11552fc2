"""Volatile filters, columns that share a name, invalid keys and values without a type."""

import time
import uuid

import pytest

from crescando.errors import TypeMismatchError
from crescando.spark import extract, load, lookup
from tests.scale import full_only
from tests.spark.tables import fresh


@full_only
def test_every_action_sees_the_same_random_values_and_time(spark, at, store):
    name = fresh("sample")
    store.sql(f"CREATE TABLE {name} (id int PRIMARY KEY, due timestamptz)")
    store.sql(f"INSERT INTO {name} SELECT g, now() + g * interval '0.1 s' FROM generate_series(-100, 1000) g")
    where = "random() < 0.5 AND due < now()"
    source = spark.read.format("crescando").options(**at, table=name, where=where).load()
    for frame in (extract(spark, name, where, **at), source):
        first = sorted(row.id for row in frame.collect())
        time.sleep(1)
        assert sorted(row.id for row in frame.select("id").collect()) == first
        assert 10 < sum(key < 0 for key in first) < 90


def test_a_lookup_keeps_columns_that_share_a_name_and_skips_invalid_keys(spark, at, store):
    name, known = fresh("hosts"), str(uuid.UUID(int=7))
    store.sql(f"CREATE TABLE {name} (host inet, who uuid, n int, PRIMARY KEY (host, who))")
    store.sql(f"INSERT INTO {name} VALUES ('10.0.0.1', '{known}', 7)")
    keys = [("-", known), ("10.0.0.1", known), ("10.0.0.1", "nobody"), ("", ""), ("10.0.0.1\0", known)]
    frame = spark.createDataFrame(keys, "host string, who string").coalesce(1)
    frame = frame.selectExpr("'order' AS name", "*", "'shop' AS name")

    found = lookup(frame, name, ["host", "who"], columns={"n": "a.b"}, **at)

    assert found.columns == ["name", "host", "who", "name", "a.b"]
    assert list(map(tuple, found.collect())) == [
        ("order", *key, "shop", 7 if key == keys[1] else None) for key in keys
    ]
    untyped = spark.sql("SELECT NULL AS host, NULL AS who")
    assert [row.n for row in lookup(untyped, name, ["host", "who"], **at).collect()] == [None]
    with pytest.raises(TypeMismatchError, match="two columns 'name'"):
        lookup(frame, name, {"name": "host", "who": "who"}, **at)


def test_arrays_without_an_element_type_are_written(spark, at, store):
    name = fresh("arrays")
    store.sql(f"CREATE TABLE {name} (id int, a text[], b numeric(5,2)[], c timestamptz[], d jsonb, e jsonb)")
    frame = spark.sql(
        "SELECT 1 AS id, array() AS a, array(NULL) AS b, array() AS c, array() AS d, map() AS e"
    )

    load(frame, name, **at)

    assert store.sql(f"SELECT a, b, c, d::text, e::text FROM {name}").rows() == [([], [None], [], "[]", "{}")]
    with pytest.raises(TypeMismatchError, match="without an element type"):
        load(frame, fresh("new"), create_table=True, primary_key="id", **at)
