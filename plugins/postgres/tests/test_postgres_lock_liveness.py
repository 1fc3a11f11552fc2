"""Keys of all types in the questions between servers, and the log of long waits."""

from concurrent.futures import ThreadPoolExecutor

import pytest
from test_postgres_locks import outcome
from test_postgres_two_servers import pair, servers  # noqa: F401

from crescando.client.locks import foreign, long_waits
from crescando.client.locks.table import LockTable
from crescando.locking.messages import Question, key_of
from tests.cluster.nodes.clusters import until

KEYS = {
    "bool": ["true"],
    "smallint": ["-32768"],
    "int": ["0"],
    "bigint": ["-9223372036854775808", "9223372036854775807"],
    "real": ["0.1", "NaN", "-0"],
    "double precision": ["0.1", "NaN", "-Infinity", "1e300"],
    "numeric(9, 2)": ["1.5"],
    "numeric(38, 4)": ["-1234567890123456789012345678901234.5678"],
    "numeric": ["1e40", "0.10"],
    "text": ["", "Zürich \U0001f600"],
    "varchar(5)": ["a "],
    "char(5)": ["a"],
    "bytea": ["", "\\x00ff"],
    "uuid": ["ffffffff-ffff-ffff-ffff-ffffffffffff"],
    "date": ["0001-01-01"],
    "time": ["24:00"],
    "timestamp": ["2020-01-01 00:00:00.000001"],
    "timestamptz": ["2020-01-01 00:00+05"],
    "interval": ["1 month -1 day"],
    "jsonb": ['{"a": [1, null]}'],
    "inet": ["::1/64"],
    "int[]": ["{1,NULL}"],
    "text[]": ["{}"],
    "mood": ["calm"],
}


def create_keyed(connection):
    """Create a table with a key of each type, and return its rows, of which the last is NULL throughout."""
    connection.execute("DROP TYPE IF EXISTS mood; CREATE TYPE mood AS ENUM ('calm')")
    columns = [f"c{at} {kind}, UNIQUE NULLS NOT DISTINCT (id, c{at})" for at, kind in enumerate(KEYS)]
    connection.execute(f"CREATE TABLE t (id int, {', '.join(columns)})")
    rows = [[f"'{each[n % len(each)]}'" for each in KEYS.values()] for n in range(4)]
    rows.append(["NULL"] * len(KEYS))
    return ", ".join(f"({n}, {', '.join(row)})" for n, row in enumerate(rows))


def test_the_name_of_every_lock_survives_the_wire(servers, pair):  # noqa: F811
    first, second = pair
    rows = create_keyed(first)
    first.execute(f"INSERT INTO t VALUES {rows}")
    with first.transaction(force_rollback=True):
        first.execute("SELECT * FROM t FOR UPDATE; DELETE FROM t")
        first.execute(f"INSERT INTO t VALUES {rows}")
        names = [each for each in LockTable.of(servers[0].store._dispatcher).queues.holders if each[1]]
        assert len({each[1] for each in names}) == len(KEYS) + 1
        body = foreign.encode(foreign.LockQuestion(0, 0, names, [each[2] for each in names]))
        received = foreign.question_in(Question(0, None, "", body))
        assert (received.names, received.keys) == (names, [each[2] for each in names])
        assert list(map(key_of, received.names)) == list(map(key_of, names))
        assert outcome(second, "SELECT id FROM t FOR UPDATE SKIP LOCKED") == []


@pytest.mark.parametrize("is_update_first", [False, True])
def test_a_null_key_and_a_large_update_pass_each_other(pair, is_update_first):  # noqa: F811
    first, second = pair
    first.execute("CREATE TABLE t (id int PRIMARY KEY, a text, b float, UNIQUE NULLS NOT DISTINCT (a, b))")
    first.execute("INSERT INTO t SELECT i, 'k' || i, 1 FROM generate_series(1, 11000) i")
    steps = [
        (second, "INSERT INTO t VALUES (0, 'top', NULL), (-1, NULL, 'NaN')"),
        (first, "UPDATE t SET a = upper(a) WHERE id > 0"),
    ]
    with first.transaction(), second.transaction():
        for connection, statement in reversed(steps) if is_update_first else steps:
            connection.execute(statement)
    assert outcome(first, "SELECT count(*), count(a), count(b) FROM t") == [(11002, 11001, 11001)]


@pytest.mark.parametrize(
    ("held", "wanted", "lock"),
    [
        ("UPDATE t SET n = 1", "UPDATE t SET n = 2", "a row of table 't'"),
        ("LOCK t", "DELETE FROM t", "table 't'"),
        ("SELECT pg_advisory_xact_lock(7)", "SELECT pg_advisory_xact_lock(7)", "the advisory lock 7"),
    ],
)
def test_a_long_wait_is_logged_with_its_holder(servers, pair, monkeypatch, caplog, held, wanted, lock):  # noqa: F811
    holder, waiter = pair
    holder.execute("CREATE TABLE t (id int PRIMARY KEY, n int); INSERT INTO t VALUES (1, 0)")
    monkeypatch.setattr("crescando.client.locks.listing.LISTING_S", 60.0)
    monkeypatch.setattr(long_waits, "LONG_WAIT_S", 600)
    listing = LockTable.of(servers[1].store._dispatcher).listing
    expected = f"{lock}, held by pid {holder.info.backend_pid} of "
    with ThreadPoolExecutor(1) as pool, holder.transaction():
        holder.execute(held)
        waiting = pool.submit(waiter.execute, wanted)
        until(lambda: any(x.waiting and x.waiting.blockers for x in listing.fetch().values()), "it waits")
        monkeypatch.setattr(long_waits, "LONG_WAIT_S", 0.2)
        until(lambda: any(expected in each for each in caplog.messages), "the wait is logged")
    waiting.result()
    message = next(each for each in caplog.messages if expected in each)
    assert message.startswith(f"pid {waiter.info.backend_pid} [{wanted}] has waited 0.2 s for ")
    assert message.endswith(f"[{held}]")
