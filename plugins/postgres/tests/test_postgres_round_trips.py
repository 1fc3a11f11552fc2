"""The number of times that an operation waits for the cluster, so that none grows unnoticed.

The client's messages are held until it has been quiet for a moment, and each such release is one round trip.
"""

import asyncio
from contextlib import ExitStack
from itertools import count

import asyncpg
import psycopg
import pytest
from crescando_postgres import ServerThread
from crescando_postgres.session import pipelines

import crescando
from crescando.certificates import Authority
from crescando.roles.protocol.discovery import Describe
from crescando.roles.protocol.messages import OutcomesAck, Ping, Pong
from crescando.transport.link import SocketChannel

QUIET_S, QUIET_S_MAX = 0.03, 0.5
BACKGROUND = Describe | OutcomesAck | Ping | Pong
"""No operation waits for these. Held heartbeats would count as round trips, and keep the gate closed."""

SCHEMA = """
    CREATE TABLE accounts (id int PRIMARY KEY, balance int);
    CREATE TABLE users (id int PRIMARY KEY, email text UNIQUE, visits int);
    CREATE TABLE orders (id serial PRIMARY KEY, code int UNIQUE, buyer int REFERENCES users);
    CREATE TABLE tokens (id uuid PRIMARY KEY DEFAULT gen_random_uuid(), n int);
    CREATE TABLE posts (id int PRIMARY KEY, author int REFERENCES users DEFERRABLE INITIALLY DEFERRED,
        account int REFERENCES accounts DEFERRABLE INITIALLY DEFERRED);
    CREATE TABLE prices (id int PRIMARY KEY, cents int);
    INSERT INTO prices SELECT n, 0 FROM generate_series(1, 100000) AS s (n);
    INSERT INTO accounts SELECT n, 0 FROM generate_series(1, 2000) AS s (n);
    INSERT INTO users SELECT n, 'user' || n, 0 FROM generate_series(1, 100) AS s (n)
"""
NUMBERS = count(10_000, 2000)
ORDER = "INSERT INTO orders (code, buyer) VALUES"
UPSERT = "INSERT INTO users VALUES ({n}, 'user7', 1) ON CONFLICT (email) DO UPDATE SET visits = 2"
MIGRATION = (
    "BEGIN; CREATE TABLE p{n} (id serial PRIMARY KEY); CREATE TABLE c{n} (id serial PRIMARY KEY, p int); "
    "ALTER TABLE c{n} ADD FOREIGN KEY (p) REFERENCES p{n}; CREATE INDEX i{n} ON c{n} (p); "
    "INSERT INTO accounts VALUES ({n}, 0); COMMIT"
)


class Gate:
    """Holds and counts the messages of clients."""

    def __init__(self):
        self.n_releases, self._held, self._timer, self._send = 0, [], None, SocketChannel.send
        self.quiet_s = QUIET_S

    def send(self, channel, message):
        if channel.owner.role != "client" or isinstance(message, BACKGROUND):
            self._send(channel, message)
            return
        self._held.append((channel, message))
        if self._timer is not None:
            self._timer.cancel()
        self._timer = asyncio.get_running_loop().call_later(self.quiet_s, self._release)

    def _release(self):
        held, self._held = self._held, []
        self.n_releases += 1
        for channel, message in held:
            self._send(channel, message)
            channel.connection.write()


@pytest.fixture(scope="module")
def served(tmp_path_factory):
    """A Python client, and the address of a server, that both reach one store over TLS."""
    folder = tmp_path_factory.mktemp("certs")
    Authority.create(folder).issue("client/app")
    with ExitStack() as stack:
        url = stack.enter_context(crescando.open()).serve(tls=folder)
        server = stack.enter_context(ServerThread(stack.enter_context(crescando.connect(url, tls=folder))))
        with psycopg.connect(server.conninfo, autocommit=True) as connection:
            connection.execute(SCHEMA)
        yield stack.enter_context(crescando.connect(url, tls=folder, atomic_statements=True)), server.conninfo


@pytest.fixture
def conninfo(served):
    return served[1]


