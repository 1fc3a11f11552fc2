"""Snapshots of whole statements, kept results, sizes, and writes to declared tables."""

import pytest
from pyspark.errors import PySparkException
from pyspark.sql import functions as F  # noqa: N812

from crescando.cluster.session.store import Store
from crescando.errors import TypeMismatchError
from crescando.spark import declare_tables, load, query_source, snapshots, versions
from crescando.spark.pushdown import planner, scan_rule
from tests.spark.tables import fresh
from tests.spark.test_pushdown import plan_of, rows


@pytest.fixture
def declare(spark, store, at):
    def declared(n_rows=1, note="x"):
        name = fresh("stated")
        store.sql(f"CREATE TABLE {name} (id bigint PRIMARY KEY, amount bigint, note text)")
        store.table(name).insert([(n, 50, note) for n in range(n_rows)]).result()
        spark.catalog.createTable(name, source="crescando", **at, table=name)
        return name

    return declared


def test_a_statement_has_one_snapshot(spark, store, declare, monkeypatch):
    first, second, take = declare(), declare(), snapshots.take_snapshots

    def take_and_transfer(*given):
        taken = take(*given)
        store.sql(f"UPDATE {first} SET amount = amount - 1")
        store.sql(f"UPDATE {second} SET amount = amount + 1")
        return taken

    monkeypatch.setattr(snapshots, "take_snapshots", take_and_transfer)
    for total in (
        f"SELECT a.amount + b.amount FROM {first} a JOIN {second} b USING (id)",
        f"SELECT (SELECT max(amount) FROM {first}) + (SELECT max(amount) FROM {second})",
        f"SELECT 100 FROM {first} WHERE amount IN (SELECT 100 - amount FROM {second})",
    ):
        assert rows(spark.sql(total)) == [(100,)]
    frame = spark.sql(f"SELECT amount + (SELECT max(amount) FROM {second}) FROM {first}")
    assert frame.count() == 1  # This action does not read the second table.
    assert rows(frame) == [(100,)]


def test_insert_uses_the_declared_options(spark, store, declare):
    name = declare()
    spark.sql(f"INSERT INTO {name} VALUES (1, 2, 'new')")
    spark.sql(f"INSERT INTO {name} WITH ('write' = 'upsert') SELECT id, amount + 1, note FROM {name}")
    with pytest.raises(PySparkException, match="confirm_overwrite"):
        spark.sql(f"INSERT OVERWRITE {name} VALUES (7, 7, 'all')")
    assert sorted(store.table(name).select().rows()) == [(0, 51, "x"), (1, 3, "new")]


def test_the_options_of_a_second_scan_apply_or_fail(spark, declare):
    name = declare(2)
    statement = f"SELECT id FROM {name} UNION ALL SELECT id FROM {name} WITH ('where' = 'id = 1')"
    if versions.installed() >= versions.SCAN_OPTIONS_SINCE:
        assert rows(spark.sql(statement)) == [(0,), (1,), (1,)]
    else:
        with pytest.raises(PySparkException, match=r"option where.*Spark 4\.3"):
            spark.sql(statement).collect()


def test_only_a_small_scan_is_broadcast(spark, at, declare, monkeypatch):
    monkeypatch.setattr(planner, "CARRIED_BYTES", 1)
    name, large = declare(2_000, "repeated" * 1_000), spark.range(10**9)
    for frame in (
        spark.table(name),
        spark.read.load(format="crescando", query=f"SELECT * FROM {name}", **at),
    ):
        assert "Broadcast" in plan_of(large.join(frame.drop("note"), "id"))
        assert "Broadcast" not in plan_of(large.join(frame, "id"))


def test_a_query_with_random_values_runs_once(spark, at, declare, monkeypatch, caplog):
    query = f"SELECT id, random() AS r FROM {declare(200)}"
    frame = spark.read.load(format="crescando", query=query, **at)
    chosen = [row for row in rows(frame) if row[1] < 0.5]
    monkeypatch.setattr(planner, "CARRIED_BYTES", 1)
    assert rows(frame.where("r < 0.5")) == chosen
    assert spark.read.load(format="crescando", query=f"{query} WHERE id < 0", **at).count() == 0
    monkeypatch.setattr(query_source, "KEPT_BYTES", 100)
    monkeypatch.setattr(query_source, "can_ship", lambda: False)
    assert spark.read.load(format="crescando", query=query, **at).count() == 200
    assert caplog.text.count("each action runs it again") == 1


