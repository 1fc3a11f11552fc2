"""The order of RETURNING, the subqueries of writes and ``xmax``, compared with PostgreSQL."""

import random
from contextlib import nullcontext

import psycopg
import pytest
from crescando_postgres import ServerThread

import crescando
from tests.scale import full_only, quick_cases, scaled


@pytest.fixture(scope="module")
def spread():
    with crescando.open(storages=3, atomic_statements=True) as store, ServerThread(store) as running:
        yield running


class Both:
    """Runs statements on the server and on PostgreSQL, and collects the differences."""

    def __init__(self, ours, theirs):
        self.connections, self.differences = (ours, theirs), []

    def prepare(self, script):
        for each in self.connections:
            each.execute(script)

    def compare(self, statement, parameters=None, *, then=None, is_undone=False):
        ours, theirs = (_outcome(x, statement, parameters, then, is_undone) for x in self.connections)
        if ours[0] != theirs[0]:
            self.differences.append(f"{statement:.300}\n   ours {ours!r:.400}\n theirs {theirs!r:.400}")

    def assert_same(self):
        assert not self.differences, "\n".join(self.differences)


def _outcome(connection, statement, parameters, then, is_undone):
    """Return the rows in the text format, or the SQLSTATE and the message."""
    try:
        with connection.transaction(force_rollback=True) if is_undone else nullcontext():
            result = connection.execute(statement, parameters).pgresult
            result = connection.execute(then).pgresult if then else result
    except psycopg.Error as error:
        return error.sqlstate, str(error)
    return ([[result.get_value(x, y) for y in range(result.nfields)] for x in range(result.ntuples)],)


@pytest.fixture(scope="module")
def reference(source_server):
    with source_server.database() as database:
        yield database


@pytest.fixture
def both(spread, reference):
    with psycopg.connect(spread.conninfo, autocommit=True) as ours, reference.connect() as theirs:
        found = Both(ours, theirs)
        found.prepare("SET TIME ZONE 'Europe/Berlin'")
        yield found


TABLES = {
    "serial key": ("id serial PRIMARY KEY, k int UNIQUE, v text", "(k)"),
    "descending identity": (
        "id int GENERATED ALWAYS AS IDENTITY (INCREMENT -1), k int UNIQUE, v text",
        "(k)",
    ),
    "natural key": ("id serial, k int PRIMARY KEY, v text", "(k)"),
    "only supplied columns": ("k int PRIMARY KEY, v text", "(k)"),
    "no key": ("id int DEFAULT 7, k numeric UNIQUE, v text", "(k)"),
    "expression": ("id serial, k int, v text); CREATE UNIQUE INDEX ON {0} ((k + 1)", "((k + 1))"),
    "generated": (
        "id serial PRIMARY KEY, k int UNIQUE, v text, g int GENERATED ALWAYS AS (id + k) STORED",
        "(k)",
    ),
}


@quick_cases(every=3)
@pytest.mark.parametrize("name", TABLES)
def test_inserts_return_and_number_their_rows_in_order(both, name):
    (columns, key), table, rng = TABLES[name], name.replace(" ", "_"), random.Random(name)
    both.prepare(f"CREATE TABLE {table} ({columns.format(table)})")
    actions = [
        "",
        "ON CONFLICT DO NOTHING",
        f"ON CONFLICT {key} DO UPDATE SET v = excluded.v",
        f"ON CONFLICT {key} DO UPDATE SET v = t.v || 'x' WHERE t.k % 3 > 0",
        f"ON CONFLICT {key} DO UPDATE SET k = -t.k",
    ]
    for is_undone in (False, True):
        for action in actions:
            keys = rng.sample(range(1, 40), 16) if action else rng.sample(range(1, 20), 10)
            keys = [each + 100 * is_undone for each in keys] + ["NULL"] * 3 * ("k int PRI" not in columns)
            rng.shuffle(keys)
            rows = ", ".join(f"({each}, '{rng.choice('ab')}')" for each in keys)
            outputs = "*, xmax = 0" if action or not is_undone else "v"
            insert = f"INSERT INTO {table} AS t (k, v)"
            both.compare(f"{insert} VALUES {rows} {action} RETURNING {outputs}", is_undone=is_undone)
            if action:
                query = "SELECT x, x::text FROM generate_series(15, 50, 3) x ORDER BY x % 5, x DESC"
                both.compare(f"{insert} {query} {action} RETURNING upper(v), k", is_undone=True)
    both.assert_same()


