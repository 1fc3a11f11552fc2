"""Startup, authentication and TLS."""

import asyncio
import hashlib
import struct

import asyncpg
import psycopg
import pytest
from crescando_postgres import Endpoint, ServerThread
from cryptography.hazmat.primitives import hashes
from postgres_socket import (
    GSS_REQUEST,
    SSL_REQUEST,
    Client,
    encrypted,
    error_fields,
    frame,
    logged_in,
    sasl_initial,
    sqlstates,
    startup,
    wait_until,
    write_certificate,
)
from psycopg.pq import PollingStatus

from crescando.errors import SpecError


@pytest.fixture(scope="module")
def files(tmp_path_factory):
    return write_certificate(tmp_path_factory.mktemp("tls"), hashes.SHA384())


@pytest.fixture(scope="module")
def tls_server(server, files):
    with ServerThread(server.store, Endpoint("127.0.0.1:0", require_tls=True, **files)) as running:
        yield running


def test_an_unknown_user_fails_like_a_wrong_password(server, caplog):
    def attempt(user, password):
        with Client(server.port) as client:
            offer, (_, challenge), (_, error) = client.log_in(password, user=user)
        _, salt, n_iterations = challenge.split(b",")
        return salt, (offer, len(challenge), n_iterations, error.replace(user.encode(), b"USER"))

    _, wrong = attempt("crescando", "not-the-password")
    salt, unknown = attempt("stranger", server.password)

    assert unknown == wrong
    assert error_fields(wrong[-1])["C"] == "28P01"
    assert attempt("stranger", "x")[0] == salt != attempt("other", "x")[0]
    assert "failed for crescando from 127.0.0.1" in caplog.text
    assert "stranger" not in caplog.text


@pytest.mark.parametrize("password", ["it's a \\ p@ss:/?#%", "pa\u0308ss\u00a0wort"])
def test_passwords_are_quoted_and_normalized(server, password):
    with ServerThread(server.store, password=password) as other:
        for target in (other.conninfo, other.url):
            with psycopg.connect(target) as connection:
                assert connection.info.user == "crescando"


@pytest.mark.parametrize(
    "password",
    [
        *(f"\u2168{each}" for each in ("\t", "\x80", "\U0001f511", "\ue000", "\u200e", "\u0340", "\udcff")),
        *(
            "bell\x07",
            "\u00ad",
            "a\u200bb",
            "\u05d0\u00a01",
            "\u05d0\u00a0a\u05d1",
            "\u05d0\u00a0\u05d1",
            "\u2135a",
        ),
    ],
    ids=ascii,
)
def test_a_password_that_saslprep_refuses_is_used_as_libpq_uses_it(server, password):
    with ServerThread(server.store, password=password) as other:
        connection = psycopg.pq.PGconn.connect_start(f"{other.url}?sslmode=disable".encode())
        wait_until(lambda: connection.connect_poll() in (PollingStatus.OK, PollingStatus.FAILED))
        assert connection.status == psycopg.pq.ConnStatus.OK
        connection.finish()


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"password": ""}, "is empty"),
        ({"password": "secret\0"}, "NUL character"),
        ({"password": "secret", "read_only_password": "secret"}, "must differ"),
    ],
)
def test_an_unusable_password_is_refused(server, options, message):
    with pytest.raises(SpecError, match=message) as caught:
        ServerThread(server.store, **options)
    assert "secret" not in str(caught.value)


def test_the_read_only_login_needs_its_own_password(server):
    with ServerThread(server.store) as other, Client(other.port) as client:
        assert sqlstates(client.log_in(other.password, user="crescando_readonly")) == ["28P01"]


def test_the_read_only_login_cannot_write(server):
    server.store.sql("CREATE TABLE guarded (k INT PRIMARY KEY)")
    server.store.sql("INSERT INTO guarded VALUES (1)")
    with Client(server.port) as client:
        client.log_in("only-reading", user="crescando_readonly")
        for text in (
            "INSERT INTO guarded VALUES (2)",
            "TRUNCATE guarded",
            "DROP TABLE guarded",
            "CREATE TABLE copied AS SELECT * FROM guarded",
            "COPY guarded FROM STDIN",
            "BEGIN READ WRITE; DELETE FROM guarded; COMMIT",
            "SET default_transaction_read_only = off; DELETE FROM guarded",
        ):
            assert sqlstates(client.run(text)) in (["25006"], ["42501"]), text
            client.run("ROLLBACK")
        assert (b"C", b"SELECT 1\0") in client.run("SELECT * FROM guarded")


def test_the_database_is_checked_after_the_password(server):
    for password, sqlstate in ((server.password, "3D000"), ("wrong", "28P01")):
        with Client(server.port) as client:
            assert sqlstates(client.log_in(password, database="other")) == [sqlstate]


