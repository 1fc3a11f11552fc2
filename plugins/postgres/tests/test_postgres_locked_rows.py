"""Which rows a statement locks, and which rows it finds after a wait, compared with PostgreSQL."""

import random
import time
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import ExitStack
from itertools import product

import psycopg
import pytest
from test_postgres_dialect import referee  # noqa: F401

from crescando.client.locks.statements import moves
from tests.scale import quick_cases, scaled

# PostgreSQL handles foreign keys in the order of their creation, whereas the store runs cascades first.
TABLES = """
DROP TABLE IF EXISTS item, note, tag CASCADE;
CREATE TABLE item (id int {key}, code int UNIQUE, n int);
CREATE TABLE tag (id int {key}, code int REFERENCES item (code) ON DELETE CASCADE ON UPDATE CASCADE);
CREATE TABLE note (id int {key}, code int REFERENCES item (code));
CREATE VIEW amounts AS SELECT n * 2 AS twice FROM item WHERE n > 10;
CREATE VIEW noted AS SELECT note.id, twice FROM note JOIN amounts ON twice = code * 20;
CREATE VIEW claimed AS SELECT * FROM item FOR NO KEY UPDATE;
CREATE VIEW next_two AS SELECT id FROM item i ORDER BY id LIMIT 2 FOR UPDATE OF i SKIP LOCKED;
CREATE VIEW large AS SELECT id FROM claimed WHERE n > 10;
CREATE VIEW codes AS SELECT code FROM note UNION SELECT code FROM tag;
CREATE VIEW total AS SELECT sum(n) FROM item
"""
RESET = """
DELETE FROM note; DELETE FROM item;
INSERT INTO item VALUES (1, 1, 10), (2, 2, 20), (3, 3, 30), (4, NULL, NULL);
INSERT INTO note VALUES (1, 2); INSERT INTO tag VALUES (1, 3)
"""
STRENGTHS = ("KEY SHARE", "SHARE", "NO KEY UPDATE", "UPDATE")
FIRST = "SELECT id FROM item ORDER BY id LIMIT 2 FOR {s} SKIP LOCKED"
LOCKING = [
    "SELECT n FROM item WHERE id > 2 ORDER BY id FOR {s}",
    "SELECT * FROM item i (a, b) WHERE b = 2 FOR {s}",
    "(SELECT n FROM item WHERE id = 2) FOR {s}",
    "(SELECT id FROM item) ORDER BY 1 LIMIT 1 OFFSET 1 FOR {s}",
    "SELECT * FROM amounts WHERE twice = 40 FOR {s}",
    "SELECT * FROM noted FOR {s}",
    "SELECT * FROM amounts a, amounts b WHERE a.twice < b.twice FOR {s} OF b",
    "SELECT * FROM item, total WHERE id = 1 FOR {s} OF item",
    "SELECT * FROM item JOIN unnest(ARRAY[3, 1]) WITH ORDINALITY u (id, o) USING (id) ORDER BY o FOR {s}",
    "SELECT n FROM generate_series(2, 2) g, (VALUES (1)) v (d), item WHERE id = g + d FOR {s}",
    "SELECT * FROM item JOIN note USING (code) FOR {s} OF note FOR SHARE OF item",
    "SELECT * FROM item JOIN note USING (code) FOR SHARE FOR {s} OF item NOWAIT",
    "SELECT * FROM item LEFT JOIN note USING (code) WHERE n < 30 ORDER BY n FOR {s} OF item",
    "SELECT * FROM note, LATERAL (SELECT n FROM item WHERE code = note.code) i FOR {s}",
    "SELECT * FROM (SELECT n FROM item) i WHERE n = 20 FOR {s}",
    "SELECT * FROM (SELECT n FROM item FOR {s}) i WHERE n = 20",
    "SELECT count(*) FROM (SELECT n FROM item WHERE n > 10 FOR {s}) i",
    "WITH c AS (TABLE note) SELECT n FROM item JOIN c USING (code) FOR {s}",
    "WITH c AS (TABLE note) SELECT * FROM c FOR {s} OF c",
    "SELECT * FROM item i FOR {s} OF item",
    "WITH unused AS (SELECT * FROM item FOR {s}) SELECT 1",
    "WITH a AS (TABLE note FOR SHARE), b AS (SELECT n FROM item JOIN a USING (code) FOR {s}) TABLE b",
    "SELECT EXISTS (SELECT * FROM item WHERE n = 30 FOR {s}), EXISTS (SELECT FROM tag WHERE false FOR {s})",
    "SELECT (SELECT n FROM item WHERE id = 1 FOR {s}) BETWEEN 1 AND 10",
    "SELECT n FROM item WHERE code IN (SELECT code FROM note FOR {s}) FOR SHARE",
    "SELECT ARRAY(SELECT id FROM item ORDER BY id DESC LIMIT 3 FOR {s})",
    f"UPDATE item SET n = 0 WHERE id = ANY (ARRAY({FIRST}))",
    f"UPDATE note SET id = 1 WHERE code IN ({FIRST})",
    f"WITH j AS ({FIRST}) UPDATE note SET id = 1 FROM j WHERE code = j.id RETURNING j.*",
    "UPDATE tag SET id = 1 FROM (SELECT * FROM noted FOR {s}) j WHERE tag.id = j.id RETURNING twice",
    "INSERT INTO tag SELECT id + 5, NULL FROM item WHERE id < 3 ORDER BY 1 FOR {s}",
    "CREATE TEMP TABLE copied AS SELECT * FROM item WHERE id = 2 FOR {s}",
    "SELECT n INTO copied FROM item WHERE id = 2 FOR {s}",
    "INSERT INTO item VALUES (1, 9, 0) ON CONFLICT (id) DO UPDATE SET n = 0 WHERE item.n < 0",
    "INSERT INTO item VALUES (9, 1, 0), (8, 2, 0) ON CONFLICT (code) DO UPDATE SET n = 0 WHERE item.n > 10",
    "INSERT INTO item VALUES (9, 1, 0) ON CONFLICT DO NOTHING",
    "INSERT INTO note VALUES (2, 1)",
    "UPDATE item SET code = 9 WHERE id = 3",
    "UPDATE item SET code = 9 WHERE id = 4",
    "SAVEPOINT s; UPDATE item SET n = 0; ROLLBACK TO s; UPDATE item SET n = 1 WHERE id = 2",
]
NESTED = [
    "SELECT n FROM claimed WHERE id = 2",
    "SELECT n FROM claimed WHERE id = 2 FOR {s}",
    "SELECT count(*) FROM large",
    "TABLE next_two",
    "TABLE codes ORDER BY 1 FOR {s}",
    "UPDATE note SET id = 1 FROM next_two j WHERE code = j.id",
    "SELECT * FROM (SELECT * FROM item ORDER BY id LIMIT 1 FOR KEY SHARE) i FOR {s}",
    "SELECT * FROM (SELECT n FROM item JOIN note USING (code) FOR SHARE OF note) i FOR {s}",
    "SELECT id FROM item ORDER BY id LIMIT (SELECT code FROM note) FOR {s}",
    "SELECT * FROM tag WHERE EXISTS (SELECT FROM item WHERE code = tag.code FOR {s})",
    "SELECT * FROM tag WHERE NOT EXISTS (SELECT FROM item WHERE code = tag.code FOR {s} SKIP LOCKED)",
    "SELECT (SELECT n FROM item i WHERE i.id = o.id + 1 FOR {s}) FROM item o WHERE n = 10 FOR SHARE",
    "SELECT count(*), (SELECT n FROM item WHERE id = tag.code FOR {s}) FROM tag GROUP BY code",
    "SELECT (SELECT (SELECT n FROM item WHERE id = t.id + note.code FOR {s}) FROM note) FROM tag t",
    "SELECT (SELECT sum(n) FROM (SELECT n FROM item WHERE id < tag.code FOR {s}) i) FROM tag",
    "SELECT (SELECT n FROM item WHERE id = tag.code ORDER BY random() LIMIT 1 FOR {s}) FROM tag",
    "SELECT * FROM note LEFT JOIN tag t ON EXISTS (SELECT FROM item WHERE id = t.id + note.id FOR {s})",
    "SELECT * FROM tag, LATERAL (SELECT n FROM item WHERE id > tag.id "
    "ORDER BY n LIMIT 1 FOR {s} SKIP LOCKED) i",
    "WITH c AS (TABLE note) SELECT (SELECT n FROM item WHERE code = c.code FOR {s} NOWAIT) FROM c",
    """WITH RECURSIVE r (k) AS (SELECT 1 UNION ALL
        SELECT (SELECT id FROM item WHERE id = k + 1 FOR {s}) FROM r WHERE k < 3) TABLE r""",
    "DELETE FROM tag WHERE EXISTS (SELECT FROM item WHERE code = tag.code FOR {s})",
    "UPDATE note SET id = (SELECT n FROM item WHERE code = note.code FOR {s}) RETURNING id",
]
HOLDERS = [
    "UPDATE item SET id = 9 WHERE id = 1; INSERT INTO item VALUES (7, 7, 10)",
    "UPDATE item SET id = 8 WHERE id = 1; UPDATE item SET id = 9, n = 11 WHERE id = 8",
    "UPDATE item SET id = id + 10",
    "UPDATE item SET n = n + 1",
    "UPDATE item SET n = 50 WHERE id = 1",
    "DELETE FROM item WHERE id = 1; INSERT INTO item VALUES (7, 7, 10)",
    "DELETE FROM note",
    "INSERT INTO note VALUES (5, 1)",
    "SELECT 1 FROM item FOR KEY SHARE",
    "SELECT 1 FROM item FOR UPDATE",
    "LOCK tag IN SHARE MODE",
]
WAITERS = [
    "UPDATE item SET n = n + 100 WHERE n < 25",
    "UPDATE item SET n = 0 WHERE id IN (1, 9)",
    "UPDATE item SET n = n + d FROM (VALUES (1, 5)) v (k, d) WHERE code = k RETURNING id, n",
    "UPDATE item SET code = 6 WHERE code = 1",
    "DELETE FROM item WHERE code = 2",
    "DELETE FROM item WHERE code = 3",
    "SELECT * FROM item WHERE n < 25 ORDER BY code FOR UPDATE",
    "SELECT * FROM item WHERE code = 1 FOR KEY SHARE",
    "SELECT * FROM item ORDER BY code LIMIT 1 FOR SHARE",
    "SELECT * FROM noted FOR UPDATE",
    "INSERT INTO note VALUES (2, 1)",
    "INSERT INTO item VALUES (6, 1, 0) ON CONFLICT (code) DO UPDATE SET n = 0 WHERE item.n > 10",
]


