"""A history with PostgreSQL's string types, whose lengths format 3 stored as checks.

``python -m tests.composition.durability.lengths STORE BACKUP``
writes its fixtures through the PostgreSQL server.
Those of format 3 come from commit 964656b; never regenerate a released one.
"""

import sys

import crescando
from tests.composition.durability import sample

TOKEN = "a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11"
BEFORE_CHECKPOINT = [
    'CREATE TABLE saved (k int PRIMARY KEY, name varchar(5), "o""k" char(3), token uuid, a json, b jsonb)',
    f"INSERT INTO saved VALUES (1, 'ann', 'x ', '{TOKEN}', '[1,  2]', '[1,  2]')",
    "CREATE VIEW names AS SELECT name, token FROM saved",
]
AFTER_CHECKPOINT = [
    "CREATE TABLE logged (k int PRIMARY KEY CHECK (k > 0), old varchar(9), other text)",
    "INSERT INTO logged VALUES (1, 'abc', 'de')",
    "ALTER TABLE logged ALTER old TYPE varchar(4), ADD added char(2)",
    "UPDATE logged SET old = old || 'd'",
    "UPDATE saved SET name = name || 'a'",
]
ROWS = {"saved": [(1, "anna", "x", TOKEN, "[1,  2]", "[1, 2]")], "logged": [(1, "abcd", "de", None)]}


def write(store):
    import psycopg
    from crescando_postgres import ServerThread

    with ServerThread(store) as server, psycopg.connect(server.conninfo, autocommit=True) as connection:
        for statement in BEFORE_CHECKPOINT:
            connection.execute(statement)
        if store.cluster.path:
            store.cluster.checkpoint()
        for statement in AFTER_CHECKPOINT:
            connection.execute(statement)
    # The check kept its name.
    store.sql("ALTER TABLE logged RENAME COLUMN old TO new")
    store.sql("ALTER TABLE logged ALTER other TYPE VARCHAR(1)")


if __name__ == "__main__":
    sample.write_crashed(sys.argv[1], write, storages=2)
    with crescando.open() as source:
        write(source)
        crescando.backup(source, sys.argv[2])
