"""Whole copies of tables: when they are kept, and what they hold up."""

import gc
from unittest.mock import Mock

import pytest

import crescando
from crescando.engine.scan.joins.reads import TableCopy
from crescando.engine.storage.snapshot import TableSnapshot
from crescando.query.execute.joins import copies
from crescando.query.execute.joins.distributed import distributor
from crescando.roles.client.reads import pinned
from tests.sql.paths import duckdb_runs


@pytest.fixture
def store(monkeypatch):
    monkeypatch.setattr(distributor, "KEPT_ROWS", 0)
    with crescando.open(storages=2, timeout_s=120) as store, duckdb_runs() as duckdb:
        for name in "parents", "children":
            store.sql(f"CREATE TABLE {name} (id INT PRIMARY KEY, k BIGINT)")
            store.table(name).insert([(n, n // 2 or None) for n in range(20_000)]).result()
        yield store
    assert not duckdb.called


def test_a_table_is_copied_whole_only_while_it_does_not_change(store, monkeypatch):
    def n_whole_copies(change):
        read.reset_mock()
        for n in range(30):
            store.sql(f"UPDATE {change} SET k = k WHERE id = 5")
            query = "SELECT count(*) FROM parents p JOIN children c ON c.id = p.k WHERE c.k > ?"
            assert store.sql(query, (n,)).rows() == [(19_996 - 4 * n,)]
        return read.call_count

    monkeypatch.setattr(copies, "whole_table", read := Mock(wraps=copies.whole_table))
    store.sql("INSERT INTO parents SELECT id + 20000, NULL FROM parents")

    assert n_whole_copies("parents") == 1
    assert n_whole_copies("children") == 0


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
