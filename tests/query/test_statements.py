"""Refusals, types, large inserts, schema changes and handles of `Session.sql`."""

import asyncio
import datetime as dt
import re
import threading
from concurrent.futures import Future
from decimal import Decimal
from unittest.mock import Mock

import numpy as np
import pytest
from msgspec import structs

import crescando
from crescando import errors
from crescando.client.execution.handles import ReadHandle
from crescando.client.transactions import write_paths
from crescando.compute.statement.shape import with_options
from crescando.query.ddl.rendering import create_table_statement
from crescando.query.runner import plan_cache
from crescando.query.writes.subqueries import Subqueries
from crescando.sql.dialects import CRESCANDO

ROWS = [(1, 10, "x"), (2, 0, None)]


@pytest.fixture(scope="module")
def shared():
    with crescando.open(storages=2, timeout_s=60) as store:
        yield store


@pytest.fixture
def store(shared):
    shared.sql("DROP TABLE IF EXISTS t, u CASCADE")
    shared.sql("CREATE TABLE t (id INT PRIMARY KEY, a INT, s TEXT)")
    shared.sql("INSERT INTO t VALUES (1, 10, 'x'), (2, 0, DEFAULT)")
    return shared


UNSUPPORTED = {
    "EXPLAIN ANALYZE DELETE FROM t": "EXPLAIN ANALYZE",
    "SELECT * FROM t TABLESAMPLE SYSTEM (5) REPEATABLE (1)": "REPEATABLE",
    "SELECT * EXCLUDE (a) FROM t": "EXCLUDE",
    "SELECT s FROM t ORDER BY s COLLATE nocase": "collation",
    "SELECT x'00'": "::bytea",
    "INSERT OR ROLLBACK INTO t (id) VALUES (3)": "OR ROLLBACK",
    "INSERT INTO t (id) VALUES (3) ON DUPLICATE KEY UPDATE a = 1": "ON DUPLICATE KEY",
}
MISTAKES = {
    "BEGIN EXCLUSIVE": "syntax error",
    "DELETE FROM t LIMIT 1": "syntax error",
    "SELECT * FROM other.t": "does not exist",
    "SELECT idd FROM t": "Did you mean 'id'",
    'SELECT * FROM "T"': "does not exist",
    "SELECT t.a FROM t x": 'table alias "x"',
    "UPDATE t x SET a = t.a": 'table alias "x"',
    "SELECT a, count(*) FROM t": "must appear in GROUP BY",
    "SELECT a FROM t WHERE sum(a) > 1": "use HAVING",
    "SELECT sum(max(a)) FROM t": "nested",
    "SELECT DISTINCT a FROM t ORDER BY s": "only use output columns",
    "SELECT a x, s x FROM t ORDER BY x": "ambiguous",
    "SELECT a FROM t ORDER BY 2": "position 2",
    "SELECT a FROM t LIMIT -1": "non-negative",
    "SELECT a FROM t LIMIT ?": "no value for parameter $1",
    "SELECT a FROM t WHERE a = 'x'": 'integer: "x"',
    "SELECT a FROM t WHERE a = ANY(1, 2)": "requires array",
    "SELECT a FROM t WHERE a = ANY(1)": "requires array",
    "SELECT uper(s) FROM t": "function uper does not exist",
    "INSERT INTO t VALUES (3, 1, 'x'), (4, 1)": "the same length",
    "INSERT INTO t VALUES (3, 1, 'x'), (4, TRUE, 'x')": 'column "a"',
    "INSERT INTO t SELECT 3, 1, 'x', 4": "more expressions",
    "INSERT INTO t (a) VALUES (3)": "NOT NULL",
    "INSERT INTO t (id, ID) VALUES (3, 3)": "twice",
    "INSERT INTO t (id) VALUES (1)": "duplicate key",
    "INSERT INTO t (id) VALUES (3) ON CONFLICT (a) DO NOTHING": "primary key",
    "UPDATE t SET id = 5": "duplicate key",
    "UPDATE t SET a = 1, a = 2": "twice",
    "UPDATE t SET a = (SELECT a FROM t)": "2 rows",
    "DELETE FROM t RETURNING s + 1": "text + integer",
    "CREATE TABLE T (a INT)": "already exists",
    "CREATE TABLE u (a INT, A INT)": "twice",
    "CREATE TABLE u (PRIMARY KEY (k)) AS SELECT 1 AS k FROM t": "duplicate key",
    "DROP TABLE t, u": "does not exist",
}


