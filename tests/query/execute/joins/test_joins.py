"""Shared joins: equal to the path through DuckDB, at one log position, and batched."""

import asyncio
import threading
import time
from contextlib import nullcontext
from unittest.mock import Mock

import pytest

import crescando
from crescando.engine.scan.joins import reads
from crescando.engine.scan.programs.joins import Scanned
from crescando.errors import (
    ConflictError,
    DeadlineError,
    ReadCancelledError,
    ReadFailedError,
    UnknownColumnError,
)
from crescando.query.execute.joins import copies, scheduler, statistics
from crescando.query.runner import plan_cache
from crescando.spec import ClusterSpec
from tests.scale import full_only, scaled
from tests.sql import joins
from tests.sql.paths import duckdb_runs, in_duckdb

SUM = "SELECT count(*), sum(n) FROM f JOIN d ON f.k = d.k WHERE tag = ?"
GROUPS = "SELECT tag, count(*), sum(n * w) FROM f JOIN d USING (k) GROUP BY tag ORDER BY tag"


@pytest.fixture(scope="module")
def cluster():
    with crescando.open(storages=2, timeout_s=120) as opened:
        yield opened


@pytest.fixture
def store(cluster, request, monkeypatch):
    monkeypatch.setattr(statistics, "CHOICE_S", 600)
    with cluster.session(request.node.originalname) as session:
        session.sql("DROP TABLE IF EXISTS f, d")
        session.sql("CREATE TABLE f (id INT PRIMARY KEY, k INT, n INT)")
        session.sql("CREATE TABLE d (id INT PRIMARY KEY, k INT, tag TEXT, w INT)")
        session.table("f").insert([(n, n % 4, n) for n in range(100)]).result()
        session.sql("INSERT INTO d VALUES (0, 0, 'a', 1), (1, 1, 'b', 2), (2, 2, 'b', 3)")
        yield session


@pytest.fixture
def duckdb():
    with duckdb_runs() as run:
        yield run


def shift_keys(session):
    """Change the keys of both tables at one position, which changes no result of their join."""

    def shift(transaction):
        transaction.sql("UPDATE f SET k = k + 1")
        transaction.sql("UPDATE d SET k = k + 1")

    session.run_transaction(shift)


@pytest.mark.parametrize("storages", [1, 3])
def test_generated_joins_agree_with_duckdb(storages):
    n = scaled(12, 1000)
    counts, differences = joins.compare(range(storages * n, storages * n + n), storages)

    assert not differences, "\n".join(differences)
    assert counts["shared"] > 0.7 * n
    assert counts["with_rows"] > 0.5 * n


@full_only
def test_a_join_that_ignores_duplicate_keys_is_found(monkeypatch):
    def first_only(*arguments):
        first, _ = whole_range(*arguments)
        return first, first.plus(1)

    whole_range = Scanned._range
    monkeypatch.setattr(Scanned, "_range", first_only)

    assert joins.compare(range(30, 60), storages=1)[1]


@pytest.mark.real_thresholds
def test_a_table_is_sent_once_per_version(store, duckdb, monkeypatch):
    monkeypatch.setattr(copies, "whole_table", read := Mock(wraps=copies.whole_table))
    monkeypatch.setattr(reads, "decode_copy", received := Mock(wraps=reads.decode_copy))

    assert [store.sql(SUM, (tag,)).rows() for tag in "aab"] == [[(25, 1200)], [(25, 1200)], [(50, 2475)]]
    store.sql("UPDATE f SET n = n + 1")
    assert store.sql(SUM, ("a",)).rows() == [(25, 1225)]
    assert (read.call_count, received.call_count) == (1, 2)

    store.sql("UPDATE d SET tag = 'a'")
    assert store.sql(SUM, ("a",)).rows() == [(75, 3750)]
    assert (read.call_count, received.call_count, duckdb.called) == (2, 4, False)


@pytest.mark.real_thresholds
def test_a_copy_that_a_process_has_dropped_is_sent_again(store, duckdb):
    store.sql(SUM, ("a",))
    store.sql("CREATE TABLE dropped (k INT)")
    store.sql("DROP TABLE dropped")

    assert (store.sql(SUM, ("b",)).rows(), duckdb.called) == ([(50, 2475)], False)