@full_only
def test_large_inserts_keep_their_order(both):
    both.prepare("CREATE TABLE large (k int PRIMARY KEY, v int); CREATE TABLE log (id serial, k int)")
    query = "SELECT x FROM generate_series(1, 9000) x ORDER BY x % 97, x"
    both.compare(f"INSERT INTO log (k) {query} RETURNING id, k")
    both.compare(f"INSERT INTO large (k) {query} LIMIT 8500 RETURNING k")
    upsert = "ON CONFLICT (k) DO UPDATE SET v = 1 RETURNING k, v"
    both.compare(f"INSERT INTO large (k) {query} DESC OFFSET 8300 {upsert}")
    both.assert_same()


def test_defaults_and_calls_take_the_values_of_a_sequence_in_turn(both):
    both.prepare("CREATE SEQUENCE q; CREATE TABLE turns (id serial PRIMARY KEY, n int DEFAULT nextval('q'))")
    rows = "(DEFAULT, DEFAULT), (nextval('turns_id_seq'), nextval('q')), (DEFAULT, 0), (DEFAULT, DEFAULT)"
    both.compare(f"INSERT INTO turns VALUES {rows} RETURNING *")
    both.assert_same()


def test_rows_are_matched_by_values_of_any_kind(both):
    both.prepare(
        "CREATE TABLE mixed (id serial UNIQUE, f float8, r real, n numeric, c char(3), a int[], j jsonb);"
        "CREATE TABLE floats (f float8 PRIMARY KEY, n numeric);"
        "CREATE TABLE nulls (id serial, k int, v int, UNIQUE NULLS NOT DISTINCT (k))"
    )
    both.compare(
        "INSERT INTO mixed VALUES (DEFAULT, 'NaN', 0.1, 1.0, 'a', '{1}', '[1.0]'), "
        "(-5, '-0', 'NaN', 1.00, 'a ', '{}', '1'), (DEFAULT, 0, NULL, 1, NULL, NULL, NULL), "
        "(-9, 0, 0, 'NaN', '', '{NULL}', '{}'), (DEFAULT, '-0', NULL, 1, NULL, NULL, NULL) RETURNING *"
    )
    both.compare("INSERT INTO floats VALUES (3, 1), ('-0', 2), (-1, 3), (1, 4) RETURNING f + 0, n")
    update = "DO UPDATE SET n = excluded.n + 1 RETURNING n, xmax <> 0"
    both.compare(f"INSERT INTO floats VALUES (7, 0), (-1, 1), (8, 2), (0, 3) ON CONFLICT (f) {update}")
    for rows in ("(2, 1), (NULL, 2), (1, 3)", "(9, 4), (1, 5), (8, 6), (NULL, 7)"):
        update = "DO UPDATE SET v = excluded.v RETURNING *, xmax = 0"
        both.compare(f"INSERT INTO nulls (k, v) VALUES {rows} ON CONFLICT (k) {update}")
    both.assert_same()


def test_xmax_tells_new_rows_from_updated_ones(both):
    both.prepare("CREATE TABLE stock (id int PRIMARY KEY, n int); INSERT INTO stock VALUES (1, 1)")
    upsert = "INSERT INTO stock VALUES (7), (1) ON CONFLICT (id) DO UPDATE SET n = 0 RETURNING"
    for outputs in (
        "(xmax = 0) AS inserted",
        "xmax <> 0, xmax != '0', NOT xmax = 0",
        "xmax::text::int > 0, 0 < (xmax::text)::bigint, xmax::text = '0'",
        "CASE WHEN xmax = 0 THEN 'new' ELSE 'old' END, (stock.xmax = 0)::int, public.stock.xmax = 0",
        "other.xmax = 0",
    ):
        both.compare(f"{upsert} {outputs}", is_undone=True)
    both.compare(f"{upsert} xmax = %s::integer", [0], is_undone=True)
    both.compare(f"{upsert} xmax = %s", ["0"], is_undone=True)
    both.compare("INSERT INTO stock VALUES (2) RETURNING xmax = 0")
    both.compare(
        "INSERT INTO stock VALUES (2, 5) ON CONFLICT (id) DO UPDATE SET n = excluded.n RETURNING xmax = 0"
    )
    both.assert_same()

    for statement, parameters in (
        (f"{upsert} xmax", None),
        (f"{upsert} xmax = 0", None),
        (f"{upsert} xmax = 1", None),
        (f"{upsert} xmax::text > '0'", None),
        (f"{upsert} xmax = %s", [1]),
        ("UPDATE stock SET n = 9 RETURNING xmax = 0", None),
        ("SELECT id FROM stock WHERE xmax = 0", None),
    ):
        found = _outcome(both.connections[0], statement, parameters, None, True)
        assert (found[0] == "0A000" and "xmax" in found[1]) is (statement != f"{upsert} xmax = 0")


