"""Pipelines through a server whose store is remote, so that their writes are prepared in batches."""

import random
import select
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import ExitStack

import psycopg
import pytest
from crescando_postgres import ServerThread
from psycopg.pq import DiagnosticField, ExecStatus
from test_postgres_dialect import referee  # noqa: F401

import crescando
from crescando.certificates import Authority
from crescando.client.transactions import write_paths
from crescando.client.transactions.buffer.anticipation import Anticipation
from tests.scale import scaled

SCHEMA = """
    DROP TABLE IF EXISTS links, trail, tokens, items, owners;
    CREATE TABLE owners (id int PRIMARY KEY, n int);
    CREATE TABLE items (id serial PRIMARY KEY, code int UNIQUE, owner int REFERENCES owners,
        n int CHECK (n < 90));
    CREATE TABLE tokens (id uuid PRIMARY KEY DEFAULT gen_random_uuid(), n int);
    CREATE TABLE trail (owner int REFERENCES owners ON DELETE CASCADE);
    CREATE TABLE links (id int PRIMARY KEY, owner int REFERENCES owners DEFERRABLE INITIALLY DEFERRED,
        other int REFERENCES owners DEFERRABLE INITIALLY DEFERRED,
        item int REFERENCES items DEFERRABLE INITIALLY DEFERRED);
    INSERT INTO owners SELECT n, 0 FROM generate_series(0, 19) AS s (n)
"""
STATE = (
    "SELECT * FROM owners ORDER BY id",
    "SELECT * FROM items ORDER BY id",
    "SELECT count(DISTINCT id), sum(n) FROM tokens",
    "SELECT * FROM trail ORDER BY owner",
    "SELECT * FROM links ORDER BY id",
    "SELECT last_value, is_called FROM items_id_seq",
)
OWNER, CODE, SMALL = range(21), range(400), range(92)
WRITES = [
    ("INSERT INTO items (code, owner, n) VALUES ($1, $2, $3)", CODE, OWNER, SMALL),
    ("INSERT INTO items (code, owner, n) VALUES ($1, $2, 0) RETURNING id, n + 1", CODE, OWNER),
    ("INSERT INTO items (code, owner) VALUES (NULL, 1), ($1, $2) RETURNING id", CODE, OWNER),
    (
        "INSERT INTO items (code, owner, n) VALUES ($1, $2, 1) ON CONFLICT DO NOTHING RETURNING id",
        SMALL,
        OWNER,
    ),
    (
        "INSERT INTO items (code, n) VALUES ($1, $2) ON CONFLICT (code) DO UPDATE SET n = $2 RETURNING id",
        SMALL,
        SMALL,
    ),
    ("INSERT INTO owners VALUES ($1, 1) ON CONFLICT (id) DO UPDATE SET n = owners.n + 1", range(30)),
    (
        "INSERT INTO items (code, n) VALUES ($1, 1) ON CONFLICT (code) "
        "DO UPDATE SET code = items.code + $2, n = items.n + 1 WHERE items.n < 3 RETURNING id, n",
        range(12),
        range(2),
    ),
    ("UPDATE items SET n = $2 WHERE code = $1 RETURNING id", range(12), SMALL),
    ("INSERT INTO links VALUES ($1, $2, $3, nullif($4, 0))", CODE, OWNER, OWNER, range(3)),
    ("INSERT INTO owners VALUES ($1, 2)", range(18, 200)),
    ("INSERT INTO tokens (n) VALUES ($1) RETURNING n", SMALL),
    ("INSERT INTO trail VALUES ($1)", OWNER),
    ("UPDATE owners SET n = n + 100 / ($2 + id - id) WHERE id = $1 RETURNING n", range(25), range(30)),
    ("UPDATE items SET code = $2 WHERE id = $1 AND owner > 3", SMALL, CODE),
    ("DELETE FROM items WHERE id = $1 RETURNING code", SMALL),
    ("DELETE FROM owners WHERE id = $1", range(18, 60)),
]
OTHERS = [
    ("SELECT count(*), sum(n), max(id) FROM items",),
    ("SELECT n FROM owners WHERE id = $1 FOR UPDATE", OWNER),
    ("SELECT nextval('items_id_seq')",),
    ("UPDATE owners SET n = n + 1 WHERE id < $1", OWNER),
]
SYNC = ("sync",)


@pytest.fixture(scope="module")
def servers(tmp_path_factory):
    """The addresses of two servers that reach one store over TLS."""
    folder = tmp_path_factory.mktemp("certs")
    Authority.create(folder).issue("client/app")
    with ExitStack() as stack:
        url = stack.enter_context(crescando.open()).serve(tls=folder)
        stores = [stack.enter_context(crescando.connect(url, tls=folder)) for _ in range(2)]
        yield [stack.enter_context(ServerThread(each)).conninfo for each in stores]