def outcome(connection, statement):
    try:
        cursor = connection.execute(statement)
    except psycopg.Error as error:
        return error.sqlstate
    return cursor.fetchall() if cursor.description else cursor.statusmessage


def connect(conninfo):
    return psycopg.connect(
        conninfo, autocommit=True, prepare_threshold=None, options="-cstatement_timeout=20s"
    )


class Database:
    def __init__(self, stack, conninfo, key):
        self.admin, self.holder, self.other = (stack.enter_context(connect(conninfo)) for _ in range(3))
        self.pool = stack.enter_context(ThreadPoolExecutor(1))
        self.has_keys = bool(key)
        self.admin.execute(TABLES.format(key=key))
        self.admin.execute(RESET)

    def locks_of(self, statement, level):
        """Return a statement's outcome, and the rows that remain available to each strength."""
        self.holder.execute(f"BEGIN ISOLATION LEVEL {level}")
        self.other.execute("BEGIN; SET LOCAL lock_timeout = 50")
        found = [outcome(self.holder, statement)]
        for table, ids in (("item", [1, 2, 3, 4]), ("note", [1]), ("tag", [1])):
            for strength in reversed(STRENGTHS):
                found.append(
                    outcome(self.other, f"SELECT id FROM {table} ORDER BY 1 FOR {strength} SKIP LOCKED")
                )
                if found[-1] == list(zip(ids)):
                    break
        self.holder.execute("ROLLBACK")
        self.other.execute("ROLLBACK")
        return found

    def overlap(self, first, second, last="COMMIT"):
        """Return whether `second` waits for `first`, the outcomes, and the final rows."""
        self.admin.execute(RESET)
        self.holder.execute(f"BEGIN; {first}")
        is_blocked = f"SELECT cardinality(pg_blocking_pids({self.other.info.backend_pid})) > 0"
        running, end_s = self.pool.submit(outcome, self.other, second), time.monotonic() + 60
        while wait([running], 0.02).not_done and outcome(self.admin, is_blocked) != [(True,)]:
            assert time.monotonic() < end_s
        found = [not running.done(), outcome(self.holder, last), running.result(60)]
        self.holder.execute("ROLLBACK")
        return found + [outcome(self.admin, f"TABLE {each} ORDER BY 1") for each in ("item", "note", "tag")]


