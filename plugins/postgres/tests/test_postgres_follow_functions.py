"""The source's SQL functions arrive, mean what they do there, and follow its changes."""

import os
from pathlib import Path
from random import Random

import psycopg
import pytest
from crescando_postgres import ServerThread
from postgres_everyday import agree, outcome
from postgres_pair import Pair, served

import crescando
from tests.scale import full_only

N_STATEMENTS = 500 if os.environ.get("CRESCANDO_TEST_FULL") == "1" else 25

OMITTED = {
    "procedural(1)": "written in plpgsql",
    "definer()": "SECURITY DEFINER",
    "writing()": "not one SELECT",
    "several()": "not one SELECT",
    "zoned()": "sets TimeZone",
    "indirect()": "procedural",
    "searching('a')": "to_tsvector",
    "endless(1)": "recursive",
    "grow3(1)": "200 calls",
}

_CALLS = (
    "twice({})",
    "scaled({}, shift => {})",
    "or_zero({})",
    "either({}, {})",
    "truncated(convert_km({}, 'mi'))",
    "length(name_of({}))",
    "first_km({})::int",
    "n_above({})::int",
    "cost({}, {})::int",
    "has_driven({})::int",
    "({} + {}) % 5",
)


def _expression(random, leaves, depth=2):
    if not depth or random.random() < 0.2:
        return random.choice([*leaves, *leaves, "NULL::int", str(random.randrange(5))])
    return random.choice(_CALLS).format(*(_expression(random, leaves, depth - 1) for _ in range(2)))


def _statement(seed):
    """Combine calls with groups, windows, lateral joins, subqueries and empty inputs."""
    random = Random(seed)
    source, columns = random.choice(
        [
            ("drives", ["car", "id"]),
            ("drives_of(2) drives", ["car", "id"]),
            ("drives, totals(car) t", ["car", "t.n"]),
            ("drives LEFT JOIN up_to(twice(car) - 3) u ON u <> 2", ["car", "u"]),
        ]
    )

    def of(*leaves):
        return _expression(random, leaves)

    rows = f"FROM {source} WHERE " + random.choice(["true", "id < 0", f"{of(*columns)} > 1"])
    groups = "car % 3", "count(*)::int", f"max({of(*columns)})"
    condition = f"{of(*groups)} IS DISTINCT FROM 1"
    return random.choice(
        [
            f"SELECT {of(*columns)}, {of(*columns)} {rows} ORDER BY 1, 2",
            f"SELECT {of(*groups)}, count(*) {rows} GROUP BY car % 3 HAVING {condition} ORDER BY 1, 2",
            f"SELECT {of(*groups[1:])}, count(*) {rows}",
            f"SELECT {of(*columns, 'max(car) OVER (PARTITION BY id % 3)')} {rows} ORDER BY 1",
            f"SELECT (SELECT sum(id + {of('c.id', *columns)}) {rows}) FROM cars c ORDER BY c.id",
        ]
    )


@pytest.fixture(scope="module")
def shared(source_server):
    with (
        source_server.database() as source,
        crescando.open(atomic_statements=True) as store,
        ServerThread(store) as server,
    ):
        pair = Pair(source, server)
        try:
            pair.start(Path(__file__).with_name("postgres_functions.sql").read_text())
            pair.check("miles")
            with source.connect() as pair.theirs, psycopg.connect(server.url, autocommit=True) as pair.ours:
                yield pair
        finally:
            pair.stop()


def differences(pair, statements, parameters=()):
    outcomes = (
        (x, outcome(pair.ours, x, parameters), outcome(pair.theirs, x, parameters)) for x in statements
    )
    return [f"{x}\n  {a!r:.300}\n  {b!r:.300}" for x, a, b in outcomes if not agree(x, a, b)]


def test_calls_agree_with_the_source(shared):
    script = Path(__file__).with_name("postgres_function_calls.sql").read_text()
    found = differences(shared, script.split(";\n")[:-1])
    query = "SELECT convert_km(km, $1), name_of($2) FROM drives_of($2) WHERE has(car, $2, 4) ORDER BY id"
    found += differences(shared, [query], ["mi", "2"])
    assert not found, "\n".join(found)


def test_generated_calls_agree_with_the_source(shared):
    found = differences(shared, map(_statement, range(N_STATEMENTS)))
    assert not found, "\n".join(found)


def test_an_expression_runs_in_storage_and_its_literals_can_vary(shared):
    query = "SELECT car, sum(convert_km(km, '{}')) FROM drives WHERE twice(id) > {} GROUP BY car ORDER BY car"
    assert not differences(shared, [query.format(x, n) for n in (3, 30, 9) for x in ("km", "mi", "m")])
    assert "native" in shared.ours.execute(f"EXPLAIN {query.format('km', 1)}").fetchone()[0]
    assert not differences(shared, [f"SELECT {'twice(' * 25}id{')' * 25} FROM cars ORDER BY id"])


