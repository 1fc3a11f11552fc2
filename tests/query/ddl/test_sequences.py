"""Sequences across stores, interfaces and restarts. The server's tests compare their SQL with PostgreSQL."""

import shutil
import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

import pytest
from msgspec.structs import replace

import crescando
from crescando import errors
from crescando.catalog.sequences import sequences_of
from crescando.composition.backend import sequences as reserves
from crescando.composition.durability import catalog
from crescando.composition.durability.format import State
from tests.query.ddl.test_defaults import stranger

TABLES = """CREATE SEQUENCE s START 10;
    CREATE TABLE a (id int PRIMARY KEY DEFAULT nextval('s'), x int);
    CREATE TABLE b (x int PRIMARY KEY, code text DEFAULT 'n' || nextval('s'));
    CREATE TABLE c (id serial PRIMARY KEY, x int)"""


def run(session, script):
    with session.subsession() as own:
        result = [own.sql(each) for each in script.split(";")][-1]
    return result.rows() if "SELECT" in script or "RETURNING" in script else None


@pytest.fixture
def store():
    with crescando.open(timeout_s=60) as store:
        run(store, TABLES)
        yield store


def test_every_interface_applies_the_defaults(store):
    a, b = store.table("a"), store.table("b")
    a.insert([{"x": 1}]).result()
    b.insert([{"x": 1}, {"x": 2, "code": None}, {"x": 3}]).result()
    b.upsert([{"x": 3}, {"x": 4}]).result()
    store.sql_many("INSERT INTO b (x) VALUES (?)", [(5,), (6,)])
    for table in "ab":
        with (
            store.begin_load(table, job=table, columns=["x"]) as load,
            store.stage(load.ticket, 0, 0) as part,
        ):
            part.write({"x": [7]})
            load.commit([part.finish()])
    assert run(store, "SELECT id FROM a ORDER BY x") == [(10,), (16,)]
    codes = [code for (code,) in run(store, "SELECT code FROM b ORDER BY x")]
    assert codes == ["n11", None, "n12", "n13", "n14", "n15", "n17"]


def test_a_column_with_a_plain_default_acts_like_a_serial(store):
    assert run(store, "INSERT INTO a VALUES (50); INSERT INTO a DEFAULT VALUES RETURNING id") == [(51,)]
    store.sql("ALTER TABLE a ALTER id RESTART WITH 70")
    assert store.sql("SELECT nextval('s')").rows() == [(70,)]


@pytest.mark.parametrize("is_planted", [False, True])
def test_setval_reaches_the_reserve_of_another_store(store, monkeypatch, is_planted):
    monkeypatch.setattr(reserves, "CALLS_MIN", 0)
    monkeypatch.setattr(reserves, "RESERVE_S", 60.0 if is_planted else 0.5)
    monkeypatch.setattr(reserves, "_EXPIRY", 0.0 if is_planted else 3.0)
    with stranger(store) as other:
        other.table("c").insert({"x": list(range(100))}).result()
        other.table("c").insert({"x": 0}).result()
        run(store, "SELECT setval('c_id_seq', 5000)")
        assert run(other, "INSERT INTO c DEFAULT VALUES RETURNING id") == [(102 if is_planted else 5001,)]


def test_values_do_not_repeat_while_a_sequence_is_replaced(store, monkeypatch):
    monkeypatch.setattr(reserves, "RESERVE_S", 0.05)
    monkeypatch.setattr(reserves, "CALLS_MIN", 2)

    def take(session, statement):
        values = []
        while not changes.done() or len(values) < 20:
            values += run(session, statement)
        return values

    statements = ["SELECT nextval('c_id_seq')", "INSERT INTO c DEFAULT VALUES RETURNING id"]
    script = """ALTER TABLE c ALTER x TYPE bigint; ALTER SEQUENCE c_id_seq INCREMENT 2;
        BEGIN; ALTER TABLE c ALTER x TYPE int; ALTER SEQUENCE c_id_seq RESTART; ROLLBACK;
        ALTER SEQUENCE c_id_seq OWNED BY NONE; ALTER SEQUENCE c_id_seq AS bigint;
        BEGIN; ALTER SEQUENCE c_id_seq INCREMENT 3; COMMIT"""
    with stranger(store) as first, store.session("second") as second, ThreadPoolExecutor(5) as pool:
        changes = pool.submit(run, store, script)
        takers = [pool.submit(take, x, y) for x in (first, second) for y in statements]
        changes.result()
        values = [value for each in takers for value in each.result()]
    assert len(set(values)) == len(values)


