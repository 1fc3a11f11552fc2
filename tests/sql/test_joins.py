"""Shared joins: equal to the path through DuckDB, at one log position, and batched."""

import asyncio
import threading
from contextlib import nullcontext
from unittest.mock import Mock

import pytest

import crescando
from crescando.errors import DeadlineError, ReadCancelledError, UnknownColumnError
from crescando.query import executor
from crescando.query.joins import dimension, layout, plan, rounds
from tests.scale import scaled
from tests.sql import joins

SUM = "SELECT count(*), sum(n) FROM f JOIN d ON f.k = d.k WHERE tag = ?"
GROUPS = "SELECT tag, count(*), sum(n * w) FROM f JOIN d USING (k) GROUP BY tag ORDER BY tag"


@pytest.fixture(scope="module")
def cluster():
    with crescando.open(storages=2, timeout_s=120) as opened:
        yield opened


@pytest.fixture
def store(cluster, request, monkeypatch):
    monkeypatch.setattr(plan, "CHOICE_S", 600)
    with cluster.session(request.node.originalname) as session:
        session.sql("DROP TABLE IF EXISTS f, d")
        session.sql("CREATE TABLE f (id INT PRIMARY KEY, k INT, n INT)")
        session.sql("CREATE TABLE d (id INT PRIMARY KEY, k INT, tag TEXT, w INT)")
        session.table("f").insert([(n, n % 4, n) for n in range(100)]).result()
        session.sql("INSERT INTO d VALUES (0, 0, 'a', 1), (1, 1, 'b', 2), (2, 2, 'b', 3)")
        yield session


@pytest.fixture
def duckdb():
    with joins.duckdb_runs() as run:
        yield run


def shift_keys(session):
    """Change the keys of both tables at one position, which changes no result of their join."""

    def shift(transaction):
        transaction.sql("UPDATE f SET k = k + 1")
        transaction.sql("UPDATE d SET k = k + 1")

    session.run_transaction(shift)


def test_generated_joins_agree_with_duckdb():
    n = scaled(30, 1000)
    counts, differences = joins.compare(range(n))

    assert not differences, "\n".join(differences)
    assert counts["shared"] > 0.8 * n
    assert counts["with_rows"] > 0.5 * n


def test_a_join_that_ignores_duplicate_keys_is_found(monkeypatch):
    monkeypatch.setattr(dimension.Dimension, "is_unique", property(lambda _: True, lambda *_: None), False)

    assert joins.compare(range(10), storages=1)[1]


@pytest.mark.parametrize("bug", [None, "positions", "keys"])
def test_a_write_inside_or_before_a_batch_is_noticed(store, cluster, duckdb, monkeypatch, bug):
    backend, expected = store._dispatcher.backend, store.sql(SUM, ("b",)).rows()
    submit = backend.submit_batch

    def split(requests, pendings):
        monkeypatch.setattr(backend, "submit_batch", submit)
        submit(requests[:1], pendings[:1])
        store.sql("SELECT count(*) FROM d")
        shift_keys(cluster)
        submit(requests[1:], pendings[1:])

    if bug == "positions":
        monkeypatch.setattr(rounds, "_runs", dict.fromkeys)
    elif bug == "keys":
        monkeypatch.setattr(layout.JoinLayout, "covers", lambda *_: True)
    monkeypatch.setattr(backend, "submit_batch", split)

    assert (store.sql(SUM, ("b",)).rows() == expected) is (bug is None)
    assert not duckdb.called