def fewest_round_trips(monkeypatch, act, limit):
    """Repeat an operation until it meets a limit. A slow machine can divide a batch, but cannot join two."""
    gate, counts = Gate(), []
    act(next(NUMBERS))
    with monkeypatch.context() as patch:
        patch.setattr(SocketChannel, "send", lambda channel, message: gate.send(channel, message))
        patch.setattr(pipelines, "GATHER_S", 5)
        while len(counts) < 16 and min(counts, default=limit + 1) > limit:
            before = gate.n_releases
            act(next(NUMBERS))
            counts.append(gate.n_releases - before)
            gate.quiet_s = min(2 * gate.quiet_s, QUIET_S_MAX)
    return min(counts)


@pytest.mark.parametrize(
    ("script", "limit"),
    [
        ("SELECT balance FROM accounts WHERE id = 7", 1),
        ("INSERT INTO accounts VALUES ({n}, 0)", 1),
        ("UPDATE accounts SET balance = {n} WHERE id = 7", 1),
        (ORDER + " ({n}, 7)", 2),
        ("BEGIN; " + ORDER + " ({n}, 7) RETURNING id; COMMIT", 2),
        (
            "BEGIN; SELECT 1 FROM accounts WHERE id = 7 FOR UPDATE; "
            "UPDATE accounts SET balance = 1 WHERE id = 7; COMMIT",
            2,
        ),
        ("BEGIN; " + ORDER + " ({n}, 7), ({n} + 1, 8) RETURNING id; COMMIT", 2),
        ("BEGIN; INSERT INTO posts VALUES ({n}, 7, 7); COMMIT", 3),
        (UPSERT, 2),
        ("BEGIN; UPDATE prices SET cents = cents + 1 WHERE id <= 20000; COMMIT", 4),
        ("CREATE TABLE t{n} (id int PRIMARY KEY)", 2),
        ("ALTER TABLE tokens ADD COLUMN c{n} int", 2),
        (MIGRATION, 12),
    ],
)
@pytest.mark.parametrize("client", ["server", "python"])
@pytest.mark.real_thresholds
def test_statements(served, monkeypatch, client, script, limit):
    with psycopg.connect(served[1], autocommit=True) as connection:
        execute = connection.execute if client == "server" else served[0].sql

        def act(n):
            for statement in script.format(n=n).split(";"):
                execute(statement)

        assert 0 < fewest_round_trips(monkeypatch, act, limit) <= limit


@pytest.mark.parametrize(
    "statement",
    [
        "INSERT INTO accounts VALUES (%s, 0)",
        "INSERT INTO accounts VALUES (%s, 0) ON CONFLICT (id) DO UPDATE SET balance = 1",
        "INSERT INTO tokens (n) VALUES (%s)",
        "UPDATE accounts SET balance = balance + 1 WHERE id = %s",
        ORDER + " (%s, 7) RETURNING id",
        ORDER + " (%s, 7), (NULL, 8)",
    ],
)
@pytest.mark.parametrize(("n_rows", "limit"), [(20, 2), (1000, 4)])
def test_executemany(conninfo, monkeypatch, statement, n_rows, limit):
    with psycopg.connect(conninfo, autocommit=True) as connection:

        def act(n):
            connection.cursor().executemany(statement, [(each,) for each in range(n, n + n_rows)])

        assert 0 < fewest_round_trips(monkeypatch, act, limit) <= limit


@pytest.mark.parametrize(("n_rows", "limit"), [(20, 2), (1000, 4)])
def test_executemany_of_asyncpg(conninfo, monkeypatch, n_rows, limit):
    address = psycopg.conninfo.conninfo_to_dict(conninfo)
    address["database"] = address.pop("dbname")
    wanted = {key: address[key] for key in ("host", "port", "user", "password", "database") if key in address}
    with asyncio.Runner() as runner:
        connection = runner.run(asyncpg.connect(**wanted))

        def act(n):
            runner.run(connection.executemany(ORDER + " ($1, 7)", [(each,) for each in range(n, n + n_rows)]))

        try:
            assert 0 < fewest_round_trips(monkeypatch, act, limit) <= limit
        finally:
            runner.run(connection.close())
