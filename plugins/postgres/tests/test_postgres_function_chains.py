"""Compares nested functions with PostgreSQL's, on enough distinct values for their vectorised forms."""

import json
from random import Random

import psycopg
import pytest
from test_postgres_dialect import ours, referee  # noqa: F401

from crescando.compute.expressions import unhashed
from crescando.compute.functions import vectors
from tests.scale import scaled

N_ROWS = 6_000
ZONES = "UTC", "Europe/Berlin", "asia/tokyo", "America/St_Johns", "EST", None

STRINGS = """
    lower({}); upper({}); initcap({}); reverse({}); trim({}); ltrim({}, 'ab'); left({}, 2); md5({});
    right({}, 1); replace({}, 'a', ''); split_part({}, ' ', 2); ({} || s); concat_ws('-', {}, n % 3);
    format('%s/%s', {}, n % 2); substring({} FROM '([a-z]+)[0-9]'); regexp_replace({}, '[0-9]', '', 'g');
    coalesce({}, 'none'); nullif({}, 'a'); translate({}, 'abc123', 'x'); lpad({}, 3, '*'); length({})::text;
    (CASE WHEN n % 2 = 0 THEN {} ELSE s END); (string_to_array({}, ' '))[1]; to_jsonb({}) #>> '{{}}';
    array_to_string(regexp_split_to_array({}, '[0-9]+'), '+'); (json_build_object('k', {}) ->> 'k');
    to_hex(regexp_count({}, '[ab]')); convert_from(convert_to({}, 'UTF8'), 'UTF8'); greatest({}, 'b')"""

SOURCES = """
    s; s; s; (doc ->> 'a'); jsonb_strip_nulls(doc)::text; jsonb_pretty(doc); n::text; (n / 8.0::float8)::text;
    to_char(n / 7.0, 'FM9,990.09'); to_char(at AT TIME ZONE zone, 'HH24 MI'); (at - '2024-01-01')::text"""

USES = """
    SELECT {0}, count(*) FROM chained GROUP BY 1; SELECT id, {0} FROM chained WHERE n % 3 = 0;
    SELECT count(DISTINCT {0}), count({1}), min({0}), max({1}) FROM chained;
    SELECT id FROM chained WHERE {0} = {1}; SELECT id FROM chained WHERE {0} < {1};
    SELECT id FROM chained WHERE {0} IN ('a', '', 'B') OR {1} LIKE 'a';
    SELECT id FROM chained WHERE ARRAY[{0}, 'a'] @> ARRAY[{1}];
    SELECT id, {0} FROM chained ORDER BY 2, 1 LIMIT 20;
    SELECT part, count(*) FROM chained, unnest(string_to_array({0}, 'a')) part GROUP BY 1;
    SELECT key, count(DISTINCT {0}), max(value) FROM chained, jsonb_each_text(doc) GROUP BY 1;
    SELECT k, count(*), sum(n) FROM chained LEFT JOIN jsonb_object_keys(doc) k ON k > {0} GROUP BY 1"""


def _row(rng, number):
    def word():
        return "".join(rng.choices(rng.choice(["ab B1", "abcAB 0123"] * 9 + ["aé€ "]), k=rng.randrange(12)))

    document = {key: rng.choice([word(), None, number, [word()]]) for key in rng.sample("abc", number % 4)}
    at = f"2024-{rng.randint(1, 12):02}-28 {rng.randrange(24):02}:{rng.randrange(60):02}Z"
    values = word(), rng.randrange(-9_000, 9_000), json.dumps(document), at, rng.choice(ZONES)
    return number, *(None if rng.random() < 0.03 else each for each in values)


@pytest.fixture(scope="module")
def systems(ours, referee):  # noqa: F811
    rng = Random(0)
    rows = [_row(rng, n) for n in range(N_ROWS)]
    for each in ours, referee:
        each.execute(
            'CREATE TABLE chained (id int PRIMARY KEY, s text COLLATE "C", n int, doc jsonb, at timestamptz, '
            'zone text COLLATE "C")'
        )
        with each.cursor().copy("COPY chained FROM STDIN") as copy:
            for row in rows:
                copy.write_row(row)
    return ours, referee


