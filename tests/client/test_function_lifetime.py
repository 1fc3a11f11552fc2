"""Replaced and dropped functions: each statement calls one definition, and nothing else keeps it."""

import gc
import threading
import weakref
from concurrent.futures import ThreadPoolExecutor
from unittest.mock import patch

import pytest

import crescando
from crescando import agg, col, create_function, drop_function, functions
from crescando.client.execution.dispatcher import Dispatcher
from crescando.client.transactions.sender import Sender
from crescando.compute.functions import plugins
from crescando.engine.validate import terms_of
from crescando.errors import PluginError, StatementError
from crescando.query.runner.plan_cache import PlanCache
from tests.client.test_scalar_functions import N, filled, own_functions, package, store  # noqa: F401
from tests.cluster.nodes.clusters import until
from tests.thresholds import lowered_thresholds  # noqa: F401

# ruff: noqa: F811


@pytest.fixture(autouse=True)
def isolated():
    with own_functions():
        yield


def deploy(value, on_call=lambda: None):
    """Make ``model()`` return a constant, with that constant's type. Return a weak reference to its code."""

    def model(x):
        on_call()
        return [value] * len(x)

    returns = {int: "int64", float: "float64", str: "string"}[type(value)]
    create_function("model", model, ["int64"], returns, replace=True)
    return weakref.ref(model)


def assert_freed(code):
    def is_freed():
        if code() is not None:
            gc.collect()
        return code() is None

    until(is_freed, "the function is freed")


QUERIES = [
    "SELECT model(1), model(2)",
    "VALUES (model(1), model(2))",
    "SELECT model(id), model(n) FROM t WHERE id = 1",
    "SELECT min(model(id)), model(count(*)) FROM t",
    "SELECT min(model(length(s))), model(count(*)) FROM t WHERE s > '' GROUP BY s",
    "SELECT min(model(t.id + u.id)), model(count(*)) FROM t JOIN t u ON u.id = t.n",
    "SELECT model(id), model(rank() OVER (ORDER BY id)) FROM t",
    "SELECT model(id) FROM t WHERE model(id) = (SELECT max(model(n)) FROM t)",
    "SELECT model(id) FROM t UNION SELECT model(1)",
    "SELECT model(id) FROM t WHERE id = 1 FOR UPDATE",
]
WRITES = [
    "INSERT INTO w VALUES (model(1)) RETURNING x",
    "INSERT INTO w VALUES (model(1)), (model(2)) RETURNING x",
    "INSERT INTO w VALUES (0) RETURNING model(1)",
    "INSERT INTO w SELECT model(id) FROM t WHERE id < 3 RETURNING x, model(1)",
    "UPDATE w SET x = model(1) RETURNING x, model(2)",
    "UPDATE w SET x = (SELECT max(model(id)) FROM t) RETURNING x, model(1)",
]


def values_of(answer):
    return {value for row in answer.rows() for value in row}


def test_every_statement_follows_a_replacement_and_releases_the_function(store):
    store.sql("CREATE TABLE w (x float8)")
    code = deploy(0)
    with store.subsession(execution="duckdb") as duckdb:
        for value in (1, 2, 2.5):
            earlier, code = code, deploy(value)
            assert_freed(earlier)
            for sql in QUERIES + WRITES:
                for session in (store, store, duckdb):
                    assert values_of(session.sql(sql)) == {value}, sql
                assert values_of(store.sql_nowait(sql).result()) == {value}, sql
            store.sql("DELETE FROM w")
            store.sql("INSERT INTO w VALUES (model(1))")
            store.sql_many("INSERT INTO w VALUES (model($1))", [[1], [2]])
            assert values_of(store.sql("SELECT x FROM w")) == {value}
        drop_function("model")
        assert_freed(code)
        for sql in QUERIES + WRITES:
            with pytest.raises(StatementError, match="model") as caught:
                store.sql(sql)
            assert caught.value.sqlstate == "42883"


@pytest.mark.parametrize("execution", ["auto", "duckdb"])
def test_a_running_statement_finishes_with_its_definition(store, execution):
    store.sql("CREATE TABLE w (x float8)")
    with store.subsession(execution=execution) as session:
        for sql in QUERIES + WRITES:
            deploy(1, on_call=lambda: deploy("new"))
            assert values_of(session.sql(sql)) == {1}, sql
            deploy(2, on_call=lambda: drop_function("model", if_exists=True))
            assert values_of(session.sql_nowait(sql).result()) == {2}, sql
        code = deploy(3, on_call=lambda: deploy("new"))
        session.sql("CREATE TABLE c AS SELECT min(model(id)) AS a, model(count(*)) AS b FROM t")
        assert session.sql("SELECT * FROM c").rows() == [(3, 3)]
        assert_freed(code)


def test_an_unread_handle_keeps_its_definition(store):
    store.sql("CREATE TABLE w (x float8)")
    deploy(1)
    handles = {sql: store.sql_nowait(sql) for sql in WRITES + QUERIES}
    until(lambda: all(each.done() for each in handles.values()), "the statements are complete")
    drop_function("model")
    gc.collect()
    for sql, handle in handles.items():
        assert values_of(handle.result()) == {1}, sql


