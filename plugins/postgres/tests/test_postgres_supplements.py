"""The functions and operators that PostgreSQL lacks, compared with equivalent SQL in PostgreSQL."""

import re
from random import Random

import psycopg
import pytest
from test_postgres_dialect import _is_equal, _outcome, ours, referee  # noqa: F401

from tests.scale import scaled

COLUMNS = {
    "int": ("i", "h", "3"),
    "float": ("f", "r"),
    "text": ("s", "v", "'b'::text"),
    "bool": ("b",),
    "date": ("d",),
    "time": ("ts",),
    "instant": ("tz",),
}

# For each type, our form and PostgreSQL's. <int> is an operand, and {0} is the first one.
FORMS = {
    "int": {
        "len(<text>)": "length({0})::int8",
        "instr(<text>, <text>)": "strpos({0}, {1})::int8",
        "ifnull(<int>, <int>)": "coalesce({0}, {1})",
        "if(<bool>, <int>, <int>)": "CASE WHEN {0} THEN {1} ELSE {2} END",
        "bitxor(<int>, <int>)": "({0}::int8 # {1})",
        "month(<date>)": "extract(month FROM {0})::int8",
        "dayofyear(<time>)": "extract(doy FROM {0})::int8",
        "hour(<instant>)": "extract(hour FROM {0})::int8",
        "second(<time>)": "floor(extract(second FROM {0}))::int8",
        "(date_diff(<instant>, <date>) % 9)": "(({0}::date - {1})::int8 % 9)",
        "<bool>::int8": "{0}::int::int8",
    },
    "float": {
        "trunc(<float>, 1)": "trunc({0}::float8::numeric, 1)::float8",
        "(floor(<float>) % 2)": "(floor({0})::numeric % 2)::float8",
    },
    "text": {
        "(<int> || <bool>)": "({0}::text || {1}::text)",
        "ifnull(<text>, 'x')": "coalesce({0}, 'x')",
    },
    "bool": {
        "(<int> == <int>)": "({0} = {1})",
        "(<text> NOT NULL)": "({0} IS NOT NULL)",
        "(<bool> = 1)": "({0} = true)",
        "(<bool> IN (0, NULL))": "({0} IN (false, NULL))",
        "contains(<text>, <text>)": "(strpos({0}, {1}) > 0)",
        "ends_with(<text>, 'b')": "({0} LIKE '%b')",
        "(epoch(<instant>) > 1704067199)": "(extract(epoch FROM {0}) > 1704067199)",
    },
    "date": {
        "date_add(<date>, <int>)": "({0} + {1}::int)",
        "date_sub(<date>, <int>)": "({0} - {1}::int)",
        "add_months(<date>, <int>)": "({0} + {1} * interval '1 month')::date",
    },
    "time": {
        "(<date> + INTERVAL 2 HOUR)": "({0} + interval '2 hours')",
        "(<time> - INTERVAL (<int>) QUARTERS)": "({0} - {1} * interval '3 months')",
        "(<time> + INTERVAL -1.5 DAY)": "({0} + interval '-1.5 days')",
    },
    "instant": {
        "add_months(<instant>, <int>)": "({0} + {1} * interval '1 month')",
        "add_micros(<instant>, <int>)": "({0} + {1} * interval '1 microsecond')",
        "(<instant> + INTERVAL (<int>) WEEK)": "({0} + {1} * interval '7 days')",
    },
}

AGGREGATES = {
    "median(<int>)": "percentile_cont(0.5) WITHIN GROUP (ORDER BY {0})",
    "quantile_cont(<int>, 0.25)": "percentile_cont(0.25) WITHIN GROUP (ORDER BY {0})",
    "quantile_disc(<date>, 0.9)": "percentile_disc(0.9) WITHIN GROUP (ORDER BY {0})",
    "total(<int>)": "coalesce(sum({0}), 0)::float8",
    "mode(<time>) FILTER (WHERE id = 1)": "min({0}) FILTER (WHERE id = 1)",
    "max(<bool>)": "bool_or({0})",
    "arg_min(<instant>, -id) FILTER (WHERE id < 3)": "min({0}) FILTER (WHERE id = 2)",
    "group_concat(<int> ORDER BY id)": "string_agg({0}::text, ',' ORDER BY id)",
    "group_concat(<text>, '; ' ORDER BY id DESC)": "string_agg({0}, '; ' ORDER BY id DESC)",
    "string_agg(<text> ORDER BY id)": "string_agg({0}, ',' ORDER BY id)",
}