def test_a_sequence_advances_once_for_each_call(shared):
    served(shared, "CREATE SEQUENCE counter")
    query = "SELECT twice(nextval('counter')::int), ignored(nextval('counter')) FROM cars"
    assert sorted(shared.ours.execute(query).fetchall())[-1] in [(6, 7), (10, 7)]
    assert shared.ours.execute("SELECT nextval('counter')").fetchall() == [(7,)]


def test_what_cannot_run_is_listed_and_refused(shared):
    listed = shared.ours.execute("SELECT * FROM crescando_omissions").fetchall()
    reasons = {name.partition("(")[0]: reason for *_, kind, name, reason in listed if kind == "function"}
    assert reasons.keys() == {f"public.{each.partition('(')[0]}" for each in OMITTED}
    for call, reason in OMITTED.items():
        assert reason in reasons[f"public.{call.partition('(')[0]}"]
        with pytest.raises(psycopg.Error, match=reason):
            shared.ours.execute(f"SELECT {call}")
    for statement, problem in {
        "SELECT definer()": "crescando_omissions",
        "CREATE VIEW own AS SELECT twice(1)": "local definition",
        "SELECT count(*) FROM drives WHERE echo(random()) > 0.5": "volatile argument",
    }.items():
        with pytest.raises(psycopg.Error, match=problem):
            shared.ours.execute(statement)


def test_a_function_reads_with_the_privileges_of_the_current_role(shared):
    served(shared, "CREATE ROLE reader; GRANT SELECT ON miles TO reader")
    served(shared, "SET ROLE reader; SELECT twice(1)")
    for query in ("SELECT name_of(1)", "SELECT * FROM car_of(1)", "TABLE miles"):
        with pytest.raises(psycopg.errors.InsufficientPrivilege, match="cars"):
            served(shared, f"SET ROLE reader; {query}")
    served(shared, "GRANT SELECT ON cars TO reader; SET ROLE reader; SELECT name_of(1); TABLE miles")


def test_the_size_of_the_database_is_found_under_the_name_of_the_source(shared):
    with psycopg.connect(shared.server.url, dbname=shared.source.name) as connection:
        assert connection.execute("SELECT pg_database_size(current_database()) > 0").fetchall() == [(True,)]


@full_only
def test_statements_and_views_follow_the_changes_of_a_function(shared):
    shared.change(
        """CREATE TABLE rates (n int PRIMARY KEY); INSERT INTO rates VALUES (3);
        CREATE FUNCTION base() RETURNS int RETURN 1;
        CREATE FUNCTION derived(x int) RETURNS int LANGUAGE sql AS 'SELECT x + base()';
        CREATE VIEW shown AS SELECT derived(id) FROM cars""",
        "shown",
    )
    queries = [
        "SELECT derived(id) FROM cars ORDER BY id",
        "SELECT upper(name::varchar) FROM cars ORDER BY id",
    ]
    for change in (
        "CREATE OR REPLACE FUNCTION base() RETURNS int RETURN (SELECT n FROM rates)",
        "ALTER TABLE rates RENAME TO prices; ALTER TABLE prices RENAME n TO m; UPDATE prices SET m = 4",
        "CREATE FUNCTION upper(varchar) RETURNS text RETURN 'own'",
    ):
        assert not differences(shared, queries)
        shared.ours.execute(queries[0], prepare=True)
        shared.change(change, "shown")
        expected = shared.theirs.execute(queries[0]).fetchall()
        assert shared.ours.execute(queries[0], prepare=True).fetchall() == expected
    shared.start()
    shared.change("ALTER FUNCTION base SECURITY DEFINER")
    with pytest.raises(psycopg.errors.ObjectNotInPrerequisiteState, match="SECURITY DEFINER"):
        shared.ours.execute("TABLE shown")
    shared.change("ALTER FUNCTION base SECURITY INVOKER", "shown")
    shared.change("DROP FUNCTION derived CASCADE")
    assert not differences(shared, [*queries, "SELECT * FROM shown"])


def test_another_server_notices_the_change_of_a_function(shared):
    with (
        shared.store.session("second") as other,
        ServerThread(other) as server,
        psycopg.connect(server.url, autocommit=True) as connection,
    ):
        for value in (1, 2, 3):
            shared.change(f"CREATE OR REPLACE FUNCTION edition() RETURNS int RETURN {value}")
            query = "SELECT edition() FROM cars WHERE id = 1"
            assert connection.execute(query, prepare=True).fetchall() == [(value,)]