def connect(conninfo):
    return psycopg.connect(conninfo, autocommit=True, prepare_threshold=None)


def random_pipeline(rng):
    """Return runs of equal statements, in an implicit transaction or in a block that may have a savepoint."""
    statements = []
    for _ in range(rng.randint(1, 4)):
        text, *domains = rng.choice(WRITES if rng.random() < 0.8 else OTHERS)
        statements += [(text, *map(rng.choice, domains)) for _ in range(rng.choice([1, 2, 3, 6, 20]))]
    if rng.random() < 0.3:
        rng.shuffle(statements)
    # A single statement commits by itself, and so reports a deferred error in place of its command tag.
    is_single_link = len(statements) == 1 and "links" in statements[0][0]
    match rng.randrange(is_single_link, 3):
        case 0:
            return [*statements, SYNC]
        case 1:
            return [("BEGIN",), *statements, SYNC, (rng.choice(["COMMIT", "COMMIT", "ROLLBACK"]),), SYNC]
    first, second = sorted(rng.choices(range(len(statements) + 1), k=2))
    undone = [("SAVEPOINT s",), *statements[first:second], SYNC, ("ROLLBACK TO s",)]
    return [("BEGIN",), *statements[:first], *undone, *statements[second:], SYNC, ("COMMIT",), SYNC]


def next_result(raw):
    """Wait without holding the interpreter's lock, which the servers need."""
    while raw.is_busy():
        assert select.select([raw.socket], [], [], 60)[0]
        raw.consume_input()
    return raw.get_result()


def run_pipeline(connection, statements):
    """Send statements without waiting, and return the outcome of each."""
    raw, outcomes = connection.pgconn, []
    raw.enter_pipeline_mode()
    for text, *values in statements:
        if (text,) == SYNC:
            raw.pipeline_sync()
        else:
            raw.send_query_params(text.encode(), [b"%d" % each for each in values], [23] * len(values))
    for statement in statements:
        result = next_result(raw)
        rows = [[result.get_value(x, y) for y in range(result.nfields)] for x in range(result.ntuples)]
        outcomes.append(
            (result.status, result.error_field(DiagnosticField.SQLSTATE), result.command_status, rows)
        )
        if result.status != ExecStatus.PIPELINE_SYNC:
            assert next_result(raw) is None
            if statement == SYNC:  # A deferred constraint has failed.
                assert next_result(raw).status == ExecStatus.PIPELINE_SYNC
    raw.exit_pipeline_mode()
    return outcomes


def compare(servers, referee, seed):  # noqa: F811
    """Run ten pipelines. With an odd seed, another server holds locks, so that the manager grants all."""
    rng = random.Random(seed)
    with connect(servers[0]) as ours, connect(servers[1]) as other, connect(referee.info.dsn) as theirs:
        for each in ours, theirs:
            each.execute(SCHEMA)
            each.execute("INSERT INTO owners VALUES (999, 0); INSERT INTO items (id, code) VALUES (-1, -1)")
            each.execute("SELECT setval('items_id_seq', 1, false)")
        if seed % 2:
            other.execute("BEGIN; SELECT 1 FROM owners WHERE id = 999 FOR SHARE")
            other.execute("SELECT 1 FROM items WHERE id = -1 FOR SHARE")
        for _ in range(10):
            statements = random_pipeline(rng)
            expected = run_pipeline(theirs, statements)
            assert list(zip(statements, run_pipeline(ours, statements), strict=True)) == list(
                zip(statements, expected, strict=True)
            )
            for query in STATE:
                assert ours.execute(query).fetchall() == theirs.execute(query).fetchall(), (query, statements)


@pytest.mark.parametrize("seed", range(scaled(8, 200)))
def test_pipelines_agree_with_postgresql(servers, referee, seed):  # noqa: F811
    compare(servers, referee, seed)


def test_lookup_that_is_answered_wrongly_in_advance_is_found(servers, referee, monkeypatch):  # noqa: F811
    begin = Anticipation.begin_statement

    def forgetful(self, work, actual):
        for each in self._upcoming[0].needs:
            key = each.lookup, each.lock.values
            each.overlay.prefetched[key] = [], each.overlay.prefetched[key][1]
        return begin(self, work, actual)

    monkeypatch.setattr(Anticipation, "begin_statement", forgetful)
    with pytest.raises(AssertionError):
        [compare(servers, referee, seed) for seed in range(3)]


def is_locked(connection, table, key):
    try:
        connection.execute(f"SELECT 1 FROM {table} WHERE id = {key} FOR UPDATE NOWAIT")
    except psycopg.errors.LockNotAvailable:
        return True
    return False