@pytest.fixture(params=["PRIMARY KEY", ""], ids=["keyed", "keyless"])
def both(request, server, referee):  # noqa: F811
    with ExitStack() as stack:
        yield [Database(stack, each, request.param) for each in (server.conninfo, referee.info.dsn)]


def differences(both, method, cases):
    results = ((case, *(method(each, *case) for each in both)) for case in cases)
    return "\n".join(f"{case}\n  {ours}\n  {theirs}" for case, ours, theirs in results if ours != theirs)


@quick_cases("keyed")
def test_statements_lock_the_rows_that_postgresql_locks(both):
    rng, options = random.Random(1), list(product(STRENGTHS, ("READ COMMITTED", "REPEATABLE READ")))
    forms = rng.sample(LOCKING, len(LOCKING) if both[0].has_keys else scaled(10, len(LOCKING)))
    cases = {(x.format(s=s), level) for x in forms for s, level in rng.sample(options, scaled(1, 5))}
    assert not (found := differences(both, Database.locks_of, sorted(cases))), found


@quick_cases("keyless")
def test_views_and_correlated_subqueries_lock_their_rows(both):
    rng = random.Random(3)
    forms = rng.sample(NESTED, len(NESTED) if both[0].has_keys else scaled(5, len(NESTED)))
    cases = [
        (x.format(s=rng.choice(STRENGTHS)), rng.choice(("READ COMMITTED", "REPEATABLE READ"))) for x in forms
    ]
    assert not (found := differences(both, Database.locks_of, cases)), found
    cases = [("UPDATE item SET n = n + 1 WHERE id IN (2, 3)", x.format(s="UPDATE")) for x in forms]
    assert not (found := differences(both, Database.overlap, cases)), found


