"""Choosing and changing a table's partitioner in SQL, and the storage parameters that are refused."""

import uuid

import pytest

import crescando
from crescando.errors import CrescandoError, PluginError, StatementError
from crescando.query.ddl.rendering import create_table_statement
from crescando.registry import select
from crescando.schema import CustomPartition, HashPartition


class Tenants:
    def __init__(self, slots=4):
        self.slots = slots

    def positions(self, column):
        return [site % self.slots * (2**64 // self.slots) for site in column.tolist()]


NAME = select("partitioner", Tenants).name
COLUMNS = (
    "(site int, id uuid DEFAULT gen_random_uuid(), kind kinds, n int CHECK (n > 0), PRIMARY KEY (site, id))"
)
PLACED = f"""(partitioner = '{NAME}', partitioner_options = '{{"slots": 1}}')"""


def opened(*path, **options):
    store = crescando.open(*path, **options)
    if not store.tables():
        store.sql("CREATE TYPE kinds AS ENUM ('view', 'click')")
    return store


def filled(store):
    store.sql("INSERT INTO events (site, kind, n) SELECT i % 7, 'click', i FROM generate_series(1, 500) AS i")
    return rows(store)


def rows(store):
    return store.sql("SELECT * FROM events ORDER BY n").rows()


def check_placed(store, expected):
    assert isinstance(store.table("events").schema.partition, CustomPartition)
    assert rows(store) == expected
    # A read by key goes only to the position that the plug-in computes.
    for site, key, _, n in expected[:20]:
        assert store.sql("SELECT n FROM events WHERE site = $1 AND id = $2", [site, key]).rows() == [(n,)]
    [(key,)] = store.sql("INSERT INTO events (site) VALUES (1) RETURNING id").rows()
    assert uuid.UUID(str(key)).version == 4
    with pytest.raises(CrescandoError, match="check"):
        store.sql("UPDATE events SET n = 0")


def test_create_table_selects_a_partitioner_and_renders_it():
    with opened(storages=2) as store:
        store.sql(f"CREATE TABLE events {COLUMNS} WITH {PLACED}")
        check_placed(store, filled(store))
        schema = store.table("events").schema
        assert (schema.partition_key, schema.partition.plugin.options) == ("site", '{"slots": 1}')
        assert schema.partition.fingerprint
        clause = create_table_statement(schema).rpartition("\n)")[2].rstrip(";")
        store.sql(f"CREATE TABLE again (site int, id int) {clause}")
        assert store.table("again").schema.partition == schema.partition


def test_alter_table_adopts_a_partitioner_and_returns_to_the_hash(tmp_path):
    with opened(tmp_path, storages=2) as store:
        store.sql(f"CREATE TABLE events {COLUMNS}")
        expected = filled(store)
        store.sql(f"ALTER TABLE events SET {PLACED}")
    with opened(tmp_path, storages=2) as store:
        check_placed(store, expected)
        store.sql("ALTER TABLE events SET (partitioner = hash)")
        assert store.table("events").schema.partition == HashPartition()
        assert rows(store)[:500] == expected


def test_range_partitioner_reads_its_bounds_as_partition_by_does():
    placed = """(partitioner = range, partitioner_options = '{"low": "2020-01-01", "high": "2021-01-01"}')"""
    with crescando.open(storages=2) as store:
        store.sql("CREATE TABLE a (k date) PARTITION BY RANGE (k) FROM '2020-01-01' TO '2021-01-01'")
        store.sql(f"CREATE TABLE b (k date PRIMARY KEY) WITH {placed}")
        store.sql("CREATE TABLE c (k date PRIMARY KEY)")
        store.sql("INSERT INTO c VALUES ('2020-02-01'), ('2020-11-01')")
        store.sql(f"ALTER TABLE c SET {placed}")
        assert len({store.table(name).schema.partition for name in "abc"}) == 1
        assert store.sql("SELECT count(*) FROM c WHERE k > '2020-10-01'").rows() == [(1,)]


@pytest.mark.parametrize("placement", ["", "WITH (placement = reference)", "WITH (partition_key = n)"])
def test_restore_fills_an_empty_table_with_another_placement(tmp_path, placement):
    with opened() as store:
        store.sql(f"CREATE TABLE events {COLUMNS} {placement}")
        expected = filled(store)
        crescando.backup(store, tmp_path)
    with opened(storages=2) as store:
        store.sql(f"CREATE TABLE events {COLUMNS} WITH {PLACED}")
        assert crescando.restore(store, tmp_path).rows == {"events": 500}
        check_placed(store, expected)


def test_a_parameter_is_obeyed_or_refused():
    refusals = {
        "(partitioner = 'absent')": "not installed",
        "(partition = 'hash')": 'unrecognized parameter "partition"',
        "(fillfactor = 70, orientation = 'column')": 'unrecognized parameter "orientation"',
        "(partition_key = a, partition_key = b)": "more than once",
        "(partitioner_options = '{}')": "without partitioner",
        "(partitioner = hash, partitioner_options = 'salt=1')": "must be a JSON object",
        "(partitioner = hash, partitioner_options = '{\"pepper\": 1}')": "pepper",
        "(placement = reference, partitioner = hash)": "reference table with a partitioner",
        "(placement)": "the placement",
    }
    with crescando.open() as store:
        tuning = "(fillfactor = 70, toast.autovacuum_enabled = off, autovacuum_enabled, oids = false)"
        store.sql(f"CREATE TABLE t (a int PRIMARY KEY WITH (fillfactor = 90), b int) WITH {tuning}")
        for parameters, message in refusals.items():
            for statement in "CREATE TABLE u (a int PRIMARY KEY, b int) WITH", "ALTER TABLE t SET":
                with pytest.raises((StatementError, PluginError), match=message):
                    store.sql(f"{statement} {parameters}")
        for statement in (
            "CREATE TABLE u (a int PRIMARY KEY WITH (placement = reference))",
            "CREATE TABLE u (a int, b int) WITH (placement = reference) WITH (partition_key = b)",
            f"CREATE TABLE u (a int) WITH (partitioner = '{NAME}')",
            "CREATE UNIQUE INDEX ON t (b) WITH (ignore_dup_key = on)",
            "ALTER TABLE t RESET (placement)",
        ):
            with pytest.raises(CrescandoError):
                store.sql(statement)
        assert store.tables() == ("t",)
        assert store.table("t").schema.partition == HashPartition()
