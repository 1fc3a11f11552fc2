"""The SET clauses of a source's function apply, or its callers fail."""

from random import Random

import psycopg
import pytest
from postgres_pair import served

from tests.scale import scaled

SCHEMAS = """
    CREATE SCHEMA other; CREATE SCHEMA vacant;
    CREATE TABLE t (v text PRIMARY KEY); INSERT INTO t VALUES ('public');
    CREATE TABLE other.t (v text PRIMARY KEY); INSERT INTO other.t VALUES ('other');
    CREATE FUNCTION label() RETURNS text RETURN 'public';
    CREATE FUNCTION other.label() RETURNS text RETURN 'other';
    CREATE FUNCTION of_table() RETURNS text LANGUAGE sql AS 'SELECT v FROM t';
    SET check_function_bodies = off;
"""
APPLIED = (
    "(SELECT v FROM t)",
    "label()",
    "public.of_table()",
    "current_schema()",
    "current_setting('Search_Path')",
)
READS = (
    *APPLIED,
    "current_setting('app.unit_cost', true)",
    "current_setting('work_mem') = '8MB'",
    "current_setting(lower('SEARCH_PATH'))",
    "current_schemas(false)",
    "(SELECT setting FROM pg_settings WHERE name = 'search_path')",
    "'other.t'::regclass::text",
    "to_regclass('t') = to_regclass('other.t')",
    "pg_table_is_visible('other.t'::regclass)",
)
PATHS = ("SET search_path = other", "SET search_path = missing, vacant, other, public")
CLAUSES = (*PATHS, "SET app.unit_cost = 5", "SET work_mem = 8192", "SET search_path = ''", "")
WRAPPERS = {
    "string": "CREATE FUNCTION {name}() RETURNS text LANGUAGE sql {clause} AS $$SELECT {value}$$",
    "parsed": "CREATE FUNCTION {name}() RETURNS text {clause} RETURN {value}",
    "plpgsql": "CREATE FUNCTION {name}() RETURNS text LANGUAGE plpgsql {clause} "
    "AS $$BEGIN RETURN {value}; END$$",
    "default": "CREATE FUNCTION {name}(x text = {value}) RETURNS text {clause} RETURN x",
    "view": "CREATE VIEW {name} AS SELECT {value} AS v",
}


def compare(pair, cases):
    """Wrap expressions in layers of functions and views. Return the verdict for each such case."""
    script, queries = SCHEMAS, {}
    for n, (read, layers) in enumerate(cases):
        value = f"({read})::text"
        for depth, (kind, clause) in enumerate(layers):
            name = f"public.layer_{n}_{depth}"
            wrapper = WRAPPERS["string" if kind == "default" and "SELECT" in value else kind]
            script += wrapper.format(name=name, clause=clause, value=value) + ";"
            value = f"(SELECT v FROM {name})" if kind == "view" else f"{name}()"
        queries[read, layers] = f"SELECT {value}"
    pair.start(script)
    pair.check("t")
    return {case: verdict(pair, query) for case, query in queries.items()}


def verdict(pair, query):
    try:
        expected = pair.source.execute(query)
    except psycopg.ProgrammingError:
        expected = "an error"
    with psycopg.connect(pair.server.url, autocommit=True) as connection:
        try:
            found = connection.execute(query).fetchall()
        except psycopg.ProgrammingError, psycopg.NotSupportedError:
            return "fails"
    return "agrees" if found == expected else f"{found} instead of {expected}"


def test_the_search_path_applies_in_nested_calls_and_views_but_not_in_defaults(pair):
    nestings = (
        (("string", PATHS[0]),),
        (("plpgsql", "SET work_mem = 8192"), ("parsed", PATHS[1]), ("view", "")),
        (("string", PATHS[1]), ("string", PATHS[0])),
        (("default", PATHS[0]),),
    )
    found = compare(pair, [(read, layers) for read in APPLIED for layers in nestings])
    assert not {case: each for case, each in found.items() if each != "agrees"}


def test_no_setting_is_silently_ignored(pair):
    clause = f"{PATHS[0]} SET work_mem = 8192"
    cases = [(read, (*inner, ("string", clause))) for read in READS for inner in ((), (("view", ""),))]
    cases += [(READS[0], (("string", "SET search_path = ''"),))]
    cases += [
        (f"current_setting('{name}', true)", (("string", f"SET {name} = 5"),))
        for name in ("app.unit_cost", "app.session_timeout", "enable_x.y", "app.parallel")
    ]
    for random in map(Random, range(scaled(20, 400))):
        layers = [
            (random.choice(list(WRAPPERS)), random.choice(CLAUSES)) for _ in range(random.randint(1, 4))
        ]
        cases.append((random.choice(READS), tuple(layers)))
    found = compare(pair, cases)
    wrong = [f"{case}: {each}" for case, each in found.items() if "instead" in each]
    assert not wrong, "\n".join(wrong)


def test_a_view_follows_what_its_function_reads_under_a_setting(pair):
    pair.start(f"""{SCHEMAS} CREATE VIEW inmost AS SELECT 'none' AS v; CREATE VIEW middle AS TABLE inmost;
        CREATE FUNCTION f() RETURNS text LANGUAGE sql SET search_path = later, other
            AS 'SELECT current_schema() || v FROM public.middle';
        CREATE VIEW outermost AS SELECT f()""")
    for change, expected in (
        ("SELECT", "agrees"),
        ("CREATE SCHEMA later", "agrees"),
        ("CREATE OR REPLACE VIEW inmost AS SELECT current_setting('search_path') AS v", "fails"),
    ):
        pair.change(change)
        assert [verdict(pair, each) for each in ("SELECT f()", "TABLE outermost")] == [expected] * 2


def test_policies_deny_and_a_function_cannot_change_its_own_setting(pair):
    pair.start(f"""{SCHEMAS} ALTER TABLE other.t ENABLE ROW LEVEL SECURITY;
        CREATE POLICY own ON other.t USING (v = current_schema()); ALTER FUNCTION of_table {PATHS[0]};
        CREATE FUNCTION leak() RETURNS text {PATHS[0]} RETURN set_config('search_path', 'vacant', true)""")
    pair.check("t")
    served(pair, "CREATE ROLE reader IN ROLE pg_read_all_data")
    with pytest.raises(psycopg.errors.InsufficientPrivilege, match="row-level"):
        served(pair, "SET ROLE reader; SELECT of_table()")
    with pytest.raises(psycopg.errors.UndefinedFunction, match="set_config"):
        served(pair, "SELECT leak()")
