"""Joins on four partitions move only the rows that can match, and agree with one process and PostgreSQL."""

import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from unittest.mock import Mock, patch

import pytest
from msgspec.structs import replace

import crescando
from crescando.errors import QueryMemoryError
from crescando.query.cut import reading
from crescando.query.execute.joins.distributed import advice, edges, execution
from crescando.query.execute.select import AnalyticPlan
from tests.placement import joins
from tests.placement.moves import moved
from tests.query.composed.comparison import postgres
from tests.scale import scaled
from tests.sql.paths import duckdb_runs
from tests.system import require

TABLES = """
    CREATE TABLE sales (id int PRIMARY KEY, part int, buyer int, day int, cents int);
    CREATE TABLE parts (id int PRIMARY KEY, color int, name text);
    CREATE TABLE offers (id int PRIMARY KEY, part int, cents int);
    CREATE TABLE buyers (id int PRIMARY KEY, name text) WITH (placement = reference);
    INSERT INTO sales SELECT g, nullif(g * 7 % 120000, 0), g % 20000, g % 1000, g % 97
        FROM generate_series(1, 400000) g;
    INSERT INTO parts SELECT g, g % 500, md5(g::text) FROM generate_series(1, 120000) g;
    INSERT INTO offers SELECT g, g % 120000, g % 89 FROM generate_series(1, 240000) g;
    INSERT INTO buyers SELECT g, repeat(md5(g::text), 9) FROM generate_series(1, 20000) g
"""

ALL_PARTS = "SELECT color % 3, count(*), sum(cents) FROM sales JOIN parts p ON p.id = part GROUP BY 1"


@pytest.fixture(scope="module")
def stores():
    with (
        crescando.open(timeout_s=120) as whole,
        crescando.open(timeout_s=120, storages=4) as spread,
    ):
        for store in whole, spread:
            for statement in TABLES.split(";"):
                store.sql(statement)
        yield whole, spread


@pytest.fixture(scope="module")
def oracle():
    require("postgres")
    with postgres() as connection:
        yield connection


def agrees(stores, query):
    """Compare the stores, and return the result on four partitions."""
    whole, spread = stores
    with duckdb_runs() as duckdb:
        found = spread.sql(query)
    assert Counter(found.rows()) == Counter(whole.sql(query).rows())
    assert not duckdb.called
    return found


@pytest.mark.parametrize(
    "query",
    [
        "SELECT sum(o.cents) FROM sales s JOIN parts p ON p.id = s.part JOIN offers o ON o.part = s.part "
        "WHERE color = 7",
        "SELECT s.id, name FROM sales s LEFT JOIN parts p ON p.id = part WHERE day = 5",
        "SELECT s.id, name, o.cents FROM sales s LEFT JOIN parts p ON p.id = s.part "
        "LEFT JOIN offers o ON o.part = p.id WHERE s.id = 77",
        "SELECT count(*) FROM sales JOIN parts p ON p.id = part "
        "WHERE color = 3 AND cents < (SELECT avg(cents) FROM sales WHERE part = p.id)",
        "SELECT id FROM parts p WHERE color = 9 "
        "AND NOT EXISTS (SELECT FROM sales WHERE part = p.id AND day < 500)",
        "SELECT count(*) FROM sales WHERE day = 0 AND part NOT IN (SELECT part FROM offers WHERE cents > 3)",
        "SELECT p.id, count(s.id) FROM parts p LEFT JOIN sales s ON part = p.id WHERE color = 1 GROUP BY 1",
        "SELECT p.id, name, avg(cents) FROM sales JOIN parts p ON p.id = part WHERE day < 3 "
        "GROUP BY 1 ORDER BY 3 DESC, 1 LIMIT 5",
    ],
)
def test_filters_reach_the_tables_that_move(stores, query):
    assert agrees(stores, query).warnings == ()
    figures = moved(stores[1], query)
    assert figures.n_bytes < 300_000, figures.plan


