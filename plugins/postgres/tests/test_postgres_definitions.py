"""Reflected definitions are spelled as in PostgreSQL, and keep their meaning in both servers."""

import postgres_cases as cases
import pytest
from postgres_everyday import FAMILIES, Family, outcome
from test_postgres_dialect import ours, referee  # noqa: F401

from crescando.sql.postgres.deparse import expressions
from tests.scale import full_only, scaled
from tests.stored_sql import stored_view

# ruff: noqa: E501, F811

DEFAULTS = r"""
int DEFAULT 0 | int DEFAULT -1 | int DEFAULT '5' | int DEFAULT 1 + 2 * 3 | int DEFAULT 1.5 | bigint DEFAULT '0'
bigint DEFAULT 5000000000 | smallint DEFAULT 1 | numeric(9,2) DEFAULT 0 | numeric(9,2) DEFAULT 0.00
numeric DEFAULT '0' | numeric DEFAULT -1.5 | numeric DEFAULT '0.0' | float8 DEFAULT 1.5 | real DEFAULT '1.5'
bool DEFAULT 't' | bool DEFAULT FALSE | text DEFAULT 'it''s' | varchar(9) DEFAULT '' | char(3) DEFAULT 'a'
varchar(9) DEFAULT 'a'::varchar(9) | text DEFAULT 'a' || 'b' | text DEFAULT md5(random()::text)
timestamp DEFAULT now() | timestamptz DEFAULT CURRENT_TIMESTAMP | timestamp(3) DEFAULT CURRENT_TIMESTAMP(3)
timestamp DEFAULT LOCALTIMESTAMP | date DEFAULT CURRENT_DATE | date DEFAULT 'Jan 8 2024' | time DEFAULT '10:00'
timestamptz DEFAULT '2024-01-31 10:00:00.5+01' | timestamptz DEFAULT statement_timestamp()
timestamp DEFAULT (now() AT TIME ZONE 'utc') | timestamp DEFAULT timezone('utc', now())
timestamptz DEFAULT now() + interval '1 hour' | interval DEFAULT '36 hours' | uuid DEFAULT gen_random_uuid()
jsonb DEFAULT '{"b":1,"a":[]}' | json DEFAULT '{ }' | text[] DEFAULT '{}' | int[] DEFAULT ARRAY[1,2]
varchar[] DEFAULT '{a, b}' | text[] DEFAULT ARRAY[]::text[] | bytea DEFAULT 'a' | inet DEFAULT '10.0.0.1'
tone DEFAULT 'low' | tone[] DEFAULT '{low,"it''s a"}' | serial | int GENERATED ALWAYS AS (id * 2) STORED
"""
CHECKS = r"""
i > 0 | i >= -1 AND n < 5 OR NOT b | m > 0 | m <> 0.5 | f > 0 | r < 1.5 | v <> '' | s = v | c = 'a' | b
i IN (1, 2) | n NOT IN (1, 2) | v IN ('a', 'b') | s IN ('a') | s IN ('a', 'b') AND b | i BETWEEN 1 AND 5
m NOT BETWEEN 0 AND 1.5 | length(v) > 2 | char_length(s) <= 9 | v LIKE 'a%' | s NOT ILIKE 'a!%' ESCAPE '!'
v ~* '^a' | i IS NOT NULL OR s IS NULL | (i IS NULL) = (s IS NULL) | d > '2024-01-01' | b IS NOT TRUE
(i + 1) * 2 - h / 3 > 0 | i IS DISTINCT FROM h | coalesce(v, 'a') <> lower(v) | trim(s) <> '' | NOT (b AND i > 0)
ts < ts + interval '1 day' | j ->> 'a' = 'b' | i::text <> 'a' | extract(year FROM d) > 0 | "Mixed" > -i
CASE WHEN b THEN i > 0 ELSE true END | ts::timestamp(0) = ts
"""
INDEXES = """
(i, s DESC) | (lower(v) NULLS FIRST) WHERE b | ((i + 1), (j ->> 'a')) | (v varchar_pattern_ops) INCLUDE (i)
USING hash (s) | (i) WHERE v = 'a' AND d IS NULL | ((i::text)) | (coalesce(i, 0))
"""
VIEWS = """
SELECT id FROM part TABLESAMPLE bernoulli (50)
SELECT * FROM part WHERE w > 1 ORDER BY at DESC LIMIT 1 OFFSET 2 | SELECT 1 AS a UNION ALL SELECT id FROM part
SELECT p.i, count(*) FROM item LEFT JOIN part p ON p.i = item.id GROUP BY 1 HAVING max(w) > 0.5
SELECT DISTINCT s AS t, CASE WHEN b THEN 'a' END AS k FROM item, totals WHERE id IN (SELECT i FROM part)
"""
NATIVE_OUTPUTS = r"""
CAST(m AS integer) | CAST(f AS int8) | I * 1000000000 | m / 3 | i / 2 | i * 1.1 | r * r | round(f) | 1e-3 | b = 1
round(f + 0.175, 2) | trunc(f / 3, 1) | round(i, -1) | round(m, 1) | ifnull(s, 'x') | if(b, 1, 2) | x'00ff'
concat(s, i) | s || tz | s LIKE 'a\_b' | c LIKE 'ab' | c = 'ab ' | instr(s, 'b') | len(u) | substr(s, h + 0, 2)
ends_with(s, 'b') | contains(s, '_') | trim(v) | year(d) | hour(tz) | second(ts) | extract(dow FROM tz) / 2
d + INTERVAL 1 MONTH | d - INTERVAL '2 hours' | tz + INTERVAL (h) MONTH | date_trunc('month', d) | date(tz)
date_trunc('day', tz) | tz < ts | tz > '2024-01-31 05:00' | date_add(d, 3) | d - DATE '2024-01-01' | sqrt(abs(m))
avg(i) OVER () | sum(n) OVER () / 2 | rank() OVER (ORDER BY i) | CASE i WHEN 7 THEN 'a' END | ln(f) | epoch(tz)
CAST(ts AS timestamp) | bitand(i, 3) | coalesce(i, 0.5) | i NOT IN (1, 7) | add_micros(ts, n) | sign(i)
octet_length(y) | json_get_text('[5]', 0)
"""
NATIVE_QUERIES = """
SELECT ID, mixed FROM Item ORDER BY I LIMIT 1 | SELECT * FROM totals JOIN ITEM USING (I)
WITH Q AS (SELECT i, count(*) FROM part GROUP BY 1) SELECT q.* FROM q | SELECT median(i), total(h) FROM item
SELECT i + 1 AS K, count(*) AS N FROM part GROUP BY k HAVING n > 1 ORDER BY n
SELECT group_concat(s ORDER BY s) FROM item WHERE EXISTS (SELECT 1 FROM part WHERE part.i = ITEM.id)
SELECT i FROM item UNION SELECT id FROM part ORDER BY 1 LIMIT 2
"""


