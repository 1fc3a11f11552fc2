"""Consistency, cancellation and confinement of queries that run in DuckDB."""

import signal
import socket
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import duckdb
import pyarrow as pa
import pytest

import crescando
from crescando.errors import DeadlineError, ReadCancelledError, StatementError
from crescando.query.execute.analytic import database, exchange, extracts
from tests.sql.paths import in_duckdb

ENDLESS = "SELECT count(*) FROM generate_series(1, 1000000000000000) n WHERE n % 7 = 3"
JOIN = "SELECT sum(a.n + b.n) FROM a FULL JOIN b USING (id)"


@pytest.fixture
def store():
    with crescando.open(timeout_s=120) as opened:
        for name in "ab":
            opened.sql(f"CREATE TABLE {name} (id INT PRIMARY KEY, n INT)")
            opened.sql(f"INSERT INTO {name} VALUES (1, 10), (2, 20)")
        yield opened


@pytest.fixture
def wait_for_queries(monkeypatch):
    """Return a function that waits until DuckDB is running that many queries."""
    running, run = [], database.Database.run

    def counted(*args):
        running.append(None)
        try:
            return run(*args)
        finally:
            running.pop()

    def wait(n):
        end_s = time.monotonic() + 60
        while len(running) != n:
            assert time.monotonic() < end_s
            time.sleep(0.002)

    monkeypatch.setattr(database.Database, "run", counted)
    return wait


def test_all_tables_are_read_at_one_position(store, monkeypatch):
    read, other = extracts.read_part, store.session("other")

    def read_after_a_write(*args):
        other.sql("UPDATE b SET n = n + 1000")
        return read(*args)

    monkeypatch.setattr(extracts, "read_part", read_after_a_write)
    store.table("a").update(None, "n = n + 1")

    assert store.sql(JOIN).rows() == [(62,)]
    assert store.table("b").count("n > 1000") == 2


@pytest.mark.real_thresholds
def test_one_table_is_pinned_only_if_a_read_is_too_large(store, monkeypatch):
    def recorded(*args):
        pins.append(pin(*args))
        return pins[-1]

    pin, pins = extracts.pin, []
    monkeypatch.setattr(extracts, "pin", recorded)
    assert (store.sql("SELECT count(*) FROM a FULL JOIN a z ON true").rows(), pins) == ([(4,)], [])

    def refuse(*_):
        raise crescando.errors.ReadFailedError("too many results are queued")

    monkeypatch.setattr(extracts.ExtractFetch, "by_reads", refuse)
    assert store.sql("SELECT count(*) FROM a FULL JOIN a z ON true").rows() == [(4,)]
    with pytest.raises(crescando.errors.SnapshotExpiredError):
        pins[0].renew()


def test_a_dispatcher_can_fetch_with_ordinary_reads(store, monkeypatch):
    monkeypatch.setattr(store._dispatcher, "fetch_tables", lambda fetch: fetch.by_reads(store._dispatcher))
    monkeypatch.delattr(extracts, "pin")

    assert store.sql(JOIN).rows() == [(60,)]


@pytest.mark.parametrize("table", "ab")
def test_schema_changes_of_other_sessions_are_seen(store, table):
    query, other = f"SELECT * FROM a WHERE id = (SELECT min(id) FROM {table})", store.session("other")
    assert store.sql(query).dicts() == [{"id": 1, "n": 10}]

    other.sql("DROP TABLE a")
    other.sql("CREATE TABLE a (id INT PRIMARY KEY, n TEXT)")
    other.sql("INSERT INTO a VALUES (1, 'x')")
    assert store.sql(query).dicts() == [{"id": 1, "n": "x"}]

    other.sql("ALTER TABLE a ADD COLUMN m INT")
    assert store.sql(query).dicts() == [{"id": 1, "n": "x", "m": None}]


def test_concurrent_queries_see_their_own_extracts(store):
    def query(n):
        return store.sql(
            f"SELECT round(n, -1)::decimal({n + 3},1) FROM a JOIN (SELECT 1) q ON id = ?", (n % 2 + 1,)
        ).rows()

    with ThreadPoolExecutor(4) as pool:
        assert list(pool.map(query, range(12))) == [[(10,)], [(20,)]] * 6


def test_a_timeout_stops_duckdb(store, wait_for_queries):
    with pytest.raises(DeadlineError):
        store.sql(ENDLESS, timeout_s=0.1)

    wait_for_queries(0)
    assert store.sql(JOIN).rows() == [(60,)]


