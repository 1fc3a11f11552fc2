"""Results of several pages: PostgreSQL's replies, backpressure, and the release of their streams."""

import random
import struct

import psycopg
import pytest
from crescando_postgres.session import executor
from postgres_socket import frame, logged_in, query, sqlstates, wait_until
from test_postgres_transcripts import exchange

from crescando.client.execution.answer_stream import AnswerStream
from crescando.errors import ReadFailedError
from tests.scale import scaled
from tests.sql import differential
from tests.system import require
from tests.tiny_pages import tiny_pages

N_ROWS = 60
TABLES = f"""
    DROP TABLE IF EXISTS t;
    CREATE TABLE t (id int PRIMARY KEY, v text); CREATE TABLE numbers (n int PRIMARY KEY, s text);
    INSERT INTO numbers SELECT n, 'row ' || n FROM generate_series(1, {N_ROWS}) AS n
"""
SORTED = "SELECT n, s FROM numbers ORDER BY n"
WIDE = "SELECT n, s, s, s, s, s, s, s, s, s, s FROM wide"
"""Far larger than the buffers of a socket."""


class Streams:
    """Observes the streams that the server reads."""

    def __init__(self, monkeypatch):
        self.open, self.n_opened, self.n_fetches = set(), 0, 0
        wrap, fetch, close = executor.Pages, AnswerStream.next_nowait, AnswerStream.close

        def opening(stream, *others):
            self.open.add(stream)
            self.n_opened += 1
            return wrap(stream, *others)

        def fetching(stream):
            self.n_fetches += 1
            return fetch(stream)

        def closing(stream):
            self.open.discard(stream)
            close(stream)

        monkeypatch.setattr(executor, "Pages", opening)
        monkeypatch.setattr(AnswerStream, "next_nowait", fetching)
        monkeypatch.setattr(AnswerStream, "close", closing)


@pytest.fixture(scope="module")
def tables(server):
    with psycopg.connect(server.conninfo, autocommit=True) as connection:
        connection.execute(TABLES)
        connection.execute("CREATE TABLE wide AS SELECT n, repeat(s, 8000) AS s FROM numbers")


@pytest.fixture
def streams(tables, monkeypatch):
    with tiny_pages():
        yield (observed := Streams(monkeypatch))
    assert observed.n_opened
    wait_until(lambda: not observed.open)


@pytest.fixture
def db(server, streams):
    with psycopg.connect(server.conninfo, autocommit=True, sslmode="disable") as connection:
        yield connection


@pytest.fixture(scope="module")
def referee():
    require("postgres")
    with differential.postgres() as target:
        target._connection.execute(TABLES)
        yield target._connection


def random_move(rng):
    count = rng.choice([0, 1, 2, 7, 23, N_ROWS - 1, N_ROWS, N_ROWS + 1, 99])
    signed = rng.choice([count, count, -count])
    directions = ["NEXT", "PRIOR", "FIRST", "LAST", "ALL", "BACKWARD ALL", f"BACKWARD {count}"]
    directions += [f"ABSOLUTE {signed}", f"RELATIVE {signed}", *[f"FORWARD {count % 24}"] * 5]
    move = f"{rng.choice(['FETCH', 'FETCH', 'MOVE'])} {rng.choice(directions)} c"
    if rng.random() < 0.7:
        return f"Q {move}"
    return f"P - {move} | B - - | D P - | E - {rng.choice([0, 0, 9])} | E - 0 | S"


@pytest.mark.parametrize("option", ["", "SCROLL"])
def test_cursors_move_as_in_postgresql(db, referee, option):
    rng = random.Random(option)
    for _ in range(scaled(25, 500)):
        moves = " | ".join(random_move(rng) for _ in range(8))
        sent = f"Q BEGIN | Q DECLARE c {option} CURSOR FOR {SORTED} | {moves} | Q ROLLBACK"
        assert exchange(db, sent) == exchange(referee, sent), sent


