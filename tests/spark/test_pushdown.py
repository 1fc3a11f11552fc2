"""What reaches the store, what stays in Spark, and the snapshot that both see."""

import gc
import re
from concurrent.futures import ThreadPoolExecutor
from decimal import Decimal

import pytest
from pyspark.errors import PySparkException
from pyspark.sql import functions as F  # noqa: N812

import crescando
from crescando.certificates import Authority
from crescando.errors import JobConflictError, SnapshotExpiredError
from crescando.spark import declare_tables, extract, files, load, reading, snapshots
from crescando.spark.pushdown import planner, scan_rule
from tests.cluster.nodes.clusters import until
from tests.scale import full_only
from tests.spark.conftest import settings
from tests.spark.tables import fresh

N = 200


@pytest.fixture
def table(store):
    name = fresh("pushed")
    store.sql(f"CREATE TABLE {name} (id bigint PRIMARY KEY, kind int, note text, price decimal(7,2))")
    store.table(name).insert([(n, n % 4, f"n{n}", Decimal("0.25")) for n in range(N)]).result()
    return store.table(name)


@pytest.fixture
def read(spark, at):
    return lambda **options: spark.read.format("crescando").load(**at, **options)


def plan_of(frame):
    return frame._jdf.queryExecution().executedPlan().toString()


def rows(frame):
    return sorted(map(tuple, frame.collect()))


def test_the_plan_shows_what_is_pushed(read, table):
    frame = read(table=table.name)
    for query, shown, expected in [
        (
            frame.where("id = 7").select("note"),
            r"\[note#\d+\].*PushedFilters: \[id = 7\], Rows: 1",
            [("n7",)],
        ),
        (frame.groupBy().count(), r"PushedAggregates: \[count\(\*\)\]", [(N,)]),
        (
            frame.where("kind < 2").groupBy("kind").sum("price"),
            r"PushedGroupBy: \[kind\].*Rows: 2",
            [(0, 12.5), (1, 12.5)],
        ),
        (frame.select("id").limit(2), r"PushedLimit: \[2\]", [(0,), (1,)]),
        (frame.select("id").orderBy(F.desc("id")).limit(1), r"PushedOrder: \[id DESC", [(N - 1,)]),
        (frame.where("id < 9 AND id % 8 = 0").select("id"), r"Filter.*\n.*\[id < 9\], Rows: 9", [(0,), (8,)]),
        (frame.where(F.col("note") == "' OR ''='"), "Rows: 0", []),
    ]:
        assert re.search(shown, plan_of(query))
        assert rows(query) == expected


@pytest.mark.parametrize("carried_bytes", [1, planner.CARRIED_BYTES])
def test_a_filter_leaves_rows_in_their_partitions(read, table, monkeypatch, carried_bytes):
    monkeypatch.setattr(planner, "CARRIED_BYTES", carried_bytes)
    monkeypatch.setattr(reading, "TASK_BYTES_MIN", 1)
    frame = read(table=table.name)
    assert "Project" not in plan_of(frame)
    assert rows(frame.where("id = 107").select("note", F.spark_partition_id())) == [("n107", 1)]


def test_all_scans_share_the_snapshot_and_its_draws(read, store, table, monkeypatch):
    frame = read(table=table.name, where="random() < 0.5")
    first = rows(frame.select("id"))
    assert 0 < len(first) < N
    table.delete("id < 100").result()
    store.sql(f"ALTER TABLE {table.name} DROP COLUMN kind")
    assert frame.where("kind >= 0").count() == len(first)
    monkeypatch.setattr(planner, "CARRIED_BYTES", 1)
    assert rows(frame.where("kind >= 0").select("id")) == first


@full_only
def test_generated_ids_do_not_depend_on_the_action(read, table, monkeypatch):
    monkeypatch.setattr(planner, "CARRIED_BYTES", 10 * N)
    frame = read(table=table.name).withColumn("n", F.monotonically_increasing_id())
    numbered = rows(frame.select("id", "n"))
    assert sorted((row.id, row.n) for row in frame.collect()) == numbered
    assert {(row.id, row.n) for row in frame.take(5)} < set(numbered)


def test_spark_decides_on_a_sum_that_overflows(spark, read, table):
    table.insert([{"id": 2**63 - 1}]).result()
    frame = read(table=table.name).where(f"id = 1 OR id > {N}")
    assert frame.agg(F.try_sum("id")).first() == (None,)
    with settings(spark, {"spark.sql.ansi.enabled": False}):
        assert frame.agg(F.sum("id")).first() == (-(2**63),)


@full_only
def test_long_predicates_and_threads(read, table):
    frame = read(table=table.name)
    listed = frame.where(f"id IN ({', '.join(map(str, range(0, 60_000, 2)))})")
    assert "Rows: 100" in plan_of(listed)
    assert frame.where(" OR ".join(f"(id = {n} AND kind = 0)" for n in range(400))).count() == N // 4
    assert frame.where("note = CAST(X'ff' AS string)").count() == 0
    with ThreadPoolExecutor(4) as pool:
        assert list(pool.map(lambda n: frame.where(f"id < {n}").count(), range(20))) == list(range(20))


