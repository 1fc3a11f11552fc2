"""Loads the scripts of the Chinook sample database and compares queries with SQLite and PostgreSQL.

The scripts, by Luis Rocha, are read from the directory ``CRESCANDO_SCHEMAS``.
"""

import datetime as dt
import gzip
import os
import re
import sqlite3
from contextlib import closing
from decimal import Decimal
from pathlib import Path

import pytest

import crescando
from crescando import errors
from crescando.tools.cli.main import main
from tests.scale import full_only
from tests.sql import differential
from tests.system import require

FOLDER = os.environ.get("CRESCANDO_SCHEMAS")

pytestmark = [
    full_only,
    pytest.mark.skipif(not FOLDER, reason="set CRESCANDO_SCHEMAS to the directory of the Chinook scripts"),
]

# fmt: off
TABLES = (
    "album", "artist", "customer", "employee", "genre", "invoice", "invoice_line", "media_type", "playlist",
    "playlist_track", "track",
)
# fmt: on
QUERIES = [
    *(f"SELECT * FROM {table}" for table in TABLES),
    "SELECT country, count(*) FROM customer GROUP BY country HAVING count(*) > 1",
    "SELECT billing_city, sum(total), avg(total), max(invoice_date) FROM invoice GROUP BY 1",
    "SELECT DISTINCT billing_country, billing_state FROM invoice",
    "SELECT count(*), sum(total) FROM invoice WHERE invoice_date >= '2023-01-02' AND total BETWEEN 2 AND 9",
    "SELECT name, milliseconds / 60000 FROM track ORDER BY milliseconds DESC, track_id LIMIT 10 OFFSET 3",
    "SELECT name FROM track WHERE composer IS NULL AND name LIKE '%''%'",
    "SELECT first_name || ' ' || last_name, coalesce(company, '-'), length(city) FROM customer",
    "SELECT e.last_name, m.last_name FROM employee e LEFT JOIN employee m ON m.employee_id = e.reports_to",
    "SELECT r.name, count(*) FROM artist r JOIN album USING (artist_id) JOIN track USING (album_id) "
    "GROUP BY 1",
    "SELECT g.name, sum(l.unit_price * quantity) FROM invoice_line l JOIN track t ON t.track_id = l.track_id "
    "JOIN genre g ON g.genre_id = t.genre_id GROUP BY g.name",
    "SELECT p.playlist_id, count(track_id) FROM playlist p LEFT JOIN playlist_track USING (playlist_id) "
    "GROUP BY 1",
    "SELECT e.last_name, sum(total) FROM employee e, customer c, invoice i "
    "WHERE support_rep_id = employee_id AND c.customer_id = i.customer_id GROUP BY 1",
    "SELECT name FROM artist r WHERE NOT EXISTS (SELECT 1 FROM album a WHERE a.artist_id = r.artist_id)",
    "SELECT count(*) FROM track WHERE track_id NOT IN (SELECT track_id FROM invoice_line)",
    "SELECT invoice_id FROM invoice i "
    "WHERE total = (SELECT max(total) FROM invoice j WHERE j.customer_id = i.customer_id)",
    "SELECT city FROM customer UNION SELECT city FROM employee",
    "SELECT CASE WHEN bytes > 10000000 THEN 'large' ELSE 'small' END, count(DISTINCT album_id) FROM track "
    "GROUP BY 1",
    "SELECT invoice_id, rank() OVER (PARTITION BY billing_country ORDER BY total DESC) FROM invoice",
    "WITH spent AS (SELECT customer_id, sum(total) AS s FROM invoice GROUP BY 1) "
    "SELECT email, s FROM customer JOIN spent USING (customer_id) WHERE s > 40",
]


def read(name):
    return gzip.decompress(Path(FOLDER, f"{name}.sql.gz").read_bytes()).decode("utf-8-sig")


def comparable(rows):
    def cell(value):
        if isinstance(value, dt.datetime):
            return f"{value:%Y-%m-%d %H:%M:%S}"
        return round(float(value), 6) if isinstance(value, int | float | Decimal) else value

    return sorted((tuple(map(cell, row)) for row in rows), key=repr)


def compare(tmp_path, script, expected, spelled):
    (tmp_path / "chinook.sql").write_text(script, encoding="utf-8")
    assert main(["sql", "--db", str(tmp_path / "db"), str(tmp_path / "chinook.sql")]) == 0
    with crescando.open(tmp_path / "db", timeout_s=120) as store:
        assert len(QUERIES) == 30
        for query in map(spelled, QUERIES):
            rows = comparable(store.sql(query).rows())
            assert rows, query
            assert rows == comparable(expected(query)), query
        assert sum(len(store.table(name).schema.enforced) for name in store.tables()) == 11
        with pytest.raises(errors.ConstraintError):
            store.sql("DELETE FROM artist")


def test_the_sqlite_script(tmp_path):
    script = read("Chinook_Sqlite")
    with closing(sqlite3.connect(":memory:")) as database:
        database.executescript(script)
        compare(tmp_path, script, database.execute, lambda query: query.replace("_", ""))


def test_a_dump_of_sqlite(tmp_path):
    with closing(sqlite3.connect(":memory:")) as database:
        database.executescript(read("Chinook_Sqlite"))
        compare(tmp_path, "\n".join(database.iterdump()), database.execute, lambda x: x.replace("_", ""))


def test_the_postgresql_script(tmp_path):
    require("postgres")
    script = re.sub(r"(?m)^(DROP DATABASE|CREATE DATABASE|\\c) .*", "", read("Chinook_PostgreSql"))
    with differential.postgres() as target:
        target._connection.execute(script)
        compare(tmp_path, script, target._connection.execute, str)
