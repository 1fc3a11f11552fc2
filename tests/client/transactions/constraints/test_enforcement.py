"""Constraints hold for SQL, the table API, write batches and transactions, on three storage processes."""

import asyncio
import random
import sqlite3
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import pytest

import crescando
from crescando.client.transactions.atomic import order
from crescando.client.transactions.buffer import enforcement
from crescando.errors import (
    ConflictError,
    ConstraintError,
    RefusedError,
    RowsRejectedError,
    TransactionTooLargeError,
)
from tests.scale import quick_cases, scaled

SCHEMA = (
    "CREATE TABLE teams (id INT PRIMARY KEY, name TEXT UNIQUE, budget INT CHECK (budget >= 0))",
    "CREATE TABLE players (id INT PRIMARY KEY, team BIGINT REFERENCES teams ON DELETE CASCADE "
    "ON UPDATE CASCADE, shirt INT, coach INT REFERENCES players ON DELETE SET NULL, UNIQUE (team, shirt))",
    "CREATE TABLE fans (team TEXT REFERENCES teams (name), n INT, CHECK (n < 90))",
    "CREATE TABLE goals (player INT REFERENCES players ON DELETE CASCADE ON UPDATE CASCADE, minute INT, "
    "PRIMARY KEY (player, minute))",
)
TABLES = ("goals", "fans", "players", "teams")


@pytest.fixture(scope="module")
def cluster():
    with crescando.open(storages=3, replication=2) as store:
        for statement in SCHEMA:
            store.sql(statement)
        yield store


@pytest.fixture
def store(cluster):
    for table in TABLES:
        cluster.sql(f"DELETE FROM {table}")
    cluster.sql("INSERT INTO teams VALUES (1, 'red', 10), (2, 'blue', 0)")
    cluster.sql("INSERT INTO players VALUES (1, 1, 7, 2), (2, 1, 9, NULL), (3, 2, 7, 2)")
    cluster.sql("INSERT INTO fans VALUES ('blue', 1)")
    cluster.sql("INSERT INTO goals VALUES (1, 5), (3, 6)")
    return cluster


def contents(store):
    return [sorted(store.sql(f"SELECT * FROM {table}").rows(), key=repr) for table in TABLES]


VIOLATIONS = [
    ("INSERT INTO teams VALUES (3, 'a', 1), (4, 'red', 1)", "teams", "teams_name_key", ("red",)),
    ("INSERT INTO teams VALUES (3, 'a', 1), (4, 'a', 1)", "teams", "teams_name_key", ("a",)),
    ("INSERT INTO teams VALUES (3, 'a', 1), (2, 'b', 1)", "teams", "teams_pkey", (2,)),
    ("INSERT INTO teams VALUES (3, 'a', 1), (4, 'b', -1)", "teams", "teams_budget_check", (-1,)),
    ("UPDATE teams SET budget = budget - 1", "teams", "teams_budget_check", (-1,)),
    ("UPDATE teams SET name = 'blue' WHERE id = 1", "teams", "teams_name_key", ("blue",)),
    ("UPDATE teams SET id = 2 WHERE id = 1", "teams", "teams_pkey", (2,)),
    ("UPDATE teams SET name = 'x' WHERE id = 2", "fans", "fans_team_fkey", ("blue",)),
    ("DELETE FROM teams", "fans", "fans_team_fkey", ("blue",)),
    ("INSERT INTO fans VALUES ('red', 1), ('pink', 1)", "fans", "fans_team_fkey", ("pink",)),
    ("UPDATE players SET team = 2 WHERE id = 1", "players", "players_team_shirt_key", (2, 7)),
    ("INSERT INTO players VALUES (4, 9, 1, NULL), (5, 1, 8, NULL)", "players", "players_team_fkey", (9,)),
    ("REPLACE INTO players VALUES (1, 1, 7, 8)", "players", "players_coach_fkey", (8,)),
]


@pytest.mark.parametrize(("statement", "table", "name", "key"), VIOLATIONS)
def test_a_violation_is_named_and_changes_nothing(store, statement, table, name, key):
    before = contents(store)
    with store.begin() as transaction:
        for target in (store, transaction):
            with pytest.raises(ConstraintError) as caught:
                target.sql(statement)
            error = caught.value
            assert (error.table, error.constraint, error.key, error.applied) == (table, name, key, "no")
            assert all(each in str(error) for each in (table, name, *error.columns))
            assert contents(target) == before
    assert contents(store) == before


