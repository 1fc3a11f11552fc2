"""Lists of patterns, built JSON and strings that break ties, on a follower and on its source."""

from random import Random

import psycopg
import pytest
from crescando_postgres.types.rows import data_rows_of
from test_postgres_follow_meaning import LOCALES, differences, follow  # noqa: F401

import crescando
from crescando.catalog.datatypes import json
from crescando.compute.functions import cache, collations, json_outlines
from crescando.sql.postgres import oids
from crescando.sql.postgres.fields import ResultField
from tests.compute.compiled import using
from tests.scale import full_only, scaled

TABLE = r"""
CREATE TABLE t AS SELECT i AS id, i % 7 AS g, timestamp '2024-01-01' + i / 3 % 50 * interval '1 h' AS at,
    (ARRAY['a_b', 'Ab', 'éB', 'É%', 'a\b', 'b "q"', '', 'K', NULL, repeat('ab', 600), 'ß-1'])[1 + i % 11]
        || repeat('b', i % 3) AS s,
    (ARRAY['1.5', '-0', '1e20', '-2e-7', 'NaN', '-Infinity', NULL])[1 + i % 7]::float8 AS f,
    nullif(i % 9 - 3, 1) * 0.50 AS n, 'x'::char(3) AS c, ('{"bb" : 1e2, "a":' || i || '}')::json AS j,
    md5(i::text) AS u, timestamp '2024-01-01' + i * interval '1 s' AS exact
FROM generate_series(1, 200) i;
ALTER TABLE t ADD PRIMARY KEY (id)
"""
LIKE = ["%", "%", "%", "_", "a", "b", "B", "é", "k", r"\_", r"\%", "\\\\", '"', "ab" * 17]
REGEX = ["a?", "b", "B*", ".", r"\w", r"\s?", "é?", "[^a]", "(k|ß|b)", r"\y", "$"]
LEAVES = [
    "id",
    "s",
    "f",
    "f::float4",
    "n",
    "c",
    "at",
    "at::timestamptz",
    "g > 2",
    "j",
    "j::jsonb",
    "NULL::text",
]
LEAVES += ["""'{"b":1.0,"a":[]}'::jsonb""", "ARRAY[f, g]", "ROW(g, s)", "at::date", "'k'::text"]


def pattern_test(rng):
    symbol = rng.choice(["LIKE", "NOT LIKE", "ILIKE", "NOT ILIKE", "~", "~*", "!~", "!~*"])
    atoms = LIKE if "LIKE" in symbol else REGEX
    pool = ["'" + "".join(rng.choices(atoms, k=rng.randint(1, 3))) + "'" for _ in range(rng.choice([2, 9]))]
    items = rng.choices(pool, k=rng.choice([7, 20, 70])) + ["NULL"] * (rng.random() < 0.3)
    array = rng.choice(["ARRAY[{}]", "ARRAY[{}]::varchar[]", "SELECT unnest(ARRAY[{}])"]).format(
        ", ".join(items)
    )
    test = f"{rng.choice(['s', 's', 'upper(s)', 'c'])} {symbol} {rng.choice(['ANY', 'ALL'])} ({array})"
    return f"SELECT {test} FROM t WHERE id < {rng.choice([3, 99, 999])} ORDER BY id"


def document(rng, depth, leaves=LEAVES):
    if not depth:
        return rng.choice(leaves)
    kind = rng.choice(["json", "jsonb", "jsonb"])
    parts = [document(rng, rng.randrange(depth), leaves) for _ in range(rng.randint(1, 4))]
    keys = ["'b'", "'aa'", "'é'", "'a'", "'\"'", "1", "''", "g"]
    built = f"{kind}_build_object({', '.join(f'{rng.choice(keys)}, {each}' for each in parts)})"
    chosen = f"coalesce(CASE WHEN g > 1 THEN {built} END, '[ 1 ]')"
    return rng.choice(
        [built, built, chosen, f"{kind}_build_array({', '.join(parts)})", f"to_{kind}({parts[0]})"]
    )


def nested_document(rng):
    inner = rng.choice(["t", *(document(rng, depth) for depth in (0, 1, 2, 2))])
    groups = (
        f"SELECT id / 4 AS g, jsonb_agg({inner} ORDER BY id) AS d FROM t WHERE id < {rng.choice([9, 999])}"
    )
    return f"WITH x AS ({groups} GROUP BY 1) SELECT d, {document(rng, 2, ['d', 'g', 'x'])} FROM x ORDER BY g"


