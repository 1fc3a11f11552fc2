"""Two transactions with large statements on one table, of which only the first can have a fork."""

import pytest

from crescando.client.locks import requester
from crescando.client.locks.statements import claims
from crescando.client.transactions import write_paths
from crescando.client.transactions.buffer import locking_overlay, lookups
from crescando.query.writes import conflict
from tests.client.transactions.test_cluster_locks import blocked, count_requests, pair, pool, stack  # noqa: F401
from tests.scale import quick_cases, quick_cover

SIZE = 200
"""The rows of a large statement, which locks them in three parts."""

SOURCE = "generate_series({low}, {high}, {step}) AS s (n)"
RANGE = "id BETWEEN {low} AND {high} AND (id - {low}) % {step} = 0"
STATEMENTS = {
    "update": f"UPDATE t SET v = v + 1 WHERE {RANGE}",
    "unchanged": f"UPDATE t SET v = v WHERE {RANGE}",
    "join": f"UPDATE t SET v = v + n FROM {SOURCE} WHERE id = n",
    "upsert": f"INSERT INTO t SELECT n, n FROM {SOURCE} ON CONFLICT (id) DO UPDATE SET v = t.v + excluded.v",
    "merge": f"MERGE INTO t USING {SOURCE} ON id = n WHEN MATCHED THEN UPDATE SET v = v + n "
    "WHEN NOT MATCHED THEN INSERT VALUES (n, n)",
    "delete": f"DELETE FROM t WHERE {RANGE}",
    "insert": f"INSERT INTO t SELECT -n, n FROM {SOURCE} ON CONFLICT DO NOTHING",
    "lock": f"SELECT id FROM t WHERE {RANGE} FOR UPDATE",
}


def statement(kind, low, step=1):
    return STATEMENTS[kind].format(low=low, high=low + step * (SIZE - 1), step=step)


def apply(rows, kind, low, step=1):
    """Run a statement on a dict, and return its count."""
    keys = range(low, low + step * SIZE, step)
    if kind == "insert":
        new = {-key: key for key in keys if -key not in rows}
        rows |= new
        return len(new)
    matched = [key for key in keys if key in rows or kind in ("upsert", "merge")]
    for key in matched:
        if kind == "delete":
            del rows[key]
        elif kind not in ("lock", "unchanged"):
            rows[key] = rows.get(key, 0) + (1 if kind == "update" else key)
    return len(matched)


def count_of(result, kind):
    return len(result) if kind == "lock" else result.affected


@pytest.fixture(autouse=True)
def small_limits(monkeypatch):
    for name in "LARGE_ROWS", "INSERTED_ROWS", "LISTED_ROWS":
        monkeypatch.setattr(write_paths, name, 50)
    monkeypatch.setattr(requester, "TOGETHER_MIN", 64)
    monkeypatch.setattr(requester, "ATTEMPT_MAX", 16)
    monkeypatch.setattr(lookups, "RANGE_MIN", 8)
    monkeypatch.setattr(conflict, "LISTED_MIN", 50)
    monkeypatch.setattr(claims, "FETCHED_MAX", 8)
    monkeypatch.setattr(locking_overlay, "WRITTEN_KEYS_MAX", 8)


@pytest.fixture(params=["one client", "two clients"])
def sessions(request, pair):  # noqa: F811
    pair[0].sql("CREATE TABLE t (id INT PRIMARY KEY, v INT)")
    return pair if request.param == "two clients" else (pair[0], pair[0])


def filled(session):
    session.sql("DELETE FROM t")
    session.sql(f"INSERT INTO t SELECT n, 0 FROM generate_series(1, {4 * SIZE}) AS s (n)")
    return dict.fromkeys(range(1, 4 * SIZE + 1), 0)


def stored(session):
    return dict(session.sql("SELECT id, v FROM t").rows())


