"""Compares the calls, casts and frames that reporting tools generate with PostgreSQL's results."""

import random
import re

import pytest
from postgres_everyday import agree, outcome
from test_postgres_dialect import ours, referee  # noqa: F401

from tests.scale import scaled

COLUMNS = {
    "g int": ["1", "2", "-3"],
    "s text": ["a", "b,", "", "c"],
    "f float8": ["0", "-0", "NaN", "0.3", "0.30000000000000004"],
    "r real": ["0", "-0", "Infinity", "0.1"],
    "b bytea": ["\\x00", "\\xff2c", ""],
    "j jsonb": ['{"a": {"b": 1}}', '{"a": {"b": 1.0}}', "[2]", "null"],
    "tags text[]": ["{}", "{a}", "{a,b}", "{a,NULL}"],
    "fs float8[]": ["{0}", "{-0}", "{1.5,NULL}"],
    "span interval": ["1 mon 2 days", "25:00:00.000001", "-3 days 1:00", "45 days", "1 year"],
    "at timestamp": ["2024-01-31 23:00", "2024-02-02 01:00", "2024-02-29", "2024-03-01 12:00"],
    "price numeric(7, 2)": ["0", "-1.25", "99999.99"],
}
CHOICES = {
    "field": [*(each.split()[0] for each in COLUMNS), "(g, f)", "ARRAY[j]"],
    "filter": ["", "FILTER (WHERE id % 3 > 0)", "FILTER (WHERE id < 0)"],
    "rows": ["FROM facts", "FROM facts GROUP BY g ORDER BY g", "FROM facts GROUP BY ROLLUP (g) ORDER BY 1"],
    "each": ["FROM facts ORDER BY id", "FROM facts ORDER BY rank() OVER (ORDER BY id)"],
    "bits": ["('x' || md5(s))", "('X' || left(md5(s), 3))", "('b1' || id % 2)", "'101'", "g", "NULL", "s"],
    "width": ["1", "28", "32", "63", "64"],
    "hash": ["('x' || md5(f.id::text))::bit(64)::int8::numeric(65, 0) * 18446744073709551616"],
    "strings": ["tags", "ARRAY[]::text[]", "CAST(ARRAY['a', s] AS text[])", "'{a}'::text[]", "NULL::text[]"],
    "array": ["<strings>", "fs", "ARRAY[g > 1]::bool[]", "ARRAY[price, 1]::int[]"],
    "offset": [
        *("make_interval(days => 2)", "make_interval(0, 1)", "(26 || ' hours')::interval", "'1 day'"),
        *("1.5 * interval '1 day'", "3 * interval '10 days'", "(SELECT interval '2 days')"),
    ],
    "bad_offset": ["make_interval(days => -1)", "NULL::interval", "span"],
    "time": ["at", "at::date", "at::timestamptz"],
    "duration": ["span", "at - '2024-02-01'", "at::time", "span * id", "age(at, '2020-01-01') * id"],
    "fraction": ["0", "1", "0.5", "0.37", "ARRAY[0.21, 0.9]", "NULL::float8", "1 / 3.0"],
    "direction": ["", "DESC"],
    "separator": ["NULL", "NULL::text", "'-'", "nullif('a', 'a')", "chr(10)"],
    "string": ["s", "upper(s)", "g::text", "s || 'x'", "s::varchar"],
}
FORMS = [
    'SELECT "pg_catalog"."upper"(s COLLATE "pg_catalog"."C"), g OPERATOR("pg_catalog".+) 1 <each>',
    """SELECT n::"pg_catalog"."text" FROM "pg_catalog".generate_series(1, 2) n""",
    "SELECT <bits>::bit(<width>)::bigint <each>",
    "SELECT CAST(CAST(<bits> AS bit(32)) AS int) <each>",
    "SELECT sum(DISTINCT (price * 100)::numeric(65, 0) + <hash>) - sum(DISTINCT <hash>)"
    " FROM facts f JOIN generate_series(1, 3) n ON n > g WHERE price IS NOT NULL",
    "SELECT (price * 1e33)::numeric(40, 1), (<hash> * (g - 1))::text FROM facts f ORDER BY id",
    "SELECT (price * 1e36)::numeric(40, 1) <each>",
    "SELECT jsonb_extract_path(j, VARIADIC <strings>) <each>",
    "SELECT json_extract_path_text(j::json, VARIADIC <strings>) <each>",
    "SELECT concat(VARIADIC <array>), concat_ws(s, VARIADIC <array>) <each>",
    "SELECT json_build_array(VARIADIC <array>), num_nulls(VARIADIC <array>) <each>",
    "SELECT format('%s', VARIADIC ARRAY[g]::text[]), jsonb_build_object(VARIADIC '{a,1}'::text[]) <each>",
    "SELECT concat(VARIADIC s) <each>",
    "SELECT sum(id) OVER (ORDER BY <time> <direction> RANGE <offset> PRECEDING) <each>",
    "SELECT sum(id) OVER (ORDER BY at RANGE BETWEEN '1 day' PRECEDING AND <offset> FOLLOWING) <each>",
    "SELECT sum(id) OVER (ORDER BY at RANGE <bad_offset> PRECEDING) <each>",
    "SELECT count(DISTINCT (<field>, id > 0)) <filter> <rows>",
    "SELECT percentile_cont(<fraction>) WITHIN GROUP (ORDER BY <duration> <direction>) <filter> <rows>",
    "SELECT percentile_disc(<fraction>) WITHIN GROUP (ORDER BY <duration> <direction>) <filter> <rows>",
    "SELECT percentile_cont(1.5) WITHIN GROUP (ORDER BY span) <rows>",
    "SELECT string_agg(DISTINCT <string>, <separator> ORDER BY <string> <direction>) <filter> <rows>",
    "SELECT string_agg(s, <separator>) <filter> OVER (ORDER BY id) <each>",
]