def test_a_copy_in_a_transaction_ends_the_reserve(store, monkeypatch):
    monkeypatch.setattr(reserves, "CALLS_MIN", 0)
    monkeypatch.setattr(reserves, "RESERVE_S", 60.0)
    with store.session("outdated") as other:
        values = [other.sql("SELECT nextval('c_id_seq')").rows() for _ in range(8)]
        run(store, "BEGIN; ALTER TABLE c ALTER x TYPE bigint; COMMIT")
        values += [each.sql("SELECT nextval('c_id_seq')").rows() for each in (other, store)]
    assert values == [[(n,)] for n in range(1, 11)]


def test_read_only_sessions_cannot_change_a_sequence(store):
    run(store, "CREATE VIEW v AS VALUES (nextval('s'))")
    for begin in (partial(store.subsession, read_only=True), partial(store.begin, read_only=True)):
        for statement in (
            "SELECT nextval('s')",
            "SELECT setval('s', 5)",
            "SELECT * FROM v",
            "INSERT INTO b (x) VALUES (1)",
        ):
            with pytest.raises(errors.ReadOnlyError), begin() as session:
                session.sql(statement)
        with pytest.raises(errors.ReadOnlyError), begin() as session:
            session.table("b").insert({"x": 1})
    assert run(store, "SELECT last_value, is_called FROM s") == [(10, False)]


@pytest.mark.parametrize(
    "statement",
    [
        "INSERT INTO a VALUES (1) ON CONFLICT (id) DO UPDATE SET x = nextval('s')",
        "INSERT INTO a VALUES (1) RETURNING nextval('s')",
        "CREATE TABLE d (x int CHECK (x < nextval('s')))",
        "CREATE TABLE d (x int DEFAULT currval('s'))",
        "SELECT DISTINCT nextval('s'), currval('s') FROM a",
    ],
)
def test_unsupported_places_are_refused(store, statement):
    with pytest.raises(errors.CrescandoError, match=r"val\(") as raised:
        run(store, statement)
    assert raised.value.sqlstate == "0A000"


def test_sequences_survive_a_crash_and_a_restore(tmp_path):
    with crescando.open(tmp_path / "db") as store:
        run(store, f"{TABLES}; CREATE SEQUENCE q MAXVALUE 7 CYCLE OWNED BY c.x; ALTER TABLE c RENAME TO d")
        run(
            store,
            "INSERT INTO a VALUES (99); SELECT setval('s', 20), setval('q', 7, false), nextval('c_id_seq')",
        )
        shutil.copytree(tmp_path / "db", tmp_path / "crashed")
        crescando.backup(store, tmp_path / "backup")
    with crescando.open(tmp_path / "crashed") as reopened, crescando.open() as restored:
        crescando.restore(restored, tmp_path / "backup")
        for store in (reopened, restored):
            assert run(store, "SELECT last_value, is_called FROM q") == [(7, False)]
            assert run(store, "SELECT nextval('q'), nextval('q'), nextval('c_id_seq')") == [(7, 1, 2)]
            assert run(store, "INSERT INTO a DEFAULT VALUES RETURNING id") == [(21,)]
            assert run(store, "INSERT INTO b VALUES (1) RETURNING code") == [("n22",)]
            run(store, "DROP TABLE d; CREATE SEQUENCE q")


def test_the_counters_of_a_released_store_are_sequences(tmp_path):
    shutil.copytree(
        Path(__file__).parents[2] / "composition/durability/stores" / "format-3-catalog", tmp_path / "db"
    )
    with crescando.open(tmp_path / "db") as store:
        store.tables()
        [sequence] = (x for x in sequences_of(store.schemas().values()) if x.options.step == 5)
        [(largest,)] = store.sql(f'SELECT max(k) FROM "{sequence.host.name}"').rows()
        assert largest < run(store, f"""SELECT nextval('"{sequence.host.name}_k_seq"')""")[0][0]


USERS = [
    "CREATE TABLE d (x int DEFAULT nextval('q'))",
    "ALTER TABLE a ALTER x SET DEFAULT nextval('q')",
    "CREATE VIEW d AS SELECT nextval('q')",
]


@pytest.mark.parametrize("user", USERS)
@pytest.mark.parametrize("change", ["DROP SEQUENCE q", "ALTER SEQUENCE q RENAME TO r"])
def test_a_commit_needs_the_sequences_of_its_definitions(store, user, change):
    run(store, "CREATE SEQUENCE q")
    with store.subsession() as session:
        own = session.begin()
        own.sql(user)
        run(store, change)
        with pytest.raises(errors.CrescandoError) as caught:
            own.commit()
    assert caught.value.sqlstate == "40001"
    assert "d" not in store.tables()
    assert run(store, "INSERT INTO a DEFAULT VALUES RETURNING x") == [(None,)]


