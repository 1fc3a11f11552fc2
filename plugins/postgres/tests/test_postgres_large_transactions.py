"""Generated transactions of large and small statements, savepoints and DDL agree with PostgreSQL."""

import os
from itertools import count
from random import Random
from unittest.mock import patch

import pytest
from postgres_merges import TABLES, Scenario
from test_postgres_dialect import referee  # noqa: F401
from test_postgres_merges import LAYOUTS, outcome, placed  # noqa: F401

from crescando.client.transactions import write_paths
from crescando.client.transactions.drafts.draft import Draft
from crescando.client.transactions.drafts.rows import BufferedRows
from tests.branches import all_large
from tests.scale import quick_cases, scaled

pytestmark = pytest.mark.real_thresholds

N_SEEDS = int(os.environ.get("CRESCANDO_MERGE_SEEDS", scaled(1, 10)))
LEVELS = "READ COMMITTED", "REPEATABLE READ", "SERIALIZABLE"
COMPARED = *TABLES, "lines", "orders"

DEFERRED = """DROP TABLE IF EXISTS lines, orders, copied;
    CREATE TABLE orders (id int PRIMARY KEY, code int UNIQUE DEFERRABLE INITIALLY DEFERRED);
    CREATE TABLE lines (id int PRIMARY KEY, of int REFERENCES orders DEFERRABLE INITIALLY DEFERRED)"""


def statements(seed, scenario):
    """Yield the statements of one transaction after another, without their ends."""
    random = Random(seed)
    for fresh in count(1_000, 100):
        n, series = random.randrange(1, 60), "FROM generate_series(1, 20) AS i"
        small = [
            f"UPDATE items SET price = price + 1 WHERE id = '{n}'",
            f"INSERT INTO bag (n, label) VALUES ({n % 10}, 'own')",
            f"INSERT INTO groups VALUES ({fresh}, 'new')",
            f"DELETE FROM notes WHERE id = {n}",
            f"UPDATE news SET n = n + 1 WHERE code = {n}",
            f"INSERT INTO bag (n) SELECT i % 10 {series}",
            f"INSERT INTO groups SELECT {fresh} + i / {random.choice([1, 1, 2])}, 'many' {series}",
        ]
        deferred = [
            f"INSERT INTO lines SELECT {fresh} + i, {n} + i {series}",
            "INSERT INTO orders SELECT DISTINCT of, of FROM lines ON CONFLICT (id) DO NOTHING",
            f"UPDATE orders SET code = id / {random.choice([1, 1, 2])}",
            f"DELETE FROM orders WHERE id > {n}",
            "DELETE FROM lines WHERE of NOT IN (SELECT id FROM orders)",
        ]
        others = [
            "SELECT count(*), sum(items.n), count(label) FROM items JOIN groups ON groups.id = grp",
            "SELECT grp, count(*) FROM items WHERE id IN (SELECT item FROM parts) GROUP BY grp",
            f"ALTER TABLE bag ADD COLUMN c{fresh} int {random.choice(['', 'DEFAULT 3'])}",
            "ALTER TABLE notes ALTER body SET NOT NULL",
            "CREATE TABLE copied AS TABLE bag",
            "TRUNCATE notes",
            *["SAVEPOINT own", "ROLLBACK TO own"] * 3,
        ]
        yield random.choice(
            [scenario.statement()] * 2 + [random.choice(x) for x in (small, deferred, others)]
        )


def play(seed, ours, theirs):
    scenario, random, history = Scenario(seed), Random(-seed), []
    for statement in (*scenario.definitions(in_transactions=True), DEFERRED):
        ours.execute(statement)
        theirs.execute(statement)

    def compare(statement):
        history.append(statement)
        expected = outcome(theirs, statement)
        if statement == "COMMIT" and isinstance(expected, str):  # Two constraints may be violated.
            assert outcome(ours, statement) in ("23503", "23505"), (seed, history)
        else:
            assert outcome(ours, statement) == expected, (seed, history)
        return expected

    pending = statements(seed, scenario)
    for level in LEVELS:
        compare(f"BEGIN ISOLATION LEVEL {level}")
        compare("SAVEPOINT own")
        for _ in range(10):
            if is_guarded := random.random() < 0.7:
                compare("SAVEPOINT guard")
            if isinstance(compare(next(pending)), str):
                compare("ROLLBACK TO guard" if is_guarded else "ROLLBACK TO own")
            compare(f"TABLE {random.choice(COMPARED)}")
        compare(random.choice(["COMMIT"] * 5 + ["ROLLBACK"]))
        for table in COMPARED:
            compare(f"TABLE {table}")
        history.clear()


def play_all(seeds, ours, theirs):
    try:
        for seed in seeds:
            sizes = {
                "LARGE_ROWS": [-1, 6][seed % 2],
                "INSERTED_ROWS": 6,
                "BUFFERED_ROWS": [1, 50][seed // 2 % 2],
            }
            with all_large(), patch.multiple(write_paths, **sizes):
                play(seed, ours, theirs)
    finally:
        theirs.rollback()
        ours.rollback()


@quick_cases("one", "three", "tenant")
def test_rows_counts_and_errors_are_equal(placed, referee, request):  # noqa: F811
    first = N_SEEDS * LAYOUTS.index(request.node.callspec.params["placed"])
    with patch.object(Draft, "_forked", autospec=True, side_effect=Draft._forked) as forked:
        play_all(range(first, first + N_SEEDS), placed, referee)
    assert forked.call_count >= 3 * N_SEEDS


@pytest.mark.parametrize("placed", ["one"], indirect=True)
def test_a_fork_that_lacks_the_buffered_writes_is_found(placed, referee, monkeypatch):  # noqa: F811
    monkeypatch.setattr(BufferedRows, "_as_commit", lambda *_: [])
    with pytest.raises(AssertionError):
        play_all(range(1, 20, 2), placed, referee)