def _choice(rng, listed):
    return rng.choice(listed.split(";")).strip()


def _string(rng):
    found = _choice(rng, SOURCES)
    for _ in range(rng.randint(1, 3)):
        found = f"({_choice(rng, STRINGS).format(found)})"
    return found


def _outcome(connection, sql):
    try:
        return sorted(connection.execute(sql).fetchall(), key=repr)
    except psycopg.Error as error:
        return error.sqlstate


def _differences(systems, seeds):
    for rng in map(Random, seeds):
        sql = _choice(rng, USES).format(_string(rng), _string(rng))
        expected = _outcome(systems[1], sql)
        assert not isinstance(expected, str), sql
        # The second execution keeps the results of functions, and the third reads them.
        if any(_outcome(systems[0], f"{sql} -- {n}") != expected for n in range(3)):
            yield sql


def test_nested_functions_have_the_same_results(systems):
    assert not (found := list(_differences(systems, range(scaled(60, 1_500))))), "\n".join(found[:5])


def test_a_list_of_strings_that_passes_for_a_dictionary_is_found(systems, monkeypatch):
    monkeypatch.setattr(vectors, "unlisted", lambda value: value.listed())
    monkeypatch.delattr(unhashed.StringList, "update_table")
    monkeypatch.delattr(unhashed.StringList, "_order_of")

    assert next(_differences(systems, range(10_000, 10_060)), None)


@pytest.mark.parametrize(
    "sql",
    [
        "SELECT zone, (at AT TIME ZONE zone)::date, count(*) FROM chained GROUP BY 1, 2",
        "SELECT id, date_trunc('day', at, zone), make_timestamptz(2024, 7, 1, 0, 0, 0, zone) FROM chained",
        "SELECT count(at AT TIME ZONE (zone || 'x')) FROM chained",
        "SELECT max(at - '2024-06-01'), min(age(at, '2024-06-01')), count(at - at), max(n / 7.0) "
        "FROM chained",
        "SELECT sum(gcd(n, 2.5)), sum(lcm(n, 0.15)), sum(div(n / 4.0, -2.5)), sum(scale(n * 0.1)), "
        "sum(min_scale(n / 8.0)), max(trim_scale(n / 8.0))::text FROM chained",
        "SELECT e, count(*) FROM chained, jsonb_array_elements_text(doc -> 'a') e GROUP BY 1",
        "SELECT e, count(*) FROM chained, jsonb_array_elements_text(doc -> 'a') e "
        "WHERE jsonb_typeof(doc -> 'a') = 'array' AND e <> 'a' GROUP BY 1",
    ],
)
def test_a_statement_has_the_same_outcome(systems, sql):
    assert _outcome(systems[0], sql) == _outcome(systems[1], sql)


@pytest.mark.parametrize(
    "array",
    [
        "ARRAY[span]",
        "ARRAY[number]",
        "ARRAY[zero]",
        "ARRAY[span::text::interval]",
        "string_to_array(number::text, ',')::numeric[]",
        "ARRAY[id::float8 * zero]",
    ],
)
def test_equal_arrays_keep_their_spellings(systems, array):
    table = """
        CREATE TABLE IF NOT EXISTS spelled (id int, span interval, number numeric, zero float8);
        TRUNCATE spelled;
        INSERT INTO spelled VALUES (1, '1 day', 1.0, 0), (2, '24 hours', 1.00, '-0'), (3, '24 hours', 1, 0)"""
    for each in systems:
        each.execute(table)
    sql = f"SELECT x::text, count(*) FROM spelled, unnest({array}) x GROUP BY 1"
    assert len(expected := _outcome(systems[1], sql)) > 1
    assert _outcome(systems[0], sql) == expected
