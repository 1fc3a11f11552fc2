"""EXPLAIN ANALYZE runs its query, so it has the privileges and the snapshot of one."""

import re

import psycopg
import pytest

QUERIES = {
    "scan": "SELECT id FROM visits",
    "join": "SELECT a.id FROM visits a JOIN visits b USING (id)",
    "remainder": "SELECT id, sum(count(*)) OVER () FROM visits GROUP BY id",
}


@pytest.fixture
def db(fresh_server):
    with psycopg.connect(fresh_server.conninfo, autocommit=True) as connection:
        connection.execute("CREATE TABLE visits (id int PRIMARY KEY); INSERT INTO visits VALUES (1), (2)")
        yield connection


def analyzed_rows(db, query):
    plan = "\n".join(line for (line,) in db.execute(f"EXPLAIN ANALYZE {query}"))
    return int(re.findall(r"(\d+) rows", plan)[-1])


@pytest.mark.parametrize("name", QUERIES)
def test_it_needs_select(db, name):
    db.execute("CREATE ROLE analyst")
    assert analyzed_rows(db, QUERIES[name]) == 2
    db.execute("SET ROLE analyst")
    with pytest.raises(psycopg.errors.InsufficientPrivilege):
        analyzed_rows(db, QUERIES[name])
    db.execute("RESET ROLE; GRANT SELECT ON visits TO analyst")
    db.execute("SET ROLE analyst")
    assert analyzed_rows(db, QUERIES[name]) == 2


@pytest.mark.parametrize("name", QUERIES)
def test_it_takes_and_reads_the_snapshot_of_its_transaction(fresh_server, db, name):
    db.execute("BEGIN ISOLATION LEVEL REPEATABLE READ")
    assert analyzed_rows(db, QUERIES[name]) == 2
    with psycopg.connect(fresh_server.conninfo, autocommit=True) as other:
        other.execute("INSERT INTO visits VALUES (3), (4)")
    assert analyzed_rows(db, QUERIES[name]) == 2
    db.execute("INSERT INTO visits VALUES (5)")
    assert analyzed_rows(db, QUERIES[name]) == 3
    db.execute("ROLLBACK")
    assert analyzed_rows(db, QUERIES[name]) == 4