def test_unique_values_and_keys_can_be_swapped_and_references_follow(store):
    store.sql("UPDATE teams SET id = 3 - id")
    store.sql("UPDATE players SET shirt = 16 - shirt")
    store.table("players").update("id = 1", set={"id": 11}).result()
    assert contents(store) == [
        [(11, 5), (3, 6)],
        [("blue", 1)],
        [(11, 2, 9, 2), (2, 2, 7, None), (3, 1, 9, 2)],
        [(1, "blue", 0), (2, "red", 10)],
    ]


def test_a_delete_cascades_and_counts_only_its_own_rows(store):
    assert store.sql("DELETE FROM teams WHERE id = 1 RETURNING name").rows() == [("red",)]
    assert contents(store)[::2] == [[(3, 6)], [(3, 2, 7, None)]]


def test_a_large_insert_is_all_or_nothing(store):
    teams, ids = store.table("teams"), list(range(3, 9003))
    rows = {"id": ids, "name": [str(each) for each in ids], "budget": ids}
    with pytest.raises(ConstraintError, match="teams_budget_check"):
        teams.insert({**rows, "budget": [*ids[1:], -1]}).result()
    assert teams.count() == 2
    assert teams.insert(rows).result().affected == 9000


def test_a_write_batch_sees_its_earlier_writes_and_is_all_or_nothing(store):
    def send(team):
        with store.write_batch() as batch:
            batch.table("teams").insert({"id": 3, "name": "green"})
            batch.table("fans").insert([{"team": team}, {"team": None}])
        return [each.affected for each in batch.handle.result()]

    with pytest.raises(ConstraintError):
        send("grey")
    assert send("green") == [1, 2]


def test_pipelined_operations_keep_their_order(store):
    teams, fans = store.table("teams"), store.table("fans")

    async def pipeline():
        handles = [
            fans.insert({"team": "green"}),
            teams.insert({"id": 3, "name": "green"}),
            teams.insert({"id": 4, "name": "green"}),
            teams.update("id = 3", set={"name": "grey"}),
            fans.insert({"team": "grey"}),
            store.sql_nowait("SELECT team FROM fans ORDER BY team"),
        ]
        return await asyncio.gather(*handles, return_exceptions=True)

    early, team, repeated, update, fan, found = asyncio.run(pipeline())
    assert early.applied == "no"
    assert isinstance(repeated, ConstraintError)
    assert [each.affected for each in (team, update, fan)] == [1, 1, 1]
    assert found.rows() == [("blue",), ("grey",)]
    store._dispatcher.order.drain(5)
    assert store._dispatcher.backend is store._dispatcher.unordered.backend


@pytest.mark.real_thresholds  # The second write would wait for a staged first one.
@pytest.mark.parametrize(
    ("first", "second"),
    [
        ("INSERT INTO teams VALUES (3, 'a', 0)", "INSERT INTO teams VALUES (4, 'a', 0)"),
        ("INSERT INTO fans VALUES ('red', 0)", "DELETE FROM teams WHERE id = 1"),
        ("DELETE FROM teams WHERE id = 1", "INSERT INTO players VALUES (9, 1, 1, NULL)"),
    ],
)
def test_racing_writes_conflict_even_at_read_committed(store, first, second):
    transaction = store.begin(isolation="read committed")
    transaction.sql(first)
    store.sql(second)
    with pytest.raises(ConflictError):
        transaction.commit()


def test_other_columns_of_a_referenced_row_cause_no_conflict(store):
    with store.begin() as transaction:
        transaction.sql("INSERT INTO players VALUES (9, 1, 1, NULL)")
        store.sql("UPDATE teams SET budget = budget + 1")
    assert store.table("players").count() == 4


def test_one_of_many_racing_sessions_gets_each_value(store):
    def claim(number):
        session, won = store.session(f"racer {number}"), 0
        for value in range(10):
            with suppress(ConstraintError):
                row = (100 * number + value, f"team {value}")
                won += session.sql("INSERT INTO teams (id, name) VALUES (?, ?)", row).affected
        return won

    with ThreadPoolExecutor(4) as pool:
        assert sum(pool.map(claim, range(1, 5))) == 10 == store.table("teams").count() - 2


def test_a_deferred_key_is_verified_at_the_commit(store):
    store.sql("CREATE TABLE kits (team INT REFERENCES teams DEFERRABLE INITIALLY DEFERRED)")
    with store.begin() as transaction:
        transaction.sql("INSERT INTO kits VALUES (3)")
        transaction.sql("INSERT INTO teams (id) VALUES (3)")
    transaction = store.begin()
    transaction.sql("DELETE FROM teams WHERE id = 3")
    with pytest.raises(ConstraintError, match="kits_team_fkey"):
        transaction.commit()
    with pytest.raises(ConstraintError, match="kits_team_fkey"):
        store.sql("INSERT INTO kits VALUES (99)")
    store.sql("DROP TABLE kits")