def _rows(connection, query):
    found = outcome(connection, f"SELECT * FROM ({query.rstrip(';')}) q")
    return repr(found) if isinstance(found, Exception) else (found[0], sorted(found[1], key=repr))


def _definitions(connection, view):
    return connection.execute(f"SELECT pg_get_viewdef('{view}'), pg_get_viewdef('{view}', true)").fetchone()


def _losses(ours, referee, queries):
    """Yield each definition of a view that has other rows than the view, in either server."""
    for query in queries:
        expected, definitions = _rows(referee, query), {}
        if isinstance(expected, str) or _rows(ours, query) != expected:
            continue
        columns = ", ".join(f"c{n}" for n in range(len(expected[0])))
        for each in (ours, referee):
            failure = outcome(each, f" CREATE VIEW reflected ({columns}) AS {query}", is_kept=True)
            if isinstance(failure, Exception):
                assert failure.sqlstate == "0A000", query
                break
            definitions[each], expected = _definitions(each, "reflected"), _rows(each, "TABLE reflected")
            each.execute("DROP VIEW reflected")
        else:
            (full, pretty), theirs = definitions[ours], definitions[referee][0]
            for target, sql in ((referee, full), (referee, pretty), (ours, full), (ours, theirs)):
                if (found := _rows(target, sql)) != expected:
                    place = "crescando" if target is ours else "PostgreSQL"
                    yield f"{query}\n  as {' '.join(sql.split())}\n  in {place}: {found!s:.200}"
                    break


def test_queries_survive_reflection(ours, referee):
    queries = ["SELECT concat(s, NULL), json_extract_path(j, 'a') FROM item", *cases.EQUAL[:: scaled(80, 5)]]
    assert not (found := list(_losses(ours, referee, queries))), "\n".join(found)


@full_only
@pytest.mark.parametrize("name", FAMILIES)
def test_everyday_forms_survive_reflection(ours, referee, name):
    family = Family(name)
    family.create(ours)
    family.create(referee)
    statements = map(family.statement, range(0, len(family.forms), 5))
    queries = [sql for sql, parameters in statements if not parameters]
    assert not (found := list(_losses(ours, referee, queries))), "\n".join(found)