@quick_cases("one client-update-2-2", "two clients-update-201-1", "two clients-lock-*")
@pytest.mark.parametrize(
    ("first", "low", "step"), [("update", SIZE + 1, 1), ("update", 2, 2), ("upsert", 2, 3), ("lock", 2, 2)]
)
def test_statements_on_other_rows_neither_wait_nor_list_their_locks(sessions, monkeypatch, first, low, step):
    sent = count_requests(sessions[1], monkeypatch)
    for number, second in enumerate(STATEMENTS):
        rows = filled(sessions[0])
        earlier, later = (each.begin(locks=True) for each in sessions)
        assert count_of(earlier.sql(statement(first, 1, step)), first) == apply(rows, first, 1, step)
        sent.clear()
        assert count_of(later.sql(statement(second, low, step)), second) == apply(rows, second, low, step)
        assert sum(len(getattr(item, "locks", ())) for item in sent) < 10, second
        for each in (earlier, later) if number % 2 else (later, earlier):
            each.commit()
        assert stored(sessions[0]) == rows, second


@quick_cases("one client-unchanged", "two clients-update", "two clients-lock")
@pytest.mark.parametrize("first", ["update", "unchanged", "upsert", "delete", "lock"])
def test_statement_waits_for_one_common_row_in_its_last_part(sessions, pool, first):  # noqa: F811
    for second in "update", "upsert", "merge", "lock":
        rows = filled(sessions[0])
        earlier, later = (each.begin(locks=True) for each in sessions)
        assert count_of(earlier.sql(statement(first, SIZE)), first) == apply(rows, first, SIZE)
        running = blocked(pool, sessions[1], later, statement(second, 1))
        earlier.commit()
        assert count_of(running.result(60), second) == apply(rows, second, 1), second
        later.commit()
        assert stored(sessions[0]) == rows, second


def test_insert_waits_for_a_key_that_only_the_fork_has(sessions, pool):  # noqa: F811
    rows = filled(sessions[0])
    earlier, later = (each.begin(locks=True) for each in sessions)
    assert earlier.sql(statement("insert", 1)).affected == apply(rows, "insert", 1)
    running = blocked(pool, sessions[1], later, statement("insert", SIZE))
    earlier.commit()
    assert running.result(60).affected == apply(rows, "insert", SIZE) == SIZE - 1
    later.commit()
    assert stored(sessions[0]) == rows


@quick_cover
@pytest.mark.parametrize("third", ["update", "join", "lock"])
def test_holder_of_the_fork_waits_for_rows_that_were_locked_in_bulk(sessions, pool, third):  # noqa: F811
    rows = filled(sessions[0])
    earlier, later = (each.begin(locks=True) for each in sessions)
    for transaction, low in (earlier, 1), (later, SIZE + 1):
        assert transaction.sql(statement("update", low)).affected == apply(rows, "update", low)
    running = blocked(pool, sessions[0], earlier, statement(third, 2 * SIZE))
    later.commit()
    assert count_of(running.result(60), third) == apply(rows, third, 2 * SIZE)
    earlier.commit()
    assert stored(sessions[0]) == rows


@pytest.mark.parametrize("key", ["k", "k, name"])
def test_upsert_with_lists_equals_the_staged_one(pair, key):  # noqa: F811
    """It has NULLs, a condition, a generated column and RETURNING, which the lists must all serve."""
    store, results = pair[0], []
    upsert = (
        "INSERT INTO {0} (k, name, v, note) "
        "SELECT n, 'n' || n % 7, nullif(n % 5, 0), nullif('x' || n % 3, 'x0') "
        f"FROM generate_series(301, 700) AS s (n) ON CONFLICT ({key}) DO UPDATE "
        "SET v = coalesce(excluded.v, -1) * 2 + {0}.v, note = excluded.note || excluded.name "
        "WHERE excluded.v IS DISTINCT FROM 3 RETURNING k, v, note, twice"
    )
    for table in "staged", "buffered":
        store.sql(
            f"CREATE TABLE {table} (k INT, name TEXT, v INT, note TEXT, "
            f"twice INT GENERATED ALWAYS AS (2 * v) STORED, PRIMARY KEY ({key}))"
        )
        store.sql(
            f"INSERT INTO {table} (k, name, v) SELECT n, 'n' || n % 7, n FROM generate_series(1, 600) s (n)"
        )
        with store.begin(locks=True) as holder, pair[1].begin(locks=True) as writer:
            holder.sql(f"UPDATE {table} SET v = 0 WHERE k <= 100")
            if table == "staged":
                holder.commit()
            returned = sorted(writer.sql(upsert.format(table)).rows())
        results.append((returned, store.sql(f"SELECT * FROM {table} ORDER BY k").rows()))
    assert len(results[0][0]) == 340
    assert results[0] == results[1]
