"""Defaults and identity columns, through every way of inserting."""

import datetime as dt
import threading
from decimal import Decimal

import pytest

import crescando
from crescando import errors
from crescando.catalog.constraints import Identity
from crescando.client.execution import defaults
from crescando.client.futures.waiting import wait
from crescando.composition.backend import sequences
from crescando.composition.backend.sequences import Reserves
from crescando.compute.expressions.python_values import python_values
from crescando.schema import ColumnDef, DataType
from tests.scale import full_only, scaled

TABLE = "CREATE TABLE t (id SERIAL PRIMARY KEY, a INT NOT NULL DEFAULT 7, s TEXT DEFAULT 'x', n INT)"


@pytest.fixture(scope="module")
def shared():
    with crescando.open(storages=3, replication=2, timeout_s=60) as store:
        yield store


@pytest.fixture
def store(shared):
    shared.sql("DROP TABLE IF EXISTS t, u")
    shared.sql(TABLE)
    return shared


def rows(store, table="t"):
    return store.sql(f"SELECT * FROM {table} ORDER BY 1").rows()


def new_key(session, table="t"):
    return session.sql(f"INSERT INTO {table} DEFAULT VALUES RETURNING id").rows()[0][0]


def stranger(store, name="stranger"):
    """Return a session that shares no reserve with the store's others, as in another process."""
    session = store.session(name)
    session._dispatcher.backend.sequences.reserves = Reserves()
    return session


@pytest.mark.parametrize(
    ("default", "kind", "expected"),
    [
        ("'0'", "int32", 0),
        ("1", "bool", True),
        ("'f'", "bool", False),
        ("0", "string", "0"),
        ("4.99", "decimal(4,2)", Decimal("4.99")),
        ("(1 + 1)", "int8", 2),
        ("''", "bytes", b""),
        ("NULL", "date", None),
        ("CURRENT_DATE", "date", dt.date(2024, 5, 6)),
        ("now()", "timestamp_ntz", dt.datetime(2024, 5, 6, 7, 8, 9, 10)),
        ("(datetime('now'))", "string", "2024-05-06 07:08:09"),
    ],
)
def test_a_default_is_cast_to_its_column(default, kind, expected):
    column = ColumnDef("c", DataType(kind), default=default)
    defaults.check_default(column)
    now = dt.datetime(2024, 5, 6, 7, 8, 9, 10, dt.UTC)
    assert python_values(defaults.default_column(column, 2, now)) == [expected] * 2


@pytest.mark.parametrize(
    "column",
    [
        *(ColumnDef("c", DataType.INT8, default=x) for x in ("300", "'a'", "other", "?", "now()", "1 / 0")),
        ColumnDef("c", DataType.STRING, identity=Identity()),
        ColumnDef("c", DataType.INT8, identity=Identity(step=0)),
        ColumnDef("c", DataType.INT8, identity=Identity(start=200)),
        ColumnDef("c", DataType.INT8, default="1", identity=Identity()),
    ],
)
def test_an_invalid_default_is_refused(column):
    with pytest.raises(errors.SpecError, match="column 'c'"):
        defaults.check_default(column)


def test_sql_fills_what_a_row_omits(store):
    store.sql("INSERT INTO t (n) VALUES (?)", [1])
    store.sql("INSERT INTO t VALUES (DEFAULT, DEFAULT, NULL, DEFAULT), (NULL, 8, DEFAULT, 3)")
    store.sql("INSERT INTO t DEFAULT VALUES")
    assert store.sql_many("INSERT INTO t (n, a) VALUES (?, DEFAULT)", [[5], [6]]) == 2
    store.sql("INSERT INTO t (n) SELECT n + 2 FROM t WHERE n > 4 ORDER BY n")
    assert rows(store) == [
        (1, 7, "x", 1),
        (2, 7, None, None),
        (3, 8, "x", 3),
        (4, 7, "x", None),
        *((n, 7, "x", n) for n in range(5, 9)),
    ]
    assert store.sql("SELECT n FROM t WHERE id = 6").rows() == [(6,)]
    with pytest.raises(errors.TypeMismatchError, match="'a' is not nullable"):
        store.sql("INSERT INTO t (a) VALUES (DEFAULT), (NULL)")


