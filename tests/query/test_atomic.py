"""A SQL statement that fails changes nothing, whether it is a speculative commit or a guarded write."""

import asyncio
import datetime as dt
import random
import threading
from collections import Counter
from contextlib import contextmanager

import numpy as np
import pytest
import sqlalchemy

import crescando
from crescando import dbapi
from crescando.client.transactions.atomic import update_guards as updates
from crescando.client.transactions.atomic import write
from crescando.client.transactions.atomic.order import SessionOrder
from crescando.client.transactions.atomic.speculative import Speculation
from crescando.errors import (
    ConflictError,
    OperationError,
    ReadFailedError,
    RowsRejectedError,
    SpecError,
    StatementError,
)
from crescando.roles.storage import certification
from crescando.tools.cli.main import main
from tests.scale import full_only, quick_cases, scaled

COLUMNS = {
    "b": ("BOOLEAN NOT NULL", ["TRUE", "FALSE"], ["NOT b", "i8 > 0", "100 / i32 > 1", "NULL", "s LIKE 'a%'"]),
    "i8": ("TINYINT", ["0", "5", "127", "-128", "NULL"], ["i8 + 1", "i16", "-i8", "7", "length(s)"]),
    "i16": ("SMALLINT NOT NULL", ["0", "100", "32767"], ["i8", "i16 * 2", "coalesce(i8, 1)", "i16 - 1"]),
    "i32": ("INTEGER", ["0", "3", "2147483647", "NULL"], ["i16", "i64", "CAST(s AS INTEGER)", "9 / i32"]),
    "i64": ("BIGINT", ["1", "9223372036854775807", "NULL"], ["i64 + 1", "CAST(f64 AS BIGINT)", "i32"]),
    "f32": ("REAL", ["1.5", "NULL"], ["f64", "f32 * 2", "i64", "sqrt(i8)"]),
    "f64": ("DOUBLE", ["2.5", "1e300", "-1.0", "NULL"], ["f32", "f64 / i32", "power(f64, 2)", "d"]),
    "d": ("DECIMAL(5,2)", ["1.25", "999.99", "NULL"], ["d + 1", "i16", "d * 2", "round(f64, 2)"]),
    "s": ("TEXT", ["'12'", "'abc'", "NULL"], ["substr(s, 1, i8)", "CAST(i8 AS TEXT)", "upper(s)"]),
    "y": ("BLOB NOT NULL", ["x'00'", "x'ff01'"], ["nullif(y, x'00')", "y || x'01'", "y"]),
    "day": ("DATE", ["'2020-01-01'", "'9999-12-31'", "NULL"], ["day + 1", "day - i16", "CAST(s AS DATE)"]),
    "ts": (
        "TIMESTAMP NOT NULL",
        ["'2020-01-01 00:00:00'", "'9999-12-31 23:30:00'"],
        ["ts + INTERVAL '1' HOUR", "day", "ts"],
    ),
    "ntz": ("DATETIME", ["'0001-01-01 00:00:00'", "NULL"], ["ntz - INTERVAL '1' DAY", "day", "NULL"]),
}
"""The type of each column, its literals, and the expressions assigned to it."""

PREDICATES = ["TRUE", "id < 4", "id IN (1, 5, 9)", "id = 3 AND k = 'a'", "b", "id = 2", "10 / i8 > 0"]
PREDICATES += ["i8 > 0 AND i64 + i8 > 0", "i8 = 0 OR 1 / i32 = 0", "CAST(s AS INTEGER) = 12 AND id > 5"]
PREDICATES += ["id IN (SELECT id + 1 FROM {t} WHERE b)"]
RETURNING = ["", "", "", " RETURNING id, old.i8, new.d", " RETURNING id, 5 / i16, new.i64 + 1, old.i8 * 2"]
NAMES = f"id, k, {', '.join(COLUMNS)}"


def values(rng, keys):
    rows = ([str(n), repr(k), *(rng.choice(each[1]) for each in COLUMNS.values())] for n, k in keys)
    return "VALUES " + ", ".join(f"({', '.join(row)})" for row in rows)