def sort(rng):
    def key(term):
        return term + rng.choice(["", " DESC", " NULLS FIRST", " DESC NULLS LAST"])

    first, string = (
        rng.choice(["at", "n", "g", "exact", "left(u, 1)"]),
        rng.choice(["s", "upper(s)", "s || g"]),
    )
    order, limit = (
        f"{key(first)}, {key(string)}",
        rng.choice(["", "LIMIT 5", "LIMIT 40 OFFSET 7", "LIMIT 0", "OFFSET 3"]),
    )
    rows = rng.choice(
        ["t", "t", "(SELECT * FROM t WHERE id < 0) t", "t JOIN (SELECT id FROM t) o USING (id)"]
    )
    ranked = f"SELECT id, rank() OVER (PARTITION BY g ORDER BY {order}) AS r FROM {rows}"
    queries = [
        f"SELECT id FROM {rows} ORDER BY {order}, u {limit}",
        f"SELECT DISTINCT ON (id / 9) id FROM {rows} ORDER BY id / 9, {order}, u {limit}",
        f"SELECT min(id) FROM {rows} GROUP BY {first}, {string} ORDER BY {order} {limit}",
        f"SELECT DISTINCT {first}, {string} FROM {rows} ORDER BY {order} {limit}",
        f"SELECT id, lag(id) OVER (ORDER BY id) FROM {rows} ORDER BY {order}, id {limit}",
        f"SELECT * FROM ({ranked}) x WHERE r < 4 ORDER BY id",
        f"SELECT (SELECT id FROM t WHERE g = o.id ORDER BY {order}, u LIMIT 1) FROM t o ORDER BY o.id",
        f"SELECT id, rank() OVER (PARTITION BY {first} ORDER BY {key(string)}) FROM {rows} ORDER BY id",
        f"SELECT id, count(*) OVER (ORDER BY {order} GROUPS 1 PRECEDING EXCLUDE TIES) FROM {rows} ORDER BY 1",
        f"""SELECT array_agg(id ORDER BY {order}, u || 1 / g) FILTER (WHERE g > 0) FROM {rows}
            GROUP BY {rng.choice(["n", "ROLLUP (n)"])} ORDER BY grouping(n), n""",
    ]
    return rng.choice(queries)


@pytest.mark.parametrize("locale", ["icu", pytest.param("libc", marks=full_only)])
def test_generated_reports(follow, locale):  # noqa: F811
    pair, rng = follow(TABLE, LOCALES[locale]), Random(locale)
    queries = [query(rng) for query in (pattern_test, nested_document, sort) for _ in range(scaled(30, 150))]
    assert differences(pair, queries) == []


@pytest.mark.real_thresholds
def test_only_tied_or_returned_strings_get_a_key(follow, monkeypatch):  # noqa: F811
    pair, named, calls = follow(TABLE), collations.collation_named, []
    monkeypatch.setattr(collations, "collation_named", lambda name: calls.append(name) or named(name))
    queries = [
        "SELECT DISTINCT ON (id / 2) id FROM t ORDER BY id / 2, exact DESC, u",
        "SELECT u FROM t GROUP BY u ORDER BY max(at), u LIMIT 2",
        "SELECT id FROM t ORDER BY exact DESC, u",
        "SELECT id FROM t ORDER BY id * 7 % 200, u",
        "SELECT id FROM t ORDER BY c, -id, u",
        "SELECT rank() OVER (PARTITION BY g ORDER BY id / 7, u) FROM t WHERE id > 1 ORDER BY id",
        "SELECT rank() OVER (PARTITION BY exact ORDER BY u) FROM t ORDER BY id",
        "SELECT array_agg(id ORDER BY id / 7, u) FROM t GROUP BY g ORDER BY g",
    ]
    cache.RESULTS.clear()
    assert differences(pair, queries) == []
    assert 0 < len(calls) < 10

    assert differences(pair, [f"SELECT id FROM t ORDER BY id % {n}, u" for n in (2, 3, 4)]) == []
    assert 200 <= len(calls) < 210


def test_a_document_that_is_stored_as_written_is_normalized_within_a_built_one():
    with crescando.open() as store:
        store.sql("CREATE TABLE t (id int PRIMARY KEY, d jsonb)")
        store.table("t").insert({"id": 1, "d": '{"bb":1,"a":2}'})
        for rows in (
            "SELECT 1, d FROM t",
            "SELECT 1, coalesce(d, to_jsonb(id)) FROM t",
            "SELECT 0, to_jsonb(0) UNION ALL SELECT 1, d FROM t",
        ):
            query = f"SELECT jsonb_build_array(d), jsonb_agg(d) OVER () FROM ({rows}) x (n, d) WHERE n = 1"
            assert store.sql(query).rows() == [('[{"a": 2, "bb": 1}]',) * 2]