RESULTS = {
    "real": ("16.35", ["{}::numeric", "{}::float8", "{}::text", "{} * 2", "{} + 1.5", "{} = 16.35"]),
    "float8": ("2.5", ["{}::int", "{} / 2", "{}::numeric", "round({})"]),
    "smallint": ("32767", ["{} / 2", "{} * 1.5", "{}::text || 'x'"]),
    "int": ("2147483647", ["{} - 1", "{} / 2", "{} << 1", "to_hex({})"]),
    "numeric(6, 2)": ("5", ["{}::text", "{} / 3", "{} * {}", "{}::int / 2", "scale({})"]),
    "numeric": ("5.000", ["{}", "{} / 3", "{} + 1", "sqrt({})"]),
    "date": ("2024-03-31", ["{} + 1", "{} + interval '1 day'", "{}::timestamptz", "{} - date '2024-01-01'"]),
    "timestamp": ("2024-03-31 01:30", ["{} - interval '7 days'", "{}::timestamptz", "{}::date", "{}::time"]),
    "timestamptz": ("2024-03-31 01:30", ["{} + interval '1 day'", "{}::timestamp", "date_trunc('day', {})"]),
    "time": ("23:30", ["{} + interval '1 hour'", "extract(hour FROM {})", "'00:00'::time = {}"]),
    "interval": ("1 mon 2 days 03:00", ["{} * 2", "date '2024-01-31' + {}", "-{}"]),
    "text": ("12", ["{}::int + 1", "{} || 'x'", "length({})"]),
    "char(4)": ("a", ["{} || 'x'", "octet_length({})", "{} = 'a  '"]),
    "bool": ("t", ["NOT {}", "{}::int", "{}::text"]),
    "bytea": ("\\x00ff", ["{} || {}", "length({})"]),
    "uuid": ("00000000-0000-0000-0000-00000000000a", ["{}::text"]),
    "inet": ("10.0.0.1/8", ["host({})"]),
    "jsonb": ('{"a": 1.50}', ["{} -> 'a'", "{} || '[]'"]),
    "real[]": ("{0.1,NULL}", ["{} || 2::real", "({})[1]::numeric"]),
    "mood": ("sad", ["{} < 'happy'", "{}::text"]),
}


@full_only
def test_the_results_of_subqueries_keep_their_types(both):
    both.prepare("CREATE TYPE mood AS ENUM ('sad', 'happy')")
    conditions = scaled([""], ["", "WHERE v IS NULL"])
    for number, (kind, (value, expressions)) in enumerate(RESULTS.items()):
        source, target = f"source{number}", f"target{number}"
        both.prepare(
            f"CREATE TABLE {source} (v {kind}); INSERT INTO {source} VALUES ('{value}');"
            f"CREATE TABLE {target} (id int PRIMARY KEY, v {kind}, s text); INSERT INTO {target} VALUES (1)"
        )
        for subquery in (f"(SELECT v FROM {source} {each})" for each in conditions):
            both.compare(f"UPDATE {target} SET v = {subquery} RETURNING v")
            both.compare(f"UPDATE {target} SET s = '' WHERE v = {subquery} RETURNING id")
            for each in (x.replace("{}", subquery) for x in expressions):
                both.compare(f"UPDATE {target} SET s = {each} RETURNING s")
                both.compare(
                    f"INSERT INTO {target} VALUES (2, {subquery}, {each}) RETURNING *", is_undone=True
                )
    both.assert_same()