def test_a_large_result_is_kept_in_a_file(spark, at, declare, caplog):
    name = declare(1500)
    query = f"SELECT random() AS r FROM {name} a CROSS JOIN {name} b"
    frame = spark.read.load(format="crescando", query=query, **at)
    least = frame.agg(F.min("r")).first()[0]
    assert rows(frame.where(F.col("r") <= least)) == [(least,)]
    assert caplog.text.count("set the option rerun") == 1


def test_rerun_gives_a_query_with_possible_ties_pushdown(spark, at, declare):
    query = f"SELECT id, row_number() OVER (ORDER BY id DESC) AS n FROM {declare(20)}"
    for rerun in (False, True):
        first = spark.read.load(format="crescando", query=query, rerun=rerun, **at).where("n = 1")
        assert rows(first) == [(19, 1)]
        assert ("PushedFilters" in plan_of(first)) == rerun


def test_a_constant_has_one_distinct_value(spark, declare):
    assert rows(spark.table(declare(3)).groupBy("amount").agg(F.count_distinct(F.lit("web")))) == [(50, 1)]


def test_a_limit_of_groups_does_not_depend_on_pushdown(spark, declare):
    groups = spark.table(declare(50)).groupBy("id").agg(F.count("*").alias("n"), F.stddev("amount"))
    for first in (groups.limit(3), groups.orderBy("n").limit(3)):
        assert "PushedGroupBy" in plan_of(first.select("id", "n"))
        assert [row[:2] for row in rows(first)] == rows(first.select("id", "n")) == [(0, 1), (1, 1), (2, 1)]


@pytest.mark.parametrize(
    "value", ["array(parse_json('1'))", "map('a', struct(parse_json('1')))", "struct(INTERVAL 1 YEAR)"]
)
def test_an_encoded_value_in_a_document_is_refused(spark, store, at, value):
    name = fresh("documents")
    store.sql(f"CREATE TABLE {name} (id int PRIMARY KEY, body jsonb)")
    with pytest.raises(TypeMismatchError, match=r"column 'body' contains.*to_json"):
        load(spark.sql(f"SELECT 1 AS id, {value} AS body"), name, **at)
    assert store.table(name).count() == 0


def test_a_union_of_uuids_compares_strings(spark, store, at):
    name, token = fresh("tokens"), "a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11"
    store.sql(f"CREATE TABLE {name} AS SELECT '{token}'::uuid AS token")
    both = spark.read.load(
        format="crescando", query=f"SELECT * FROM {name} UNION ALL SELECT * FROM {name}", **at
    )
    assert [both.where(both.token == each).count() for each in (token, token.upper())] == [2, 0]


@pytest.mark.parametrize("is_declined", [False, True])
def test_declaring_tables_adds_pushdown(spark, at, monkeypatch, is_declined):
    monkeypatch.setattr(Store, "schemas", lambda _store: {})  # The shared store has many tables.
    session = spark.newSession()
    if is_declined:
        scan_rule.install(session, False)
    declare_tables(session, **at)
    assert session._jsparkSession.experimental().extraOptimizations().isEmpty() == is_declined


def test_integers_are_narrowed_and_arrays_become_documents(spark, store, at):
    name = fresh("narrow")
    store.sql(f"CREATE TABLE {name} (n int, listed smallint[], body jsonb)")

    def write(n, element):
        load(spark.sql(f"SELECT {n}L AS n, array({element}L) AS listed, array(1) AS body"), name, **at)

    write(2**31 - 1, 7)
    with pytest.raises(TypeMismatchError, match="'n'"):
        write(2**31, 7)
    with pytest.raises(TypeMismatchError, match="'listed'"):
        write(1, 2**15)
    assert store.sql(f"SELECT n, listed[1], body FROM {name}").rows() == [(2**31 - 1, 7, "[1]")]


def test_a_scan_that_is_clearly_large_is_not_measured(spark, declare, monkeypatch):
    monkeypatch.setattr(planner, "CARRIED_BYTES", 1)
    monkeypatch.setattr(planner, "MEASURED_BYTES", 1)
    monkeypatch.delattr(planner._Scan, "_measured")
    assert spark.range(5).join(spark.table(declare(20)), "id").count() == 5
