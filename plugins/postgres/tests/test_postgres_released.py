"""The setting ``crescando.ddl_commits``, which verifies deferred constraints before DDL."""

import psycopg
import pytest

DEFERRED = """
    CREATE TABLE parent (id int PRIMARY KEY);
    CREATE TABLE child (id int PRIMARY KEY, p int REFERENCES parent DEFERRABLE INITIALLY DEFERRED);
    SET crescando.ddl_commits = on
"""


@pytest.fixture
def db(fresh_server):
    with psycopg.connect(fresh_server.conninfo, autocommit=True) as connection:
        yield connection


def test_ddl_commits_allows_ddl_after_deferred_checks(db):
    db.execute(DEFERRED)
    db.execute("""
        BEGIN;
        INSERT INTO child VALUES (1, 1); CREATE TABLE other (a int); INSERT INTO parent VALUES (1);
        ALTER TABLE child ADD x int;
        INSERT INTO child VALUES (2, 2); INSERT INTO parent VALUES (2);
        CREATE INDEX ON child (x);
        COMMIT
    """)
    assert db.execute("SELECT * FROM child ORDER BY id").fetchall() == [(1, 1, None), (2, 2, None)]


@pytest.mark.parametrize("ddl", ["CREATE TABLE other (a int)", "ALTER TABLE child ADD x int"])
def test_ddl_commits_loses_no_violation(db, ddl):
    db.execute(DEFERRED)
    with pytest.raises((psycopg.errors.ForeignKeyViolation, psycopg.errors.ObjectInUse)):
        db.execute(f"INSERT INTO child VALUES (1, 1); {ddl}")
    assert db.execute("SELECT * FROM child").fetchall() == []