def set_up(*connections):
    rng = random.Random(1)
    choices = [["NULL", *(f"'{x}'" for x in each)] for each in COLUMNS.values()]
    rows = ", ".join(f"({n}, {', '.join(map(rng.choice, choices))})" for n in range(1, 90))
    for each in connections:
        each.execute(f"CREATE TABLE facts (id int PRIMARY KEY, {', '.join(COLUMNS)})")
        each.execute(f"INSERT INTO facts VALUES {rows}")


@pytest.fixture(scope="module")
def both(ours, referee):  # noqa: F811
    set_up(ours, referee)
    return ours, referee


def statements(form, seed):
    """Yield the form with each choice of each placeholder, in seeded combinations."""
    rng = random.Random(f"{form} {seed}")
    shuffled = {name: rng.sample(each, len(each)) for name, each in CHOICES.items()}
    for n in range(max((len(CHOICES[name]) for name in re.findall(r"<(\w+)>", form)), default=1)):
        statement = form
        while found := re.search(r"<(\w+)>", statement):
            choices = shuffled[found[1]]
            statement = statement.replace(found[0], choices[n % len(choices)])
        yield statement


def differences(both, statement, parameters=()):
    found, expected = (outcome(each, statement, parameters) for each in both)
    return [] if agree(statement, found, expected) else [f"{statement}\n{found!s:.300}\n{expected!s:.300}"]


@pytest.mark.parametrize("n", range(len(FORMS)))
def test_a_form_has_the_same_outcomes(both, n):
    chosen = {each for seed in range(scaled(1, 6)) for each in statements(FORMS[n], seed)}
    found = [line for each in sorted(chosen) for line in differences(both, each)]
    assert not found, "\n".join(found)


@pytest.mark.parametrize(
    ("expression", "arguments"),
    [
        ("max(('x' || md5(s || $1))::bit(32)::int)", ["a", None]),
        ("max(jsonb_extract_path_text(j, VARIADIC $1))", ["{a,b}", "{}"]),
        ("sum(id) OVER (ORDER BY at RANGE $1::interval PRECEDING)", ["2 days", "1 mon", "-1 day"]),
        ("percentile_cont($1::float8) WITHIN GROUP (ORDER BY span * id)", ["0.3", "0.8", None]),
        ("string_agg(s, $1 ORDER BY id)", [None, "-"]),
    ],
)
def test_a_form_works_with_parameters_and_in_a_restored_view(both, expression, arguments):
    query = f"SELECT {expression} AS x FROM facts ORDER BY 1"
    for each in arguments:
        assert not differences(both, query, [each])
    query = query.replace("$1", "NULL" if arguments[0] is None else f"'{arguments[0]}'")
    server, postgres = both
    with server.transaction(force_rollback=True):
        server.execute(f"CREATE VIEW stored AS {query}")
        [definition] = server.execute("SELECT pg_get_viewdef('stored'::regclass)").fetchone()
        expected = postgres.execute(query).fetchall()
        assert server.execute("SELECT x FROM stored ORDER BY 1").fetchall() == expected
        assert [each.execute(definition).fetchall() for each in both] == [expected, expected]


@pytest.mark.parametrize(
    "statement",
    [
        "SELECT g::bit(4) FROM facts",
        "SELECT g::bit(4)::text FROM facts",
        "SELECT g::bit(65)::bigint FROM facts",
        "SELECT g::bit(4) = g::bit(5) FROM facts",
        "SELECT ARRAY[g::bit(4)] FROM facts",
        "SELECT x::int FROM (VALUES (1::bit(4)), (2::bit(4))) v (x)",
        "SELECT 1::bit(4) UNION SELECT 2::bit(4)",
        "UPDATE facts SET s = g::bit(4)",
        "CREATE TABLE flags AS SELECT 1::bit(4)",
        "CREATE DOMAIN flags AS bit(4)",
    ],
)
def test_a_bit_string_is_refused_except_between_casts(both, statement):
    assert outcome(both[0], statement).sqlstate == "0A000"