def test_a_statement_has_one_instant(store):
    store.sql("CREATE TABLE u (a TIMESTAMPTZ, b TIMESTAMPTZ DEFAULT now(), c TIMESTAMPTZ DEFAULT now())")
    store.sql("INSERT INTO u (a, b) VALUES (now(), DEFAULT), (now(), now())")
    assert len({value for row in rows(store, "u") for value in row}) == 1


def test_the_table_api_fills_what_a_row_omits(store):
    pd = pytest.importorskip("pandas")
    table = store.table("t")
    ragged = table.insert([{"a": 1}, {"s": None}, {}], returning=["id"])
    assert sorted(ragged.result().rows()) == [(1,), (2,), (3,)]
    table.insert({})
    table.insert((None, 2, "y", 0))
    table.insert(pd.DataFrame({"n": [1, 2]}))
    with store.write_batch() as batch:
        batch.table("t").insert({"n": 3})
        batch.table("t").insert({"n": 4})
    store.run_transaction(lambda tx: tx.table("t").insert({"n": 5}))
    assert rows(store) == [
        (1, 1, "x", None),
        (2, 7, None, None),
        (3, 7, "x", None),
        (4, 7, "x", None),
        (5, 2, "y", 0),
        *((5 + n, 7, "x", n) for n in range(1, 6)),
    ]
    with pytest.raises(errors.TypeMismatchError, match="'a' is not nullable"):
        table.insert([{"a": None}, {"n": 1}])


def test_an_upsert_gives_defaults_to_new_rows_only(store):
    store.sql("CREATE TABLE u (k INT PRIMARY KEY, id SERIAL, s TEXT DEFAULT 'x', n INT)")
    store.sql("INSERT INTO u (k, s) VALUES (1, NULL), (2, 'kept')")
    upserted = store.table("u").upsert({"k": [1, 3, 2, 3], "n": [10, 20, 30, 40]}).result()
    assert upserted.affected == 4
    store.sql("INSERT INTO u (k, n) VALUES (2, 50), (4, 60) ON CONFLICT (k) DO UPDATE SET n = excluded.n")
    assert rows(store, "u") == [(1, 1, None, 10), (2, 2, "kept", 50), (3, 3, "x", 40), (4, 5, "x", 60)]


def test_a_stale_session_applies_the_new_default(store):
    with store.session("other") as other:
        table = other.table("t")
        inserts = [
            lambda: table.insert({"n": 1}).result(),
            lambda: table.insert([{"n": 1, "s": "given"}, {"n": 1}]).result(),
            lambda: other.sql("INSERT INTO t (n) VALUES (1)"),
            lambda: other.run_transaction(lambda tx: tx.table("t").insert({"n": 1})),
        ]
        for number, insert in enumerate(inserts):
            store.sql(f"ALTER TABLE t ALTER COLUMN s SET DEFAULT '{number}'")
            insert()
        store.sql("ALTER TABLE t ALTER COLUMN s DROP DEFAULT")
        inserts[0]()
    assert [row[2] for row in rows(store)] == ["0", "given", "1", "2", "3", None]


def test_generated_keys_follow_supplied_ones(store):
    store.sql("INSERT INTO t (id) VALUES (10), (-3)")
    assert new_key(store) == 11
    store.sql("BEGIN")
    store.sql("INSERT INTO t (id) VALUES (20)")
    assert new_key(store) == 21
    store.sql("ROLLBACK")
    with stranger(store) as other:
        other.table("t").insert((5, 0, "", 0)).result()
        assert new_key(other) == 22
    assert new_key(store) == 23


def test_start_step_and_exhaustion(store):
    store.sql(
        "CREATE TABLE u (id SMALLINT GENERATED BY DEFAULT AS IDENTITY (START WITH -32750 INCREMENT BY -5))"
    )
    store.sql("INSERT INTO u VALUES (-32757)")
    assert [new_key(store, "u"), new_key(store, "u")] == [-32760, -32765]
    with pytest.raises(errors.StatementError, match="'id' of table 'u' has no more values"):
        new_key(store, "u")
    schema = store.table("u").schema
    wait(defaults.restart(store._dispatcher.backend, schema, schema.columns[0], 3), 60, what="restart")
    assert new_key(store, "u") == 3