@pytest.mark.parametrize(
    "sent",
    [
        f"Q {SORTED}; {SORTED}",
        f"P - {SORTED} | B - - | D P - | E - 0 | S",
        f"P - {SORTED} | R 1 0 | E - 25 | E - 35 | E - 1 | E - 1 | S | E - 1 | S",
        f"Q BEGIN | P s {SORTED} | B a s | B b s | E a 20 | E b 1 | S | Q DELETE FROM numbers | E a 0 | S"
        " | Q FETCH 30 b | E b 0 | S",
        f"Q BEGIN | Q DECLARE c NO SCROLL CURSOR FOR {SORTED} | Q MOVE 20 c | Q FETCH ABSOLUTE 40 c"
        " | Q FETCH ALL c | Q FETCH c | Q FETCH PRIOR c",
        f"Q BEGIN | Q DECLARE c CURSOR FOR {SORTED} | P - FETCH 40 c | B f - | E f 3 | S | Q FETCH ALL c"
        " | E f 0 | S",
        f"Q BEGIN | Q DECLARE c CURSOR WITH HOLD FOR {SORTED} | Q FETCH 9 c | Q COMMIT | Q SELECT 1 / 0"
        " | Q FETCH ALL c",
        f"Q BEGIN | Q DECLARE c CURSOR WITH HOLD FOR {SORTED} | Q ROLLBACK | Q FETCH ALL c",
        f"Q PREPARE p AS {SORTED} | Q EXECUTE p",
        f"Q COPY ({SORTED}) TO STDOUT CSV HEADER",
        f"P - COPY ({SORTED}) TO STDOUT | B - - | E - 0 | S",
    ],
)
def test_the_replies_are_those_of_postgresql(db, referee, sent):
    assert exchange(db, f"{sent} | Q ROLLBACK") == exchange(referee, f"{sent} | Q ROLLBACK")


@pytest.mark.parametrize("level", ["READ COMMITTED", "REPEATABLE READ"])
def test_a_cursor_and_copy_read_the_state_of_their_start(db, level):
    def copied():
        with db.cursor().copy("COPY numbers (n) TO STDOUT") as copy:
            return sorted(int(n) for (n,) in copy.rows())

    db.execute(f"BEGIN ISOLATION LEVEL {level}; DELETE FROM numbers WHERE n = 1")
    db.execute("DECLARE c CURSOR FOR SELECT n FROM numbers")
    first = db.execute("FETCH 3 c").fetchall()
    assert copied() == list(range(2, N_ROWS + 1))
    db.execute("DELETE FROM numbers")
    assert sorted(first + db.execute("FETCH ALL c").fetchall()) == [(n,) for n in range(2, N_ROWS + 1)]
    db.execute("ROLLBACK")


def test_a_cursor_fetches_only_the_pages_that_it_reaches(db, streams):
    with db.transaction(), db.cursor("named") as cursor:
        cursor.execute("SELECT n FROM numbers")
        assert len(cursor.fetchmany(1)) == 1
        assert streams.n_fetches <= 2
        assert len(cursor.fetchall()) == N_ROWS - 1
        assert streams.n_fetches > 4
        assert not streams.open


def test_only_a_scroll_cursor_keeps_pages_beyond_a_limit(db, monkeypatch):
    monkeypatch.setattr(executor, "SCROLL_BYTES_MAX", 100)
    db.execute(f"DECLARE a SCROLL CURSOR WITH HOLD FOR {SORTED}; DECLARE b CURSOR WITH HOLD FOR {SORTED}")
    assert db.execute("FETCH LAST a").fetchall() == db.execute("FETCH LAST b").fetchall()
    assert db.execute("FETCH FIRST a").fetchall() == [(1, "row 1")]
    with pytest.raises(psycopg.errors.ObjectNotInPrerequisiteState, match="only scan forward"):
        db.execute("FETCH FIRST b")