def statement(rng):
    names = rng.sample(list(COLUMNS), rng.choice((1, 1, 2)))
    assignments = ", ".join(f"{name} = {rng.choice(COLUMNS[name][2])}" for name in names)
    where, returning, kind = rng.choice(PREDICATES), rng.choice(RETURNING), rng.random()
    if kind < 0.55:
        return f"UPDATE {{t}} SET {assignments} WHERE {where}{returning}"
    if kind < 0.65:
        return f"DELETE FROM {{t}} WHERE ({where}) AND id > 4{returning}"
    source = values(rng, [(rng.randrange(12), rng.choice("ab")) for _ in range(rng.randint(1, 4))])
    if kind < 0.7:
        source = f"SELECT id + 3, k, {', '.join(COLUMNS)} FROM {{t}} WHERE id < 3"
    update = f" ON CONFLICT DO UPDATE SET {assignments}"
    conflict = rng.choice(
        ["", "", " ON CONFLICT DO NOTHING", update, update + " WHERE 10 / i8 > excluded.i8"]
    )
    verb = "INSERT" if conflict or rng.random() < 0.8 else "REPLACE"
    return f"{verb} INTO {{t}} ({NAMES}) {source}{conflict}{returning}"


def outcome(function):
    try:
        result = function()
    except (StatementError, OperationError) as error:
        return error
    return result.affected, sorted(map(repr, result.rows()))


@contextmanager
def writing(store, sql):
    """Run a statement again and again in another session; yield the list of its results."""
    session, stop, results = store.session("writer", atomic_statements=False), threading.Event(), []

    def write():
        while not stop.wait(0.02):
            results.append(session.sql(sql))

    thread = threading.Thread(target=write)
    thread.start()
    try:
        yield results
    finally:
        stop.set()
        thread.join()


def compare(store, seed, n_statements):
    """Run random statements on table a; on b, the engine must repeat failures and a transaction successes."""
    rng, plain, causes = random.Random(seed), store.session("plain", atomic_statements=False), Counter()
    definitions = ", ".join(f"{name} {each[0]}" for name, each in COLUMNS.items())
    first = values(rng, [(n, "a") for n in range(10)])
    for table in "ab":
        plain.sql(f"CREATE TABLE {table} (id INTEGER, k TEXT, {definitions}, w BIGINT, PRIMARY KEY (id, k))")
        store.sql(f"INSERT INTO {table} ({NAMES}) {first}")

    def rows(table):
        return sorted(map(repr, store.sql(f"SELECT {NAMES} FROM {table}").rows()))

    before = rows("a")
    with writing(store, "UPDATE a SET w = coalesce(w, 0) + 1"):
        for _ in range(n_statements):
            sql = statement(rng)
            on_a, on_b = sql.format(t="a"), sql.format(t="b")
            run = rng.choice([store.sql, lambda text: store.sql_nowait(text).result()])
            found = outcome(lambda: run(on_a))  # noqa: B023
            if not isinstance(found, Exception):
                assert found == outcome(lambda: plain.run_transaction(lambda tx: tx.sql(on_b))), sql  # noqa: B023
                before = rows("a")
                assert before == rows("b"), sql
                continue
            assert rows("a") == before, sql
            expected = outcome(lambda: plain.sql(on_b))  # noqa: B023
            assert isinstance(expected, Exception), (sql, found)
            assert getattr(found, "applied", "no") == "no", (sql, found)
            if isinstance(found, RowsRejectedError):
                causes[found.cause] += 1
                assert found.affected == 0, sql
                # Without the option, skipped duplicates can be counted among the rows of a failed DO UPDATE.
                if "DO UPDATE" not in sql and isinstance(expected, RowsRejectedError):
                    assert found.args[1:] == expected.args[1:], sql
            plain.sql("DELETE FROM b")
            plain.sql(f"INSERT INTO b ({NAMES}) SELECT {NAMES} FROM a")
    return causes


# A write that storage prepares on a branch is always guarded.
@pytest.fixture(params=[pytest.param("speculative", marks=pytest.mark.real_thresholds), "guarded"])
def form(request):
    if request.param == "guarded":
        request.getfixturevalue("guards")
    return request.param