def test_a_subquery_fails_a_write_only_if_a_row_needs_it(both):
    both.prepare(
        "CREATE TABLE pots (id int PRIMARY KEY, share int); INSERT INTO pots VALUES (1, 1), (2, NULL);"
        "CREATE TABLE members (id int); CREATE TABLE pairs AS SELECT x FROM generate_series(0, 1) x"
    )
    subqueries = (
        "(SELECT 100 / count(*) FROM members)",
        "(SELECT x FROM pairs)",
        "(SELECT max(1 / a.x) FROM pairs a JOIN pairs b USING (x))",
        "(1 IN (SELECT 1 / x FROM pairs))::int",
    )
    for statement in (
        "UPDATE pots SET share = CASE WHEN EXISTS (SELECT FROM members) THEN {} ELSE 0 END",
        "UPDATE pots SET share = coalesce(share, {}) WHERE id = 1",
        "UPDATE pots SET share = coalesce(share + 1, {})",
        "UPDATE pots SET share = {} WHERE id = 3",
        "UPDATE pots SET share = {} WHERE share < 0",
        "UPDATE pots SET share = {} FROM members WHERE members.id = pots.id",
        "UPDATE pots SET share = CASE WHEN pots.id > 5 THEN {} END FROM pairs p WHERE p.x = pots.id",
        "UPDATE pots SET share = coalesce(share, {}) FROM pairs p WHERE p.x = pots.id",
        "UPDATE pots SET share = coalesce(share, {}) FROM pairs p WHERE p.x < pots.id",
        "DELETE FROM pots USING pairs p WHERE CASE WHEN p.x > pots.id THEN {} > 0 ELSE p.x = pots.id END",
        "UPDATE pots SET (id, share) = (SELECT 5, {}) WHERE id = 3",
        "UPDATE members SET id = {}",
        "DELETE FROM pots WHERE share IS DISTINCT FROM 7 OR share = {}",
        "DELETE FROM pots WHERE id > 5 AND share < {}",
        "DELETE FROM pots WHERE id = 1 OR id = {}",
        "INSERT INTO pots VALUES (3, coalesce((SELECT max(x) FROM pairs), {}))",
        "INSERT INTO pots VALUES (4, 4), (3, coalesce((SELECT max(id) FROM members), {}))",
        "INSERT INTO pots VALUES (3, 3) ON CONFLICT (id) DO UPDATE SET share = {}",
        "INSERT INTO pots VALUES (3, 3), (1, 1) ON CONFLICT (id) DO UPDATE SET share = {}",
    ):
        for number, subquery in enumerate(scaled(subqueries[:2], subqueries)):
            both.compare(statement.format(subquery), is_undone=number % 2)
            both.compare("SELECT * FROM pots ORDER BY id")
            both.prepare("DELETE FROM pots; INSERT INTO pots VALUES (1, 1), (2, NULL)")
    both.assert_same()


def test_a_copy_has_the_types_of_widening_casts(both):
    both.prepare(
        "CREATE TABLE narrow (s smallint, n int); INSERT INTO narrow VALUES (1, 2);"
        "CREATE TABLE widened AS SELECT s, s::int a, n::bigint b, max(n::bigint) OVER () c FROM narrow"
    )
    both.compare("UPDATE widened SET a = a + 70000, b = b + 5000000000, c = c + 5000000000 RETURNING *")
    both.compare("UPDATE widened SET s = s + 70000")
    both.assert_same()


def test_values_take_any_form_of_subquery(both):
    both.prepare(
        "CREATE TABLE runs (id int PRIMARY KEY, v text);"
        "CREATE TABLE steps AS SELECT x, x % 2 AS y FROM generate_series(1, 3) x"
    )
    for value in (
        "ARRAY(SELECT x FROM steps ORDER BY x DESC)",
        "ARRAY(SELECT x FROM steps WHERE x > 5)",
        "cardinality(ARRAY(SELECT x FROM w)) + (SELECT max(x) FROM w)",
        "2 = ANY (ARRAY(SELECT x FROM steps))",
        "2 > ALL (SELECT x FROM steps)",
        "(1, 1) IN (SELECT x, y FROM steps)",
        "(2, 0) = (SELECT x, y FROM steps WHERE x = 2)",
        "(2, 5) < ANY (SELECT x, y FROM steps)",
        "NOT EXISTS (SELECT FROM steps a JOIN steps b ON a.x = b.y)",
        "(SELECT array_agg(x ORDER BY x) FROM steps)",
        "(VALUES (1))",
    ):
        insert = f"{'WITH w AS (SELECT x FROM steps)' * ('FROM w' in value)} INSERT INTO runs VALUES"
        both.compare(f"{insert} (1, {value}), (2, '') RETURNING v")
        both.compare(f"{insert} (2, '') ON CONFLICT (id) DO UPDATE SET v = {value} RETURNING v")
        both.prepare("DELETE FROM runs")
    both.assert_same()