@pytest.mark.parametrize("join", ["JOIN", "LEFT JOIN"])
@pytest.mark.parametrize("keys", ["b.id", "b.id, name", "upper(name), b.id, name"])
def test_descriptive_columns_move_only_for_the_first_groups(stores, join, keys):
    query = (
        f"SELECT b.id, name, sum(cents) FROM sales s {join} buyers b ON b.id = buyer "
        f"AND s.id % 3 <= b.id % 5 "
        f"GROUP BY {keys} ORDER BY 3 DESC, 1 LIMIT 5 OFFSET 2"
    )
    agrees(stores, query)
    figures = moved(stores[1], query)
    assert figures.n_bytes < 20_000 * 9 * 32 * 2, figures.plan  # Each partition has all names.


@pytest.mark.parametrize(
    "query",
    [
        ALL_PARTS,
        "SELECT count(*) FROM sales WHERE part NOT IN (SELECT id FROM parts WHERE color > 3)",
        "SELECT count(DISTINCT color), count(*) FROM sales LEFT JOIN parts p ON p.id = part AND color > 9",
        "SELECT s.id, name FROM sales s JOIN parts p ON p.id = part ORDER BY name, 1 LIMIT 5",
        "SELECT count(*) FROM sales s "
        "WHERE NOT EXISTS (SELECT FROM offers WHERE part = s.part AND cents = day)",
    ],
)
def test_a_large_copy_is_divided_among_passes(stores, query, monkeypatch):
    sizes, encode = [], execution.encode_copy
    monkeypatch.setattr(execution, "COPY_BYTES", 200_000)
    monkeypatch.setattr(execution, "encode_copy", lambda *x: sizes.append(len(data := encode(*x))) or data)
    stores[1].sql("UPDATE parts SET color = color WHERE id = 1")

    (warning,) = agrees(stores, query).warnings
    assert " passes; join tables of this size in Spark" in warning
    assert len(sizes) > 3
    assert max(sizes) <= 400_000


@pytest.mark.parametrize(
    ("query", "fix"),
    [
        (
            "SELECT count(*) FROM sales s JOIN offers o ON o.part = s.id",
            'offers" SET (partition_key = "part")',
        ),
        (
            "SELECT count(*) FROM sales s JOIN offers o ON o.part = s.part",
            'offers" SET (placement = reference)',
        ),
        (
            "SELECT sum(color * cents) FROM parts p LEFT JOIN sales ON part = p.id",
            'sales" SET (partition_key = "part")',
        ),
        (
            "SELECT count(*) FROM sales a JOIN sales b ON a.part = b.part + 1 AND a.day = b.day + 1",
            "no single change of placement avoids that",
        ),
    ],
)
def test_a_warning_names_the_smallest_change_that_helps(stores, query, fix):
    (warning,) = agrees(stores, query).warnings
    assert fix in warning
    assert advice.SPARK not in warning


def test_long_strings_are_measured_and_never_copied_whole(stores):
    query = "SELECT s.id, body FROM sales s LEFT JOIN pages p ON p.id = part "
    query += "ORDER BY 2 DESC NULLS LAST, 1 LIMIT 3"
    for store in stores:
        store.sql("CREATE TABLE pages (id int PRIMARY KEY, body text)")
        store.sql("INSERT INTO pages SELECT g, repeat(md5(g::text), 16) FROM generate_series(1, 100000) g")

    for _ in range(4):
        (warning,) = agrees(stores, query).warnings
        assert "'pages' (100,000 rows) to the storage processes, in 4 passes" in warning
    assert moved(stores[1], query).n_rows < 101_000


def test_groups_that_come_first_do_not_fail_on_rows_that_the_join_drops(stores):
    joined = "sales JOIN buyers b ON b.id = buyer WHERE b.id % 1000 > 0"
    agrees(stores, f"SELECT b.id, name, sum(cents / day) FROM {joined} GROUP BY 1 ORDER BY 3 DESC, 1 LIMIT 3")


