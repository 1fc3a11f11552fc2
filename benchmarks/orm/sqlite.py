"""The same accounts, events and indexes in SQLite, which cannot run the migrations."""

from functools import cache
from sqlite3 import Connection
from uuid import uuid4

from sqlalchemy import BigInteger, event
from sqlalchemy.ext.compiler import compiles
from sqlalchemy.orm import Session

from benchmarks.orm import data
from benchmarks.orm.database import Database
from benchmarks.orm.models import Base

OMITTED = {"locked update", "report: days", "report: mobile", "report: customers"}
"""SQLite has no row locks, time zones, JSON containment or arrays."""

_ACCOUNTS = """
WITH RECURSIVE series(i) AS (SELECT 0 UNION ALL SELECT i + 1 FROM series WHERE i < {accounts} - 1)
INSERT INTO accounts (id, name, plan, tags, balance)
SELECT account_key(i), 'account ' || i, '["free", "team", "business"]' ->> (i % 3),
    iif(i % 7 = 0, '["web", "beta"]', '["web"]'), 1000
FROM series
"""
_EVENTS = """
WITH RECURSIVE series(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM series WHERE i < {rows})
INSERT INTO events (account_id, kind, at, duration, amount, props)
SELECT account_key(i * 7919 % {accounts}),
    CASE WHEN i % 11 = 0 THEN 'purchase' WHEN i % 11 < 4 THEN 'click' ELSE 'view' END,
    datetime({start} + i * {seconds} / {rows}, 'unixepoch') || '.000000',
    datetime(i % 601, 'unixepoch') || '.000000', i * 31 % 9973 / 100.0,
    json_object('country', '["CH", "DE", "FR", "JP", "US"]' ->> (i % 13 % 5),
        'device', iif(i % 17 < 7, 'phone', 'desktop'), 'page', i % 199)
FROM series
"""


@compiles(BigInteger, "sqlite")
def _integer(*_: object, **__: object) -> str:
    return "INTEGER"  # SQLite generates keys only for this type name.


def database(url: str) -> Database:
    found = Database(url)
    event.listen(found.engine, "connect", _configure)
    return found


def _configure(connection: Connection, _: object) -> None:
    connection.create_function("gen_random_uuid", 0, lambda: uuid4().hex)
    connection.create_function("account_key", 1, cache(lambda number: data.account_key(number).hex))
    for setting in ("journal_mode = WAL", "synchronous = FULL", "foreign_keys = ON", "cache_size = -1000000"):
        connection.execute(f"PRAGMA {setting}")


def fill(session: Session, n_rows: int) -> None:
    Base.metadata.create_all(session.connection())
    data.execute(session, [_ACCOUNTS, _EVENTS, data.COUNTERS, "ANALYZE"], n_rows)
