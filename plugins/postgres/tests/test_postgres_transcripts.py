"""Replays exchanges of protocol messages whose replies were recorded from PostgreSQL 15.

In transcripts.txt, a line with ">" has the client's messages and the next line the replies. To check the file
against a scratch database of PostgreSQL, set CRESCANDO_TEST_CONNINFO to its connection string.
"""

import os
import socket
import struct
from pathlib import Path

import psycopg
import pytest

LINES = Path(__file__).with_name("transcripts.txt").read_text(encoding="utf-8").splitlines()
EXCHANGES = [(line[2:], LINES[at + 1][2:]) for at, line in enumerate(LINES) if line.startswith(">")]
TABLES = """
    DROP TABLE IF EXISTS t, one; CREATE TABLE t (id int PRIMARY KEY, v text); CREATE TABLE one (id int);
    INSERT INTO one VALUES (1)
"""
ROWS = "DELETE FROM t; INSERT INTO t VALUES (1, 'a'), (2, 'b'), (3, 'c')"


def string(value):
    return b"\0" if value == "-" else value.encode() + b"\0"


def encode(spec):
    """Build a message. "-" is the unnamed object, and R is an unnamed Bind with result formats."""
    kind, _, rest = spec.partition(" ")
    words = rest.split()
    match kind:
        case "Q" | "f":
            body = string(rest)
        case "P":
            body = string(words[0]) + string(" ".join(words[1:])) + b"\0\0"
        case "B":
            values = b"".join(struct.pack("!i", len(each)) + each.encode() for each in words[2:])
            body = (
                string(words[0]) + string(words[1]) + struct.pack("!HH", 0, len(words) - 2) + values + b"\0\0"
            )
        case "R":
            kind, body = "B", bytes(6) + struct.pack(f"!{len(words) + 1}H", len(words), *map(int, words))
        case "D" | "C":
            body = words[0].encode() + string(words[1])
        case "E":
            body = string(words[0]) + struct.pack("!i", int(words[1]))
        case _:
            body = rest.encode().decode("unicode_escape").encode()
    return kind.encode() + struct.pack("!i", len(body) + 4) + body


def summarize(kind, body):
    """Keep what drivers act on: codes, tags, names, types, formats and values."""
    items, rest = [], body[2:]
    if kind in "EN":
        items = [each[1:] for each in body.split(b"\0") if each[:1] == b"C"]
    elif kind in "CSZd":
        items = body.removesuffix(b"\0").split(b"\0")
    elif kind == "t":
        items = [b"%d" % oid for (oid,) in struct.iter_unpack("!I", rest)]
    while kind == "T" and rest:
        name, rest = rest.split(b"\0", 1)
        items.append(b"%s:%d%s" % (name, int.from_bytes(rest[6:10]), b"b" * rest[17]))
        rest = rest[18:]
    while kind == "D" and rest:
        size = int.from_bytes(rest[:4])
        items.append(rest[4 : 4 + size])
        rest = rest[4 + size :]
    return f"{kind}({repr(b','.join(items))[2:-1]})" if items else kind


def exchange(connection, sent):
    for statement in ("ROLLBACK", "DISCARD ALL", ROWS):
        connection.execute(statement, prepare=False)
    with socket.socket(fileno=os.dup(connection.fileno())) as raw, raw.makefile("rb") as stream:
        raw.settimeout(30)
        raw.sendall(b"".join(map(encode, [*sent.split(" | "), "Q UNLISTEN the_end"])))
        replies = []
        while replies[-2:-1] != ["C(UNLISTEN)"] or not replies[-1].startswith("Z"):
            kind, size = struct.unpack("!cI", stream.read(5))
            replies.append(summarize(kind.decode(), stream.read(size - 4)))
    return " ".join(replies[:-2])


@pytest.fixture(scope="module")
def connection(server):
    conninfo = os.environ.get("CRESCANDO_TEST_CONNINFO", server.conninfo)
    with psycopg.connect(conninfo, autocommit=True, sslmode="disable") as connection:
        connection.execute(TABLES)
        yield connection


@pytest.mark.parametrize(("sent", "expected"), EXCHANGES, ids=[sent[:60] for sent, _ in EXCHANGES])
def test_the_replies_are_those_of_postgresql(connection, sent, expected):
    assert exchange(connection, sent) == expected