def test_refused_statements_change_nothing(store):
    for kind, cases in ((errors.NotSupportedError, UNSUPPORTED), (errors.CrescandoError, MISTAKES)):
        for text, problem in cases.items():
            with pytest.raises(kind) as caught:
                store.sql(text)
            lines = [x for x in str(caught.value).splitlines() if not x.startswith("LINE")]
            assert any(problem in each for each in lines), text
    assert store.tables() == ("t",)
    assert store.sql("SELECT * FROM t ORDER BY id").rows() == ROWS


def test_any_and_all_take_a_list_parameter(store):
    def ids(query, listed):
        return sorted(each for (each,) in store.sql(query, [listed]).rows())

    for query in (
        "SELECT id FROM t WHERE {}",
        "SELECT id FROM t JOIN t u USING (id) WHERE {}",
        "SELECT id FROM t WHERE {} UNION SELECT 0 WHERE false",
        "UPDATE t SET a = a WHERE {} RETURNING id",
    ):
        assert ids(query.format("id = ANY($1)"), [2, 7]) == [2]
        assert ids(query.format("id = SOME(?)"), []) == []
        assert ids(query.format("id <> ALL($1)"), [2, 7]) == [1]
        assert ids(query.format("id != ALL($1)"), [2, None]) == []
    assert store.describe("SELECT a FROM t WHERE s = ANY($1)").parameters == (crescando.DataType.STRING,)


def test_unreserved_words_are_names(store):
    words = "date text key value first range rows filter interval count if escape by totals top"
    store.sql(f"CREATE TABLE u ({words.replace(' ', ' INT, ')} INT)")
    for word in words.split():
        store.sql(f"INSERT INTO u ({word}) VALUES (1)")
        store.sql(f"UPDATE u SET {word} = {word} + 1 WHERE {word} = 1")
        answer = store.sql(f"SELECT {word} FROM u WHERE u.{word} > 0 GROUP BY {word} ORDER BY {word} DESC")
        assert answer.dicts() == [{word: 2}]


def test_types_and_their_round_trip(store):
    store.sql(
        'CREATE TABLE u (d DATE, "order" BOOLEAN NOT NULL, p NUMERIC(9, 2), z TIMESTAMP WITH TIME ZONE, '
        "n DATETIME, b BYTEA, f DOUBLE PRECISION, PRIMARY KEY (p, d)) "
        "PARTITION BY RANGE (d) FROM '2020-01-01' TO '2030-01-01'"
    )
    declared = create_table_statement(store.table("u").schema)
    store.sql("DROP TABLE u")
    store.sql(declared)
    assert create_table_statement(store.table("u").schema) == declared
    text = "INSERT INTO u VALUES (DATE '2024-01-31', 1, 9.99, '2024-01-31 10:00', ?, x'01', ?)"
    noon = dt.datetime(2024, 1, 31, 10)
    row = (noon.date(), True, Decimal("9.99"), noon.replace(tzinfo=dt.UTC), noon, b"\1", 0.1)
    copies = ", ".join(f'"{name}" = excluded."{name}"' for name in ("order", "z", "n", "b", "f"))
    for conflict in ("", f"ON CONFLICT DO UPDATE SET {copies} WHERE excluded.p = p"):
        assert store.sql(f"{text} {conflict} RETURNING *", [noon, Decimal("0.1")]).rows() == [row]
    now = "INSERT INTO u VALUES (current_date, FALSE, 1, now(), current_timestamp, NULL, 1) RETURNING z = n"
    assert store.sql(now).rows() == [(True,)]
    assert store.sql("SELECT d + INTERVAL ? DAY, extract(year FROM z) FROM u WHERE p > 1", [1]).rows() == [
        (dt.datetime(2024, 2, 1), 2024)
    ]


def test_other_spellings(store):
    for text, params, rows in [
        ("SELECT id FROM t WHERE id IN ? ORDER BY 1 LIMIT ALL OFFSET 1", ([1, 2],), [(2,)]),
        ("SELECT $2::text FROM t OFFSET $1 ROWS FETCH NEXT $2 ROWS ONLY", np.array([0, 1]), [("1",)]),
        ("SELECT s, count(*) FROM t WHERE (id, a) IN ((1, 10), (2, 2)) GROUP BY ALL", None, [("x", 1)]),
        ("UPDATE t SET a = DEFAULT WHERE id = 1 RETURNING old.a, new.a", (), [(10, None)]),
    ]:
        assert store.sql(text, params).rows() == rows
    assert store.sql("SELECT count(*) n FROM t").to_arrow().to_pydict() == {"n": [2]}
    for text in ("ADD IF NOT EXISTS A INT", "DROP COLUMN IF EXISTS b"):
        store.sql(f"ALTER TABLE t {text}")
    store.sql("CREATE TABLE IF NOT EXISTS t AS SELECT 1")
    assert store.table("t").schema.column_names == ("id", "a", "s")


