"""A cursor or a suspended portal of a server in front of a cluster does not depend on a replica."""

import struct

import psycopg
import pytest
from crescando_postgres import ServerThread
from postgres_socket import frame, logged_in

import crescando
from crescando.certificates import Authority
from crescando.client.bulk import snapshot_pages
from tests.tiny_pages import tiny_pages

N_ROWS = 3_000


@pytest.fixture
def host(tmp_path, monkeypatch):
    """The store that has the rows, and a server that is its client."""
    monkeypatch.setattr(snapshot_pages, "PAUSE_S", 3_600)
    Authority.create(certs := tmp_path / "certs").issue("client/app")
    with tiny_pages(100), crescando.open() as store:
        store.sql(f"CREATE TABLE t AS SELECT n FROM generate_series(1, {N_ROWS}) AS g (n)")
        with (
            crescando.connect(store.serve(tls=certs), tls=certs, atomic_statements=True) as client,
            ServerThread(client) as server,
        ):
            yield store, server


@pytest.fixture
def opened(monkeypatch):
    """The pages of each stream that is opened."""
    found, begin = [], snapshot_pages.SnapshotPages.__init__

    def recording(pages, *arguments):
        found.append(pages)
        begin(pages, *arguments)

    monkeypatch.setattr(snapshot_pages.SnapshotPages, "__init__", recording)
    return found


def test_a_cursor_outlives_the_replica(host):
    store, server = host
    with psycopg.connect(server.conninfo, autocommit=True) as connection:
        connection.execute("DECLARE c NO SCROLL CURSOR WITH HOLD FOR SELECT n FROM t")
        first = connection.execute("FETCH 1 FROM c").fetchall()
        store.cluster.kill("s1")
        assert len(first + connection.execute("FETCH ALL FROM c").fetchall()) == N_ROWS


def test_a_suspended_portal_has_taken_its_rows(host, opened):
    _, server = host
    with logged_in(server) as client:
        client.send(frame(b"P", b"\0SELECT n FROM t\0\0\0") + frame(b"B", bytes(8)))
        client.send(frame(b"E", b"\0" + struct.pack("!i", 1)))
        client.run("SELECT 1")
    assert [each._is_ended for each in opened] == [True]


def test_a_large_rest_is_read_on_demand(host, opened, monkeypatch):
    monkeypatch.setattr(snapshot_pages, "READ_AHEAD_BYTES", N_ROWS)
    with psycopg.connect(host[1].conninfo) as connection:
        connection.execute("DECLARE c CURSOR FOR SELECT n FROM t")
        assert [each._n_bytes < N_ROWS for each in opened] == [True]
        assert len(connection.execute("FETCH ALL FROM c").fetchall()) == N_ROWS