@pytest.fixture
def guards(monkeypatch):
    """Send guarded writes, as to an engine that cannot speculate."""
    monkeypatch.setattr(write, "speculative_commit", lambda *_: None)


@pytest.mark.usefixtures("form")
@quick_cases(every=2)
@pytest.mark.parametrize(("storages", "replication"), scaled([(1, 1), (3, 2)], [(1, 1), (3, 1), (3, 2)]))
@pytest.mark.parametrize("seed", scaled([1], range(2)))
def test_atomic_statements_agree_with_partial_ones(storages, replication, seed):
    with crescando.open(storages=storages, replication=replication) as store:
        causes = compare(store, 10 * seed + storages + replication, scaled(30, 250))
    assert len(causes) >= scaled(2, 6), causes


@pytest.mark.usefixtures("guards")
def test_the_comparison_finds_a_guard_that_ignores_conversions(monkeypatch):
    monkeypatch.setattr(updates, "_as_type", lambda term, kind: term)
    with crescando.open() as store, pytest.raises(AssertionError):
        compare(store, 1, 400)


@pytest.fixture(scope="module")
def cluster():
    with crescando.open(storages=3) as store:
        yield store


@pytest.fixture
def store(cluster):
    cluster.sql("DROP TABLE IF EXISTS t, bag, source")
    cluster.sql("CREATE TABLE t (id INTEGER PRIMARY KEY, n SMALLINT NOT NULL, m INTEGER, at TIMESTAMP)")
    cluster.table("t").insert({"id": np.arange(20), "n": np.arange(20)}).result()
    return cluster


@pytest.fixture
def commits(monkeypatch):
    """The form of each commit that is sent. None may come from a transaction."""
    sent, send, speculate = [], SessionOrder._send, Speculation.send
    monkeypatch.setattr(SessionOrder, "_send", lambda *args: sent.append("guarded") or send(*args))
    monkeypatch.setattr(Speculation, "send", lambda self: sent.append("speculative") or speculate(self))
    monkeypatch.setattr("crescando.client.transactions.dispatcher.TransactionDispatcher.commit_steps", None)
    return sent


def total(store):
    return store.sql("SELECT count(*), sum(n) FROM t").rows()[0]


@pytest.mark.parametrize(
    ("sql", "params", "n_commits"),
    [
        ("INSERT INTO t (id, n) VALUES (?, 1)", (50,), 0),
        ("INSERT INTO t (id, n) VALUES (1, 1) ON CONFLICT DO UPDATE SET n = n + 1", (), 0),
        ("UPDATE t SET n = n + 1 WHERE id = ?", (1,), 0),
        ("UPDATE t SET n = ?, m = n WHERE id > 3 OR m IS NULL", (5,), 0),
        ("UPDATE t SET n = coalesce(n, n), at = now() + INTERVAL '1' DAY RETURNING id, m IS NULL", (), 0),
        ("DELETE FROM t WHERE at < now() - INTERVAL '1' DAY OR id IN (1, 2)", (), 0),
        ("UPDATE t SET n = n + 1", (), 1),
        ("DELETE FROM t WHERE 100 / (n + 1) = 1", (), 1),
        ("INSERT INTO t (id, n) VALUES (50, 1), (51, 1)", (), 1),
    ],
)
@pytest.mark.own_placement("counts commits", under="tenant")
@pytest.mark.real_thresholds
def test_only_statements_that_can_fail_half_way_send_a_commit(store, form, commits, sql, params, n_commits):
    store.sql_nowait(sql, params).result()
    assert commits == [form] * n_commits


