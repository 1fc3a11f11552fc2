"""Seeded mutations of valid messages, given to the parsers and to a live server."""

import contextlib
import logging
import os
import random
import socket
import struct

import pytest
from crescando_postgres import messages
from crescando_postgres.errors import PgError
from crescando_postgres.session import Session
from postgres_socket import (
    SSL_REQUEST,
    Client,
    error_fields,
    frame,
    logged_in,
    query,
    sasl_initial,
    sqlstates,
    startup,
    wait_until,
)

FULL = os.environ.get("CRESCANDO_TEST_FULL") == "1"

EXTREMES = [
    b"\0",
    b"\xff",
    b"\0\0",
    b"\xff\xff",
    b"\x7f\xff",
    b"\xff" * 4,
    b"\x7f\xff\xff\xff",
    b"\x80\0\0\0",
    b"\xed\xa0\x80",
    b"'",
    b"$9",
]


def parse(name, text, *oids):
    return f"{name}\0{text}\0".encode() + struct.pack(f"!H{len(oids)}I", len(oids), *oids)


def bind(portal, statement, formats, values, result_formats):
    def codes(numbers):
        return struct.pack(f"!H{len(numbers)}H", len(numbers), *numbers)

    sized = [b"\xff" * 4 if each is None else struct.pack("!i", len(each)) + each for each in values]
    names = f"{portal}\0{statement}\0".encode()
    return names + codes(formats) + struct.pack("!H", len(values)) + b"".join(sized) + codes(result_formats)


def mutate(rng, data):
    data = bytearray(data)
    for _ in range(rng.choice([1, 1, 2, 4])):
        at = rng.randrange(len(data) + 1)
        new = rng.choice([rng.choice(EXTREMES), rng.randbytes(1), bytes([rng.randrange(128)])])
        match rng.randrange(5):
            case 0:
                del data[at:]
            case 1:
                del data[at : at + rng.randint(1, 4)]
            case 2:
                data[at:at] = new
            case _:
                data[at : at + len(new)] = new
    return bytes(data)


BIND = bind("p", "s", [1], [b"ab", None, b""], [0, 1])
PARSERS = [
    (messages.parse_query, "SELECT 'é'\0".encode(), "SELECT 'é'"),
    (messages.parse_parse, parse("s", "SELECT $1", 20, 0), ("s", "SELECT $1", (20, 0))),
    (messages.parse_bind, BIND, ("p", "s", (1, 1, 1), [b"ab", None, b""], (0, 1))),
    (messages.parse_describe, b"Sname\0", (messages.STATEMENT, "name")),
    (messages.parse_close, b"P\0", (messages.PORTAL, "")),
    (messages.parse_execute, b"p\0\0\0\0\7", ("p", 7)),
    (messages.parse_copy_fail, b"stop\0", "stop"),
    (messages.parse_startup, b"user\0u\0options\0\0\0", {"user": "u", "options": ""}),
    (messages.parse_sasl_initial_response, b"SCRAM\0\0\0\0\3n,,", ("SCRAM", b"n,,")),
]
each_parser = pytest.mark.parametrize(
    ("parser", "body", "value"), PARSERS, ids=[each[0].__name__ for each in PARSERS]
)


@each_parser
def test_a_parser_accepts_exactly_the_whole_body(parser, body, value):
    assert parser(body) == value
    for wrong in [body + b"\0", *(body[:size] for size in range(len(body)))]:
        with pytest.raises(PgError) as caught:
            parser(wrong)
        assert caught.value.sqlstate == "08P01"


@each_parser
def test_a_parser_raises_only_protocol_errors(parser, body, value):
    rng, seen = random.Random(parser.__name__), set()
    for _ in range(100_000 if FULL else 1000):
        try:
            parser(mutate(rng, body))
        except PgError as error:
            seen.add(error.sqlstate)
    assert {"08P01"} <= seen <= {"08P01", "22021", "22023"}


def test_a_string_cannot_add_a_field_to_an_error():
    sent = messages.error_response(PgError("42P01", "a\0C00000\ud800"))
    assert error_fields(sent[5:]) == {"S": "ERROR", "V": "ERROR", "C": "42P01", "M": "a\\0C00000\\ud800"}


