"""With default thresholds, an engine builds the indexes that pay, and drops or avoids the others."""

import time

import numpy as np
import pytest

import crescando
from crescando.client.memory.pool import POOL
from crescando.engine import index_keeper
from tests.compute.compiled import using

N_ROWS = 200_000


@pytest.fixture
def store():
    with using("numba"), crescando.open() as store:
        fill(store)
        yield store


def fill(store):
    store.sql("CREATE TABLE t (id bigint PRIMARY KEY, owner bigint, skewed bigint, name text, n bigint)")
    ids = np.arange(N_ROWS)
    owners = ids * 7_919 % (N_ROWS // 4)
    names = [f"Name {each}" for each in range(N_ROWS)]
    skewed = np.where(ids % 10 == 0, owners, -1)
    store.table("t").insert({"id": ids, "owner": owners, "skewed": skewed, "name": names, "n": 0 * ids})


def counter(store, name):
    return sum(each.get(name, 0) for each in store.cluster.statistics().values())


def until_served(store, statement):
    """Repeat a statement until an index serves it without a scan of the table."""
    deadline = time.monotonic() + 60
    while time.monotonic() < deadline:
        n_lookups, n_scanned = counter(store, "index_lookups"), counter(store, "rows_scanned")
        statement()
        if (
            counter(store, "index_lookups") > n_lookups
            and counter(store, "rows_scanned") - n_scanned < N_ROWS / 4
        ):
            return
    pytest.fail("no index serves the statement")


def count(reader, where, *values):
    return reader.sql(f"SELECT count(*) FROM t WHERE {where}", values).rows()[0][0]


@pytest.mark.parametrize(
    "sql",
    [
        "SELECT * FROM t WHERE owner = 7",
        "SELECT id FROM t WHERE owner IN (7, 9) AND n >= 0",
        "SELECT count(*) FROM t WHERE owner BETWEEN 7 AND 9",
        "SELECT id FROM t ORDER BY owner DESC, id LIMIT 5",
        "SELECT id FROM t WHERE owner > 70 AND name <> '' ORDER BY owner, id LIMIT 5",
        "SELECT id FROM t WHERE (owner, id) > (70, 0) ORDER BY owner, id LIMIT 5",
        "SELECT id, upper(name) FROM t ORDER BY owner, id LIMIT 5",
        "SELECT id FROM t WHERE lower(name) = 'name 7'",
        "SELECT count(*) FROM t a JOIN t b ON b.owner = a.id WHERE a.name = 'Name 7'",
        "UPDATE t SET n = n + 1 WHERE owner BETWEEN 7 AND 8",
    ],
)
def test_a_repeated_lookup_gets_an_index(store, sql):
    is_read, first = sql.startswith("SELECT"), store.sql(sql)
    assert counter(store, "indexes") == 0
    until_served(store, lambda: store.sql(sql))
    assert counter(store, "indexes") == 1
    assert 0 < counter(store, "index_bytes") <= 6 * N_ROWS
    assert not is_read or store.sql(sql).rows() == first.rows()
    assert "look them up in the index on t (" in str(store.sql(f"EXPLAIN VERBOSE {sql}").rows())


def test_a_declared_index_is_built_at_its_first_use(store):
    store.sql("CREATE INDEX ON t (owner)")
    assert counter(store, "indexes") == 0
    assert count(store, "owner = ?", 7) == 4
    deadline = time.monotonic() + 60
    while not counter(store, "indexes") and time.monotonic() < deadline:
        time.sleep(0.01)
    assert "the index on t (owner): " in str(store.sql("EXPLAIN SELECT * FROM t WHERE owner = 7").rows())


def test_a_declared_function_pays_for_one_index(store):
    store.sql("CREATE INDEX ON t (abs(owner))")
    until_served(store, lambda: count(store, "abs(owner) = ?", 7))
    for number in range(1, 11):
        assert count(store, "owner + ? = 20", number) == 4
    until_served(store, lambda: count(store, "owner = ?", 7))  # Earlier builds are complete by then.
    assert counter(store, "indexes") == 2


def test_wide_predicates_get_no_index(store):
    store.sql("CREATE INDEX ON t (owner)")
    store.sql("CREATE INDEX ON t (skewed)")
    for _ in range(200):
        assert count(store, "owner > ?", 100) > N_ROWS / 2
        assert count(store, "skewed = ?", -1) > N_ROWS / 2
    assert counter(store, "index_builds") == 0


def test_a_common_value_leaves_the_index_to_the_others(store):
    until_served(store, lambda: count(store, "skewed = ?", 10))
    n_lookups = counter(store, "index_lookups")
    for _ in range(50):
        assert (count(store, "skewed = ?", -1), count(store, "skewed = ?", 10)) == (0.9 * N_ROWS, 4)
    assert counter(store, "index_lookups") >= n_lookups + 50


def test_a_table_that_is_rewritten_stops_being_indexed(store):
    store.sql("CREATE INDEX ON t (owner)")
    for turn in range(40):
        assert count(store, "owner BETWEEN ? AND ?", turn, turn + 1) == 8
        store.sql("UPDATE t SET owner = owner + 1")
    n_segments = 8
    assert counter(store, "index_builds") <= n_segments


def test_an_index_that_keeps_failing_or_is_idle_is_dropped(store, monkeypatch):
    until_served(store, lambda: count(store, "skewed = ?", 10))
    monkeypatch.setattr(index_keeper, "IDLE_LOOKUPS", 16)
    until_served(store, lambda: count(store, "owner = ?", 7))
    deadline = time.monotonic() + 60
    while counter(store, "indexes") > 1 and time.monotonic() < deadline:
        count(store, "owner = ?", 7)
    assert counter(store, "indexes") == 1
    monkeypatch.setattr(index_keeper, "FAILURES_MAX", 4)
    while counter(store, "indexes") and time.monotonic() < deadline:
        count(store, "owner > ?", 7)
    assert counter(store, "indexes") == 0


def test_indexes_are_freed_before_a_query_is_refused(store):
    until_served(store, lambda: count(store, "owner = ?", 7))
    n_bytes = counter(store, "bytes") - counter(store, "index_bytes")
    POOL.reclaim()
    assert counter(store, "index_bytes") == 0
    assert counter(store, "bytes") <= n_bytes
    assert count(store, "owner = ?", 7) == 4


def test_indexes_can_be_freed_while_a_lookup_estimates_its_rows(store, monkeypatch):
    share, n_interrupted = index_keeper.IndexKeeper.share, []

    def interrupted(keeper, table_id, table, key, intervals):
        def ends():
            # Another thread could do this at any point of the estimate.
            keeper._give_up(keeper._account(table_id, key))
            n_interrupted.append(1)
            yield from intervals

        return share(keeper, table_id, table, key, ends())

    monkeypatch.setattr(index_keeper.IndexKeeper, "share", interrupted)
    assert count(store, "owner BETWEEN ? AND ?", 7, 8) == 8
    assert n_interrupted


def test_snapshots_and_forks_see_their_own_rows(store):
    until_served(store, lambda: count(store, "owner = ?", 7))
    with store.begin(isolation="repeatable read") as old:
        assert count(old, "owner = ?", 7) == 4
        store.sql("UPDATE t SET owner = 7 WHERE id BETWEEN 100 AND 599")
        store.sql("DELETE FROM t WHERE id = 100")
        n_rows = count(store, "owner + 0 > 6 AND owner + 0 < 8")
        assert count(store, "owner = ?", 7) == n_rows > 500
        assert count(old, "owner = ?", 7) == 4
    with store.begin() as forking:
        forking.sql("UPDATE t SET n = 1")
        forking.sql("UPDATE t SET owner = 9 WHERE id = 101")
        assert (count(forking, "owner = ?", 9), count(store, "owner = ?", 9)) == (5, 4)
    n_lookups = counter(store, "index_lookups")
    assert count(store, "owner = ?", 9) == 5
    assert counter(store, "index_lookups") > n_lookups


def test_moved_rows_are_found():
    with using("numba"), crescando.open(storages=2) as store:
        fill(store)
        until_served(store, lambda: count(store, "owner = ?", 7))
        store.cluster.expand(store.cluster.start_storage()).result()
        assert [count(store, "owner = ?", each) for each in range(100)] == [4] * 100