@pytest.mark.real_thresholds
def test_a_scan_parses_the_selected_documents_once_for_all_fields(monkeypatch):
    parsed, sizes = json_outlines.parsed, []
    monkeypatch.setattr(json_outlines, "parsed", lambda x: sizes.extend(x.lengths) or parsed(x))
    with using("numba"), crescando.open() as store:
        store.sql("CREATE TABLE t (id int PRIMARY KEY, d jsonb)")
        built = "jsonb_build_object('a', i, 'b', -i, 'c', repeat('x', 80))"
        store.sql(f"INSERT INTO t SELECT i, {built} FROM generate_series(1, 20000) i")
        query = """SELECT sum((d ->> 'a')::int), min((d -> 'b')::numeric), count(d ->> 'c')
            FROM t WHERE id BETWEEN 5000 AND 5999"""
        assert store.sql(query).rows() == [(sum(range(5000, 6000)), -5999, 1000)]
    assert sum(size > 80 for size in sizes) == 1000  # The cast to numeric also checks its short members.


@pytest.mark.parametrize("formats", [[], [1]], ids=["text", "binary"])
def test_only_documents_that_need_it_are_normalized_for_the_client(formats, monkeypatch):
    long, fields = str(list(range(500))), [ResultField("d", oids.JSONB)]
    others = ['{"bb": 1, "a": 2}', long.replace(" ", "")]
    results = [[(each,) for each in (long, None, '{"é": 1.0}', *others)], [(long,)]]
    with using("numpy"):
        expected = [data_rows_of(rows, fields, formats) for rows in results]
    normalized, calls = json.normalized, []
    monkeypatch.setattr(json, "normalized", lambda x: calls.append(x) or normalized(x))
    with using("numba"):
        assert [data_rows_of(rows, fields, formats) for rows in results] == expected
    assert calls == others


def test_lists_and_builders_take_parameters_and_can_be_stored(source_server, fresh_server):
    patterns = ["a%", "%b", "NULL", "", "{,}", r"x\_", '"', " é"]
    listed, places = ", ".join(f"'{each}'" for each in patterns), ", ".join(["%s"] * len(patterns))
    script = f"""
        CREATE TABLE w (s text CHECK (s LIKE ANY (ARRAY[{listed}])),
            d jsonb DEFAULT jsonb_build_array(1, 'a'));
        CREATE VIEW v AS SELECT jsonb_build_object('ss', s, 'd', d)
            FROM w WHERE s ILIKE ANY (ARRAY[{listed}]);
        INSERT INTO w SELECT unnest(ARRAY['ab', 'NULL', '', '{{,}}', 'x_', '"', ' é', NULL])"""
    statements = [
        (f"SELECT s, reverse(s) NOT LIKE ALL (ARRAY[{places}]) FROM w", patterns),
        ("SELECT s, reverse(s) LIKE ANY (%s::text[]) FROM w", [[None, *patterns]]),
        ("SELECT s, s ~ ANY ('{^a,c,d,e,f,g,h,L$}'), 'b' ~ ALL ('{b,b,b,b,b,b,.}') FROM w", None),
        (
            "UPDATE w SET d = jsonb_build_object(%s::text, %s::text, 'n', %s, 'd', d) RETURNING d",
            ["kk", None, 1e20],
        ),
        ("SELECT v::text FROM v", None),
        ("SELECT pg_get_constraintdef(oid) FROM pg_constraint WHERE conname = 'w_s_check'", None),
    ]
    with (
        source_server.database() as database,
        database.connect() as theirs,
        psycopg.connect(fresh_server.url, autocommit=True) as ours,
    ):
        for each in (ours, theirs):
            each.execute(script)
            with pytest.raises(psycopg.errors.CheckViolation):
                each.execute("INSERT INTO w VALUES ('xy')")
            with pytest.raises(psycopg.errors.InvalidRegularExpression):
                each.execute("SELECT s ~ ANY ('{c,d,e,f,g,h,(}') FROM w")
        for statement in statements:
            given, expected = (sorted(map(repr, each.execute(*statement))) for each in (ours, theirs))
            assert given == expected, statement