BINARY_COPY = b"PGCOPY\n\xff\r\n\0" + bytes(8) + struct.pack("!hiqi", 2, 8, 9, 1) + b"z\xff\xff"
DIALOGUES = [
    [(b"Q", b"SELECT k, upper(s) FROM fuzzed WHERE k < 3 ORDER BY 1\0")],
    [(b"Q", b"BEGIN\0"), (b"Q", b"UPDATE fuzzed SET s = 'b' WHERE k = 1\0"), (b"Q", b"ROLLBACK\0")],
    [(b"Q", b"SET application_name = 'a'; SHOW DateStyle\0")],
    [
        (b"P", parse("s", "SELECT k, s FROM fuzzed WHERE k > $1 AND s <> $2", 20, 25)),
        (b"D", b"Ss\0"),
        (b"B", bind("p", "s", [1, 0], [bytes(8), b"x"], [1])),
        (b"D", b"Pp\0"),
        (b"E", b"p\0\0\0\0\1"),
        (b"H", b""),
        (b"E", b"p\0\0\0\0\0"),
        (b"C", b"Ss\0"),
        (b"S", b""),
    ],
    [
        (b"P", parse("", "SELECT $1, $2, $3", 1700, 1114, 16)),
        (b"B", bind("", "", [1], [struct.pack("!hhHHh", 1, 0, 0, 2, 5), bytes(8), b"\1"], [])),
        (b"E", bytes(5)),
        (b"S", b""),
    ],
    [(b"Q", b"COPY fuzzed FROM STDIN (FORMAT csv)\0"), (b"d", b'7,"a"\n8,'), (b"d", b"b\n"), (b"c", b"")],
    [(b"Q", b"COPY fuzzed FROM STDIN (FORMAT binary)\0"), (b"d", BINARY_COPY), (b"c", b"")],
    [(b"Q", b"COPY fuzzed (k, s) FROM STDIN\0"), (b"d", b"5\t\\N\n"), (b"f", b"stop\0")],
    [(b"Q", b"COPY fuzzed TO STDOUT\0")],
    [(b"F", struct.pack("!IHHH", 1, 0, 0, 0))],
]


def mutated_dialogue(rng):
    """Return complete messages, so that the server must answer them all."""
    dialogue = [each for chosen in rng.choices(DIALOGUES, k=2) for each in chosen]
    for _ in range(rng.randint(1, 3)):
        at = rng.randrange(len(dialogue))
        kind, body = dialogue[at]
        match rng.randrange(6):
            case 0:
                dialogue.insert(at, rng.choice(rng.choice(DIALOGUES)))
            case 1:
                dialogue[at] = bytes([rng.choice(b"BCDEFHPQScdf")]), body
            case _:
                dialogue[at] = kind, mutate(rng, body)
    return b"".join(frame(kind, body) for kind, body in dialogue)


def fuzz(server, seed):
    """Return the SQLSTATE codes that the inputs of one seed cause."""
    rng = random.Random(seed)
    with logged_in(server) as client:
        client.send(mutated_dialogue(rng), frame(b"X"))
        seen = sqlstates(client.receive())
    with logged_in(server) as client:
        client.send(mutate(rng, mutated_dialogue(rng)))
        client.socket.shutdown(socket.SHUT_WR)
        seen += sqlstates(client.receive())
    with Client(server.port) as client, contextlib.suppress(ConnectionError):
        first, final = b"n,,n=,r=abc", b"c=biws,r=abc,p=AAAA"
        logins = [
            mutate(rng, SSL_REQUEST + startup()),
            mutate(rng, startup() + sasl_initial(b"SCRAM-SHA-256", first)),
            startup() + sasl_initial(b"SCRAM-SHA-256", mutate(rng, first)),
            startup() + sasl_initial(b"SCRAM-SHA-256", first) + frame(b"p", mutate(rng, final)),
        ]
        client.send(rng.choice(logins), query("SELECT 1"))
        with contextlib.suppress(OSError):
            client.socket.shutdown(socket.SHUT_WR)
        answer = client.read(100_000)
        assert messages.AUTHENTICATION_OK not in answer
        seen += ["XX000"] * answer.count(b"CXX000\0")
    return seen


@pytest.fixture(scope="module")
def fuzzed(server):
    server.store.sql("CREATE TABLE fuzzed (k BIGINT PRIMARY KEY, s TEXT)")
    server.store.sql("INSERT INTO fuzzed VALUES (1, 'a'), (2, 'b')")
    return server


def test_a_live_server_reports_clean_errors_and_serves_others(fuzzed, caplog):
    seen = set()
    with logged_in(fuzzed) as bystander:
        for seed in range(3000 if FULL else 40):
            seen.update(fuzz(fuzzed, seed))
            assert "XX000" not in seen, f"seed {seed}"
            assert (b"C", b"SELECT 1\0") in bystander.run("SELECT 1"), f"seed {seed}"
    wait_until(lambda: fuzzed.server.n_connections == 0)
    assert {"08P01", "22021", "42601"} <= seen
    assert [each for each in caplog.records if each.levelno >= logging.ERROR] == []
    assert fuzzed.server.buffered_bytes == 0


def test_the_fuzzer_detects_a_planted_bug(fuzzed, monkeypatch):
    handle = Session.handle

    async def careless_handle(self, kind, body):
        if kind == messages.QUERY:
            body.decode()
        await handle(self, kind, body)

    monkeypatch.setattr(Session, "handle", careless_handle)
    assert any("XX000" in fuzz(fuzzed, seed) for seed in range(40))