@pytest.mark.parametrize("server", [0, 1])
def test_pipeline_keeps_only_the_locks_that_its_statements_use(servers, server):
    with connect(servers[0]) as own, connect(servers[server]) as other:
        own.execute(SCHEMA)
        own.execute("INSERT INTO items (code, owner) VALUES (1, 1); UPDATE owners SET n = 1 WHERE id = 4")
        update = "UPDATE owners SET n = 5 WHERE id = $1 AND n = 0"
        insert = "INSERT INTO items (code, owner) VALUES ($1, $2) ON CONFLICT DO NOTHING"
        statements = [(update, 3), (update, 4), (update, 50), (insert, 1, 7), (insert, 2, 8)]
        for _ in range(2):  # The second time, all plans are cached.
            run_pipeline(own, [("BEGIN",), *statements, SYNC])
            assert [x for x in range(10) if is_locked(other, "owners", x)] == [3, 8]
            with other.transaction(force_rollback=True):
                other.execute("SET LOCAL lock_timeout = '5s'; INSERT INTO owners VALUES (50, 0)")
                other.execute("DELETE FROM items WHERE code = 1")
            own.execute("ROLLBACK")


@pytest.mark.parametrize("server", [0, 1])
@pytest.mark.parametrize(
    "awaited", ["UPDATE owners SET n = 1 WHERE id = $1", "DELETE FROM owners WHERE id = $1 + 1"]
)
def test_pipeline_that_waits_holds_no_later_rows(servers, server, awaited):
    with connect(servers[0]) as own, connect(servers[server]) as other, ThreadPoolExecutor(1) as thread:
        own.execute(SCHEMA)
        own.execute("INSERT INTO trail VALUES (3)")
        update = "UPDATE owners SET n = n + 1 WHERE id = $1"
        statements = [(update, 1), (awaited, 2), (update, 5), (update, 6), SYNC]
        run_pipeline(own, [("BEGIN",), *statements, ("ROLLBACK",), SYNC])
        other.execute("BEGIN; UPDATE owners SET n = 7 WHERE id = 2; DELETE FROM trail")
        running = thread.submit(run_pipeline, own, statements)
        while not other.execute("SELECT count(*) FROM pg_locks WHERE NOT granted").fetchone()[0]:
            assert wait([running], 0.02).not_done
        other.execute("UPDATE owners SET n = 10 WHERE id = 5; COMMIT")
        assert not any(sqlstate for _, sqlstate, *_ in running.result(30))
        assert own.execute("SELECT n FROM owners WHERE id IN (1, 5, 6) ORDER BY id").fetchall() == [
            (1,),
            (11,),
            (1,),
        ]


def test_lock_on_which_an_earlier_statement_relies_is_kept(servers):
    with connect(servers[0]) as own, connect(servers[0]) as other, ThreadPoolExecutor(1) as thread:
        own.execute(SCHEMA)
        ranged, update = "UPDATE owners SET n = 1 WHERE id < $1", "UPDATE owners SET n = 2 WHERE id = $1"
        statements = [(update, 15), (ranged, 9), (update, 5), SYNC]
        run_pipeline(own, [("BEGIN",), *statements, ("ROLLBACK",), SYNC])
        other.execute("BEGIN; UPDATE owners SET n = 7 WHERE id = 7")
        running = thread.submit(run_pipeline, own, statements)
        while not other.execute("SELECT count(*) FROM pg_locks WHERE NOT granted").fetchone()[0]:
            assert wait([running], 0.02).not_done
        with connect(servers[0]) as third:
            is_held = is_locked(third, "owners", 5)
        other.execute("COMMIT")
        assert not any(sqlstate for _, sqlstate, *_ in running.result(30))
        assert is_held


def test_concurrent_pipelines_of_two_servers_share_a_counter(servers):
    def insert(number):
        with connect(servers[number % 2]) as connection:
            for start in range(1000 * number, 1000 * number + 200, 40):
                rows = [(code, code % 20) for code in range(start, start + 40)]
                connection.cursor().executemany("INSERT INTO items (code, owner) VALUES (%s, %s)", rows)

    with connect(servers[0]) as own, ThreadPoolExecutor(4) as threads:
        own.execute(SCHEMA)
        list(threads.map(insert, range(4)))
        assert own.execute("SELECT count(DISTINCT id), count(DISTINCT code) FROM items").fetchall() == [
            (800, 800)
        ]