@pytest.mark.parametrize("user", USERS[:2])  # The view would become temporary.
def test_a_permanent_object_cannot_use_a_temporary_sequence(store, user):
    with store.subsession() as own:
        own.sql("CREATE TEMP SEQUENCE q")
        own.sql("CREATE TEMP TABLE e (x int DEFAULT nextval('q'))")
        own.sql("ALTER TABLE e ALTER x TYPE bigint")
        with pytest.raises(errors.CrescandoError, match="temporary sequence 'q'"):
            own.sql(user)


@pytest.mark.parametrize(
    ("first", "second", "sqlstate"),
    [
        ("CREATE SEQUENCE q", "CREATE TABLE q (x int)", "42P07"),
        ("CREATE TABLE q (x int)", "CREATE SEQUENCE q", "42P07"),
        ("CREATE VIEW v AS SELECT x + 1 AS y FROM a", "ALTER TABLE a ALTER x TYPE text", "40001"),
    ],
)
def test_a_commit_fails_after_conflicting_ddl(store, first, second, sqlstate):
    with store.subsession() as session:
        own = session.begin()
        own.sql(first)
        run(store, second)
        with pytest.raises(errors.CrescandoError) as caught:
            own.commit()
    assert caught.value.sqlstate == sqlstate


def test_format_3_declares_the_name_of_a_sequence(store):
    table = catalog.table_of(store.schemas()["c"], 2)
    table = replace(table, columns=(replace(table.columns[0], declared="nextval numbers"),))
    [sequence] = sequences_of(catalog.schemas_of(State((table,), table.id + 1)).values())
    assert (sequence.name, sequence.column.is_serial) == ("numbers", True)


@pytest.mark.parametrize(
    "script",
    [
        "CREATE TABLE d (x int, id int DEFAULT nextval('q'))",
        "CREATE TABLE d (x int); ALTER TABLE d ADD id bigint DEFAULT nextval('public.Q'::regclass)",
        "CREATE TABLE d (x int, id int); ALTER TABLE d ALTER id SET DEFAULT nextval('q')",
    ],
)
def test_a_default_with_a_missing_sequence_makes_its_column_serial(store, script):
    run(store, script)
    assert run(store, "INSERT INTO d (x) VALUES (0), (0) RETURNING id") == [(1,), (2,)]
    assert run(store, "SELECT nextval('q'), pg_get_serial_sequence('d', 'id')") == [(3, "public.q")]


def test_columns_share_a_sequence_that_their_defaults_declare(store):
    run(store, "CREATE TABLE d (x int DEFAULT nextval('q'), y int DEFAULT nextval('q'))")
    assert sorted(run(store, "INSERT INTO d DEFAULT VALUES RETURNING *")[0]) == [1, 2]


@pytest.mark.parametrize(
    "columns",
    [
        "x text DEFAULT nextval('q')",
        "x int DEFAULT nextval('q') + 1",
        "x int DEFAULT nextval('other.q')",
        "x int DEFAULT nextval('d_id_seq'), id serial",
    ],
)
def test_other_defaults_need_their_sequence(store, columns):
    with pytest.raises(errors.CrescandoError) as caught:
        run(store, f"CREATE TABLE d ({columns})")
    assert caught.value.sqlstate == "42P01"


def test_a_dropped_table_leaves_no_reserve(monkeypatch):
    monkeypatch.setattr("crescando.composition.backend.sequences.RESERVE_S", 0.05)
    with crescando.open() as store:
        store.sql("CREATE TABLE kept (id serial PRIMARY KEY)")
        store.sql("INSERT INTO kept DEFAULT VALUES")
        for _ in range(40):
            store.sql("CREATE TABLE stage (id serial PRIMARY KEY, v int)")
            store.sql("INSERT INTO stage (v) VALUES (1)")
            store.sql("DROP TABLE stage")
        reserves, end_s = store._dispatcher.backend.sequences.reserves.by_key, time.monotonic() + 30
        while len(reserves) > 4 and time.monotonic() < end_s:
            time.sleep(0.05)

        assert len(reserves) <= 4
        assert store.sql("INSERT INTO kept DEFAULT VALUES RETURNING id").rows() == [(2,)]