def test_cancel_stops_duckdb(store, wait_for_queries):
    handle = store.sql_nowait(ENDLESS)
    wait_for_queries(1)

    handle.cancel()

    with pytest.raises(ReadCancelledError):
        handle.result()
    wait_for_queries(0)


def test_keyboard_interrupt_stops_duckdb(store, wait_for_queries):
    def interrupt():
        wait_for_queries(1)
        signal.pthread_kill(threading.main_thread().ident, signal.SIGUSR1)

    previous = signal.signal(signal.SIGUSR1, signal.default_int_handler)
    try:
        threading.Thread(target=interrupt).start()
        with pytest.raises(KeyboardInterrupt):
            store.sql(ENDLESS)
    finally:
        signal.signal(signal.SIGUSR1, previous)
    wait_for_queries(0)


def test_a_missing_duckdb_is_explained(store, monkeypatch):
    monkeypatch.setattr(database, "_instances", {})
    monkeypatch.setitem(sys.modules, "duckdb", None)

    with pytest.raises(StatementError, match=r"pip install 'duckdb>=2\.0\.1'"):
        store.sql(JOIN)
    assert store.sql("SELECT sum(n) FROM a").rows() == [(30,)]


def test_names_and_values_stay_data(store):
    odd = "x\"'); SELECT $p0 {0} ? --"
    name, literal = odd.replace('"', '""'), odd.replace("'", "''")
    rows = {"k": [1], "K": [2], odd: [odd]}
    store.create_table("t0", like=rows, primary_key="k").insert(rows).result()
    query = f"""SELECT "{name}".*, ? AS v FROM a, t0 "{name}" WHERE "{name}" = '{literal}' AND id = K"""

    assert store.sql(query, (odd,)).dicts() == [{"k": 1, "K": 2, odd: odd, "v": odd}]
    assert "--" not in store.sql(f"EXPLAIN {query}", (odd,)).rows()[-1][-1]


def test_files_servers_and_variables_are_out_of_reach(store, tmp_path):
    path = tmp_path / "rows.csv"
    path.write_text("n\n1\n")
    variable = pa.table({"n": [1]})
    with duckdb.connect() as unconfined:
        assert unconfined.sql(f"SELECT * FROM '{path}', variable").fetchall() == [(1, len(variable))]
    with socket.create_server(("127.0.0.1", 0)) as server, database.database().root.cursor() as confined:
        url = f"http://127.0.0.1:{server.getsockname()[1]}"
        for statement in (
            f"SELECT * FROM '{path}'",
            f"SELECT * FROM read_text('{path}')",
            f"SELECT * FROM read_csv('{url}/rows.csv')",
            "SELECT * FROM variable",
            f"COPY (SELECT 1) TO '{tmp_path}/out.csv'",
            f"ATTACH '{tmp_path}/out.db'",
            f"INSTALL example FROM '{url}'",
            f"LOAD '{path}'",
            "SET python_enable_replacements = true",
        ):
            with pytest.raises(StatementError):
                store.sql(statement.replace("* FROM", "* FROM a,"))
            with pytest.raises(duckdb.Error, match=r"disabled|locked|variable does not exist"):
                confined.execute(statement)
        server.setblocking(False)
        with pytest.raises(BlockingIOError):
            server.accept()
    assert list(tmp_path.iterdir()) == [path]


def test_a_query_that_expands_exponentially_is_refused(store):
    with pytest.raises(StatementError, match="too complex"):
        in_duckdb(store, f"SELECT {'nullif(' * 25}a.n{', 1)' * 25} FROM a, b")


def test_repeated_strings_are_passed_as_a_dictionary(store):
    words = ["", None, "a string of more than twelve bytes", "é", "z"] * 2000
    store.sql("CREATE TABLE words (id INT PRIMARY KEY, word TEXT, nothing TEXT)")
    store.table("words").insert(pa.table({"id": range(len(words)), "word": words})).result()
    passed = exchange.table_of(["word"], [store.sql("SELECT word FROM words")])
    assert pa.types.is_dictionary(passed["word"].type)

    for query in (
        "SELECT word, upper(word), nothing FROM words ORDER BY id",
        "SELECT word, count(*) FROM (SELECT word FROM words) w WHERE word IS NULL OR word > 'b' GROUP BY 1 "
        "ORDER BY 1",
    ):
        assert in_duckdb(store, query).rows() == store.sql(query).rows()
