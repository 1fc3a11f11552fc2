"""The fragments of a cut query read one state, beside another server's writes and across a crash."""

import re
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from itertools import cycle
from random import Random
from threading import Timer

import pytest
from crescando_postgres import ServerThread
from postgres_killable import serving

import crescando
from tests.composition.direct_scans import through_the_log
from tests.query.cut.interleaving import before_each_read, reading_in_turn
from tests.scale import full_only, scaled

psycopg = pytest.importorskip("psycopg")

SETUP = (
    "CREATE TABLE stock (id int PRIMARY KEY, depot int, taken int)",
    "CREATE TABLE depots (id int PRIMARY KEY, name text)",
    "CREATE TABLE shipments (item int, units int)",
    "INSERT INTO depots VALUES (0, 'east'), (1, 'west')",
    "INSERT INTO stock SELECT n, n % 2, 0 FROM generate_series(0, 5) n",
    "INSERT INTO shipments VALUES (0, 0)",
    "CREATE VIEW totals AS SELECT (SELECT sum(taken) FROM stock) AS taken, "
    "(SELECT sum(units) FROM shipments) AS shipped",
)

# Each query counts the committed shipments twice, in different fragments.
QUERIES = {
    "a view": "SELECT * FROM totals",
    "a join": "SELECT (SELECT sum(taken) FROM stock JOIN depots d ON d.id = depot), "
    "(SELECT sum(units) FROM shipments)",
    "a union": "SELECT min(n), max(n) FROM (SELECT sum(taken) AS n FROM stock "
    "UNION ALL SELECT sum(units) FROM shipments) u",
    "keys of another fragment": "SELECT sum(units), (SELECT sum(taken) FROM stock) FROM shipments "
    "JOIN (SELECT id FROM stock ORDER BY taken LIMIT 6) s ON s.id = item",
}


def connect(server):
    return psycopg.connect(server.url, autocommit=True)


class Shipper:
    """Changes two tables in each transaction, and counts its commits."""

    def __init__(self):
        self.submitted = self.acknowledged = 0

    def ship(self, connection):
        item = self.submitted % 6
        with connection.transaction():
            connection.execute("UPDATE stock SET taken = taken + 1 WHERE id = %s", [item])
            connection.execute("INSERT INTO shipments VALUES (%s, 1)", [item])
            self.submitted += 1
        self.acknowledged += 1

    def ship_until_killed(self, server):
        with suppress(psycopg.OperationalError), connect(server) as connection:
            while True:
                self.ship(connection)

    def check(self, connection, query):
        """Assert that a query sees one current state, and return its number of shipments."""
        least = self.acknowledged
        first, second = connection.execute(query).fetchone()
        assert first == second, "two states"
        assert least <= first <= self.submitted
        return first


def assert_cut(connection, query):
    lines = [line for (line,) in connection.execute(f"EXPLAIN ANALYZE {query}")]
    assert any(line.startswith("Remainder") for line in lines), lines
    assert len([line for line in lines if re.match(r"  t\d", line)]) >= 2, lines


@pytest.fixture(scope="module", params=[1, 3], ids=["one storage", "three"])
def pair(request):
    with (
        crescando.open(atomic_statements=True, storages=request.param) as store,
        store.session("second") as other,
        ServerThread(store) as first,
        ServerThread(other) as second,
        connect(first) as writer,
        connect(second) as reader,
    ):
        for statement in SETUP:
            writer.execute(statement)
        yield writer, reader, Shipper()


@contextmanager
def shipping_before_each_fragment(shipper, writer):
    before = shipper.acknowledged
    with through_the_log(), before_each_read(lambda: shipper.ship(writer)):
        yield
    assert shipper.acknowledged >= before + 2


@pytest.mark.parametrize("name", QUERIES)
def test_another_server_commits_meanwhile(pair, name):
    writer, reader, shipper = pair
    assert_cut(reader, QUERIES[name])

    with ThreadPoolExecutor(1) as pool:
        shipping = pool.submit(lambda: [shipper.ship(writer) for _ in range(scaled(8, 300))])
        while not shipping.done():
            shipper.check(reader, QUERIES[name])
        shipping.result()
    with shipping_before_each_fragment(shipper, writer):
        shipper.check(reader, QUERIES[name])


def test_fragments_on_two_states_are_found(pair):
    writer, reader, shipper = pair
    finding = pytest.raises(AssertionError, match="two states")

    with shipping_before_each_fragment(shipper, writer), reading_in_turn(), finding:
        shipper.check(reader, QUERIES["a view"])


def test_a_cached_cut_follows_another_servers_ddl(pair):
    writer, reader, _ = pair
    query = "SELECT (SELECT sum(n)::text FROM rates), (SELECT count(*) FROM depots)"
    changes = {
        "CREATE TABLE rates AS SELECT 1 AS n": "1",
        "ALTER TABLE rates ALTER n TYPE numeric(5,2)": "1.00",
        "DROP TABLE rates; CREATE VIEW rates AS SELECT id AS n FROM stock": "15",
        "CREATE OR REPLACE VIEW rates AS SELECT depot AS n FROM stock": "3",
    }
    for change, expected in changes.items():
        writer.execute(change)
        assert reader.execute(query, prepare=True).fetchall() == [(expected, 2)]
        assert_cut(reader, query)


@full_only
def test_the_server_is_killed_during_reads_and_writes(tmp_path, monkeypatch):
    monkeypatch.setenv("CRESCANDO_KERNELS", "numpy")
    monkeypatch.delenv("CRESCANDO_PASSWORD", raising=False)
    shipper, rng, seen = Shipper(), Random(1), 0
    for start in range(20):
        with ThreadPoolExecutor(1) as pool, serving("--db", tmp_path) as server, connect(server) as reader:
            if start == 0:
                for statement in SETUP:
                    reader.execute(statement)
            for query in QUERIES.values():
                assert_cut(reader, query)
            (recovered,) = {shipper.check(reader, query) for query in QUERIES.values()}
            assert recovered >= seen, "a query had returned a commit that the crash lost"
            shipper.submitted = shipper.acknowledged = recovered
            shipper.ship(reader)

            shipping = pool.submit(shipper.ship_until_killed, server)
            killer = Timer(rng.uniform(0.3, 0.6), server.process.kill)
            killer.start()
            with suppress(psycopg.OperationalError):
                for query in cycle(QUERIES.values()):
                    seen = shipper.check(reader, query)
            assert reader.broken, "a query failed before the kill"
            killer.join()
            shipping.result()