@pytest.mark.usefixtures("form")
def test_rejections_report_that_nothing_was_applied(store):
    late = dt.datetime.max.replace(tzinfo=dt.timezone(dt.timedelta(hours=-5)))
    for sql, params in [
        ("INSERT INTO t (id, n) VALUES (3, 0)", ()),
        ("INSERT INTO t (id, n) VALUES (30, 0), (31, 0), (30, 0)", ()),
        ("UPDATE t SET n = m WHERE id = 1", ()),
        ("UPDATE t SET n = CASE WHEN id = 4 THEN ? ELSE 0 END", (None,)),
        ("UPDATE t SET n = CASE WHEN id = 4 THEN ? ELSE 0 END", (1 << 20,)),
        ("UPDATE t SET n = 0 RETURNING 1 / old.n", ()),
        ("INSERT INTO t (id, n) VALUES (30, 1), (31, 0) RETURNING 1 / n", ()),
        ("INSERT INTO t (id, n) VALUES (30, 30000), (30, 30000) ON CONFLICT DO UPDATE SET n = n + n", ()),
        ("REPLACE INTO t VALUES (30, 1, 1, NULL), (31, 1, 1, ?)", (late,)),
    ]:
        with pytest.raises((RowsRejectedError, ReadFailedError, StatementError)) as caught:
            store.sql(sql, params)
        assert getattr(caught.value, "applied", "no") == "no", sql
        assert total(store) == (20, 190), sql


@pytest.mark.usefixtures("form")
def test_a_table_without_a_key(store, commits):
    store.sql("CREATE TABLE bag (n INTEGER)")
    store.sql("INSERT INTO bag VALUES (0), (1), (0), (2)")
    assert not commits
    with pytest.raises(RowsRejectedError, match=r"2 rows were rejected and 0 written.*division by zero"):
        store.sql("UPDATE bag SET n = 8 / n")
    assert store.sql("SELECT sum(n) FROM bag").rows() == [(3,)]


@pytest.mark.real_thresholds
def test_a_split_insert_and_an_update_beside_a_writer(store, form, commits):
    store.sql("CREATE TABLE source (id INTEGER)")
    store.table("source").insert({"id": np.arange(19, 20_000)}).result()
    with pytest.raises(RowsRejectedError) as caught:
        store.sql("INSERT INTO t (id, n) SELECT id, 0 FROM source")
    assert caught.value.args == (0, 1, (19,), "duplicate key")
    assert store.sql("INSERT INTO t (id, n) SELECT id, 0 FROM source WHERE id > 19").affected == 19_980
    commits.clear()
    with writing(store, "UPDATE t SET n = n + 1 WHERE id = 7") as written:
        while len(written) < 3:
            assert store.sql("UPDATE t SET n = n + 1").affected == 20_000
            assert commits == [form]
            commits.clear()


@full_only
def test_do_update_of_many_rows(store, commits):
    rows = ", ".join(f"({n}, 32767)" for n in range(600))
    sql = f"INSERT INTO t (id, n) VALUES {rows} ON CONFLICT DO UPDATE SET n = n + excluded.n"
    with pytest.raises(RowsRejectedError) as caught:
        store.sql(sql)
    assert (caught.value.affected, caught.value.key) == (0, (1,))
    assert store.sql(sql.replace("32767", "1")).affected == 600
    assert total(store) == (600, 790)


@pytest.mark.usefixtures("form")
def test_a_feed_sees_only_statements_that_succeed(store):
    with store.table("t").subscribe(keep="all") as feed:
        assert feed.poll(10).is_snapshot
        with pytest.raises(RowsRejectedError):
            store.sql("UPDATE t SET n = n / n")
        store.sql("UPDATE t SET n = n + 1 WHERE id < 2")
        assert sorted(row[:2] for row in feed.poll(10).upserts.rows()) == [(0, 1), (1, 2)]


@pytest.mark.usefixtures("form")
def test_statements_keep_their_order(store):
    async def run():
        statements = ["INSERT INTO t (id, n) VALUES (1, 0), (40, 0)", "DELETE FROM t WHERE id = 1"]
        statements += ["UPDATE t SET n = n * 2", "SELECT count(*), sum(n) FROM t"]
        return await asyncio.gather(*map(store.sql_nowait, statements), return_exceptions=True)

    failed, _, updated, answer = asyncio.run(run())
    assert (failed.key, updated.affected, answer.rows()) == ((1,), 19, [(19, 378)])


@pytest.mark.usefixtures("guards")
def test_a_write_is_sent_again_if_the_cause_has_disappeared(store, monkeypatch):
    raise_cause = updates.UpdateGuard.raise_cause

    def after_delete(*args):
        store.session("other").sql("DELETE FROM t WHERE id = 0")
        return raise_cause(*args)

    monkeypatch.setattr(updates.UpdateGuard, "raise_cause", after_delete)
    assert store.sql("UPDATE t SET n = n / n").affected == 19


