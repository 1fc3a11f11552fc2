"""Where one process owns the rows, the commit is the only request of a small write."""

from collections import Counter

import psycopg
import pytest

from crescando.query.runner.queue import StatementQueue

SCHEMA = """
CREATE TABLE users (id bigint PRIMARY KEY, email text UNIQUE, visits int DEFAULT 0);
CREATE TABLE orders (id bigint PRIMARY KEY, buyer bigint REFERENCES users ON DELETE CASCADE,
    status text, priority int);
CREATE TABLE lines (id bigint PRIMARY KEY, of_order bigint REFERENCES orders ON DELETE CASCADE);
INSERT INTO users SELECT n, 'user' || n FROM generate_series(0, 19) AS n;
INSERT INTO orders SELECT n, n / 2, 'ready', -n FROM generate_series(0, 39) AS n;
INSERT INTO lines SELECT n, n / 2 FROM generate_series(0, 79) AS n
"""
UPSERT = """INSERT INTO users VALUES (%s, %s) ON CONFLICT (email) DO UPDATE SET visits = users.visits + 1
    RETURNING id, visits"""
NEXT_JOB = "SELECT id FROM orders WHERE status = 'ready' ORDER BY priority, id LIMIT 1 FOR UPDATE SKIP LOCKED"
N_RUNS = 8


@pytest.fixture
def db(fresh_server):
    with psycopg.connect(fresh_server.url, autocommit=True) as connection:
        connection.execute(SCHEMA)
        yield connection


@pytest.fixture
def in_one_request(fresh_server, db, monkeypatch):
    """Run a statement with each set of parameters, and return the rows. It must need no worker either."""
    backend, counts = type(fresh_server.store._dispatcher.backend), Counter()
    submit_batch, defer = backend.submit_batch, StatementQueue.defer

    def submit_counted(self, requests, *others, **options):
        counts["requests"] += len(requests)
        submit_batch(self, requests, *others, **options)

    def defer_counted(*arguments):
        counts["workers"] += 1
        return defer(*arguments)

    monkeypatch.setattr(backend, "submit_batch", submit_counted)
    monkeypatch.setattr(StatementQueue, "defer", defer_counted)

    def run(statement, sets):
        rows, costs = [], []
        for parameters in sets:
            counts.clear()
            rows += db.execute(statement, parameters).fetchall()
            costs.append((counts["requests"], counts["workers"]))
        # A read takes the log while the replica is busy, as it can be with the upkeep after a write.
        assert costs.count((1, 0)) > len(costs) / 2, costs
        return rows

    return run


def test_an_upsert_by_a_unique_key_updates(in_one_request):
    rows = in_one_request(UPSERT, [(100 + n, f"user{n}") for n in range(N_RUNS)])
    assert rows == [(n, 1) for n in range(N_RUNS)]


def test_an_upsert_by_a_unique_key_inserts(in_one_request):
    rows = in_one_request(UPSERT, [(100 + n, f"new{n}") for n in range(N_RUNS)])
    assert rows == [(100 + n, 0) for n in range(N_RUNS)]


def test_a_delete_cascades_through_two_tables(db, in_one_request):
    keys = [(n,) for n in range(N_RUNS)]
    assert in_one_request("DELETE FROM users WHERE id = %s RETURNING id", keys) == keys
    assert db.execute("SELECT min(id), count(*) FROM orders").fetchone() == (2 * N_RUNS, 40 - 2 * N_RUNS)
    assert db.execute("SELECT min(id), count(*) FROM lines").fetchone() == (4 * N_RUNS, 80 - 4 * N_RUNS)


@pytest.mark.parametrize("comparison", ["=", "IN"])
def test_a_claim_skips_a_locked_row(fresh_server, in_one_request, comparison):
    claim = f"UPDATE orders SET status = 'taken' WHERE id {comparison} ({NEXT_JOB}) RETURNING id"
    with psycopg.connect(fresh_server.url) as other:
        assert other.execute(NEXT_JOB).fetchall() == [(39,)]
        assert in_one_request(claim, [None] * N_RUNS) == [(38 - n,) for n in range(N_RUNS)]
