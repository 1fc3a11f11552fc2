"""ROLLBACK TO closes the cursors and portals that PostgreSQL closes, and no others."""

import random
import struct
from contextlib import nullcontext
from urllib.parse import urlparse

import psycopg
import pytest
from crescando_postgres.session.executor import Executor
from crescando_postgres.session.transactions import Transaction
from postgres_socket import Client, frame, logged_in, query, sqlstates, startup, wait_until
from test_postgres_pages import Streams

from tests.scale import scaled
from tests.tiny_pages import tiny_pages

SETUP = """DROP TABLE IF EXISTS t; CREATE TABLE t (n int PRIMARY KEY);
    INSERT INTO t SELECT generate_series(1, 10)"""
SORTED = "SELECT n FROM t ORDER BY n DESC"
SYNC = frame(b"S")


def bind(portal, statement):
    parse = frame(b"P", b"\0" + statement.encode() + bytes(3))
    return parse + frame(b"B", portal.encode() + bytes(8))


def execute(portal, n_rows=0):
    return frame(b"E", portal.encode() + struct.pack("!xi", n_rows))


def requests(seed):
    """Yield the requests of some transactions. Each ends with one ReadyForQuery message."""
    rng, keys = random.Random(seed), iter(range(11, 1000))
    for _ in range(4):
        yield query(f"BEGIN ISOLATION LEVEL {rng.choice(['READ COMMITTED', 'REPEATABLE READ'])}; SAVEPOINT a")
        for _ in range(25):
            savepoint, cursor, portal = rng.choice("aab"), rng.choice("xyz"), rng.choice("pq")
            hold, rollback = rng.choice(["", "WITH HOLD"]), f"ROLLBACK TO {savepoint}"
            choices = {
                query(f"SAVEPOINT {savepoint}"): 4,
                query(f"RELEASE {savepoint}; SAVEPOINT {rng.choice('ab')}"): 2,
                query(rollback): 2,
                bind(rng.choice(["", "r"]), rollback) + execute("r") + SYNC: 0.5,
                bind("", rollback) + execute("") + SYNC: 1,
                query(f"INSERT INTO t VALUES ({next(keys)})"): 3,
                query("DELETE FROM t WHERE n = (SELECT max(n) FROM t)"): 1,
                query("SELECT 1 / 0"): 0.5,
                query(f"DECLARE {cursor} CURSOR {hold} FOR {SORTED}"): 5,
                query(f"FETCH 2 FROM {cursor}"): 4,
                query(f"CLOSE {cursor}"): 0.5,
                bind(portal, SORTED) + SYNC: 2,
                execute(portal, 2) + SYNC: 2,
            }
            yield rng.choices(list(choices), list(choices.values()))[0]
            yield query("SELECT name FROM pg_cursors WHERE name IN ('x', 'y', 'z', 'p', 'q') ORDER BY 1")
        yield query(rng.choice(["COMMIT", "COMMIT", "ROLLBACK"]))
        for cursor in "xyz":
            yield query(f"FETCH 4 FROM {cursor}")


def transcript(client, seed):
    """Return the rows, tags, errors and transaction states. A failed transaction tries its savepoints."""
    found = []

    def exchange(request):
        client.send(request)
        received = client.receive(b"Z")
        found.append((request, sqlstates(received), [each for each in received if each[0] in b"DCsZ"]))
        return received[-1][1]

    client.run(f"CLOSE ALL; {SETUP}")
    for request in requests(seed):
        status = exchange(request)
        for recovery in ("ROLLBACK TO b", "ROLLBACK TO a", "ROLLBACK; BEGIN; SAVEPOINT a"):
            if status == b"E":
                status = exchange(query(recovery))
    return found


@pytest.fixture
def theirs(source):
    with Client(urlparse(source.url).port) as client:
        client.send(startup(user="bench", database=source.name))
        client.receive(b"Z")
        yield client


@pytest.mark.parametrize("pages", [nullcontext, tiny_pages], ids=["whole", "paged"])
def test_generated_transactions_agree_with_postgresql(server, theirs, pages):
    with pages(), logged_in(server) as ours:
        for seed in range(scaled(2, 20)):
            for own, expected in zip(transcript(ours, seed), transcript(theirs, seed), strict=False):
                assert own == expected, seed


@pytest.mark.parametrize(
    ("owner", "method", "planted"),
    [
        (Executor, "_close_portals_of_subtransaction", lambda _: None),
        (Transaction, "is_in_subtransaction", lambda *_: True),
    ],
    ids=["closes none", "closes all"],
)
def test_the_comparison_detects_a_planted_bug(server, theirs, monkeypatch, owner, method, planted):
    monkeypatch.setattr(owner, method, planted)
    with logged_in(server) as ours:
        assert transcript(ours, 0) != transcript(theirs, 0)


def test_only_the_cursors_since_the_savepoint_are_closed_and_released(server, monkeypatch):
    streams = Streams(monkeypatch)
    with tiny_pages(), psycopg.connect(server.conninfo, autocommit=True) as db:
        db.execute(SETUP)
        db.execute(f"BEGIN; SAVEPOINT first; DECLARE kept CURSOR WITH HOLD FOR {SORTED}; RELEASE first")
        db.execute("SAVEPOINT second; INSERT INTO t VALUES (11); SAVEPOINT third")
        db.execute(f"DECLARE undone CURSOR WITH HOLD FOR {SORTED}; RELEASE third; FETCH kept")
        assert len(streams.open) == 2

        db.execute("ROLLBACK TO second; COMMIT")

        wait_until(lambda: len(streams.open) == 1)
        assert db.execute("FETCH kept").fetchall() == [(9,)]
        with pytest.raises(psycopg.errors.InvalidCursorName):
            db.execute("FETCH undone")