@pytest.mark.real_thresholds
@pytest.mark.parametrize(
    ("query", "expected", "n_copies"),
    [
        ("SELECT count(*) FROM f JOIN d USING (id)", 3, 0),
        ("SELECT count(*) FROM f WHERE NOT EXISTS (SELECT 1 FROM d WHERE d.id = f.id)", 97, 0),
        ("SELECT sum(n) FROM f WHERE n = (SELECT max(w) - 1 FROM d WHERE d.id = f.id)", 3, 0),
        ("SELECT count(*) FROM f WHERE id NOT IN (SELECT id FROM d)", 97, 1),
        ("SELECT max(c) FROM (SELECT k, count(*) AS c FROM f GROUP BY k) g", 25, 1),
    ],
)
def test_tables_that_are_partitioned_by_their_keys_join_in_place(
    store, duckdb, monkeypatch, query, expected, n_copies
):
    monkeypatch.setattr(copies, "whole_table", read := Mock(wraps=copies.whole_table))

    assert (store.sql(query).rows(), read.call_count, duckdb.called) == ([(expected,)], n_copies, False)


def test_concurrent_writers_never_show_in_part(store, cluster):
    calls = [(SUM, ("a",)), (SUM, ("b",)), (GROUPS, ())] * 3
    expected = [in_duckdb(store, sql, params).rows() for sql, params in calls[:3]] * 3
    writer = threading.Thread(target=lambda: [shift_keys(cluster) for _ in range(scaled(8, 300))])
    writer.start()
    try:
        while writer.is_alive():
            handles = [store.sql_nowait(*call) for call in calls]
            assert [each.result().rows() for each in handles] == expected
    finally:
        writer.join()
    assert store.sql("SELECT min(k) FROM d").rows() == [(scaled(8, 300),)]


def test_statements_with_literals_form_one_batch_of_one_shape(store, duckdb, monkeypatch):
    sql, backend = SUM.replace("?", "'b' AND n >= {}"), store._dispatcher.backend

    async def gather(numbers):
        return await asyncio.gather(*(store.sql_nowait(sql.format(n)) for n in numbers))

    asyncio.run(gather([98, 99]))
    while scheduler.JoinScheduler.of(store._dispatcher)._lanes:
        time.sleep(0.01)
    monkeypatch.setattr(plan_cache, "parsed_from", parse := Mock(wraps=plan_cache.parsed_from))
    monkeypatch.setattr(backend, "submit_batch", submit := Mock(wraps=backend.submit_batch))
    monkeypatch.setattr(scheduler, "TURN_S", 60)  # A slow machine must not end the collection early.
    answers = asyncio.run(gather(range(64)))

    kept = [n for n in range(100) if n % 4 in (1, 2)]
    assert [each.rows()[0][1] for each in answers] == [sum(x for x in kept if x >= n) for n in range(64)]
    batch = submit.call_args.args[0]
    assert (len(batch), len({id(each.shape) for each in batch})) == (64, 1)
    assert not parse.called
    assert not duckdb.called


@pytest.mark.parametrize(
    "query",
    [
        "SELECT sum(100 / n) FROM f JOIN d USING (k) WHERE w < {}",
        # Only one row overflows, since the message quotes whichever fails first.
        "SELECT sum(n * 94600000000000000) FROM f JOIN d USING (k) WHERE w < {}",
        "SELECT count(*) FROM f JOIN d USING (k) WHERE tag = {}",
        "SELECT sum(tag) FROM f JOIN d USING (k) WHERE w = {}",
        "SELECT id FROM f JOIN d USING (k) WHERE w = {}",
        "SELECT n, count(*) FROM f JOIN d USING (k) WHERE w = {} GROUP BY tag",
    ],
)
def test_errors_are_those_of_duckdb(store, query):
    for sql in map(query.format, (7, 8)):
        expected = joins.outcome(lambda sql=sql: in_duckdb(store, sql))

        assert issubclass(expected[0], Exception)
        assert joins.outcome(lambda sql=sql: store.sql_nowait(sql).result()) == expected


def test_an_error_in_a_row_without_a_partner_is_not_reported(store):
    query = "SELECT sum(6 / (3 - f.k)) FROM f JOIN d USING (k) WHERE w < 9"

    assert store.sql(query).rows() == [(25 * (2 + 3 + 6),)]


def test_a_top_k_has_only_rows_with_partners(store, duckdb):
    query = "SELECT n, tag FROM f JOIN d USING (k) WHERE n < 3 * w ORDER BY n DESC LIMIT 2"

    assert (store.sql(query).rows(), duckdb.called) == ([(6, "b"), (5, "b")], False)