def test_a_snapshot_ends_with_its_frame_but_not_before_its_rdd(spark, read, table, monkeypatch):
    taken, take = [], snapshots.take_snapshots
    monkeypatch.setattr(snapshots, "take_snapshots", lambda *given: taken.append(take(*given)) or taken[-1])
    assert read(table=table.name).count() == N
    with monkeypatch.context() as patch:
        patch.setattr(planner, "CARRIED_BYTES", 1)
        rdd = read(table=table.name)._jdf.queryExecution().toRdd()
    kept = read(table=table.name)

    def is_released():
        gc.collect()
        spark._jvm.System.gc()
        assert kept.count() == N
        try:
            with taken[0][0].opened() as pinned:
                pinned.renew()
        except SnapshotExpiredError:
            return True
        return False

    until(is_released, "the first snapshot is released")
    assert rdd.count() == N


def test_a_session_without_the_rule_is_right_and_warns_once(spark, at, table, caplog):
    files.forget("pushdown-warning")
    frame = spark.newSession().read.format("crescando").load(**at, table=table.name)
    both = frame.where("id = 1").union(frame.where("id = 2")).select("id")
    assert "Pushed" not in plan_of(both)
    assert rows(both) == [(1,), (2,)]
    scan_rule.warn_once("the read has warned already")
    files.forget("pushdown-warning")
    scan_rule.warn_once("configure")
    assert [each.args for each in caplog.records if each.name == scan_rule.__name__] == [("configure",)]


def test_later_sessions_get_the_rule_too(spark, at, table):
    sessions = [spark.newSession(), spark.newSession()]
    for each in sessions:
        scan_rule.install(each)
    for each in sessions:
        assert "Rows: 1" in plan_of(
            each.read.format("crescando").load(**at, table=table.name).where("id = 1")
        )


def test_a_query_joins_in_the_store_at_one_position(read, store, table):
    kinds = store.create_table(fresh("kinds"), like={"kind": [0], "label": [""]}, primary_key="kind")
    kinds.insert([(1, "one"), (2, "two")]).result()
    query = f"SELECT id, label, now() AS at FROM {table.name} JOIN {kinds.name} USING (kind) ORDER BY id DESC"
    frame = read(query=query, where="id < 10")
    groups = frame.groupBy("label").count()
    assert "PushedGroupBy" in plan_of(groups)
    kinds.delete("true").result()
    assert rows(groups) == [("one", 3), ("two", 2)]
    everything = frame.collect()
    assert [row.id for row in everything] == [9, 6, 5, 2, 1]
    assert frame.take(2) == everything[:2]


def test_means_and_sums_of_a_query_are_numbers(read, table):
    totals = "avg(id), sum(id), coalesce(sum(price), 0) AS price"
    frame = read(query=f"SELECT kind, {totals} FROM {table.name} WHERE id < 8 GROUP BY kind")
    assert frame.schema.simpleString() == "struct<kind:int,avg:double,sum:bigint,price:decimal(38,2)>"
    chosen = frame.where("avg > 4.5").select("kind", "avg", "sum")
    assert "PushedFilters" in plan_of(chosen)
    assert rows(chosen) == [(3, 5.0, 10)]


def test_all_tables_are_declared(spark, tmp_path, caplog):
    certs = Authority.create(tmp_path / "certs").folder
    with crescando.open() as store:
        at, database = {"url": store.serve(tls=certs), "tls": certs}, fresh("db")
        store.sql("CREATE SCHEMA sales")
        for name in ('"It\'s"', "sales.orders", "taken"):
            store.sql(f"CREATE TABLE {name} (id int PRIMARY KEY)")
            store.sql(f"INSERT INTO {name} VALUES (1), (2)")
        store.sql("CREATE VIEW sales.late AS SELECT id FROM sales.orders WHERE id > 1")
        spark.sql(f"CREATE DATABASE {database}")
        spark.range(5).write.saveAsTable(f"{database}.taken")
        names = declare_tables(spark, database=database, **at)
        assert {name: spark.table(each).count() for name, each in names.items()} == {
            "It's": 2,
            "sales.late": 1,
            "sales.orders": 2,
        }
        assert names["sales.late"] == f"{database}_sales.late"
        assert "table 'taken' is not declared" in caplog.text
        assert spark.table(f"{database}.taken").count() == 5
        store.table("It's").add_column("note", "string")
        assert declare_tables(spark, database=database, **at) == names
        assert rows(spark.sql(f"SELECT * FROM {database}.it_s WHERE id = 2")) == [(2, None)]
        assert rows(extract(spark, "sales.late", "id < 5", **at)) == [(2,)]


def test_a_write_adds_columns_ignores_nulls_and_skips_old_epochs(spark, at, store, table):
    options = {**at, "table": table.name, "write": "upsert", "columns": "id,note,score", "job": table.name}
    options |= {"add_columns": True, "ignore_nulls": True}
    for epoch, note, score in [(1, "NULL", 5), (2, "'new'", "NULL"), (1, "NULL", 5)]:
        frame = spark.sql(f"SELECT 7L AS id, CAST({note} AS string) AS note, CAST({score} AS int) AS score")
        frame.write.save(format="crescando", mode="append", epoch=epoch, **options)
    assert table.select(["kind", "note", "score"], "id = 7").rows() == [(3, "new", 5)]
    late = frame.withColumnRenamed("score", "late")
    with pytest.raises(JobConflictError):
        load(late, table.name, write="update", add_columns=True, job=table.name, epoch=1, **at)
    assert "late" not in store.table_nowait(table.name).result().schema.column_names


@full_only
def test_a_write_that_cannot_start_adds_no_column(spark, at, store, table):
    frame = spark.sql("SELECT 'x' AS id, 1 AS score")
    with pytest.raises(PySparkException, match="expects bigint"):
        frame.write.save(
            format="crescando", mode="append", **at, table=table.name, write="update", add_columns=True
        )
    assert "score" not in store.table_nowait(table.name).result().schema.column_names