def _drawn(random, forms, depth):
    """Return an expression in our spelling and in PostgreSQL's."""
    form, equivalents = random.choice(list(forms)), []

    def operand(found):
        own = equivalent = random.choice(COLUMNS[found[1]])
        if depth and random.random() < 0.7:
            own, equivalent = _drawn(random, FORMS[found[1]], depth - 1)
        equivalents.append(equivalent)
        return own

    return re.sub(r"<(\w+)>", operand, form), forms[form].format(*equivalents)


def _queries(seed):
    random = Random(seed)
    for forms in (*FORMS.values(), AGGREGATES):
        order = "" if forms is AGGREGATES else " ORDER BY id"
        pairs = [_drawn(random, {form: forms[form]}, seed % 3) for form in forms]
        yield [
            f"SELECT {', '.join(f'{x} AS c{n}' for n, x in enumerate(outputs))} FROM item{order}"
            for outputs in zip(*pairs, strict=True)
        ]


@pytest.mark.parametrize("seed", range(scaled(4, 40)))
def test_queries_and_views_agree_with_their_equivalents(ours, referee, seed):  # noqa: F811
    for each in (ours, referee):
        each.execute(f"SET TIME ZONE '{'America/Los_Angeles' if seed % 2 else 'UTC'}'")
    for query, equivalent in _queries(seed):
        expected = _outcome(referee, equivalent)
        assert not isinstance(expected, str), equivalent
        ours.execute(f"CREATE VIEW supplemented AS {query}")
        [definition] = ours.execute("SELECT pg_get_viewdef('supplemented')").fetchone()
        found = {each: _outcome(ours, each) for each in (query, "TABLE supplemented", definition)}
        ours.execute("DROP VIEW supplemented")
        assert not {x: y for x, y in found.items() if not _is_equal(y, expected)}, expected


@pytest.mark.parametrize(
    "output",
    [
        "interval - 1 week",
        "interval + (1) days",
        "interval between day AND 5",
        "interval '2' hours",
        "interval '2' hour",
        "interval days",
        "abs(day) ignore",
        "round(2.675, 2)",
    ],
)
def test_valid_statements_keep_their_meaning(ours, referee, output):  # noqa: F811
    query = f"SELECT {output} FROM (VALUES (3, 2)) t (interval, day)"
    expected = _outcome(referee, query)
    assert not isinstance(expected, str)
    assert _is_equal(_outcome(ours, query), expected)


def test_the_functions_of_a_source_win(pair):
    pair.start("""CREATE TABLE t (id int PRIMARY KEY, s text); INSERT INTO t VALUES (1, 'ab');
        CREATE FUNCTION len(text) RETURNS int RETURN -1;
        CREATE FUNCTION ifnull(int, int) RETURNS int RETURN $2;
        CREATE AGGREGATE median(int) (sfunc = int4pl, stype = int, initcond = '100');
        CREATE VIEW v AS SELECT len(s), ifnull(id, 5) FROM t""")
    pair.check()
    with psycopg.connect(pair.server.conninfo, autocommit=True) as db:
        for query in ("SELECT len(s), ifnull(id, 5) FROM t", "TABLE v"):
            assert db.execute(query).fetchall() == [(-1, 5)]
        assert db.execute("SELECT instr(s, 'b') FROM t").fetchall() == [(2,)]
        with pytest.raises(psycopg.Error, match="median"):
            db.execute("SELECT median(id) FROM t")
