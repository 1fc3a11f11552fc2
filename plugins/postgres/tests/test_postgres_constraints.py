"""Deferred constraints, computed unique keys and generated columns through the server."""

import random
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext, suppress
from pathlib import Path

import psycopg
import pytest
from test_postgres_dialect import referee  # noqa: F401
from test_postgres_names import connect
from test_postgres_two_servers import pair, servers  # noqa: F401

from tests.scale import quick_cases


def outcome(connection, statement):
    try:
        cursor = connection.execute(statement, prepare=False)
    except psycopg.Error as error:
        return error.sqlstate, error.sqlstate.startswith("23") and error.diag.constraint_name
    return repr(cursor.fetchall()) if cursor.description else cursor.statusmessage


@pytest.mark.own_placement("drops the partition key", under="tenant")
def test_statements_have_the_same_outcomes(fresh_server, referee):  # noqa: F811
    referee.execute("DROP SCHEMA public CASCADE; CREATE SCHEMA public")
    statements = filter(None, Path(__file__).with_name("postgres_constraints.sql").read_text().splitlines())
    with connect(fresh_server) as ours:
        outcomes = [(each, outcome(ours, each), outcome(referee, each)) for each in statements]
    assert not (differences := [x for x in outcomes if x[1] != x[2]]), "\n".join(map(str, differences))


@quick_cases(every=2)
@pytest.mark.parametrize("in_transaction", [False, True])
@pytest.mark.parametrize("n_rows", [2, 10_000])
def test_copy(pair, n_rows, in_transaction):  # noqa: F811
    connection, data = pair[0], "".join(f"k{n}\n" for n in range(n_rows))
    connection.execute("CREATE TABLE t (g text NOT NULL GENERATED ALWAYS AS (s || '!') STORED, s text)")
    connection.execute("CREATE UNIQUE INDEX ON t (upper(g))")

    def copy_in(text, columns=""):
        with (
            connection.transaction() if in_transaction else nullcontext(),
            connection.cursor().copy(f"COPY t {columns} FROM STDIN") as copy,
        ):
            copy.write(text)

    copy_in(data)
    with pytest.raises(psycopg.errors.UniqueViolation):
        copy_in(data.upper())
    with pytest.raises(psycopg.errors.InvalidColumnReference):
        copy_in(data, "(g)")
    assert connection.execute("SELECT count(*) FROM t WHERE g = s || '!'").fetchone() == (n_rows,)
    with connection.cursor().copy("COPY t TO STDOUT") as copy:
        assert sorted(copy.rows()) == sorted(zip(data.split()))


@quick_cases(every=2)
@pytest.mark.parametrize(
    ("rule", "key"),
    [
        ("CREATE UNIQUE INDEX ON t (lower(s)) WHERE n >= 0", "lower(s)"),
        ("ALTER TABLE t ADD UNIQUE NULLS NOT DISTINCT (s, gap) DEFERRABLE INITIALLY DEFERRED", "s"),
    ],
)
def test_racing_sessions_of_two_servers(servers, pair, rule, key):  # noqa: F811
    pair[0].execute("CREATE TABLE t (id serial PRIMARY KEY, s text, n int, gap int)")
    pair[0].execute(rule)

    def work(seed):
        generator = random.Random(seed)
        with connect(servers[seed % 2]) as own:
            for number in range(20):
                with (
                    suppress(psycopg.errors.UniqueViolation, psycopg.errors.SerializationFailure),
                    own.transaction() if generator.random() < 0.7 else nullcontext(),
                ):
                    own.execute("INSERT INTO t (s, n) VALUES (%s, 0)", [f"{generator.choice('kK')}{number}"])

    with ThreadPoolExecutor(6) as pool:
        list(pool.map(work, range(6)))
    n_rows, n_keys = pair[0].execute(f"SELECT count(*), count(DISTINCT {key}) FROM t").fetchone()
    assert n_rows == n_keys >= 20


def test_racing_upserts_lose_no_update(servers, pair):  # noqa: F811
    pair[0].execute(
        "CREATE TABLE t (id serial PRIMARY KEY, s text, n int, g int GENERATED ALWAYS AS (2 * n) STORED)"
    )
    pair[0].execute("CREATE UNIQUE INDEX ON t (lower(s)) WHERE n > 0")
    upsert = (
        "INSERT INTO t (s, n) VALUES (%s, 1) ON CONFLICT (lower(s)) WHERE n > 0 DO UPDATE SET n = t.n + 1"
    )

    def work(seed):
        with connect(servers[seed % 2]) as own:
            for each in "aAbBcCdD":
                own.execute(upsert, [each])

    with ThreadPoolExecutor(4) as pool:
        list(pool.map(work, range(4)))
    assert pair[0].execute("SELECT n, g FROM t").fetchall() == [(8, 16)] * 4