def test_a_write_survives_schema_changes(store, form, monkeypatch):
    # A speculative commit is planned again in the store's thread, which cannot wait for DDL.
    name, added = ("guarded_write", ["x", "y", "z"]) if form == "guarded" else ("speculative_commit", ["x"])
    send = getattr(write, name)

    def after_change(*args, **options):
        if added:
            store.session("other").sql(f"ALTER TABLE t ADD COLUMN {added.pop()} INTEGER")
        return send(*args, **options)

    monkeypatch.setattr(write, name, after_change)
    assert store.sql("UPDATE t SET n = n + 1").affected == 20
    assert (total(store), added) == ((20, 210), [])


@pytest.mark.usefixtures("guards")
def test_a_lasting_refusal_ends_at_the_timeout(store, monkeypatch):
    def sealed(steps, *_):
        return certification.Failed(steps[0].number, steps[0].position, (), "conflict", (), "a bulk load")

    monkeypatch.setattr(certification, "_refusal", sealed)
    statement = "REPLACE INTO t (id, n) VALUES (1, 0), (2, 0)"
    with pytest.raises(ConflictError, match="had no effect: a bulk load"):
        store.session("impatient", timeout_s=0.2).sql(statement, timeout_s=30)
    with pytest.raises(crescando.errors.DeadlineError, match="cancelled"):
        store.sql(statement, timeout_s=0.2)
    assert total(store) == (20, 190)


def test_sessions_inherit_the_option(store):
    assert store.session("heir").atomic_statements
    with pytest.raises(SpecError, match="already open with atomic_statements=True"):
        store.session("heir", atomic_statements=False)
    with pytest.raises(SpecError, match="True or False"):
        crescando.open(atomic_statements="false")
    with pytest.raises(RowsRejectedError) as caught:
        store.session("plain", atomic_statements=False).sql("UPDATE t SET n = n / n")
    assert (caught.value.applied, caught.value.affected) == ("partial", 19)


def test_connections_that_share_a_store_have_their_own_setting():
    url = "crescando:///:memory:atomic?atomic_statements=false"
    engine = sqlalchemy.create_engine(url, isolation_level="AUTOCOMMIT")
    with dbapi.connect(":memory:atomic", autocommit=True) as atomic, engine.connect() as connection:
        atomic.execute("CREATE TABLE t (id INTEGER PRIMARY KEY)")
        with pytest.raises(sqlalchemy.exc.IntegrityError):
            connection.exec_driver_sql("INSERT INTO t VALUES (1), (1)")
        with pytest.raises(dbapi.IntegrityError):
            atomic.execute("INSERT INTO t VALUES (2), (2)")
        assert atomic.execute("SELECT id FROM t").fetchall() == [(1,)]
    engine.dispose()


def test_a_network_client(tmp_path):
    certs = str(tmp_path / "certs")
    assert (
        main(["certs", "init", "--dir", certs]) == main(["certs", "issue", "client/app", "--dir", certs]) == 0
    )
    with crescando.open() as server:
        url = server.serve(tls=certs)
        with asyncio.run(crescando.connect_async(url, tls=certs)) as client:
            client.sql("CREATE TABLE t (id INTEGER PRIMARY KEY)")
            with pytest.raises(RowsRejectedError, match="0 written"):
                client.sql("INSERT INTO t VALUES (1), (1)")
            assert client.sql("INSERT INTO t VALUES (1), (2)").affected == 2


@pytest.mark.parametrize(("flags", "n_written"), [([], 0), (["--no-atomic-statements"], 2)])
def test_the_command_line_flag(tmp_path, capsys, flags, n_written):
    script = "CREATE TABLE t (id INTEGER PRIMARY KEY); INSERT INTO t VALUES (1), (2), (1)"
    assert main(["sql", *flags, "--db", str(tmp_path / "db"), script]) == 2
    assert f"1 row was rejected and {n_written} written" in capsys.readouterr().err