def test_the_definition_of_a_view_shows_its_clause(both):
    for each in both:
        [(definition,)] = outcome(each.admin, "SELECT pg_get_viewdef('next_two')")
        assert definition.endswith(" FOR UPDATE OF i SKIP LOCKED;")


@quick_cases("keyed")
def test_waiters_find_the_rows_that_postgresql_finds(both):
    pairs = list(product(HOLDERS, WAITERS))
    cases = random.Random(2).sample(pairs, scaled(8, len(pairs)))
    cases += [
        (HOLDERS[0], WAITERS[0]),
        (HOLDERS[0], WAITERS[6]),
        (HOLDERS[6], WAITERS[4]),
        (HOLDERS[10], WAITERS[4]),
        (HOLDERS[10], WAITERS[5]),
    ]
    cases += [(HOLDERS[9], each, "DELETE FROM item WHERE id = 1; COMMIT") for each in WAITERS[-2:]]
    cases += [(HOLDERS[6], WAITERS[4], "ROLLBACK")]
    cases += [(HOLDERS[8], WAITERS[3], "UPDATE item SET n = 0 WHERE id = 1; COMMIT")]
    cases += [("LOCK item; INSERT INTO item VALUES (5)", "SELECT * FROM item WHERE id > 4 FOR SHARE")]
    for stronger in ("DELETE FROM item WHERE n = 0", "SELECT n FROM item WHERE n = 0 FOR UPDATE"):
        cases.append((HOLDERS[8], f"UPDATE item SET n = 0 WHERE id = 4; {stronger}"))
    assert not (found := differences(both, Database.overlap, cases)), found


def test_a_waiter_searches_again_if_no_move_was_reported(both, monkeypatch):
    monkeypatch.setattr(moves.Trails, "report", lambda *_: None)
    assert not differences(both, Database.overlap, [(HOLDERS[2], WAITERS[0]), (HOLDERS[2], WAITERS[6])])


def test_the_comparison_finds_a_waiter_that_loses_moved_rows(both, monkeypatch):
    monkeypatch.setattr(moves.Trail, "follow", lambda *_: set())
    assert differences(both, Database.overlap, [(HOLDERS[2], WAITERS[0])])


def test_a_clause_that_cannot_lock_is_refused_by_name(server):
    with connect(server.conninfo) as connection:
        connection.execute(TABLES.format(key="PRIMARY KEY"))
        for statement in (
            "SELECT count(*) FROM item FOR SHARE",
            "SELECT * FROM total FOR SHARE",
            "SELECT id FROM item UNION SELECT id FROM tag FOR SHARE",
        ):
            with pytest.raises(psycopg.errors.FeatureNotSupported, match="FOR SHARE"):
                connection.execute(statement)


