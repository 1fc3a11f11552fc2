"""Creates the schema and fills it. Every value is a function of the row's number."""

from datetime import timedelta
from decimal import Decimal
from hashlib import md5
from pathlib import Path
from random import Random
from threading import Lock
from typing import Any
from uuid import UUID

from alembic import command, config
from sqlalchemy import text
from sqlalchemy.orm import Session

from benchmarks.orm.models import Kind
from benchmarks.orm.reports import DAYS, START

ACCOUNTS = """
INSERT INTO accounts (id, name, plan, tags, balance)
SELECT md5(i::text)::uuid, 'account ' || i, (ARRAY['free', 'team', 'business'])[i % 3 + 1],
    CASE WHEN i % 7 = 0 THEN ARRAY['web', 'beta'] ELSE ARRAY['web'] END, 1000
FROM generate_series(0, {accounts} - 1) AS i
"""
EVENTS = """
INSERT INTO events (account_id, kind, at, duration, amount, props)
SELECT md5((i * 7919 % {accounts})::text)::uuid,
    (CASE WHEN i % 11 = 0 THEN 'purchase' WHEN i % 11 < 4 THEN 'click' ELSE 'view' END)::kind,
    to_timestamp({start} + i * {seconds} / {rows}), i % 601 * interval '1 second', i * 31 % 9973 * 0.01,
    jsonb_build_object('country', (ARRAY['CH', 'DE', 'FR', 'JP', 'US'])[i % 13 % 5 + 1],
        'device', CASE WHEN i % 17 < 7 THEN 'phone' ELSE 'desktop' END, 'page', i % 199)
FROM generate_series(1, {rows}::bigint) AS i
"""
COUNTERS = "INSERT INTO counters VALUES ('views', 0)"

_MIGRATING = Lock()  # Alembic's `op` and `context` are global to the process.


def n_accounts(n_rows: int) -> int:
    return max(100, n_rows // 100)


def account_key(number: int) -> UUID:
    return UUID(md5(str(number).encode()).hexdigest())


def execute(session: Session, statements: list[str], n_rows: int) -> None:
    """Run statements with the sizes of the tables in their placeholders."""
    sizes = {"accounts": n_accounts(n_rows), "start": int(START.timestamp()), "seconds": DAYS * 86400}
    for statement in statements:
        session.execute(text(statement.format(rows=n_rows, **sizes)))


def migrate(session: Session, revision: str) -> None:
    """Upgrade the schema in the session's transaction."""
    settings = config.Config(attributes={"connection": session.connection()})
    settings.set_main_option("script_location", str(Path(__file__).with_name("migrations")))
    with _MIGRATING:
        command.upgrade(settings, revision)


def new_events(random: Random, n_rows: int, count: int) -> list[dict[str, Any]]:
    """Return events for the first half of the accounts, which nothing deletes."""
    return [
        {
            "account_id": account_key(random.randrange(n_accounts(n_rows) // 2)),
            "kind": random.choice(list(Kind)),
            "at": START + timedelta(days=DAYS, seconds=random.randrange(86400)),
            "duration": timedelta(milliseconds=random.randrange(600_000)),
            "amount": Decimal(random.randrange(10_000)) / 100,
            "props": {"country": "CH", "device": "phone", "page": random.randrange(199)},
        }
        for _ in range(count)
    ]