@pytest.mark.parametrize(
    "query",
    [
        "SELECT * FROM f JOIN d USING (k, id) ORDER BY 1",
        "SELECT D.*, K, N FROM f JOIN d USING (K) WHERE n < 3 ORDER BY n",
        "SELECT x.id, e.tag FROM f x JOIN d USING (k), d e WHERE e.id = n ORDER BY 1",
        "SELECT n + w AS total FROM f JOIN d ON f.id = d.id WHERE total > 1 ORDER BY total",
        "SELECT count(*) FROM f JOIN d USING (k) WHERE current_date > DATE '2020-01-01'",
        "SELECT id FROM d WHERE EXISTS (SELECT 1 FROM f WHERE id = w AND k > 1) ORDER BY id",
        "SELECT k, (SELECT max(w) FROM d) IN (2, 3) AS found FROM f GROUP BY k ORDER BY k",
    ],
)
def test_names_resolve_as_in_duckdb(store, duckdb, query):
    shared = store.sql(query)
    assert shared.rows()
    assert not duckdb.called

    expected = in_duckdb(store, query)
    assert (shared.names, shared.rows(), duckdb.called) == (expected.names, expected.rows(), True)


@pytest.mark.parametrize(
    ("test", "count"),
    [
        ("k NOT IN (SELECT k FROM d WHERE w < ?)", 0),
        ("NOT EXISTS (SELECT 1 FROM d WHERE k = f.k AND w < ?)", 26),
    ],
)
def test_negated_subqueries_follow_the_rules_for_null(store, duckdb, test, count):
    query = f"SELECT count(*) FROM f WHERE {test}"
    store.sql("INSERT INTO f VALUES (100, NULL, 0)")
    assert [store.sql(query, (w,)).rows() for w in (0, 9)] == [[(101,)], [(max(25, count),)]]

    store.sql("INSERT INTO d VALUES (3, NULL, 'c', 4)")
    assert (store.sql(query, (9,)).rows(), duckdb.called) == ([(count,)], False)


def test_equal_strings_of_a_large_dictionary_form_one_group(store):
    store.table("d").insert([(n, 9, f"{n}", 0) for n in range(3, 40)]).result()

    answer = store.sql("SELECT tag, count(*) FROM f JOIN d USING (k) GROUP BY tag ORDER BY tag")
    assert answer.rows() == [("a", 25), ("b", 50)]


def test_table_sizes_choose_the_driving_table(store, monkeypatch):
    def path():
        return store.sql("EXPLAIN SELECT count(*) FROM d JOIN f USING (k) WHERE w > 1").column("QUERY PLAN")[
            :3
        ]

    assert path() == [
        "Shared join at one log position (native, shared scan)",
        "  Aggregate f",
        "    Inner join d on f.k = d.k where d.w > 1",
    ]
    store.table("d").insert([(n, 3, "c", 0) for n in range(3, 300)]).result()
    assert path()[1] == "  Aggregate d where d.w > 1"


def test_a_row_error_fails_only_its_own_statement(store, duckdb):
    query = "SELECT sum(100 / (n - ?)) FROM f JOIN d USING (k)"

    async def main():
        handles = [store.sql_nowait(query, (n,)) for n in (1000, 5, 2000, 3000)]
        return await asyncio.gather(*handles, return_exceptions=True)

    first, failed, *others = asyncio.run(main())
    assert [each.rows() for each in (first, *others)] == [[(0,)]] * 3
    assert (type(failed), failed.sqlstate, duckdb.call_count) == (ReadFailedError, "22012", 1)


@pytest.mark.parametrize("engine", ["scan", "kv"])
def test_joins_need_no_duckdb(engine, duckdb, monkeypatch):
    monkeypatch.setattr("crescando.query.cut.shared_join.has_duckdb", lambda: False)
    with crescando.open(spec=ClusterSpec(engine=engine)) as store:
        store.sql("CREATE TABLE t (id INT PRIMARY KEY, parent INT, name TEXT)")
        store.sql("INSERT INTO t VALUES (1, NULL, 'a'), (2, 1, 'b'), (3, 1, 'c')")
        source = "FROM t c LEFT JOIN t p ON p.id = c.parent"

        assert store.sql(f"SELECT c.id, p.name {source} ORDER BY 1").rows() == [(1, None), (2, "a"), (3, "a")]
        assert store.sql(f"SELECT count(p.id), max(c.name) {source}").rows() == [(2, "c")]
    assert not duckdb.called