def test_a_cascade_in_a_write_batch_spares_the_rows_of_later_writes(store):
    with store.write_batch() as batch:
        players = batch.table("players")
        players.delete("id = 2")
        players.insert([{"id": 2, "coach": None}, {"id": 4, "coach": 2}])
    batch.handle.result()
    assert store.sql("SELECT id FROM players WHERE coach = 2").rows() == [(4,)]


def test_cascades_have_a_depth_limit(store, monkeypatch):
    monkeypatch.setattr(enforcement, "CASCADE_DEPTH_MAX", 1)
    before = contents(store)
    with pytest.raises(TransactionTooLargeError, match="levels"):
        store.sql("DELETE FROM teams WHERE id = 1")
    assert contents(store) == before


def test_a_session_with_an_outdated_catalog_observes_a_new_foreign_key(store):
    store.sql("CREATE TABLE towns (id INT PRIMARY KEY)")
    other = store.session("outdated")
    other.sql("INSERT INTO towns VALUES (1)")
    store.sql("CREATE TABLE streets (town INT REFERENCES towns)")
    store.sql("INSERT INTO streets VALUES (1)")
    with pytest.raises(ConstraintError, match="streets_town_fkey"):
        other.sql("DELETE FROM towns")
    store.sql("DROP TABLE streets, towns")


@pytest.mark.real_thresholds
def test_storage_refuses_a_write_that_skips_the_checks(store, monkeypatch):
    monkeypatch.setattr(order, "is_plain", lambda *_: True)
    before = contents(store)
    for statement in (
        "INSERT INTO fans VALUES ('pink', 1)",
        "DELETE FROM teams",
        "UPDATE teams SET name = 'a'",
    ):
        with pytest.raises(RefusedError, match="constraints"):
            store.sql(statement)
    assert contents(store) == before


def random_statement(rng):
    def value(n=6):
        return "NULL" if rng.random() < 0.15 else rng.randrange(n)

    def name():
        return rng.choice(("NULL", "'red'", "'blue'", "'a'", "'b'"))

    def rows(make):
        return ", ".join(f"({', '.join(map(str, make()))})" for _ in range(rng.choice((1, 1, 2))))

    key, other = rng.randrange(6), rng.randrange(6)
    return rng.choice(
        (
            f"INSERT INTO teams VALUES {rows(lambda: (rng.randrange(6), name(), rng.randrange(-1, 9)))}",
            f"INSERT INTO players VALUES {rows(lambda: (rng.randrange(6), value(), value(3), value()))}",
            f"INSERT INTO players VALUES ({key}, {value()}, {value(3)}, NULL)",
            f"INSERT INTO fans VALUES {rows(lambda: (name(), value(100)))}",
            f"INSERT INTO goals VALUES {rows(lambda: (rng.randrange(6), rng.randrange(3)))}",
            f"INSERT INTO teams VALUES ({key}, {name()}, 1) ON CONFLICT (id) DO UPDATE SET name = {name()}",
            f"UPDATE teams SET id = {other} WHERE id = {key}",
            f"UPDATE teams SET budget = budget - 2 WHERE id >= {key}",
            f"UPDATE players SET id = {other} WHERE id = {key}",
            f"UPDATE players SET team = {value()}, coach = {value()} WHERE shirt = {key % 3}",
            f"UPDATE fans SET team = {name()}, n = n + 9 WHERE n > {key * 15}",
            f"DELETE FROM {rng.choice(('teams', 'players'))} WHERE id = {key}",
            f"DELETE FROM fans WHERE team = {name()}",
        )
    )


@quick_cases(every=2)
@pytest.mark.differential
@pytest.mark.parametrize("seed", range(scaled(2, 40)))
def test_random_statements_agree_with_sqlite(store, seed):
    rng, peer = random.Random(seed), sqlite3.connect(":memory:", isolation_level=None)
    for statement in SCHEMA:
        peer.execute(statement)
    for table, rows in zip(TABLES, contents(store), strict=True):
        peer.executemany(f"INSERT INTO {table} VALUES ({', '.join('?' * len(rows[0]))})", rows)
    peer.execute("PRAGMA foreign_keys = ON")
    for _ in range(8):
        is_transaction = rng.random() < 0.5
        if is_transaction:
            store.sql("BEGIN")
        for _ in range(12):
            statement, expected, found = random_statement(rng), None, None
            with suppress(sqlite3.IntegrityError):
                expected = peer.execute(statement).rowcount
            with suppress(RowsRejectedError):
                found = store.sql(statement).affected
            assert found == expected, statement
        if is_transaction:
            store.sql("COMMIT")
        assert contents(store) == [sorted(peer.execute(f"SELECT * FROM {x}"), key=repr) for x in TABLES]
    peer.close()