@pytest.mark.parametrize("where", ["b.id > 9", "b.id < 0"])
def test_a_count_of_a_left_join_groups_the_larger_table(stores, where):
    query = f"SELECT count(*), sum(cents) FROM buyers b LEFT JOIN sales ON buyer = b.id WHERE {where}"
    assert agrees(stores, query).warnings == ()
    assert moved(stores[1], query).n_rows < 100_000


def test_fragments_with_long_lists_of_keys_read_a_snapshot(stores, monkeypatch):
    query = """
        SELECT count(*) FROM (SELECT id FROM parts ORDER BY name LIMIT 30000) p
        JOIN (SELECT part, rank() OVER (PARTITION BY part ORDER BY id) FROM sales) s ON s.part = p.id
        JOIN (SELECT part, rank() OVER (PARTITION BY part ORDER BY id) FROM offers) o ON o.part = p.id"""
    monkeypatch.setattr(reading, "_TOGETHER_BYTES", 100_000)
    monkeypatch.setattr(reading, "take_snapshot", taken := Mock(wraps=reading.take_snapshot))

    assert stores[1].sql(query).rows() == stores[0].sql(query).rows()
    assert taken.call_count == 1


def test_a_join_that_the_client_cannot_hold_is_referred_to_spark(stores, monkeypatch):
    monkeypatch.setattr(AnalyticPlan, "run", Mock(side_effect=QueryMemoryError("out of memory")))
    with pytest.raises(QueryMemoryError, match=advice.SPARK):
        stores[1].sql("SELECT count(*) FROM sales FULL JOIN parts p ON p.id = part")


def test_a_large_result_streams_after_its_steps(stores):
    query = "SELECT s.id, color FROM sales s JOIN parts p ON p.id = part WHERE color < 400"
    assert len(agrees(stores, query)) > 300_000


def test_all_steps_read_one_state_beside_writes_and_moves():
    query = "SELECT count(*) FROM a JOIN b ON b.k = a.k JOIN c ON c.k = a.k WHERE b.id < 50"
    with joins.low_thresholds(), crescando.open(storages=3, timeout_s=120) as store:
        for table in "abc":
            store.sql(f"CREATE TABLE {table} (id INT PRIMARY KEY, k INT)")
            store.sql(f"INSERT INTO {table} SELECT g, g FROM generate_series(0, 199) g")
        has_ended, extra = threading.Event(), store.cluster.start_storage()

        def shift(transaction):
            for table in "abc":
                transaction.sql(f"UPDATE {table} SET k = k + 1000")

        def write():
            with store.subsession() as session:
                while not has_ended.is_set():
                    session.run_transaction(shift)

        def move():
            for _ in range(scaled(1, 10)):
                store.cluster.expand(extra).result(120)
                store.cluster.contract(extra).result(120)

        with ThreadPoolExecutor(2) as pool:
            writer, mover = pool.submit(write), pool.submit(move)
            try:
                counts = Counter()
                while not mover.done() or counts.total() < 20:
                    counts[store.sql(query).rows()[0]] += 1
            finally:
                has_ended.set()
            writer.result(), mover.result()
        assert list(counts) == [(50,)]
        assert store.sql("SELECT min(k) FROM a").rows() != [(0,)]


def test_generated_joins_agree_with_postgres(oracle):
    n, counts = scaled(60, 3_000), Counter()

    assert list(joins.differences(oracle, range(n), counts)) == []
    assert [each for each in counts if each.startswith("failed")] == []
    assert min(counts[each] for each in ("distributed", "keys", "key steps", "with rows")) > n / 2
    assert all(counts[each] for each in ("passes", "other driver", "grouped first", "whole copies"))


def test_keys_that_pass_up_from_a_left_join_are_found(oracle):
    visit = edges.Edges._visit

    def as_semi_joins(self, root, inherited):
        links = tuple(replace(each, kind="semi") if each.kind == "left" else each for each in root.joins)
        visit(self, replace(root, joins=links), inherited)

    with patch.object(edges.Edges, "_visit", as_semi_joins):
        assert any(joins.differences(oracle, range(140, 300), Counter()))