@quick_cases(every=2)
@pytest.mark.parametrize("listed_max", [10_000, 2])
def test_transactions_on_equal_rows_without_a_key(server, referee, monkeypatch, listed_max):  # noqa: F811
    monkeypatch.setattr("crescando.client.transactions.write_paths.LISTED_ROWS", listed_max)
    monkeypatch.setattr("crescando.client.transactions.write_paths.LARGE_ROWS", listed_max)
    forms = [
        "INSERT INTO bag VALUES ({0}, {1}), ({1}, NULL)",
        "UPDATE bag SET b = {0} WHERE a = {1}",
        "UPDATE bag SET a = (a + 1) % 3 WHERE b IS DISTINCT FROM {0}",
        "UPDATE bag SET b = a",
        "UPDATE bag SET b = y FROM (VALUES ({0}, {1})) v (x, y) WHERE a = x",
        "DELETE FROM bag WHERE b = {0} AND a = {1}",
        "SELECT * FROM bag WHERE a = {0} ORDER BY b FOR UPDATE",
        "SAVEPOINT s",
        "ROLLBACK TO s",
        "COMMIT; BEGIN; SAVEPOINT s",
    ]
    rng = random.Random(listed_max)
    with connect(server.conninfo) as ours, connect(referee.info.dsn) as theirs:
        for each in (ours, theirs):
            each.execute("DROP TABLE IF EXISTS bag; CREATE TABLE bag (a int, b int)")
            each.execute("BEGIN; SAVEPOINT s")
        for _ in range(scaled(80, 1000)):
            change = rng.choice(forms).format(rng.randrange(3), rng.randrange(3))
            for statement in (change, "TABLE bag ORDER BY a, b"):
                assert outcome(ours, statement) == outcome(theirs, statement), change


def test_values_of_any_type_identify_a_row_without_a_key(server):
    values = """1.50::numeric, 1.5::numeric(9, 2), 2::numeric(30, 4), 'NaN'::float8, '-0'::float8, 0.1::real,
        'é'::char(3), '\\x00'::bytea, now(), current_date, '1:02'::time, '1 mon 25:00'::interval, NULL::text,
        gen_random_uuid(), '{"a": 1.0}'::jsonb, '[ 1]'::json, ARRAY[1, NULL], ARRAY['a'], ARRAY[1.50], true"""
    with connect(server.conninfo) as holder, connect(server.conninfo) as other:
        holder.execute(f"CREATE TABLE mixed AS SELECT *, 0 AS n FROM (VALUES ({values})) v")
        [row] = outcome(holder, "TABLE mixed")
        for query in (
            "WITH m AS (TABLE mixed FOR UPDATE) TABLE m",
            "SELECT mixed.* FROM mixed, generate_series(1, 1) FOR UPDATE",
        ):
            with holder.transaction():
                assert repr(outcome(holder, query)) == repr([row])
                assert outcome(other, "SET LOCAL lock_timeout = 10; DELETE FROM mixed") == "55P03"
        holder.execute("BEGIN; UPDATE mixed SET n = n + 1; UPDATE mixed SET n = n + 1; COMMIT")
        assert outcome(other, "SELECT n FROM mixed") == [(2,)]


def test_rows_without_a_key_survive_ddl_in_their_transaction(server):
    with connect(server.conninfo) as connection:
        connection.execute("CREATE TABLE altered (a int, b int); INSERT INTO altered VALUES (1, 0), (2, 0)")
        for n, change in enumerate(
            ("ADD c int DEFAULT 3", "RENAME c TO d", "ALTER a TYPE bigint", "ADD CHECK (a > 0)", "DROP d"), 1
        ):
            update = "UPDATE altered SET b = b + 1 WHERE a = 1"
            connection.execute(f"BEGIN; {update}; ALTER TABLE altered {change}; {update}; COMMIT")
            assert outcome(connection, "SELECT b FROM altered ORDER BY a") == [(2 * n,), (0,)]


def test_concurrent_updates_without_a_key_neither_fail_nor_get_lost(server):
    def work(seed):
        rng = random.Random(seed)
        with connect(server.conninfo) as connection:
            for _ in range(n_rounds):
                if rng.random() < 0.3:
                    with connection.transaction():
                        for key, n in connection.execute("TABLE counter ORDER BY id FOR UPDATE").fetchall():
                            connection.execute("UPDATE counter SET n = %s WHERE id = %s", [n + 1, key])
                else:
                    connection.execute(rng.choice(statements))

    n_rounds, update = scaled(5, 40), "UPDATE counter SET n = n + 1"
    statements = [
        update,
        f"{update} WHERE id = 1; {update} WHERE id = 2",
        f"{update} FROM (VALUES (0)) v (k) WHERE id > k",
    ]
    with connect(server.conninfo) as admin, ThreadPoolExecutor(6) as pool:
        admin.execute("CREATE TABLE counter (id int, n int); INSERT INTO counter VALUES (1, 0), (2, 0)")
        list(pool.map(work, range(6)))
        assert outcome(admin, "SELECT n FROM counter") == [(6 * n_rounds,)] * 2