def test_writes_take_queries_that_need_duckdb(store):
    pytest.importorskip("duckdb")
    rows = "WITH s AS (SELECT * FROM generate_series(2, 4)) INSERT INTO t (id) SELECT * FROM s"
    assert store.sql(f"{rows} ON CONFLICT DO NOTHING").affected == 2
    assert (
        store.sql_nowait("DELETE FROM t WHERE id IN (SELECT * FROM generate_series(1, 3))").result().affected
        == 3
    )
    assert store.sql_nowait("SELECT x.id FROM t x JOIN t y USING (id)").result().rows() == [(4,)]


def test_concurrent_conflict_updates_lose_nothing(store):
    # Row 2 has a = 0: the condition must be evaluated on the conflicting rows only.
    text = "INSERT INTO t (id, a) VALUES (7, 1), (8, 2) "
    text += "ON CONFLICT DO UPDATE SET a = a + excluded.a WHERE a / a = 1"
    with store.session("other") as other:
        handles = [session.sql_nowait(text) for session in (store, other) * 10]
        assert {handle.result().affected for handle in handles} == {2}
    assert store.sql("SELECT a FROM t WHERE id > 2 ORDER BY id").rows() == [(20,), (40,)]


@pytest.mark.parametrize(("is_atomic", "expected"), [(True, ("no", 2)), (False, ("yes", 0))])
def test_failure_in_returning_reports_whether_the_write_took_effect(store, is_atomic, expected):
    with (
        store.subsession(atomic_statements=is_atomic) as session,
        pytest.raises(errors.OperationError, match="division by zero") as caught,
    ):
        session.sql("DELETE FROM t RETURNING 1 / a")
    assert (caught.value.applied, store.table("t").count()) == expected


def test_large_inserts_take_effect_at_one_position(store):
    n = write_paths.REQUEST_ROWS
    assert 4 * n > CRESCANDO.tokens_max
    written = store.sql("INSERT INTO t (id) VALUES " + ",".join(f"({3 + each})" for each in range(n)))
    assert (written.affected, len(written.positions)) == (n, 1)
    copy = "INTO t SELECT id + 5, 1, 'copy' FROM t"
    with pytest.raises(errors.LoadConflictError):
        store.sql(f"INSERT {copy}")
    assert store.table("t").count() == n + 2
    assert store.sql(f"INSERT OR IGNORE {copy}").affected == 5
    assert store.sql(f"REPLACE {copy}").affected == n + 7
    store.sql("CREATE TABLE u AS SELECT s FROM t WHERE a = 1")
    assert store.sql("SELECT s, count(*) FROM u GROUP BY s").rows() == [("copy", n + 7)]


@pytest.mark.parametrize("blocks", [True, False])
@pytest.mark.own_placement("drops the partition key", under="tenant")
def test_plans_follow_changes_of_another_session(store, blocks):
    with store.session("other") as other:
        run = other.sql if blocks else lambda *args: other.sql_nowait(*args).result()
        star, add, replace = (
            "SELECT * FROM t WHERE id = ?",
            "INSERT INTO t VALUES (?, ?, ?)",
            "REPLACE INTO t (id, a, s) VALUES (1, 1, '')",
        )
        assert run(star, (1,)).rows() == ROWS[:1]
        run(replace)
        store.sql("ALTER TABLE t ADD c INT")
        store.sql("UPDATE t SET c = 1")
        run(replace)
        assert run(star, (1,)).rows() == [(1, 1, "", None)]
        store.sql("ALTER TABLE t RENAME c TO d")
        assert run(star, (1,)).names == ("id", "a", "s", "d")
        store.sql("ALTER TABLE t DROP s")
        run(add, (3, 4, 5))
        store.sql("DROP TABLE t")
        store.sql("CREATE TABLE t (d INT, a INT, id INT PRIMARY KEY)")
        run(add, (3, 4, 5))
        assert run(star, (5,)).dicts() == [{"d": 3, "a": 4, "id": 5}]
        store.sql("ALTER TABLE t RENAME a TO b")
        with pytest.raises(errors.UnknownColumnError):
            run("SELECT sum(a) FROM t")


def test_statements_are_parsed_once_and_share_the_shapes_of_the_table_api(store, monkeypatch):
    text, shapes, submit = "SELECT s FROM t WHERE a > ?", [], store._dispatcher.send_one
    monkeypatch.setattr(
        store._dispatcher, "send_one", lambda *args: shapes.append(args[0].shape) or submit(*args)
    )
    store.table("t").select("s", "a > 3")
    store.sql("select x.s from t x where a > 4")
    store.sql(text, (1,))
    monkeypatch.setattr(plan_cache, "parsed_from", None)
    assert store.sql(text, (2,)).rows() == [("x",)]
    # A translation is valid for one version of the table only.
    assert shapes[1:] == [with_options(structs.replace(shapes[0], names=-1), is_capped=True)] * 3


