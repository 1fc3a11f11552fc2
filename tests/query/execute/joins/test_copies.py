"""A join copies only the rows that it can use of a table that keeps changing."""

import gc
from unittest.mock import Mock

import pytest

import crescando
from crescando.engine.scan.joins.reads import TableCopy
from crescando.engine.storage.snapshot import TableSnapshot
from crescando.query.execute.joins import copies
from crescando.roles.client.reads import pinned
from tests.scale import scaled
from tests.sql import joins
from tests.sql.paths import duckdb_runs

SUM = "SELECT count(*), sum(n) FROM f JOIN d ON f.k = d.k WHERE tag = ?"


@pytest.fixture(autouse=True)
def filters_small_tables(monkeypatch):
    monkeypatch.setattr(copies, "FILTERED_ROWS_MIN", 0)
    monkeypatch.setattr(copies, "QUIET_S", 600)
    monkeypatch.setattr(copies, "BOUNDED_ROWS_MIN", 0)


def test_a_changing_table_is_copied_without_the_rows_that_no_join_uses(monkeypatch):
    monkeypatch.setattr(copies, "encode_copy", encoded := Mock(wraps=copies.encode_copy))
    expected = [[(25, 1200)], [(50, 2475)], [(0, None)]]
    twice = "SELECT count(*) FROM f JOIN d a USING (k) JOIN d b ON b.k = f.k + 1 WHERE a.tag = 'a'"
    with crescando.open(storages=2, timeout_s=120) as store, duckdb_runs() as duckdb:
        store.sql("CREATE TABLE f (id INT PRIMARY KEY, k INT, n INT)")
        store.sql("CREATE TABLE d (id INT PRIMARY KEY, k INT, tag TEXT)")
        store.table("f").insert([(n, n % 4, n) for n in range(100)]).result()
        store.sql("INSERT INTO d VALUES (0, 0, 'a'), (1, 1, 'b'), (2, 2, 'a')")
        store.sql(SUM, ("a",))
        store.sql("UPDATE d SET tag = 'b' WHERE id = 2")

        assert [store.sql(SUM, (tag,)).rows() for tag in "abc"] == expected
        assert [len(each.args[1][0]) for each in encoded.call_args_list] == [3, 1, 2, 0]
        handles = [store.sql_nowait(SUM, (tag,)) for tag in "abc"]
        assert [each.result().rows() for each in handles] == expected
        assert store.sql(f"{twice} AND b.tag = 'b'").rows() == store.sql(twice).rows() == [(25,)]
    assert not duckdb.called


def test_generated_joins_agree_on_copies_of_selected_rows(monkeypatch):
    monkeypatch.setattr(copies, "CACHE_BYTES", 0)
    monkeypatch.setattr(copies.Copies, "_is_changing", lambda *_: True)
    n = scaled(4, 1000)
    counts, differences = joins.compare(range(5000, 5000 + n), storages=3)

    assert not differences, "\n".join(differences)
    assert counts["shared"] > 0.5 * n


@pytest.fixture
def store(monkeypatch):
    monkeypatch.setattr(copies, "CACHE_BYTES", 0)
    monkeypatch.setattr(copies.Copies, "_is_changing", lambda *_: True)
    with crescando.open(storages=2, timeout_s=120) as store, duckdb_runs() as duckdb:
        for name in "parents", "children":
            store.sql(f"CREATE TABLE {name} (id INT PRIMARY KEY, k BIGINT)")
            store.table(name).insert([(n, n // 2 or None) for n in range(20_000)]).result()
        yield store
    assert not duckdb.called


def test_the_keys_of_a_filtered_table_bound_the_copy_that_they_look_up(store, monkeypatch):
    monkeypatch.setattr(copies, "encode_copy", encoded := Mock(wraps=copies.encode_copy))
    query = "SELECT count(c.id) FROM parents p LEFT JOIN children c ON c.k = p.k WHERE p.id < ?"

    assert [store.sql(query, (end,)).rows() for end in (10, 2)] == [[(16,)], [(0,)]]
    assert [len(each.args[1][0]) for each in encoded.call_args_list] == [8, 0]


def test_concurrent_copies_are_sent_within_the_window(store, monkeypatch):
    monkeypatch.setattr(pinned, "WINDOW_BYTES", 1)
    send, in_flight = pinned.PinnedReader._send, []

    def counting(reader, *arguments):
        send(reader, *arguments)
        in_flight.append(sum(any(map(reader._unanswered, attempts)) for attempts, _ in reader._large))

    monkeypatch.setattr(pinned.PinnedReader, "_send", counting)
    queries = [f"SELECT count(*) AS n{n} FROM parents JOIN children USING (k)" for n in range(16)]
    handles = list(map(store.sql_nowait, queries))
    for each in handles[1::2]:
        each.cancel()

    assert [each.result().rows() for each in handles[::2]] == [[(39_996,)]] * 8
    assert max(in_flight) == 1


def test_copies_and_snapshots_are_freed_without_garbage_collection(store):
    def n_retained_after(n_joins):
        for _ in range(n_joins):
            store.sql("UPDATE children SET k = k + 1 WHERE id < 20")
            store.sql("SELECT count(*) FROM parents JOIN children USING (k)")
        return sum(type(each) in (TableCopy, TableSnapshot) for each in gc.get_objects())

    gc.disable()
    try:
        before = n_retained_after(2)
        assert n_retained_after(20) < before + 20
    finally:
        gc.enable()