def test_generated_always(store):
    store.sql("CREATE TABLE u (id INT GENERATED ALWAYS AS IDENTITY PRIMARY KEY, n INT)")
    store.table("u").insert((None, 0)).result()
    for supply in (
        lambda: store.sql("INSERT INTO u VALUES (5, 0)"),
        lambda: store.sql("INSERT INTO u SELECT 5, 0"),
        lambda: store.table("u").insert((5, 0)),
    ):
        with pytest.raises(errors.StatementError, match="GENERATED ALWAYS"):
            supply()
    store.sql("INSERT INTO u OVERRIDING SYSTEM VALUE VALUES (5, 1)")
    store.sql("INSERT INTO u OVERRIDING USER VALUE VALUES (5, 2)")
    store.sql("INSERT INTO u VALUES (DEFAULT, 3)")
    assert rows(store, "u") == [(1, 0), (5, 1), (6, 2), (7, 3)]


@pytest.mark.parametrize("is_shared", [True, False])
def test_racing_sessions_get_distinct_keys(store, monkeypatch, is_shared):
    monkeypatch.setattr(sequences, "CALLS_MIN", 2)
    monkeypatch.setattr(sequences, "RESERVE_S", 0.02)
    store.sql("CREATE TABLE u (id SERIAL, n INT)")  # No key, so a duplicate would be stored.
    n_inserts = scaled(20, 300)

    def insert(name):
        with store.session(name) if is_shared else stranger(store, name) as session:
            for _ in range(n_inserts):
                session.sql("INSERT INTO u (n) VALUES (1), (2)")

    threads = [threading.Thread(target=insert, args=(name,)) for name in "abc"]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    keys = [row[0] for row in rows(store, "u")]
    assert len(set(keys)) == len(keys) == 6 * n_inserts
    assert not is_shared or keys[-1] == len(keys)


def test_pipelined_inserts_get_their_keys_in_order(store):
    with store.session("pipelining") as session:
        table = session.table("t")
        handles = [table.insert({"n": n}) for n in range(1, 201)]
    assert all(handle.result().affected == 1 for handle in handles)
    assert store.sql("SELECT count(*) FROM t WHERE id = n").rows() == [(200,)]


def test_a_key_supplied_inside_another_reserve_is_not_returned(store, monkeypatch):
    monkeypatch.setattr(sequences, "CALLS_MIN", 1)
    with stranger(store) as other:
        other.table("t").insert({"n": list(range(100))}).result()
        assert new_key(other) == 101
        store.sql("INSERT INTO t (id) VALUES (102)")
    assert new_key(store) > 102


def test_keys_stay_consecutive_over_a_restart(tmp_path, monkeypatch):
    monkeypatch.setattr(sequences, "CALLS_MIN", 1)
    with crescando.open(tmp_path) as store:
        store.sql(TABLE)
        assert [new_key(store) for _ in range(5)] == [1, 2, 3, 4, 5]
        store.sql("DELETE FROM t")
    with crescando.open(tmp_path) as store:
        assert new_key(store) == 6


@full_only
def test_large_inserts_number_their_rows_in_order(store):
    store.table("t").insert({"n": list(range(1, 40_001))}).result()
    store.sql("INSERT INTO t (n) SELECT n + 40000 FROM t ORDER BY n")
    store.sql("INSERT INTO t (n) SELECT n + 80000 FROM t ORDER BY n")
    assert store.sql("SELECT count(*) FROM t WHERE id = n AND a = 7").rows() == [(160_000,)]


def test_default_values_with_a_bytes_column(store):
    store.sql("CREATE TABLE blobs (id SERIAL PRIMARY KEY, data BYTEA)")
    assert store.sql("INSERT INTO blobs DEFAULT VALUES RETURNING data").rows() == [(None,)]