def test_a_scroll_cursor_fails_before_it_exhausts_the_memory(db, monkeypatch):
    monkeypatch.setattr("crescando_postgres.session.pages.bytes_of", lambda _: 1 << 40)
    db.execute(f"DECLARE a SCROLL CURSOR WITH HOLD FOR {SORTED}")
    db.execute(f"DECLARE b NO SCROLL CURSOR WITH HOLD FOR {SORTED}")
    with pytest.raises(psycopg.errors.OutOfMemory):
        db.execute("MOVE ALL a")
    assert len(db.execute("FETCH ALL b").fetchall()) == N_ROWS


@pytest.mark.parametrize("ending", ["CLOSE c", "CLOSE ALL", "COMMIT", "ROLLBACK", "SELECT 1 / 0"])
def test_the_end_of_a_cursor_closes_its_stream(server, streams, ending):
    with logged_in(server) as client:
        client.run("BEGIN; DECLARE c CURSOR FOR SELECT n FROM numbers; FETCH 1 c")
        assert streams.open
        client.run(ending)
        wait_until(lambda: not streams.open)


def test_a_new_unnamed_portal_closes_the_stream_of_the_former(server, streams):
    suspend = frame(b"B", bytes(8)), frame(b"E", b"\0" + struct.pack("!i", 1))
    with logged_in(server) as client:
        client.send(frame(b"P", b"\0SELECT n FROM numbers\0\0\0"), *suspend * 3, frame(b"H"))
        for _ in range(3):
            client.receive(b"s")
        assert (streams.n_opened, len(streams.open)) == (3, 1)


@pytest.mark.parametrize("statement", [WIDE, f"COPY ({WIDE}) TO STDOUT"])
@pytest.mark.parametrize("ending", ["cancel", "timeout", "disconnect"])
def test_a_client_that_does_not_read_blocks_no_one(server, db, streams, statement, ending):
    with logged_in(server) as client:
        client.run(f"SET statement_timeout = {1_500 if ending == 'timeout' else 0}")
        client.send(query(statement))
        wait_until(lambda: streams.n_opened)
        if ending != "timeout":
            waits = "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'ClientWrite'"
            wait_until(lambda: db.execute(waits).fetchone() == (1,))
            assert db.execute("UPDATE wide SET n = n WHERE n = 1").rowcount == 1
            assert streams.open
        if ending == "disconnect":
            return
        if ending == "cancel":
            db.execute("SELECT pg_cancel_backend(%s)", [int.from_bytes(client.key[:4])])
        wait_until(lambda: not streams.open)
        received = client.receive(b"Z")
        assert sqlstates(received) == ["57014"]
        assert len(received) < N_ROWS


def test_an_error_in_a_later_page_fails_the_statement_and_its_cursor(server, streams, monkeypatch):
    def failing_at_the_end(stream, next_page=AnswerStream.__next__):
        try:
            return next_page(stream)
        except StopIteration:
            raise ReadFailedError("division by zero", sqlstate="22012") from None

    # The first scan would find a real error in so small a table.
    monkeypatch.setattr(AnswerStream, "__next__", failing_at_the_end)
    failing = "SELECT n FROM numbers"
    with logged_in(server) as client:
        for statement in (failing, f"COPY ({failing}) TO STDOUT"):
            received = client.run(statement)
            assert sqlstates(received) == ["22012"]
            assert b"".join(kind for kind, _ in received[-3:]) in (b"DEZ", b"dEZ")
        client.run(f"BEGIN; DECLARE c CURSOR FOR {failing}; SAVEPOINT s")
        assert sqlstates(client.run("FETCH ALL c")) == ["22012"]
        assert sqlstates(client.run("ROLLBACK TO s; FETCH ALL c")) == ["55000"]


def test_the_statistics_count_all_pages_once(db):
    for _ in range(2):
        db.execute("SELECT s AS counted FROM numbers")
    found = db.execute("SELECT calls, rows FROM pg_stat_statements WHERE query LIKE 'SELECT s AS counted%'")
    assert found.fetchall() == [(2, 2 * N_ROWS)]