def test_concurrent_writers_never_show_in_part(store, cluster):
    calls = [(SUM, ("a",)), (SUM, ("b",)), (GROUPS, ())] * 3
    expected = [store.sql(joins.in_duckdb(sql), params).rows() for sql, params in calls[:3]] * 3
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

    asyncio.run(gather([-1, -2]))
    monkeypatch.setattr(executor, "parsed_from", parse := Mock(wraps=executor.parsed_from))
    monkeypatch.setattr(backend, "submit_batch", submit := Mock(wraps=backend.submit_batch))
    monkeypatch.setattr(backend, "call_later", Mock())  # A slow machine must not end the collection early.
    answers = asyncio.run(gather(range(64)))

    kept = [n for n in range(100) if n % 4 in (1, 2)]
    assert [each.rows()[0][1] for each in answers] == [sum(x for x in kept if x >= n) for n in range(64)]
    small, *large = submit.call_args.args[0]
    assert (small.schema.name, len(large), len({id(each.shape) for each in large})) == ("d", 64, 1)
    assert not parse.called
    assert not duckdb.called


@pytest.mark.parametrize(
    "query",
    [
        "SELECT sum(100 / n) FROM f JOIN d USING (k) WHERE w < {}",
        "SELECT sum(n * 92233720368547758) FROM f JOIN d USING (k) WHERE w < {}",
        "SELECT count(*) FROM f JOIN d USING (k) WHERE tag = {}",
        "SELECT sum(tag) FROM f JOIN d USING (k) WHERE w = {}",
        "SELECT id FROM f JOIN d USING (k) WHERE w = {}",
        "SELECT n, count(*) FROM f JOIN d USING (k) WHERE w = {} GROUP BY tag",
    ],
)
def test_errors_are_those_of_duckdb(store, query):
    for sql in map(query.format, (7, 8)):
        expected = joins.outcome(lambda sql=sql: store.sql(joins.in_duckdb(sql)))

        assert issubclass(expected[0], Exception)
        assert joins.outcome(lambda sql=sql: store.sql_nowait(sql).result()) == expected


def test_an_error_in_a_row_without_a_partner_is_not_reported(store):
    query = "SELECT sum(6 / (3 - f.k)) FROM f JOIN d USING (k) WHERE w < 9"

    assert store.sql(query).rows() == [(25 * (2 + 3 + 6),)]


def test_a_top_k_reads_on_until_enough_rows_have_partners(store, duckdb, monkeypatch):
    monkeypatch.setattr(layout, "FEW_KEYS", 0)
    query = "SELECT n, tag FROM f JOIN d USING (k) WHERE n < 3 * w ORDER BY n DESC LIMIT 2"

    assert (store.sql(query).rows(), duckdb.called) == ([(6, "b"), (5, "b")], False)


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


def test_table_sizes_choose_the_path(store, duckdb, monkeypatch):
    def path(query):
        return store.sql(f"EXPLAIN {query}").column("plan")[:2]

    for module in (plan, layout, rounds):
        monkeypatch.setattr(module, "DIMENSION_ROWS_MAX", 10)
    query = "SELECT count(*) FROM d JOIN f USING (k)"
    assert path(query) == ["Shared join at one log position (native, shared scan)", "  Aggregate f"]
    assert (store.sql(query).rows(), duckdb.called) == ([(75,)], False)

    store.table("d").insert([(n, 3, "c", 0) for n in range(3, 13)]).result()
    assert (store.sql(query).rows(), duckdb.call_count) == ([(325,)], 1)
    assert path(query)[0].startswith("DuckDB")
    assert (store.sql(f"{query} WHERE w > 0").rows(), duckdb.call_count) == ([(75,)], 1)


def test_too_many_rows_are_left_to_duckdb(store, duckdb, monkeypatch):
    monkeypatch.setattr(rounds, "FACT_ROWS_MAX", 20)

    assert (len(store.sql("SELECT n, tag FROM f JOIN d USING (k)")), duckdb.called) == (75, True)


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
        store.sql(SUM, ("a",), timeout_s=0.01)
    assert list(cancel.call_args.args[0]) == submit.call_args.args[1]


def test_close_waits_for_joins(store):
    handle = store.sql_nowait(SUM, ("a",))
    store.close()

    assert handle.done()
    assert handle.result().rows() == [(25, 1200)]