@pytest.mark.parametrize(
    ("data", "sqlstate"),
    [
        (b"GET / HTTP/1.1\r\n\r\n", "08P01"),
        (struct.pack("!I", 10_001), "08P01"),
        (struct.pack("!I", 0), "08P01"),
        (startup((2, 0)), "0A000"),
        (startup((4, 0)), "0A000"),
        (startup(user=""), "28000"),
        (startup(replication="database"), "0A000"),
        (frame(b"", b"\0\3\0\0user\0crescando"), "08P01"),
        (startup() + frame(b"Q", b"SELECT 1\0"), "08P01"),
        (startup() + b"p" + struct.pack("!I", 10_001), "08P01"),
        (startup() + sasl_initial(b"PLAIN", b"\0crescando\0x"), "08P01"),
        (startup() + sasl_initial(b"SCRAM-SHA-256-PLUS", b"p=tls-server-end-point,,n=,r=x"), "08P01"),
        (startup() + sasl_initial(b"SCRAM-SHA-256", b"n,a=other,n=,r=x"), "08P01"),
        (startup() + sasl_initial(b"SCRAM-SHA-256", b"n,,n=,r=x") + frame(b"p"), "28P01"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_a_bad_startup_gets_one_error(server, data, sqlstate):
    with Client(server.port) as client:
        client.send(data)
        assert sqlstates(client.receive()) == [sqlstate]


def test_encryption_is_declined_once_per_kind(server):
    with Client(server.port) as client:
        for request in (GSS_REQUEST, SSL_REQUEST):
            client.send(request)
            assert client.read(1) == b"N"
        assert client.log_in(server.password)[-1] == (b"Z", b"I")
    with Client(server.port) as client:
        client.send(SSL_REQUEST, SSL_REQUEST)
        assert client.read(1) == b"N"
        assert sqlstates(client.receive()) == ["0A000"]


@pytest.mark.parametrize(
    ("version", "options", "negotiation", "key_bytes"),
    [
        ((3, 0), {}, None, 4),
        ((3, 2), {}, None, 32),
        ((3, 9999), {}, b"\0\3\0\2\0\0\0\0", 32),
        ((3, 0), {"_pq_.new": "on"}, b"\0\3\0\0\0\0\0\1_pq_.new\0", 4),
    ],
)
def test_the_protocol_version_is_negotiated(server, version, options, negotiation, key_bytes):
    with Client(server.port) as client:
        assert dict(client.log_in(server.password, version, **options)).get(b"v") == negotiation
        assert len(client.key) == 4 + key_bytes


def test_drivers_connect_with_tls(tls_server, files):
    options = {"host": "localhost", "hostaddr": "127.0.0.1", "sslrootcert": str(files["certificate"])}
    for binding in ("require", "disable"):
        with psycopg.connect(
            tls_server.conninfo, sslmode="verify-full", channel_binding=binding, **options
        ) as connection:
            value = "x" * 300_000
            assert connection.execute("SELECT %s::text", [value]).fetchall() == [(value,)]

    async def select():
        connection = await asyncpg.connect(tls_server.url)
        try:
            return await connection.fetchval("SELECT 7")
        finally:
            await connection.close()

    assert asyncio.run(select()) == 7


def test_a_client_without_tls_is_refused_before_authentication(tls_server):
    with Client(tls_server.port) as client:
        client.send(startup())
        [(_, error)] = client.receive()
    assert error_fields(error)["C"] == "28000"


def test_bytes_before_the_tls_handshake_are_refused(tls_server):
    with Client(tls_server.port) as client:
        client.send(SSL_REQUEST, startup())
        assert sqlstates(client.receive()) == ["08P01"]
    with Client(tls_server.port) as client:
        client.send(SSL_REQUEST)
        assert client.read(1) == b"S"
        client.send(startup())
        assert b"SCRAM" not in client.read(1000)


def test_channel_binding_detects_another_certificate_and_a_downgrade(tls_server, files):
    with encrypted(tls_server, files) as client:
        binding = hashlib.sha384(client.socket.getpeercert(binary_form=True)).digest()
        assert client.log_in(tls_server.password, binding=binding)[-1] == (b"Z", b"I")
    with encrypted(tls_server, files) as client:
        assert sqlstates(client.log_in(tls_server.password, binding=binding[::-1])) == ["28P01"]
    with encrypted(tls_server, files) as client:
        client.send(startup(), sasl_initial(b"SCRAM-SHA-256", b"y,,n=,r=x"))
        assert sqlstates(client.receive()) == ["08P01"]


def test_a_certificate_without_a_hash_works_without_channel_binding(server, tmp_path):
    with ServerThread(server.store, Endpoint("127.0.0.1:0", **write_certificate(tmp_path, None))) as other:
        with psycopg.connect(other.conninfo, sslmode="require") as connection:
            assert connection.pgconn.ssl_in_use
        with logged_in(other) as unencrypted:
            assert unencrypted.key


@pytest.mark.parametrize("address", ["0.0.0.0:5432", "[::]:5432", "192.0.2.1:5432", "0:5432"])
def test_an_address_other_than_loopback_requires_tls(address, files):
    with pytest.raises(SpecError, match="not a loopback address and requires TLS"):
        Endpoint(address)
    assert Endpoint(address, **files).requires_tls


@pytest.mark.parametrize("address", ["127.0.0.1:5432", "[::1]:5432", "localhost:5432"])
def test_loopback_needs_no_tls(address):
    endpoint = Endpoint(address)
    assert (endpoint.address, endpoint.requires_tls) == (address, False)


@pytest.mark.parametrize(
    "address", ["", "5432", ":5432", "localhost", "::1:5432", "localhost:65536", "localhost:-1"]
)
def test_a_malformed_address_is_refused(address):
    with pytest.raises(SpecError, match="HOST:PORT"):
        Endpoint(address)


def test_unusable_tls_files_are_refused(files, tmp_path):
    for options, message in (
        ({"certificate": files["certificate"]}, "both a certificate and a key"),
        (files | {"key": tmp_path / "missing"}, "cannot read .*missing"),
        (files | {"certificate": files["key"]}, "must be a PEM certificate"),
        (files | {"key": write_certificate(tmp_path / "a", hashes.SHA256())["key"]}, "its private key"),
        (write_certificate(tmp_path / "b", hashes.SHA256(), b"phrase"), "is encrypted"),
    ):
        with pytest.raises(SpecError, match=message):
            Endpoint(**options)