def test_explain_executes_nothing(store):
    for text, pattern in [
        ("SELECT * FROM t WHERE id = ?", r"Read t \(native.*storage"),
        ("DELETE FROM t WHERE a > ?", "Delete t"),
        ("INSERT INTO t (id) SELECT max(id) + ? FROM t", "Insert.*Aggregate t"),
    ]:
        assert re.match(pattern, str(store.sql(f"EXPLAIN {text}", (1,))), re.DOTALL)
    assert store.table("t").count() == 2


def test_handles_keep_the_order_of_submission(store):
    async def main():
        texts = ["CREATE TABLE u (a INT)", "INSERT INTO u SELECT a FROM t", "UPDATE u SET a = a + 1"]
        return await asyncio.gather(*map(store.sql_nowait, [*texts, "SELECT sum(a) FROM u", "SELECT 1"]))

    created, inserted, updated, total, one = asyncio.run(main())
    assert (created, inserted.affected, updated.affected) == (None, 2, 2)
    assert total.rows() + one.rows() == [(12,), (1,)]


def test_cancelled_and_timed_out_statements_write_nothing(store, monkeypatch):
    started, release, resolved = threading.Event(), threading.Event(), Subqueries.results

    def held(*args):
        values = resolved(*args)
        started.set()
        assert release.wait(60)
        return values

    monkeypatch.setattr(Subqueries, "results", held)
    handles = [store.sql_nowait("INSERT INTO t (id) SELECT 3"), store.sql_nowait("DELETE FROM t")]
    assert started.wait(60)
    with pytest.raises(errors.DeadlineError):
        store.sql("DELETE FROM t", timeout_s=0)
    for handle in handles:
        assert not handle.done()
        handle.cancel()
    release.set()
    for handle in handles:
        with pytest.raises(errors.ReadCancelledError):
            handle.result()
    assert store.sql("SELECT * FROM t ORDER BY id").rows() == ROWS


@pytest.mark.parametrize("error", [KeyboardInterrupt, errors.DeadlineError])
def test_an_interrupted_wait_cancels_the_read(store, monkeypatch, error):
    monkeypatch.setattr(ReadHandle, "result", Mock(side_effect=error))
    monkeypatch.setattr(ReadHandle, "cancel", Mock())
    with pytest.raises(error):
        store.sql("SELECT * FROM t")
    ReadHandle.cancel.assert_called_once()


def test_close_waits_for_queued_statements(store):
    session = store.session("closing")
    handle = session.sql_nowait("INSERT INTO t (id) SELECT id + 2 FROM t")
    session.close(60)
    assert handle.result().affected == 2
    with pytest.raises(errors.ClosedError):
        session.sql_nowait("SELECT 1")


def test_create_table_as_that_times_out_during_creation_leaves_no_table(monkeypatch):
    with crescando.open() as store:
        backend = store._dispatcher.backend
        create = backend.ddl.create_table

        def slow_create(schema):
            late = Future()
            create(schema).add_done_callback(
                lambda done: threading.Timer(0.6, late.set_result, [done.result()]).start()
            )
            return late

        store.sql("SELECT 1")
        monkeypatch.setattr(backend.ddl, "create_table", slow_create)
        with pytest.raises(errors.DeadlineError):
            store.sql("CREATE TABLE copied AS SELECT 1 AS id", timeout_s=0.5)
        assert list(store.tables()) == []


@pytest.mark.parametrize("statement", ["{}", "DELETE FROM t WHERE id < ({})"])
def test_timeout_before_any_write_reports_no_effect(statement):
    endless = "WITH RECURSIVE up(n) AS (SELECT 0 UNION ALL SELECT n + 1 FROM up) SELECT max(n) FROM up"
    with crescando.open() as store:
        store.sql("CREATE TABLE t AS SELECT 1 AS id")
        with pytest.raises(errors.DeadlineError, match="had no effect") as caught:
            store.sql(statement.format(endless), timeout_s=0.2)
        assert caught.value.applied == "no"


def test_an_unread_failure_is_logged_once_if_its_handle_outlives_the_session(store, caplog):
    session = store.session("brief")
    handle = session.sql_nowait("INSERT INTO t SELECT * FROM t")
    with pytest.raises(errors.RowsRejectedError):
        session.close()
    del handle
    assert caplog.text.count("never read") == 1