@pytest.mark.parametrize("isolation", [None, "read committed", "repeatable read"])
def test_a_transaction_joins_the_tables_that_it_has_not_written(store, cluster, duckdb, isolation):
    store.sql("CREATE TABLE IF NOT EXISTS notes (n INT)")
    with store.begin(isolation=isolation) as transaction:
        transaction.sql("INSERT INTO notes VALUES (1)")
        assert (transaction.sql(SUM, ("a",)).rows(), duckdb.called) == ([(25, 1200)], False)

        transaction.sql("UPDATE d SET k = 3 WHERE id = 0")
        assert (transaction.sql(SUM, ("a",)).rows(), duckdb.called) == ([(25, 1275)], True)


@pytest.mark.parametrize("isolation", [None, "repeatable read"])
@pytest.mark.parametrize(
    ("write", "conflicts"),
    [
        ("UPDATE f SET n = -1 WHERE id = 4", True),
        ("UPDATE d SET tag = 'a' WHERE id = 1", True),
        ("UPDATE d SET k = 9 WHERE id = 1", False),
        ("UPDATE d SET w = 9", False),
    ],
)
def test_a_commit_validates_the_inputs_of_a_join(store, cluster, duckdb, isolation, write, conflicts):
    store.sql("CREATE TABLE IF NOT EXISTS notes (n INT)")
    with pytest.raises(ConflictError) if conflicts else nullcontext(), store.begin(isolation=isolation) as tx:
        tx.sql("INSERT INTO notes VALUES (?)", tx.sql(SUM, ("a",)).rows()[0][1:])
        cluster.sql(write)
    assert not duckdb.called


def test_a_write_between_the_recorded_reads_and_the_join_is_noticed(store, cluster, duckdb, monkeypatch):
    def run_alone(*arguments, real=scheduler.JoinScheduler._run_alone):
        cluster.sql("UPDATE f SET n = n + 1")
        return real(*arguments)

    monkeypatch.setattr(scheduler.JoinScheduler, "_run_alone", run_alone)
    rows = store.run_transaction(lambda transaction: transaction.sql(SUM, ("a",)).rows())
    assert (rows, duckdb.called) == ([(25, 1225)], True)


def test_a_snapshot_joins_its_own_versions(store, duckdb):
    with store.begin(read_only=True) as transaction, store.pin("f", "d") as pinned:
        transaction.sql("SELECT count(*) FROM f")
        store.sql("UPDATE d SET tag = 'a'")
        for _ in range(2):
            assert store.sql(SUM, ("a",)).rows() == [(75, 3675)]
            assert [each.sql(SUM, ("a",)).rows() for each in (transaction, pinned)] == [[(25, 1200)]] * 2
    assert not duckdb.called


def test_schema_changes_of_other_sessions_are_seen(store, cluster):
    query = "SELECT * FROM f JOIN d USING (k) WHERE n = 1"
    assert store.sql(query).rows() == [(1, 1, 1, 1, "b", 2)]

    cluster.sql("ALTER TABLE d ADD COLUMN extra INT")
    assert store.sql_nowait(query).result().rows() == [(1, 1, 1, 1, "b", 2, None)]

    cluster.sql("ALTER TABLE f DROP COLUMN n")
    with pytest.raises(UnknownColumnError):
        store.sql(query)


@pytest.mark.parametrize("in_transaction", [False, True])
def test_a_join_sees_earlier_writes(store, in_transaction):
    store.sql(SUM, ("a",))
    with store.begin() if in_transaction else nullcontext(store) as session:
        write = session.sql_nowait("UPDATE d SET k = 3 WHERE tag = 'a'")

        assert session.sql_nowait(SUM, ("a",)).result().rows() == [(25, 1275)]
        assert write.result().affected == 1


def test_cancelling_one_statement_spares_its_round(store):
    async def main():
        first, second = (store.sql_nowait(SUM, (tag,)) for tag in "ba")
        first.cancel()
        assert (await second).rows() == [(25, 1200)]
        await first

    with pytest.raises(ReadCancelledError):
        asyncio.run(main())


def test_a_timeout_cancels_the_reads(store, monkeypatch):
    backend = store._dispatcher.backend
    monkeypatch.setattr(backend, "submit_batch", submit := Mock())
    monkeypatch.setattr(backend, "cancel", cancel := Mock())

    with pytest.raises(DeadlineError):
        store.sql(SUM, ("a",), timeout_s=1)  # On a busy machine too, it expires after the reads are sent.
    assert list(cancel.call_args.args[0]) == submit.call_args.args[1]


def test_close_waits_for_joins(store):
    handle = store.sql_nowait(SUM, ("a",))
    store.close()

    assert handle.done()
    assert handle.result().rows() == [(25, 1200)]