@pytest.mark.parametrize("is_local", [True, False], ids=["same server", "other server"])
def test_upsert_sees_a_write_between_its_lookup_and_its_lock(servers, monkeypatch, is_local):
    """It finds the row by a unique value, and reads it before it knows which key to lock."""
    found_rows, pool = Anticipation._found_rows, ThreadPoolExecutor(1)
    lock, has_written = Anticipation._lock, []

    def lock_after_write(self, wanted):
        if has_written == [False]:
            has_written[0] = True
            yield pool.submit(other.execute, "UPDATE items SET n = n + 10 WHERE id = 1")
        return (yield from lock(self, wanted))

    def note(self, needs):
        has_written.extend([] if has_written else [False])
        return found_rows(self, needs)

    with pool, connect(servers[0]) as ours, connect(servers[not is_local]) as other:
        ours.execute(SCHEMA)
        ours.execute("INSERT INTO items (id, code, n) VALUES (1, 7, 0)")
        monkeypatch.setattr(Anticipation, "_found_rows", note)
        monkeypatch.setattr(Anticipation, "_lock", lock_after_write)
        with ours.transaction():
            upsert = "INSERT INTO items (code) VALUES (7) ON CONFLICT (code) DO UPDATE SET n = items.n + 1"
            assert ours.execute(upsert + " RETURNING n").fetchall() == [(11,)]


@pytest.mark.real_thresholds
@pytest.mark.parametrize("first", ["UPDATE owners SET n = 1 WHERE id > 100", "SELECT 1"])
def test_pipeline_keeps_its_locks_when_its_table_is_forked(servers, monkeypatch, first):
    """A large write forks it, and so do many buffered ones."""
    monkeypatch.setattr(write_paths, "BUFFERED_ROWS", 10)
    with connect(servers[0]) as ours, connect(servers[0]) as other:
        ours.execute(SCHEMA + "; INSERT INTO owners SELECT n, 0 FROM generate_series(101, 20000) AS s (n)")
        updates = [("UPDATE owners SET n = 2 WHERE id = $1", n) for n in range(19)]
        inserts = [("INSERT INTO items (code, owner) VALUES ($1, 19)", n) for n in range(30)]
        run_pipeline(ours, [("BEGIN",), (first,), *updates, *inserts, SYNC])
        assert all(is_locked(other, "owners", n) for n in range(20))
        ours.execute("COMMIT")
        assert ours.execute("SELECT count(*), max(id) FROM items").fetchone() == (30, 30)


@pytest.mark.parametrize("table", ["trail", "owners"])
def test_pipeline_that_waits_holds_no_later_tables(servers, table):
    with connect(servers[0]) as ours, connect(servers[0]) as other, ThreadPoolExecutor(1) as pool:
        ours.execute(SCHEMA + "; INSERT INTO items (id) VALUES (1)")
        statements = [("UPDATE items SET n = 1 WHERE id = $1", 1), ("INSERT INTO trail VALUES ($1)", 1), SYNC]
        expected = run_pipeline(ours, statements)
        with other.transaction():
            other.execute("UPDATE items SET n = 2 WHERE id = 1")
            waiting = pool.submit(run_pipeline, ours, statements)
            assert wait([waiting], 0.3).not_done
            other.execute(f"LOCK TABLE {table}")
        assert waiting.result() == expected


@pytest.mark.parametrize("values", ["(2, NULL)", "(1, 1) ON CONFLICT DO NOTHING"])
def test_insert_locks_no_parent_that_it_does_not_check(servers, values):
    with connect(servers[0]) as ours, connect(servers[0]) as other:
        ours.execute(SCHEMA + "; INSERT INTO items (id) VALUES (1)")
        ours.execute(f"BEGIN; INSERT INTO items (id, owner) VALUES {values}")
        assert other.execute("BEGIN; LOCK TABLE owners IN EXCLUSIVE MODE NOWAIT").statusmessage


@pytest.mark.parametrize(
    ("column", "expected"),
    [("g int", [1, 2, 3, 4, 5, 6]), ("g int GENERATED ALWAYS AS (100 / (id - 3)) STORED", [1, 2])],
)
def test_tables_take_turns_at_one_sequence(servers, column, expected):
    with connect(servers[0]) as ours:
        ours.execute("DROP TABLE IF EXISTS a, b; DROP SEQUENCE IF EXISTS s; CREATE SEQUENCE s")
        for name in "ab":
            ours.execute(f"CREATE TABLE {name} (id int PRIMARY KEY DEFAULT nextval('s'), n int, {column})")
        order = "ababab" if len(expected) == 6 else "aaaaaa"
        inserts = [(f"INSERT INTO {name} (n) VALUES ($1) RETURNING id", 0) for name in order]
        for number, (text, _) in enumerate(inserts):
            ours.pgconn.prepare(b"s%d" % number, text.encode(), [23])
        assert [int(rows[0][0]) for *_, rows in run_pipeline(ours, [*inserts, SYNC]) if rows] == expected
