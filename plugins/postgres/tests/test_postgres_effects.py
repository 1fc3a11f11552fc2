"""The rows for which calls with effects and failing expressions run, compared with PostgreSQL."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import psycopg
import pytest
from crescando_postgres.server import ServerThread
from postgres_socket import wait_until

import crescando
from crescando.query.execute import effects
from crescando.query.rewrite import postponement
from tests.scale import full_only, scaled

TABLES = """
CREATE TABLE pages (id int PRIMARY KEY, visits int, sales int, code text);
INSERT INTO pages VALUES (1, 200, 10, '1'), (2, 50, 5, '2'), (3, 0, 0, 'x'), (4, 0, 1, 'y'), (5, 0, 2, 'z');
CREATE VIEW best AS SELECT * FROM pages ORDER BY visits DESC LIMIT 2;
CREATE SEQUENCE s; CREATE TABLE log (n bigint);
CREATE VIEW numbers AS SELECT nextval('s') FROM pages WHERE id = 1 UNION ALL SELECT nextval('s') FROM pages;
CREATE VIEW two_numbers AS VALUES (nextval('s')), (nextval('s')), (nextval('s')) LIMIT 2
"""
REPEATING = [
    "CASE (SELECT nextval('s')) WHEN 0 THEN 'a' WHEN 1 THEN 'b' WHEN 2 THEN 'c' END FROM pages",
    "CASE nextval('s') WHEN 0 THEN 'a' WHEN 1 THEN 'b' WHEN 2 THEN 'c' END FROM pages ORDER BY id",
    "nullif((SELECT to_jsonb(nextval('s'))), '2')",
    "(SELECT nextval('s') * interval '1 day 1 hour') + timestamp '2024-01-01'",
    "(SELECT nextval('s') + id) / 3.0 FROM pages ORDER BY id",
    "stddev(setval('s', nextval('s') + 10)) FROM pages",
    "stddev(id * (SELECT nextval('s'))) FILTER (WHERE id > 1) FROM pages",
    "nullif(to_jsonb(EXISTS (SELECT 1 WHERE nextval('s') = 1)), 'false')",
    "CASE (SELECT nextval('s') + id) WHEN 2 THEN 'a' WHEN 4 THEN 'b' END FROM pages WHERE id = 3",
    "id FROM pages WHERE CASE (SELECT nextval('s')) WHEN 0 THEN false WHEN 1 THEN true END ORDER BY id",
]
SCRIPT = TABLES + "".join(f"; CREATE VIEW repeated{n} AS SELECT {x}" for n, x in enumerate(REPEATING))
LOCK = "pg_try_advisory_lock(id)"
NUMBERED = "SELECT id, nextval('s') n FROM pages"
EFFECTS = [
    "SELECT 1 FROM pg_advisory_lock(4711)",
    "SELECT count(*) FROM setval('s', 7)",
    "SELECT id FROM set_config('app.x', 'a', false) l LEFT JOIN pages ON true ORDER BY 1",
    "SELECT set_config('app.x', code, false) FROM pages ORDER BY visits DESC LIMIT 1",
    "SELECT set_config('app.x', code, false), current_setting('app.x') FROM pages ORDER BY id DESC",
    "SELECT (SELECT set_config('app.x', code, false) FROM pages ORDER BY sales LIMIT 1)",
    f"{NUMBERED} ORDER BY id LIMIT 2 OFFSET 1",
    f"{NUMBERED} ORDER BY id LIMIT 0 OFFSET 1",
    f"{NUMBERED} ORDER BY id LIMIT NULL OFFSET 3",
    f"{NUMBERED} ORDER BY id LIMIT 9223372036854775807 OFFSET 4",
    f"{NUMBERED} ORDER BY id LIMIT 1 OFFSET -1",
    f"SELECT id, {LOCK} FROM pages ORDER BY id DESC LIMIT 2 OFFSET 1 FOR UPDATE SKIP LOCKED",
    f"SELECT id, {LOCK} c, nextval('s') FROM pages ORDER BY c, id LIMIT 1",
    f"SELECT id, 100 / visits FROM pages WHERE {LOCK} ORDER BY id LIMIT 2",
    f"SELECT id, visits > 0 AND {LOCK} FROM pages ORDER BY id LIMIT 3",
    f"SELECT id, {LOCK} IN (SELECT true) FROM pages ORDER BY sales LIMIT 2",
    f"SELECT count({LOCK}) FILTER (WHERE id = 2) FROM pages",
    f"SELECT id FROM pages, {LOCK} ORDER BY 1",
    f"SELECT id FROM generate_series(1, 5) id, {LOCK} l WHERE l AND id > 1 LIMIT 2",
    f"SELECT EXISTS (SELECT FROM generate_series(1, 5) id WHERE {LOCK})",
    f"SELECT * FROM (SELECT id, {LOCK} got FROM pages ORDER BY sales) s WHERE got LIMIT 1",
    f"SELECT * FROM (SELECT id, {LOCK} FROM pages ORDER BY sales) s WHERE id = 4",
    f"SELECT count(*) FROM (SELECT id, {LOCK} FROM pages ORDER BY sales) s WHERE id = 4",
    f"WITH s AS (SELECT id, {LOCK} FROM pages) SELECT * FROM s WHERE id = 4",
    f"""WITH queue AS MATERIALIZED (SELECT id FROM pages ORDER BY sales)
        SELECT code FROM pages WHERE id IN (SELECT id FROM queue WHERE {LOCK} LIMIT 1)""",
    f"SELECT (SELECT {LOCK} FROM pages WHERE id = p.id) FROM pages p ORDER BY sales LIMIT 2",
    f"SELECT count(*) FROM ({NUMBERED}) s",
    f"SELECT EXISTS ({NUMBERED} ORDER BY id)",
    f"SELECT id, n, nextval('s') FROM ({NUMBERED} ORDER BY sales LIMIT 2) s JOIN pages USING (id) ORDER BY 1",
    f"WITH s AS ({NUMBERED} ORDER BY sales) SELECT * FROM s LIMIT 2",
    f"WITH s AS ({NUMBERED} ORDER BY id DESC) TABLE s UNION ALL TABLE s ORDER BY 1",
    f"WITH unused AS ({NUMBERED}) SELECT 1",
    "SELECT * FROM (SELECT nextval('s') FROM generate_series(1, 1000)) s LIMIT 2",
    "SELECT x, nextval('s') FROM generate_series(1, 9) x WHERE nextval('s') % 3 = 0 LIMIT 2",
    "SELECT CASE WHEN visits > 0 THEN setval('s', 400 / visits) ELSE nextval('s') END FROM pages ORDER BY id",
    "SELECT nullif(nextval('s'), 2), setval('s', currval('s') + 9), lastval() FROM pages ORDER BY id LIMIT 2",
    "SELECT visits + 1, nextval('s') * (visits + 1) FROM pages GROUP BY visits + 1 ORDER BY 1 DESC LIMIT 2",
    "SELECT CASE WHEN (SELECT count(*) FROM pages) < 0 THEN (SELECT id FROM pages) ELSE nextval('s') END",
    "SELECT CASE WHEN id > 9 THEN current_setting(code) ELSE nextval('s')::text END FROM pages ORDER BY id",
    "SELECT CASE WHEN sum(visits) > 0 THEN 400 / sum(visits) ELSE nextval('s') END FROM pages WHERE id > 2",
    "SELECT DISTINCT ON (visits) visits, nextval('s') FROM pages ORDER BY visits LIMIT 2",
]
NEXT = "SELECT nextval('s')"
BOTH = f"{NUMBERED} WHERE id = 1 UNION ALL ({NUMBERED} ORDER BY id)"
LOCKS = "VALUES (1, pg_try_advisory_lock(1)), (2, pg_try_advisory_lock(2)), (3, pg_try_advisory_lock(3))"
BRANCHES = [
    *(f"{BOTH} {x}" for x in ("LIMIT 0", "LIMIT 1", "LIMIT 3", "LIMIT 2 OFFSET 2", "OFFSET 5", "LIMIT 9")),
    f"{NEXT} UNION ALL {NEXT} UNION ALL {NEXT} FETCH FIRST 2 ROWS ONLY",
    f"{NEXT} UNION ALL {NEXT} UNION ALL {NEXT} ORDER BY 1 LIMIT 1",
    f"SELECT 7 UNION SELECT 7 UNION ALL {NEXT} UNION ALL {NEXT} LIMIT 2",
    f"SELECT NULL UNION ALL {NEXT} UNION ALL SELECT 0.5 UNION ALL {NEXT} LIMIT 3",
    f"{NEXT} UNION ALL ({NEXT} UNION ALL {NEXT} UNION ALL {NEXT} LIMIT 2) UNION ALL {NEXT} LIMIT 4",
    f"({NUMBERED} ORDER BY id LIMIT 1 OFFSET 1) UNION ALL ({NUMBERED} ORDER BY id) LIMIT 2",
    f"{NEXT} FROM generate_series(1, 5000) UNION ALL {NEXT} LIMIT 2",
    "SELECT count(*) FROM pages UNION ALL SELECT sum(nextval('s')) FROM pages LIMIT 1",
    f"SELECT 1 WHERE false UNION ALL SELECT id FROM generate_series(1, 5) id WHERE {LOCK} LIMIT 2",
    f"SELECT n / 2, nextval('s') FROM ({BOTH}) u LIMIT 3",
    f"SELECT * FROM ({BOTH}) u WHERE n % 2 = 0 LIMIT 2",
    f"SELECT * FROM ({BOTH}) u WHERE id % 2 = 0 LIMIT 1",
    f"SELECT sum(n) FROM ({BOTH} LIMIT 2) u JOIN pages USING (id)",
    f"WITH u AS ({BOTH}) SELECT * FROM u LIMIT 2",
    f"WITH u AS ({BOTH} LIMIT 2) TABLE u UNION ALL TABLE u LIMIT 3",
    f"WITH p AS (SELECT * FROM pages WHERE id = 1) {NEXT} FROM p UNION ALL {NEXT} FROM p LIMIT 1",
    f"SELECT ({NEXT} UNION ALL {NEXT} LIMIT 1), EXISTS ({NEXT} UNION ALL {NEXT})",
    "SELECT * FROM numbers LIMIT 2",
    "TABLE two_numbers",
    f"INSERT INTO log {NEXT} UNION ALL {NEXT} LIMIT 1 RETURNING n",
    f"DELETE FROM log WHERE n = ({NEXT} UNION ALL {NEXT} LIMIT 1) RETURNING n",
    f"SELECT (SELECT -id FROM pages WHERE id = p.id + 1 UNION ALL {NEXT} LIMIT 1) FROM pages p ORDER BY id",
    f"SELECT x FROM pages, LATERAL (SELECT {LOCK} x UNION ALL {NEXT} > 0 LIMIT 1) l ORDER BY id",
    f"SELECT count(*) FROM pages, LATERAL (VALUES (false), ({LOCK}), (nextval('s') > 0) LIMIT 1 OFFSET 1) l",
    f"""SELECT count(*) FROM pages p, LATERAL (SELECT {LOCK} FROM pages WHERE id > p.id
        UNION ALL {NEXT} > 0 FROM pages LIMIT 1) l WHERE p.id > 3""",
    f"""SELECT count(*) FROM pages p, LATERAL (WITH w AS (TABLE pages)
        SELECT id FROM w WHERE id < p.id UNION ALL {NEXT} LIMIT 1) l""",
    f"{LOCKS} LIMIT 1 OFFSET 1",
    f"SELECT * FROM ({LOCKS}) v (id, got) WHERE got AND id > 1 LIMIT 1",
    "VALUES (NULL), (1.50), (nextval('s')), (2), (setval('s', 9)), (nextval('s')) LIMIT 5",
    "VALUES (now() > '2000-01-01', 'a'), (nextval('s') > 0, NULL), (nextval('s') > 0, 'c') LIMIT 2",
    f"VALUES (({NEXT})), (({NEXT})) LIMIT 1",
]
UNTAKEN = [
    f"SELECT ({NEXT}) FROM pages WHERE id > 9",
    f"SELECT nextval('s'), ({NEXT}), (SELECT id FROM pages WHERE {LOCK} ORDER BY id LIMIT 1) FROM pages",
    f"SELECT CASE WHEN random() < 0 THEN ({NEXT}) END, coalesce(1, ({NEXT}))",
    f"SELECT CASE WHEN id > 9 THEN ({NEXT}) ELSE 0 END FROM pages",
    f"SELECT CASE WHEN id > 2 THEN ({NEXT}) END, nextval('s') FROM pages ORDER BY id",
    f"SELECT CASE WHEN id > 2 THEN ({NEXT}) END FROM pages ORDER BY id LIMIT 2",
    f"SELECT coalesce((SELECT max(id) FROM pages), ({NEXT} FROM pages WHERE id = 1))",
    f"SELECT coalesce(({NEXT} WHERE false), ({NEXT}), ({NEXT}))",
    f"SELECT CASE WHEN pg_try_advisory_lock(1) THEN ({NEXT}) ELSE (SELECT setval('s', 9)) END",
    f"SELECT CASE WHEN id > 9 THEN ARRAY({NEXT} FROM pages) END FROM pages",
    f"SELECT id FROM pages WHERE id > 0 OR EXISTS (SELECT FROM pages WHERE {LOCK}) ORDER BY id",
    f"SELECT visits, CASE WHEN count(*) > 9 THEN ({NEXT}) END FROM pages GROUP BY 1 ORDER BY 1",
    f"SELECT sum(n) FROM (SELECT CASE WHEN id > 9 THEN ({NEXT}) END n FROM pages) s",
    f"SELECT CASE WHEN id = 2 THEN (SELECT {LOCK} FROM pages WHERE id = p.id) END FROM pages p ORDER BY id",
    f"SELECT count(CASE WHEN id = 2 THEN (SELECT {LOCK} FROM pages WHERE id = p.id) END) FROM pages p",
    f"SELECT sum(CASE WHEN id > 9 THEN ({NEXT}) END) FROM pages",
    f"SELECT sum(CASE WHEN id > 2 THEN ({NEXT}) END) FROM pages",
    f"UPDATE pages SET code = CASE WHEN id > 9 THEN ({NEXT})::text ELSE code END WHERE id = 1 RETURNING code",
]
REPEATED = [
    "SELECT stddev(setval('s', nextval('s') + 10)) FROM pages",
    "SELECT sum(setval('s', nextval('s') * 2)), var_pop(id) FROM pages",
    "SELECT round(stddev(setval('s', nextval('s') + 10)) OVER (), 3) FROM pages",
    *(f"TABLE repeated{n}" for n in range(len(REPEATING))),
]
FAILURES = [
    "SELECT code, code::int + 1, 2, sqrt(visits - 1), 100 * sales / visits FROM (TABLE best) s",
    "SELECT code::int FROM (SELECT * FROM pages ORDER BY visits OFFSET 3) s",
    "SELECT code::int FROM (SELECT * FROM pages ORDER BY visits DESC) s LIMIT 2",
    "SELECT 100 / v FROM (SELECT sum(visits) v FROM pages GROUP BY id ORDER BY 1 DESC LIMIT 2) s",
    "SELECT 100 / visits FROM (SELECT DISTINCT visits FROM pages ORDER BY 1 DESC LIMIT 2) s",
    "SELECT 100 / visits FROM pages ORDER BY id LIMIT 2",
    "SELECT 100 / visits FROM pages ORDER BY id LIMIT 3",
    "SELECT 100 / visits FROM pages ORDER BY id LIMIT 2 FOR UPDATE",
    "SELECT 100 / visits FROM pages ORDER BY visits DESC LIMIT 2",
    "SELECT x FROM (SELECT id, 100 / visits x FROM pages) s ORDER BY id LIMIT 2",
    "SELECT * FROM (SELECT 100 / visits FROM pages WHERE id > 0) s LIMIT 0",
    "SELECT 100 / p.visits FROM pages p JOIN pages q USING (id) ORDER BY p.id LIMIT 2",
    "SELECT (SELECT 100 / visits FROM pages WHERE id = p.id) FROM pages p ORDER BY visits DESC LIMIT 2",
    "SELECT x FROM best p, LATERAL (SELECT 100 / visits x FROM pages WHERE id = p.id) l ORDER BY 1",
]


def connect(conninfo):
    return psycopg.connect(conninfo, autocommit=True)


@pytest.fixture(scope="module")
def oracle(source_server):
    with source_server.database() as database:
        database.execute(SCRIPT)
        yield database.url


@pytest.fixture(scope="module", params=scaled([3], [1, 3]))
def ours(request):
    with (
        crescando.open(storages=request.param, atomic_statements=True) as store,
        ServerThread(store) as server,
    ):
        with connect(server.conninfo) as connection:
            connection.execute(SCRIPT)
        yield server.conninfo


def outcome(connection, query):
    """Return the result of a query, and the sequence, the advisory locks and the setting that it leaves."""
    connection.execute("SELECT setval('s', 1, false); SELECT pg_advisory_unlock_all(); SET app.x = ''")
    try:
        result = connection.execute(query).fetchall()
    except psycopg.Error as error:
        result = error.sqlstate
    locks = "SELECT objid::bigint FROM pg_locks WHERE locktype = 'advisory' ORDER BY 1"
    return result, *(connection.execute(x).fetchall() for x in ("SELECT nextval('s')", locks, "SHOW app.x"))


def differences(ours, oracle, queries):
    with connect(ours) as first, connect(oracle) as second:
        outcomes = {each: (outcome(first, each), outcome(second, each)) for each in queries}
        for each in (first, second):
            each.execute("SELECT pg_advisory_unlock_all()")
    return {query: pair for query, pair in outcomes.items() if pair[0] != pair[1]}


def test_calls_have_the_effects_that_they_have_in_postgresql(ours, oracle):
    assert differences(ours, oracle, EFFECTS) == {}


@full_only
def test_a_limit_stops_the_branches_of_union_all_and_values(ours, oracle):
    assert differences(ours, oracle, BRANCHES) == {}


def test_a_subquery_in_a_branch_that_is_not_taken_has_no_effect(ours, oracle):
    assert differences(ours, oracle, UNTAKEN) == {}


def test_an_operand_that_the_translation_repeats_runs_once(ours, oracle):
    assert differences(ours, oracle, REPEATED) == {}


def test_calls_for_all_rows_are_detected(ours, oracle, monkeypatch):
    monkeypatch.setattr(postponement, "postponed", lambda *_: None)
    assert differences(ours, oracle, [f"SELECT id + 0 FROM pages WHERE {LOCK} ORDER BY id LIMIT 1"])


def test_expressions_fail_only_on_the_rows_that_postgresql_evaluates(ours, oracle):
    assert differences(ours, oracle, FAILURES) == {}


def test_a_subquery_with_effects_sees_the_state_of_its_statement(ours, monkeypatch):
    result = effects.EffectSteps.result
    query = f"SELECT sales FROM pages WHERE id IN (SELECT id FROM pages WHERE {LOCK} ORDER BY id LIMIT 1)"
    with connect(ours) as reader, connect(ours) as writer:

        def with_update(*arguments):
            writer.execute("UPDATE pages SET sales = sales + 1 WHERE id = 1")
            return result(*arguments)

        monkeypatch.setattr(effects.EffectSteps, "result", with_update)
        outside = reader.execute(query).fetchall()
        with reader.transaction():
            inside = reader.execute(query).fetchall()
        writer.execute("UPDATE pages SET sales = 10 WHERE id = 1")
    assert (outside, inside) == ([(10,)], [(11,)])


class Race(ExitStack):
    """A `holder` in a transaction, a `waiter` that runs in a thread, and an `observer`."""

    def __init__(self, conninfo, key):
        super().__init__()
        self._thread = self.enter_context(ThreadPoolExecutor(1))
        self.waiter, self.holder, self.observer = (connect(conninfo) for _ in range(3))
        for each in (self.waiter, self.holder, self.observer):
            self.callback(each.close)
        self.holder.execute(f"DROP TABLE IF EXISTS stock; CREATE TABLE stock (id int {key}, n int)")
        self.holder.execute("INSERT INTO stock VALUES (1, 10), (2, 20), (3, 30), (4, 40)")
        for each in (self.holder, self.waiter):
            each.execute("BEGIN")

    def blocked(self, query):
        """Start a query of the waiter, and return its future once it waits."""
        state = f"SELECT wait_event_type FROM pg_stat_activity WHERE pid = {self.waiter.info.backend_pid}"
        future = self._thread.submit(lambda: self.waiter.execute(query).fetchall())
        wait_until(lambda: self.observer.execute(state).fetchall() == [("Lock",)])
        return future

    def unlocked(self):
        query = "SELECT id FROM stock ORDER BY id FOR UPDATE SKIP LOCKED"
        return [key for (key,) in self.observer.execute(query)]


@pytest.fixture(params=["PRIMARY KEY", ""])
def races(request, ours, oracle):
    with Race(ours, request.param) as first, Race(oracle, request.param) as second:
        yield first, second


def test_rows_are_locked_in_the_order_of_the_query(races):
    for race in races:
        race.holder.execute("SELECT * FROM stock WHERE id = 3 FOR UPDATE")
        rows = race.blocked("SELECT id FROM stock ORDER BY n DESC FOR UPDATE")
        assert race.unlocked() == [1, 2]
        race.holder.execute("UPDATE stock SET n = 0 WHERE id = 1; COMMIT")
        assert rows.result(60) == [(4,), (3,), (2,), (1,)]


def test_advisory_locks_are_taken_in_the_order_of_the_query(races):
    for race in races:
        race.holder.execute("SELECT pg_advisory_xact_lock(3)")
        rows = race.blocked("SELECT pg_advisory_xact_lock(id) FROM stock ORDER BY n DESC")
        free = "SELECT id FROM stock WHERE pg_try_advisory_xact_lock(id) ORDER BY id"
        assert race.observer.execute(free).fetchall() == [(1,), (2,)]
        race.holder.execute("COMMIT")
        assert len(rows.result(60)) == 4


def test_a_limit_keeps_its_locked_rows_although_newer_ones_precede_them(races):
    for race in races:
        race.holder.execute("SELECT * FROM stock WHERE id = 1 FOR UPDATE")
        race.holder.execute("INSERT INTO stock VALUES (0, 0), (-1, -10)")
        rows = race.blocked("SELECT id FROM stock ORDER BY n LIMIT 2 FOR UPDATE")
        race.holder.execute("COMMIT")
        assert (rows.result(60), race.unlocked()) == ([(1,), (2,)], [-1, 0, 3, 4])


def test_a_limit_replaces_a_row_that_was_deleted_during_its_wait(races):
    for race in races:
        race.holder.execute("DELETE FROM stock WHERE id = 1")
        rows = race.blocked("SELECT id FROM stock ORDER BY n LIMIT 2 FOR UPDATE")
        race.holder.execute("COMMIT")
        assert (rows.result(60), race.unlocked()) == ([(2,), (3,)], [4])