def test_a_plan_that_is_cached_after_a_replacement_is_not_used(store):
    cache, table = Dispatcher.cache, store.table("t")

    def cache_late(dispatcher, key, entry):
        if getattr(entry, "functions", None):
            deploy(2)
        cache(dispatcher, key, entry)

    for read in (
        lambda: store.sql("SELECT max(model(id)) FROM t"),
        lambda: table.aggregate(x=agg.max(functions.model(col("id")))),
    ):
        deploy(1)
        with patch.object(Dispatcher, "cache", cache_late):
            assert values_of(read()) == {1}
        assert values_of(read()) == {2}


def test_a_translation_does_not_run_with_other_types():
    lookup = PlanCache.lookup
    with crescando.open() as store:
        deploy(3)
        with (
            patch.object(PlanCache, "lookup", lambda *given: deploy(2.5) and lookup(*given)),
            pytest.raises(StatementError, match="'model' changed its types"),
        ):
            store.sql("SELECT model(1) / 2")
        assert store.sql("SELECT model(1) / 2").rows() == [(1.25,)]


def test_threads_query_during_replacements(store):
    newest, stop = 0, threading.Event()

    def read(session):
        for sql in QUERIES * 3:
            oldest = newest
            [value] = values_of(session.sql(sql))
            assert value >= oldest, sql

    def replace():
        nonlocal newest
        while not stop.wait(0.003):
            deploy(newest + 1)
            newest += 1

    deploy(0)
    with store.subsession(execution="duckdb") as duckdb, ThreadPoolExecutor(4) as pool:
        replacing = pool.submit(replace)
        try:
            list(pool.map(read, (store, store, duckdb)))
        finally:
            stop.set()
        replacing.result()


@pytest.mark.parametrize("engine", ["scan", "kv"])
def test_prepared_statements_follow_a_replacement(engine):
    code = deploy(0)
    with crescando.open(engine=engine) as store:
        table, call = filled(store).table("t"), functions.model(col("id"))
        by_key = table.prepare_select(["model(id)"], "id = ?")
        total = table.prepare_aggregate(x=agg.max(call))
        having = functions.model(col("c")) == 1
        for value in (1, 2, 2.5):
            earlier, code = code, deploy(value)
            assert values_of(by_key([1]).result()) == values_of(total().result()) == {value}
            assert table.count(call == value) == N
            assert bool(table.aggregate(c=agg.count(), group_by="n", having=having).rows()) == (value == 1)
            assert_freed(earlier)
        drop_function("model")
        for read in (lambda: by_key([1]), total, lambda: table.count(call == 1)):
            with pytest.raises(StatementError, match=r"model.*create_function"):
                read()
        deploy(1, on_call=lambda: deploy("new"))
        assert values_of(table.aggregate(c=agg.max(call), group_by="id", having=having)) == set(range(N))
        assert values_of(total().result()) == {"new"}


def test_a_subscription_keeps_its_definition():
    with crescando.open() as store:
        code, table = deploy(1), filled(store).table("t")
        with table.subscribe("model(id) = 1") as feed:
            assert len(feed.poll(60).upserts) == N
            deploy(2)
            gc.collect()
            store.sql("UPDATE t SET n = 50 WHERE id = 1")
            assert feed.poll(60).upserts.rows() == [(1, 50, "s1")]
            store.sql("ALTER TABLE t ADD extra int")
            assert len(feed.poll(60).upserts) == N
        del feed
        assert_freed(code)


def test_a_view_needs_its_function_with_the_same_types(store):
    deploy(1)
    store.sql("CREATE VIEW v AS SELECT model(id) AS m FROM t")
    for problem, change in (("now", lambda: deploy(0.5)), ("missing", lambda: drop_function("model"))):
        deploy(2)
        assert values_of(store.sql("SELECT m FROM v")) == {2}
        change()
        with pytest.raises(StatementError, match=f"view 'v' calls .* but the function is {problem}"):
            store.sql("SELECT m FROM v")


def test_a_commit_omits_a_function_that_was_dropped_meanwhile(store):
    deploy(9, on_call=lambda: drop_function("model", if_exists=True))
    with patch.object(Sender, "send_commit", autospec=True, side_effect=Sender.send_commit) as commit:
        store.sql("BEGIN ISOLATION LEVEL SERIALIZABLE")
        store.sql("UPDATE t SET n = model(id) WHERE model(id) = (SELECT max(model(id)) FROM t)")
        store.sql("COMMIT")
    terms = [x for step in commit.call_args.args[1].steps for x in terms_of(step.shape)]
    assert terms
    assert plugins.LOCAL not in repr(terms)
    assert values_of(store.sql("SELECT n FROM t")) == {9}


def test_invalid_drops(package):
    for name, problem in (
        ("model", "not created"),
        ("abs", "not created"),
        ("pid", "package"),
        (abs, "name"),
    ):
        with pytest.raises(PluginError, match=f"cannot be dropped: .*{problem}"):
            drop_function(name)
    drop_function("model", if_exists=True)
