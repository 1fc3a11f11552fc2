"""A repeated join that starts from a unique key runs as lookups, and has PostgreSQL's results."""

from concurrent.futures import ThreadPoolExecutor
from random import Random

import psycopg
import pytest

from crescando.client.execution.dispatcher import Dispatcher
from crescando.query.execute.joins import by_key
from crescando.query.execute.joins.by_key import KeyJoin

TABLES = """
DROP TABLE IF EXISTS users, orders, goods, regions;
CREATE TABLE regions (code text PRIMARY KEY, name text);
CREATE TABLE users (id bigint PRIMARY KEY, email text UNIQUE, region text, credit int);
CREATE TABLE goods (id smallint PRIMARY KEY, price numeric(6, 2), weight float8);
CREATE TABLE orders (id int PRIMARY KEY, user_id int, good int, n int, placed timestamptz);
INSERT INTO regions VALUES ('r0', 'North'), ('r1', NULL), ('r9', 'South');
INSERT INTO users SELECT i, 'u' || i, 'r' || nullif(i % 4, 3), nullif(i % 5, 0) FROM generate_series(0, 19) i;
INSERT INTO goods SELECT i, i * 1.25, i / 4.0 FROM generate_series(0, 5) i;
INSERT INTO orders SELECT i, nullif(i * i % 23, 4), nullif(i % 8, 2), nullif(i % 7, 3),
    timestamptz '2025-01-01 00:00Z' + i % 9 * interval '1 day' FROM generate_series(0, 99) i
"""
ORDERS = "users u JOIN orders o ON o.user_id = u.id"
BY_KEY = [
    f"SELECT count(*), sum(n) FROM {ORDERS} WHERE email = %(email)s",
    f"SELECT count(*) FROM {ORDERS} WHERE u.id = %(n)s AND n > 1",
    f"SELECT * FROM {ORDERS} WHERE email = %(email)s ORDER BY o.id",
    f"SELECT email, placed FROM {ORDERS} WHERE o.id = %(n)s",
    f"SELECT o.id FROM {ORDERS} WHERE email = %(email)s ORDER BY placed DESC, o.id LIMIT 2 OFFSET 1",
    f"SELECT o.id, n * credit FROM {ORDERS} AND n <> credit WHERE u.id = ANY (%(ids)s) ORDER BY 1",
    f"""SELECT g.id, sum(n * price), max(weight), count(DISTINCT n) FROM {ORDERS} JOIN goods g ON g.id = good
        WHERE email = %(email)s GROUP BY 1 ORDER BY 1 DESC LIMIT 3""",
    f"""SELECT o.id, price, name FROM {ORDERS} LEFT JOIN goods g ON g.id = good AND weight > 0.3
        LEFT JOIN regions r ON code = region WHERE email = %(email)s
        AND (price IS NULL OR n > 1) ORDER BY 1""",
    "SELECT u.id, o.id FROM users u LEFT JOIN orders o ON user_id = u.id WHERE email = %(email)s ORDER BY 2",
    f"SELECT other.id FROM {ORDERS} JOIN users other USING (region) WHERE o.id = %(n)s ORDER BY 1",
]
OTHERS = [
    f"SELECT o.id FROM {ORDERS} WHERE credit = %(n)s ORDER BY 1",
    f"SELECT o.id FROM {ORDERS} AND n = credit WHERE email = %(email)s ORDER BY 1",
    f"SELECT email || n FROM {ORDERS} WHERE email = %(email)s ORDER BY o.id",
    "SELECT id FROM users u WHERE email = %(email)s AND NOT EXISTS (SELECT FROM orders WHERE user_id = u.id)",
    """SELECT o.id FROM orders o LEFT JOIN users u ON user_id = u.id AND email = %(email)s
        WHERE good = 1 AND credit IS NULL ORDER BY 1""",
    """SELECT u.id, o.id FROM users u LEFT JOIN orders o ON user_id = u.id AND n > credit
        WHERE email = %(email)s ORDER BY 2""",
]


@pytest.fixture(scope="module")
def connections(source_server, server):
    with (
        source_server.database() as database,
        database.connect() as theirs,
        psycopg.connect(server.conninfo, autocommit=True) as ours,
    ):
        yield ours, theirs


@pytest.fixture
def both(connections):
    for each in connections:
        each.execute(TABLES)
    return connections


@pytest.fixture
def attempts(monkeypatch):
    """Collect whether each attempt has succeeded."""
    successes, read = [], KeyJoin.read

    def recording(*arguments):
        outcome = read(*arguments)
        successes.append(outcome is not None)
        return outcome

    monkeypatch.setattr(KeyJoin, "read", recording)
    return successes


def outcome(connection, query, n):
    try:
        return connection.execute(query, {"n": n, "email": f"u{n}", "ids": [n, n + 3, 99]}).fetchall()
    except psycopg.Error as error:
        return error.sqlstate


def assert_same(both, query, numbers=range(24)):
    for n in numbers:
        ours, theirs = (outcome(each, query, n) for each in both)
        assert ours == theirs, (query, n)


@pytest.mark.parametrize("query", BY_KEY, ids=range(len(BY_KEY)))
def test_lookups_give_the_rows_of_the_join(both, attempts, query):
    assert_same(both, query)
    assert any(attempts)


def test_other_joins_remain_programs(both, attempts):
    for query in OTHERS:
        assert_same(both, query, range(8))
    assert not attempts


def test_lookups_see_writes_and_schema_changes(both, attempts):
    rng = Random(1)
    changes = [f"UPDATE orders SET user_id = {rng.randrange(4)} WHERE id = {n}" for n in range(6)]
    changes += ["ALTER TABLE orders ALTER n TYPE numeric(5, 1)", "ALTER TABLE orders DROP n"]
    for change in changes:
        assert_same(both, BY_KEY[0], range(4))
        for each in both:
            each.execute(change)
            each.execute("DEALLOCATE ALL")
    assert_same(both, BY_KEY[0], [30, 1])
    assert any(attempts)


def test_a_failing_output_has_its_usual_error(both, attempts):
    query = f"SELECT 10 / n FROM {ORDERS} WHERE email = %(email)s ORDER BY o.id"
    assert_same(both, query, [5, 5, 5, *range(24)])
    assert set(attempts) == {True, False}


def test_a_write_between_two_lookups_is_not_half_seen(both, attempts, server, monkeypatch):
    query = f"SELECT DISTINCT credit, n FROM {ORDERS} WHERE email = %(email)s"
    write = "UPDATE users SET credit = {0} WHERE id = 1; UPDATE orders SET n = {0} WHERE user_id = 1".format
    both[0].execute(write(0))
    for _ in range(20):
        assert outcome(both[0], query, 1) == [(0, 0)]
    assert attempts[-1]
    read_now, pending = Dispatcher.read_now, write(1).split(";")

    def interrupted(self, *arguments):
        found = read_now(self, *arguments)
        if statements := pending[:]:
            pending.clear()
            with ThreadPoolExecutor(1) as pool:
                pool.submit(list, map(server.store.sql, statements)).result()
        return found

    monkeypatch.setattr(Dispatcher, "read_now", interrupted)
    assert outcome(both[0], query, 1) == [(1, 1)]


def test_attempts_that_find_too_many_rows_become_rare(both, attempts, monkeypatch):
    monkeypatch.setattr(by_key, "ROWS_MAX", 1)
    assert_same(both, BY_KEY[0], [1] * 40)
    assert 1 < len(attempts) < 10
    assert not any(attempts)
