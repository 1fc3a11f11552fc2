"""Writes in WITH agree with PostgreSQL, and count as writes wherever the server distinguishes those."""

import os
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext
from random import Random

import psycopg
import pytest
from postgres_writing_with import AGREEING, REFUSED, SETUP, SINCE_17, TABLES, generated
from test_postgres_dialect import referee  # noqa: F401
from test_postgres_merges import PATHS, placed  # noqa: F401

from tests.scale import scaled

pytestmark = pytest.mark.real_thresholds

N_GENERATED = int(os.environ.get("CRESCANDO_WITH_STATEMENTS", scaled(6, 200)))

MOVE = "WITH m AS (DELETE FROM tag WHERE id = %s RETURNING id, name) INSERT INTO log SELECT * FROM m"
COUNT = "WITH u AS (UPDATE tag SET n = n + %s WHERE id = 1 RETURNING n) SELECT n FROM u"


def set_up(*connections):
    for connection in connections:
        for statement in SETUP:
            connection.execute(statement)


def outcome(connection, statement, parameters=None):
    try:
        cursor = connection.execute(statement, parameters)
    except psycopg.Error as error:
        return error.sqlstate
    columns = [(each.name, each.type_code) for each in cursor.description or ()]
    return cursor.statusmessage, columns, sorted(cursor.fetchall(), key=repr) if columns else []


def contents(connection):
    return [outcome(connection, f"SELECT * FROM {each}") for each in TABLES]


def rolled_back(connection, statement):
    """Return the outcome of a statement in a transaction that has own rows, and the tables after it."""
    with connection.transaction(force_rollback=True):
        connection.execute("UPDATE tag SET n = 41 WHERE id = 4")
        result = outcome(connection, statement)
        return result, None if isinstance(result, str) else contents(connection)


@pytest.mark.parametrize("placed", ["one"], indirect=True)
def test_listed_statements_agree(placed, referee):  # noqa: F811
    set_up(placed, referee)
    differences = {}
    for statement in AGREEING + (SINCE_17 if referee.info.server_version >= 170_000 else []):
        if (ours := rolled_back(placed, statement)) != (theirs := rolled_back(referee, statement)):
            differences[statement] = ours, theirs
    assert not differences
    for statement in REFUSED:
        assert rolled_back(placed, statement)[0] == "0A000", statement


def play(seed, path, ours, theirs):
    rng = Random(seed)
    for number in range(N_GENERATED):
        if not number % 4:
            set_up(ours, theirs)
        statement = generated(rng)
        with PATHS[path](), ours.transaction() if number % 3 == 2 else nullcontext():
            found = outcome(ours, statement)
        assert (found, contents(ours)) == (outcome(theirs, statement), contents(theirs)), statement


@pytest.mark.parametrize(("placed", "path"), [("three", "small"), ("one", "merged")], indirect=["placed"])
def test_generated_statements_agree(placed, referee, path):  # noqa: F811
    play(path, path, placed, referee)


@pytest.mark.parametrize("placed", ["one"], indirect=True)
def test_parameters_literals_and_prepared_statements(placed, referee):  # noqa: F811
    def observed(connection):
        results = [connection.execute(COUNT, [n], prepare=True).fetchall() for n in range(3)]
        results += [outcome(connection, COUNT % n) for n in range(3, 6)]
        results += [outcome(connection, MOVE % n) for n in (2, 3, 3)]
        connection.execute(f"PREPARE counting AS {COUNT % '$1'}")
        results.append(outcome(connection, "EXECUTE counting (2)"))
        connection.execute("DEALLOCATE counting")
        with connection.cursor().copy(f"COPY ({COUNT % 1}) TO STDOUT") as copy:
            results.append(list(copy.rows()))
        connection.cursor().executemany(MOVE, [[4], [9]])
        with connection.transaction():
            connection.execute("SET TRANSACTION READ ONLY")
            results.append(outcome(connection, COUNT % 1))
        results.append(outcome(connection, f"{COUNT % 1}; SELECT 1 / 0"))
        return results, contents(connection)

    set_up(placed, referee)
    assert observed(placed) == observed(referee)


def test_each_part_needs_its_privileges(fresh_server):
    with psycopg.connect(fresh_server.conninfo, autocommit=True) as connection:
        set_up(connection)
        connection.execute("CREATE ROLE mover")
        for privilege in ("INSERT ON log", "SELECT ON tag", "DELETE ON tag"):
            connection.execute("SET ROLE mover")
            assert outcome(connection, MOVE % 1) == "42501"
            assert outcome(connection, "WITH d AS (DELETE FROM tag) SELECT 1") == "42501"
            connection.execute(f"RESET ROLE; GRANT {privilege} TO mover")
        connection.execute("SET ROLE mover")
        assert outcome(connection, MOVE % 1)[0] == "INSERT 0 1"


def test_workers_take_each_job_once(fresh_server):
    take = """WITH j AS (SELECT id FROM job WHERE NOT is_taken ORDER BY id LIMIT 1 FOR UPDATE SKIP LOCKED),
        u AS (UPDATE job SET is_taken = true FROM j WHERE job.id = j.id RETURNING job.id),
        c AS (UPDATE tag SET n = n + (SELECT count(*) FROM u) WHERE id = 1)
        SELECT id FROM u"""

    def work(_):
        with psycopg.connect(fresh_server.conninfo, autocommit=True) as worker:
            return [row[0] for row in iter(lambda: worker.execute(take).fetchone(), None)]

    with psycopg.connect(fresh_server.conninfo, autocommit=True) as connection, ThreadPoolExecutor(3) as pool:
        set_up(connection)
        connection.execute("CREATE TABLE job (id int PRIMARY KEY, is_taken bool DEFAULT false)")
        connection.execute("INSERT INTO job SELECT generate_series(1, 20)")
        assert sorted(job for jobs in pool.map(work, range(3)) for job in jobs) == list(range(1, 21))
        assert connection.execute("SELECT n FROM tag WHERE id = 1").fetchone() == (30,)