def test_a_planted_bug_is_found(ours, referee, monkeypatch):
    monkeypatch.setitem(expressions._RANKS, "+", 2)
    assert list(_losses(ours, referee, ["SELECT (i + 1) * 2 FROM item"]))


def test_common_definitions_are_spelled_as_in_postgresql(ours, referee):
    def spellings(connection):
        columns = ", ".join(f"c{n} {each}" for n, each in enumerate(cases.cases(DEFAULTS)))
        checks = (f"ADD CONSTRAINT k{n} CHECK ({each})" for n, each in enumerate(cases.cases(CHECKS)))
        for statement in (
            "CREATE TYPE tone AS ENUM ('low', 'it''s a')",
            f"CREATE TABLE spelled_defaults (id int, {columns})",
            "CREATE TABLE spelled AS TABLE item WITH NO DATA",
            f"ALTER TABLE spelled {', '.join(checks)}",
            *(f"CREATE INDEX spelled{n} ON spelled {x}" for n, x in enumerate(cases.cases(INDEXES))),
            *(f"CREATE VIEW spelled_view{n} AS {x}" for n, x in enumerate(cases.cases(VIEWS))),
        ):
            connection.execute(statement)
        rows = connection.execute("""
            WITH own AS (SELECT oid, relkind, p FROM pg_class, unnest('{t,f}'::bool[]) p WHERE relname ~ '^spelled')
            SELECT pg_get_expr(adbin, adrelid, p) FROM pg_attrdef JOIN own ON adrelid = own.oid
            UNION SELECT pg_get_constraintdef(c.oid, p) FROM pg_constraint c JOIN own ON conrelid = own.oid
            UNION SELECT pg_get_indexdef(oid, 0, p) FROM own WHERE relkind = 'i'
            UNION SELECT pg_get_viewdef(oid, p) FROM own WHERE relkind = 'v'""")
        return {each for (each,) in rows}

    found, expected = spellings(ours), spellings(referee)
    assert sorted(found - expected) == sorted(expected - found)
    assert len(expected) > 100


@full_only
def test_views_of_old_releases_keep_their_meaning(ours, referee, server):
    outputs = (f"SELECT id, {each} AS x FROM item" for each in cases.cases(NATIVE_OUTPUTS))
    losses = []
    for each in (ours, referee):
        each.execute("SET TIME ZONE 'America/Los_Angeles'")
    for query in (*outputs, *cases.cases(NATIVE_QUERIES)):
        stored_view(server.store, "native", query)
        expected, sql = _rows(ours, "TABLE native"), _definitions(ours, "native")[0]
        server.store.sql("DROP VIEW native")
        found = [_rows(each, sql) for each in (referee, ours)]
        losses += [f"{query}\n{sql}\n{each}\n{expected}" for each in found if each != expected][:1]
    for each in (ours, referee):
        each.execute("SET TIME ZONE 'UTC'")
    assert not losses, "\n".join(losses)


def new_view(store, name, query):
    store.sql(f"CREATE VIEW {name} AS {query}")


@pytest.mark.parametrize("create", [new_view, stored_view])
@pytest.mark.parametrize(
    "query",
    [
        "SELECT arg_max(s, i) AS x FROM item",
        "SELECT lag(s) IGNORE NULLS OVER (ORDER BY id DESC) AS x FROM item",
        "SELECT f % 2 AS x FROM item",
        "SELECT i + 1 AS K, count(*) AS n FROM item GROUP BY ALL ORDER BY k",
        "SELECT count(*) AS n FROM item GROUP BY ALL",
        "SELECT id, row_number() OVER (ORDER BY i, id) AS N FROM item QUALIFY n < 3 ORDER BY id",
    ],
)
def test_a_view_with_what_postgresql_lacks_can_be_restored_here(ours, server, query, create):
    create(server.store, "native", query)
    expected, sql = _rows(ours, "TABLE native"), _definitions(ours, "native")[0]
    server.store.sql("DROP VIEW native")
    assert _rows(ours, sql) == expected


def test_a_view_without_an_equivalent_cannot_be_restored(ours, referee, server):
    stored_view(server.store, "peculiar", "SELECT first_mode(s) FROM item")
    sql = _definitions(ours, "peculiar")[0]
    assert "crescando_sql('SELECT first_mode(s) FROM item')" in sql
    assert [outcome(each, sql).sqlstate for each in (ours, referee)] == ["42883", "42883"]
