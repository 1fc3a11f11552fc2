"""Spark loads through a custom partitioner. The session's workers have ``stripes`` installed."""

import pytest

from crescando import plugin
from crescando.errors import PluginError, SpecError
from crescando.spark import load, reading
from crescando.spark.options import write_options
from crescando.spark.pushdown import planner
from tests.client.partitioners import installed
from tests.scale import full_only
from tests.spark.tables import fresh

NEW = {"create_table": True, "primary_key": "id"}


def assert_placed(store, name, position):
    for process, arc in store.cluster.replicas(name):
        held = sorted(store.cluster.read_replica(process, arc, name).rows())
        assert held == [(key,) for key in range(500) if arc.low <= position(key) <= arc.high]


def test_writer_selects_a_partitioner_by_name(spark, store, at):
    name = fresh("striped")
    writer = spark.range(500, numPartitions=2).write.format("crescando").mode("append")
    writer.options(**at, **NEW, table=name, partition="stripes", partition_options='{"width": 7}').save()

    assert store.table(name).count() == 500
    assert_placed(store, name, lambda key: (key // 7 % 8) << 61)


def test_load_ships_a_factory_to_the_workers(spark, store, at):
    class Shifted:
        def __init__(self, bits):
            self.bits = bits

        def positions(self, column):
            return [key << self.bits for key in column.tolist()]

    name = fresh("shifted")
    load(spark.range(500, numPartitions=2), name, **at, **NEW, partition=plugin(Shifted, bits=55))

    assert store.table(name).count("id IN (1, 499)") == 2
    assert_placed(store, name, lambda key: key << 55)


def test_a_divided_table_is_read_without_its_partitioner(spark, store, at, monkeypatch):
    class Local:
        def positions(self, column):
            return [key % 8 << 61 for key in column.tolist()]

    monkeypatch.setattr(planner, "CARRIED_BYTES", 1)
    monkeypatch.setattr(reading, "TASK_BYTES_MIN", 1)
    rows = {"id": list(range(50))}
    table = store.create_table(fresh("local"), like=rows, primary_key="id", partition=Local)
    table.insert(rows).result()
    frame = spark.read.load(format="crescando", **at, table=table.name)
    assert [row.id for row in frame.sample(fraction=1.0).collect()] == rows["id"]


@full_only
@pytest.mark.parametrize(
    ("partitioner", "message"),
    [("unshipped", "is not installed"), pytest.param("stripes", "has version 1 here", marks=full_only)],
)
def test_workers_without_the_same_plugin_write_nothing(spark, store, at, tmp_path, partitioner, message):
    name = fresh("refused")
    with installed(tmp_path, partitioner, "Newer"):
        table = store.create_table(name, like={"id": [1]}, primary_key="id", partition=partitioner)
        with pytest.raises(PluginError, match=f"'{partitioner}' {message}"):
            load(spark.range(5, numPartitions=1), name, **at)
    assert table.count() == 0


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"partition": "hash"}, "set create_table"),
        ({**NEW, "partition_options": "{}"}, "needs the option partition"),
        ({**NEW, "partition": "hash", "partition_options": "salt=1"}, "JSON object"),
    ],
)
def test_invalid_options(at, options, message):
    with pytest.raises(SpecError, match=message):
        write_options({**at, "table": "t", **options})
