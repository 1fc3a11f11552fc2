"""Writes that join a short table by its key agree with PostgreSQL, and depend on that table's rows."""

from random import Random
from unittest.mock import patch

import pytest
from test_postgres_dialect import referee  # noqa: F401
from test_postgres_merges import outcome, placed  # noqa: F401

import crescando
from crescando.query.writes import lookup_join
from tests.branches import all_large
from tests.scale import scaled

pytestmark = pytest.mark.real_thresholds

KEYS = {"int": "{}", "bigint": "{}", "text": "'k' || {}", "date": "date '2020-01-01' + {}", "float8": "{}"}

ASSIGNMENTS = [
    "n = s.n",
    "n = s.n * 2, label = s.label",
    "label = s.n, small = 3",
    "price = s.n / 7.0, n = NULL",
    "small = s.n * 5000",
    "required = s.n",
    "n = 10 / (s.n - 6)",
    "k = s.k, n = DEFAULT",
    "n = facts.n + s.n",
    "label = s.label || s.label",
]
FILTERS = ["true", "facts.id % 3 = 0", "facts.n > 20", "facts.label IS NULL", "s.n > 2", "facts.id < 0"]


def definitions(random):
    kind = random.choice(list(KEYS))
    yield "DROP TABLE IF EXISTS facts, s"
    yield f"CREATE TABLE s (k {kind} PRIMARY KEY, n int, label text)"
    yield f"""CREATE TABLE facts (id int {random.choice(["PRIMARY KEY", ""])}, k {kind}, n int DEFAULT 4,
        small smallint, price numeric(6, 2), label varchar(5), required int NOT NULL DEFAULT 0)"""
    yield f"""INSERT INTO s SELECT {KEYS[kind].format("i")}, nullif(i, 3), nullif('l' || i, 'l2')
        FROM generate_series(1, 12) AS i"""
    yield f"""INSERT INTO facts (id, k, n) SELECT i, {KEYS[kind].format("nullif(i % 6, 4)")}, i
        FROM generate_series(1, 50) AS i"""


def statement(random):
    test = f"{random.choice(['s.k = facts.k', 'facts.k = s.k'])} AND {random.choice(FILTERS)}"
    if random.random() < 0.15:
        return f"DELETE FROM facts USING s WHERE {test} AND facts.id % 4 = {random.randrange(4)}"
    return f"UPDATE facts SET {random.choice(ASSIGNMENTS)} FROM s WHERE {test}"


def play(seeds, ours, theirs):
    for seed in seeds:
        random = Random(seed)
        for each in [*definitions(random), *(statement(random) for _ in range(8))]:
            assert outcome(ours, each) == outcome(theirs, each), (seed, each)
            assert outcome(ours, "TABLE facts") == outcome(theirs, "TABLE facts"), (seed, each)


@pytest.mark.parametrize("placed", ["three"], indirect=True)
def test_rows_counts_and_errors_are_equal(placed, referee):  # noqa: F811
    with all_large(), patch.object(lookup_join, "_commit", side_effect=lookup_join._commit) as commit:
        play(range(scaled(3, 20)), placed, referee)
    assert commit.call_count >= 3


@pytest.mark.parametrize(
    ("meanwhile", "expected"),
    [
        ("UPDATE s SET n = 7", [(7,), (None,)]),
        ("INSERT INTO s VALUES (2, 8)", [(5,), (8,)]),
        ("DELETE FROM s", [(None,), (None,)]),
        ("UPDATE facts SET k = 1", [(5,), (5,)]),
    ],
)
def test_it_takes_effect_after_a_write_that_precedes_its_commit(meanwhile, expected):
    commit = lookup_join._commit

    def late(*arguments):
        with store.session("other") as other:
            other.sql(meanwhile)
        return commit(*arguments)

    with (
        crescando.open() as store,
        all_large(),
        patch.object(lookup_join, "_commit", side_effect=late) as ran,
    ):
        store.sql("CREATE TABLE s (k INT PRIMARY KEY, n INT)")
        store.sql("INSERT INTO s VALUES (1, 5)")
        store.sql("CREATE TABLE facts (id INT PRIMARY KEY, k INT, n INT)")
        store.sql("INSERT INTO facts (id, k) VALUES (1, 1), (2, 2)")
        store.sql("UPDATE facts SET n = s.n FROM s WHERE s.k = facts.k")
        assert store.sql("SELECT n FROM facts ORDER BY id").rows() == expected
    assert ran.call_count == 1
