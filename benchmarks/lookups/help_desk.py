"""A help desk, whose statements each touch a few rows. Only PostgreSQL gets the indexes that are optional."""

import io
import time
from datetime import UTC, datetime, timedelta
from random import Random
from statistics import median
from typing import Any

import numpy as np
import psycopg
import pyarrow as pa
import pyarrow.csv

from benchmarks.oltp import Server, crescando_server, postgres_server
from benchmarks.report import progress

TABLES = (
    "CREATE TABLE tickets (id bigint PRIMARY KEY, reference text, customer integer, opened timestamptz, "
    "urgency double precision, state text, closed date)",
    "CREATE TABLE replies (id bigint PRIMARY KEY, ticket bigint NOT NULL, author integer, n_words integer)",
)
CONSTRAINTS = (
    "ALTER TABLE tickets ADD UNIQUE (reference)",
    "ALTER TABLE replies ADD FOREIGN KEY (ticket) REFERENCES tickets ON DELETE CASCADE",
)
INDEXES = (
    *(f"CREATE INDEX ON tickets ({x})" for x in ("customer", "opened, id", "urgency", "upper(reference)")),
    "CREATE INDEX ON replies (ticket)",
    "VACUUM ANALYZE",
)

REPLIES_PER_TICKET, TICKETS_PER_CUSTOMER = 4, 8
FIRST_DAY, SECONDS = datetime(2024, 1, 1, tzinfo=UTC), 1_000 * 86_400

type Statement = tuple[str, list[Any]]


def _reference(ticket: int) -> str:
    return f"t-{ticket * 48_271 % (2**31 - 1):08x}"


def _tables(n_tickets: int) -> dict[str, pa.Table]:
    random, n_replies = np.random.default_rng(1), REPLIES_PER_TICKET * n_tickets
    opened = int(FIRST_DAY.timestamp()) + random.integers(SECONDS, size=n_tickets)
    is_open = random.random(n_tickets) < 0.3
    tickets = {
        "id": np.arange(n_tickets),
        "reference": [*map(_reference, range(n_tickets))],
        "customer": random.integers(n_tickets // TICKETS_PER_CUSTOMER, size=n_tickets),
        "opened": pa.array(opened, pa.timestamp("s", "UTC")),
        "urgency": random.random(n_tickets),
        "state": np.where(is_open, "open", "closed"),
        "closed": pa.array((opened // 86_400 + 3).astype(np.int32), pa.date32(), mask=is_open),
    }
    replies = {
        "id": np.arange(n_replies),
        "ticket": random.integers(n_tickets, size=n_replies),
        "author": random.integers(500, size=n_replies),
        "n_words": random.integers(400, size=n_replies),
    }
    return {"tickets": pa.table(tickets), "replies": pa.table(replies)}


def _deck(random: Random, n_tickets: int, number: int) -> dict[str, Statement]:
    """Return each statement once. The deleted tickets are the last ones, which no other statement names."""
    ticket, customer = random.randrange(n_tickets // 2), random.randrange(n_tickets // TICKETS_PER_CUSTOMER)
    moment, new = FIRST_DAY + timedelta(seconds=random.randrange(SECONDS)), -1 - number
    return {
        "By key": ("SELECT * FROM tickets WHERE id = %s", [ticket]),
        "By a unique string": ("SELECT * FROM tickets WHERE reference = %s", [_reference(ticket)]),
        "By a function": ("SELECT id FROM tickets WHERE upper(reference) = %s", [_reference(ticket).upper()]),
        "Children": ("SELECT * FROM replies WHERE ticket = %s ORDER BY id", [ticket]),
        "An hour": (
            "SELECT count(*) FROM tickets WHERE opened BETWEEN %s AND %s",
            [moment, moment + timedelta(hours=1)],
        ),
        "The next page": (
            "SELECT id FROM tickets WHERE (opened, id) > (%s, %s) ORDER BY opened, id LIMIT 25",
            [moment, ticket],
        ),
        "The top ten": ("SELECT id FROM tickets WHERE closed IS NULL ORDER BY urgency DESC LIMIT 10", []),
        "A join": (
            "SELECT count(*), sum(n_words) FROM tickets t JOIN replies ON ticket = t.id WHERE customer = %s",
            [customer],
        ),
        "Update children": ("UPDATE replies SET n_words = n_words + 1 WHERE ticket = %s", [ticket]),
        "Insert a child": ("INSERT INTO replies VALUES (%s, %s, 1, 10)", [new, ticket]),
        "Upsert": (
            "INSERT INTO tickets (id, reference) VALUES (%s, %s) ON CONFLICT (reference) "
            "DO UPDATE SET state = 'open' RETURNING id",
            [new, _reference(ticket)],
        ),
        "Delete with a cascade": ("DELETE FROM tickets WHERE id = %s", [n_tickets - 1 - number]),
    }


def _load(link: psycopg.Connection[Any], tables: dict[str, pa.Table]) -> None:
    for sql, (name, table) in zip(TABLES, tables.items(), strict=True):
        link.execute(sql)
        with link.cursor().copy(f"COPY {name} FROM STDIN (FORMAT csv)") as copy:
            for batch in table.to_batches(100_000):
                pyarrow.csv.write_csv(
                    batch, data := io.BytesIO(), pyarrow.csv.WriteOptions(include_header=False)
                )
                copy.write(data.getvalue())
    for sql in CONSTRAINTS:
        link.execute(sql)


def _measure(
    server: Server, tables: dict[str, pa.Table], n_decks: int, indexes: tuple[str, ...]
) -> tuple[dict[str, float], list[Any]]:
    """Return the median milliseconds of each statement in the last third of the decks, and all answers."""
    random, times, answers = Random(1), dict[str, list[float]](), []
    with psycopg.connect(server.url, autocommit=True) as link:
        _load(link, tables)
        for sql in indexes:
            link.execute(sql)
        for number in range(n_decks):
            deck = _deck(random, len(tables["tickets"]), number)
            times = times or {name: [] for name in deck}
            for name in random.sample(list(deck), len(deck)):
                began_s = time.perf_counter()
                cursor = link.execute(*deck[name])
                answers.append((name, cursor.fetchall() if cursor.description else cursor.rowcount))
                times[name].append(1e3 * (time.perf_counter() - began_s))
    return {name: median(each[2 * n_decks // 3 :]) for name, each in times.items()}, answers


def compare(n_replies: int, n_decks: int) -> dict[str, tuple[float, float]]:
    """Return our time and PostgreSQL's for each statement. Their answers must be equal."""
    tables = _tables(n_replies // REPLIES_PER_TICKET)
    progress("crescando")
    with crescando_server() as server:
        ours, found = _measure(server, tables, n_decks, ())
    progress("PostgreSQL")
    with postgres_server() as server:
        theirs, expected = _measure(server, tables, n_decks, INDEXES)
    if differing := {a[0] for a, b in zip(found, expected, strict=True) if a != b}:
        raise AssertionError(f"the answers differ: {sorted(differing)}")
    return {name: (ours[name], theirs[name]) for name in ours}
