"""Compares the server with PostgreSQL: equal values, names and types, or a refusal."""

import gzip
import os
import re
from contextlib import closing
from copy import replace
from datetime import UTC, date, datetime
from decimal import Decimal
from pathlib import Path

import postgres_cases as cases
import pytest
from crescando_postgres.errors import PgError
from postgres_source import ClonedServer

from benchmarks.peers.databases import postgres_server
from benchmarks.peers.processes import HOST, free_ports
from crescando.sql.bound import Bound, parsed_from
from crescando.sql.dialects import POSTGRES
from crescando.sql.lexer import scan
from crescando.sql.parser import parse
from crescando.sql.postgres.translator import PostgresTranslator
from crescando.sql.printer import printed
from crescando.sql.tree import Node, literal
from tests.scale import full_only, scaled
from tests.sql import differential, generator
from tests.sql.scripts import split_statements

psycopg = pytest.importorskip("psycopg")


def _connect(conninfo):
    connection = psycopg.connect(conninfo, autocommit=True, prepare_threshold=None)
    connection.execute("SET TIME ZONE 'UTC'")
    for statement in split_statements(cases.SETUP):
        connection.execute(statement)
    return connection


@pytest.fixture(scope="module")
def ours(server):
    with _connect(server.conninfo) as connection:
        yield connection


@pytest.fixture(scope="module")
def referee(initdb_template):
    (port,) = free_ports(1)
    settings = {**postgres_server.SETTINGS, "shared_buffers": "16MB", "max_wal_size": "64MB"}
    with (
        closing(ClonedServer(initdb_template, port=port, settings=settings)),
        _connect(f"host={HOST} port={port} dbname=postgres user=bench client_encoding=UTF8") as connection,
    ):
        yield connection


def _outcome(connection, statement, parameters=None):
    """Return the SQLSTATE of a statement, or its columns and rows. Its effects are rolled back."""
    try:
        with connection.transaction(force_rollback=True):
            cursor = psycopg.RawCursor(connection).execute(statement, parameters)
            if cursor.description is None:
                return [], [(cursor.statusmessage,)]
            rows = cursor.fetchall()
            columns = [(each.name, each.type_code) for each in cursor.description]
            return columns, sorted(rows, key=repr) if "RETURNING" in statement else rows
    except psycopg.Error as error:
        return error.sqlstate


def _is_equal(a, b):
    if isinstance(a, list | tuple) and isinstance(b, list | tuple):
        return len(a) == len(b) and all(map(_is_equal, a, b))
    return type(a) is type(b) and (a == b or repr(a) == repr(b) == "nan")


def _differences(ours, referee, statements):
    outcomes = ((each, _outcome(ours, *each), _outcome(referee, *each)) for each in statements)
    return [f"{each}: {a} instead of {b}" for each, a, b in outcomes if not _is_equal(a, b)]


def test_statements_mean_the_same(ours, referee):
    chosen = cases.EQUAL[:: scaled(8, 1)]
    assert not (found := _differences(ours, referee, [(each,) for each in chosen])), "\n".join(found)


def test_the_comparison_notices_a_difference(ours, referee):
    assert len(_differences(ours, referee, [("SELECT 2147483647 + 1 - 1",), ("SELECT version()",)])) == 2


def test_parameters_mean_the_same(ours, referee):
    moment = datetime(2024, 1, 31, 10, tzinfo=UTC)
    statements = [
        ("SELECT $1, $2, $3, $4, $5", [1, "a", 1.5, Decimal("1.50"), None]),
        ("SELECT $1::int8 / 2, $2::int + 1, $3::date + 1, $4::numeric(5,1)", [5, "5", "2024-01-31", 1.25]),
        ("SELECT $1::int, $2::text, $1 / 2, $2 * 1.5", [2.5, 1]),
        ("SELECT id FROM item WHERE i = ANY($1) OR s = ANY($2) ORDER BY id", [[7, 8], ["A%"]]),
        ("SELECT id, i <> ALL($1), i = ANY($2::int8[]) FROM item ORDER BY id", [[7, None], "{}"]),
        ("SELECT id, i = ANY($1::int[]) FROM item ORDER BY id", [None]),
        ("SELECT id FROM item WHERE s LIKE $1 AND b = $2 AND m = $3", ["a\\_b", "t", "2.5"]),
        ("SELECT s LIKE $1, s LIKE $2 FROM item ORDER BY id", ["_\\%", "a%"]),
        ("SELECT s LIKE $1, s ILIKE $2::text FROM item ORDER BY id", [None, "a_"]),
        ("SELECT id FROM item WHERE c = $1 AND r = $2", ["ab  ", "0.1"]),
        ("SELECT id FROM item WHERE ts > $1 AND d = $2 AND tz < $1", [moment, date(2024, 1, 31)]),
        ("SELECT id FROM item WHERE u = $1", ["A0EEBC999C0B4EF8BB6D6BB9BD380A11"]),
        ("SELECT id FROM item WHERE $1::int IS NULL OR i = $1 ORDER BY i LIMIT $2 OFFSET $3", [None, 1, 1]),
        ("SELECT ts + $1 * interval '1 day' FROM item ORDER BY id", [2]),
        ("SELECT $1 / 2, $2 / 2, $1 + 0.1, $2 + 0.1, $3 + 0.2", [Decimal(5), 5.0, 0.1]),
        ("SELECT i / $1, i * $2, m * $2, coalesce(i, $1) / 2 FROM item ORDER BY id", [Decimal(2), 0.1]),
        ("SELECT $1::text, $2::date, $3::int + 1, $1 || 'a', $2::date + 1", [None, None, None]),
        ("SELECT $1::timestamp, $1::date, $2::timestamptz, $2 + 1", [moment, date(2024, 1, 31)]),
        ("SELECT id FROM item WHERE d = ANY($1) OR m = ANY($2) ORDER BY 1", [[date(2024, 1, 31)], [-3.55]]),
        ("SELECT id FROM item WHERE ts = ANY($1) OR u = ANY($2) ORDER BY 1", [[moment], "{}"]),
        ("SELECT id FROM item ORDER BY id LIMIT $1", [None]),
        ("SELECT id FROM item WHERE y = $1 AND b = $2", [b"\x00\xff", True]),
        ("SELECT $1::int[], $2::text[], 2 > ANY($1), 2 = ANY($1), unnest($2)", [[1, None], ["a,", ""]]),
        ("SELECT id FROM item WHERE s ~ $1 AND h = ($2::int2[])[1]", ["^a", "{2}"]),
        ("SELECT $2", ["a", "b"]),
        ("INSERT INTO part (id) VALUES ($1::INTEGER)", [None]),
        ("INSERT INTO item (id, v) VALUES (9, $1::VARCHAR)", ["abcdef"]),
        ("INSERT INTO item (id, c, v) VALUES (9, $1, $2) RETURNING c || 'x', v", ["a ", "a "]),
        ("INSERT INTO item (id, i, m, ts) VALUES (9, $1, $2, $3) RETURNING i, m, ts", [2.5, 1, moment]),
        ("INSERT INTO item (id, j) VALUES (9, $1)", ["{"]),
        ("INSERT INTO part VALUES ($1), ($2) ON CONFLICT (id) DO UPDATE SET w = 1", [4, 4]),
        ("INSERT INTO part VALUES ($1), ($2) ON CONFLICT (id) DO UPDATE SET w = 1", [4, 1]),
        ("UPDATE item SET m = $1, s = $2, d = $3 RETURNING m, s, d", [Decimal("1.005"), 5, moment]),
    ]
    assert not (found := _differences(ours, referee, statements)), "\n".join(found)


def test_float_errors_do_not_decide_the_rounding_of_numerics(ours, referee):
    for each in (ours, referee):
        each.execute("CREATE TABLE price (p numeric(12,2), wide numeric(18,2), stored numeric(12,2))")
        n = scaled(300, 10_000)
        each.execute(f"INSERT INTO price SELECT g * 0.01, g * 0.01 FROM generate_series(-{n}, {n}) g")
    # The precision of wide leaves no room to divide last.
    forms = """round(X / 100 * 15, 2) | (X / 100 * 15)::numeric(9,2) | trunc(X / 100 * 30, 2)
        floor(X / 10 * 1000) | round(X / 100 * 15, 1 + 1)
        ceil(X / 10 * 1000) | round(X / 10 * 500) | (X / 10 * 500)::int | round(X - X / 100 * 15, 2)
        round(((X + 80) / 80 - 1) * 100, 2) | round((X + 1000000) / 100 * 15, 2)"""
    outputs = ", ".join(cases.cases(forms))
    statements = [
        *(f"SELECT {outputs.replace('X', column)} FROM price ORDER BY p" for column in ("p", "wide")),
        "SELECT count(*) FROM price WHERE p / 100 * 100 <> p OR p / 4 + p / 4 * 3 <> p",
        "SELECT round(x * 15, 2) FROM (SELECT p / 100 AS x FROM price) q ORDER BY x",
        "SELECT round(sum(p / 100) * 15, 2), round(avg(p) * 1.5, 2) FROM price GROUP BY p ORDER BY p",
        "SELECT round(wide / 100 * 15, 2), count(*) FROM price GROUP BY 1 ORDER BY 1",
        "UPDATE price SET stored = wide / 100 * 15, wide = p / 100 * 15 RETURNING p, wide, stored",
    ]
    assert not (found := _differences(ours, referee, [(x,) for x in statements])), [x[:300] for x in found]


def test_what_would_differ_is_refused(ours):
    refused = cases.cases(cases.REFUSED)
    assert {each: _outcome(ours, each) for each in refused} == dict.fromkeys(refused, "0A000")


def test_make_date_rejects_invalid_fields(ours):
    fields = "2023, 2, 29", "2024, 120, 1", "2024, 1, -1", "20240, 1, 1", "0, 1, 1", "-5, 1, 1"
    assert {_outcome(ours, f"SELECT make_date({each})") for each in fields} == {"22008"}


def test_errors_show_no_hidden_key(ours):
    ours.execute("CREATE TABLE keyless (s text, d date)")
    ours.execute("INSERT INTO keyless VALUES ('Jan 8th')")
    for statement in ("SELECT s::date FROM keyless", "UPDATE keyless SET d = s::date"):
        with pytest.raises(psycopg.errors.InvalidDatetimeFormat, match="date") as caught:
            ours.execute(statement)
        assert "key" not in str(caught.value)
    with pytest.raises(psycopg.errors.DivisionByZero, match=r"the key \(1\)"):
        ours.execute("UPDATE item SET i = 1 / (id - 1)")


def test_generated_statements(ours, referee, monkeypatch):
    """Both servers get those of the differential test, half of them without NULLS FIRST or LAST."""

    def statement(seed):
        made = generate(seed)
        return replace(made, sql=re.sub(" NULLS (FIRST|LAST)", "", made.sql)) if seed % 2 else made

    generate = generator.statement
    monkeypatch.setattr(generator, "statement", statement)
    targets = differential.Server("postgresql", referee), differential.Server("crescando", ours)
    n_statements = scaled(25, 1000)
    report = differential.compare(targets[:1], targets[1:], range(n_statements))
    assert not report.differences, "\n".join(report.differences)
    assert report.counts["crescando"] > 0.8 * n_statements


def test_length_limits_follow_alter_table(ours):
    def accepts(n):
        return _outcome(ours, f"INSERT INTO sized SELECT repeat('a', {n})") != "22001"

    ours.execute("CREATE TABLE sized (a varchar(2))")
    assert (accepts(2), accepts(3)) == (True, False)
    ours.execute("ALTER TABLE sized RENAME a TO b")
    ours.execute("ALTER TABLE sized ALTER b TYPE varchar(3), ADD a varchar(1) CHECK (a <> '')")
    assert (accepts(3), accepts(4)) == (True, False)
    ours.execute("INSERT INTO sized VALUES ('123')")
    with pytest.raises(psycopg.errors.StringDataRightTruncation):
        ours.execute("ALTER TABLE sized ALTER b TYPE char(2)")
    ours.execute("ALTER TABLE sized ALTER b TYPE text")
    assert accepts(100)
    ours.execute("ALTER TABLE sized ALTER b TYPE int8 USING b::int8 + 1")
    assert ours.execute("SELECT * FROM sized").fetchall() == [(124, None)]


def test_definitions(ours):
    script = """
        CREATE TABLE Copy1 (A, B) AS SELECT id + 1, 1.50 FROM item;
        CREATE UNIQUE INDEX One ON public.copy1 USING btree (A DESC NULLS LAST) NULLS DISTINCT;
        CREATE INDEX ON copy1 ((a + 1), abs(b)) WHERE a > '1';
        ALTER TABLE ONLY copy1 ALTER a SET NOT NULL, ALTER b SET DEFAULT '2.5', ADD PRIMARY KEY (a);
        ALTER TABLE copy1 ADD UNIQUE NULLS DISTINCT (a, b);
        ALTER TABLE IF EXISTS missing ADD x int;
        COMMENT ON TABLE copy1 IS 'it''s';
        VACUUM ANALYZE copy1;
        DROP INDEX ONE;
        TRUNCATE copy1;
        INSERT INTO copy1 VALUES (1)
    """
    for statement in split_statements(script):
        ours.execute(statement)
    assert _outcome(ours, "TABLE copy1") == ([("a", 23), ("b", 1700)], [(1, Decimal("2.50"))])


def test_a_long_insert_is_copied_where_it_can_be(ours, referee):
    plain = "({}, -1, 1.005, 'it''s', 'a', NULL, '2024-01-31 10:00:00', true)"
    special = "({}, 1.5, '2', N'a ', 'a ', '2024-01-31 10:00', '2024-01-31 10:00+01', 'yes')"
    rows = ", ".join((special if n % 50 == 0 else plain).format(n) for n in range(10, 300))
    insert = f"INSERT INTO item (id, i, m, v, c, d, ts, b) VALUES {rows}"
    endings = " RETURNING id, i, m, v, c || 'x', d, ts, b", ", (300, 1, 1, 'a', 'a', NULL, NULL, 2)"
    assert not _differences(ours, referee, [(insert + each,) for each in endings])


def tree_of(translated):
    """Return the tree that runs, with lifted literals in the place of their parameters."""
    source = translated.source
    if not isinstance(source, Bound):
        return source
    shared, values = source.lifted or (source, ())
    tree = parsed_from(shared).tree
    for node in tree.walk() if values else ():
        if node.key == "in" and "field" in node.args:
            node.args["expressions"] = list(map(literal, values[node.args.pop("field").value]))
        elif node.key == "placeholder":
            node.key, node.value = "literal", values[node.value]
    for node in reversed(list(tree.walk())):  # A lifted output states the type that its literal has anyway.
        if node.key == "cast" and node.this.key == "literal":
            types = type(node.this.value), node.args["to"].value.value
            if types in ((int, "int64"), (str, "string")):
                node.key, node.value, node.args = "literal", node.this.value, {}
    return repr(tree)


def test_a_template_gives_the_translation_of_each_statement(ours, server):
    def translated(translator, text):
        try:
            found = translator.translate(text, schemas)
        except PgError as error:
            return error.sqlstate
        return found.kind, tree_of(found), found.outputs

    def changed(found):
        if found[0][0] == "'":
            return {"'2024-01-31'": "'1999-12-01'", "'hour'": "'day'"}.get(found[0], found[0][:-1] + "1'")
        return str(int(found[0]) + 1)

    schemas, shared = server.store.schemas(), PostgresTranslator()
    for text in cases.EQUAL:
        for each in (text, re.sub(r"'[^']*'|\b\d+\b", changed, text)):
            assert translated(shared, each) == translated(PostgresTranslator(), each), each


def test_a_printed_query_is_parsed_as_the_bound_tree(ours, server):
    def normal(node):
        if isinstance(node, list):
            return list(map(normal, node))
        if not isinstance(node, Node):
            return node
        if node.key == "paren":
            return normal(node.this)
        if node.key == "neg" and node.this.key == "literal":
            return "literal", -node.this.value, {}
        if node.name == "current_date":
            return "current_date"
        args = {name: normal(value) for name, value in node.args.items() if value}
        if node.key in ("and", "or"):
            parts = args["expressions"]
            args["expressions"] = [
                y for x in parts for y in (x[2]["expressions"] if x[0] == node.key else [x])
            ]
        return node.key, node.value if node.key in ("literal", "type", "frame", "bound") else None, args

    schemas, n_queries = server.store.schemas(), 0
    for text in cases.EQUAL:
        try:
            translated = PostgresTranslator().translate(text, schemas)
            sql = printed(tree := parsed_from(translated.source).tree) if translated.kind == "query" else ""
        except PgError:  # It is invalid, or has a routine, which no view can store.
            continue
        if sql:
            n_queries += 1
            assert normal(parse(sql).tree) == normal(tree), text
    assert n_queries > 200


@pytest.mark.parametrize(
    ("statement", "path"),
    [
        ("SELECT i + 1 FROM item WHERE d > '2024-01-01' AND s LIKE 'a%' ORDER BY m LIMIT 3", "shared scan"),
        (
            "SELECT v, sum(n), avg(m) FROM item WHERE i = '5' GROUP BY v ORDER BY 2 DESC LIMIT 3",
            "shared scan",
        ),
        (
            "SELECT x.s, w FROM item x JOIN part p ON p.i = x.id WHERE m < 1.5 ORDER BY w LIMIT 3",
            "shared join",
        ),
    ],
)
def test_translations_share_scans_and_plans(ours, server, statement, path):
    assert path in ours.execute(f"EXPLAIN {statement}").fetchone()[0].lower()
    translator, schemas = PostgresTranslator(), server.store.schemas()
    translator.translate(statement, schemas)
    shared, _ = translator.translate(statement.replace("LIMIT 3", "LIMIT 4"), schemas).source.lifted
    assert not re.search(r"'|1\.5|= 5|LIMIT \d", printed(parsed_from(shared).tree))


def test_a_pattern_without_a_backslash_needs_no_escape(ours, server):
    translated = PostgresTranslator().translate("SELECT 1 FROM item WHERE s LIKE $1", server.store.schemas())
    trees = (parsed_from(translated.source_for([each])).tree for each in ("a%", "a\\%"))
    assert ["ESCAPE" in printed(each) for each in trees] == [False, True]


def test_writes_that_differ_in_literals_share_a_plan(ours, server):
    texts, translator = (
        (f"UPDATE item SET i = i + -{n}, s = 'a''{n}' WHERE id = {n}" for n in (1, 2, 3)),
        PostgresTranslator(),
    )
    _, a, b = (translator.translate(text, server.store.schemas()).source.lifted for text in texts)
    assert (a[0], b[1]) == (b[0], (-3, "a'3", 3))


def test_classification(ours, server):
    kinds = {
        "SELECT 'pg_class', 'version()', 1 AS pg_rating, pg_catalog.abs(1)": "query",
        "WITH x AS (SELECT 1) DELETE FROM part": "delete",
        "/* c */ BEGIN": "other",
        " ; -- c": "empty",
    }
    schemas = server.store.schemas()
    assert {text: PostgresTranslator().translate(text, schemas).kind for text in kinds} == kinds


@pytest.mark.parametrize(
    "expression",
    [
        "(" * 5000 + "1" + ")" * 5000,
        "nullif(" * 40 + "j::jsonb" + ", '1')" * 40,
        "1 = ANY (ARRAY[" + "CASE " * 40 + "i" + " WHEN 1 THEN 1 WHEN 2 THEN 2 END" * 40 + "] || 1)",
        "CASE " * 40 + "i" + " WHEN 1 THEN 1 WHEN 2 THEN 2 END" * 40,
    ],
    ids=range(4),
)
def test_a_translation_cannot_explode(ours, expression):
    assert _outcome(ours, f"SELECT {expression} FROM item") == "54001"


def test_lexer():
    parts = ["SELECT ';', \";\", E'\\';', $a$;$$;$a$", "SELECT a$b$ /* ; /* ; */ ; */ -- ;\n+ 1", "SELECT ';"]
    assert split_statements("; ;".join(parts) + "x") == [*parts[:2], parts[2] + "x"]
    assert [each.value for each in scan("Éa.\"B\"\"\"<=-1::X 'a'\n'b'", POSTGRES)] == [
        *("Éa", ".", 'B"', "<=", "-", "1", "::", "x", "ab")
    ]


@full_only
def test_chinook(fresh_server):
    path = Path(os.environ.get("CRESCANDO_SCHEMAS", "")) / "Chinook_PostgreSql.sql.gz"
    if not path.exists():
        pytest.skip("set CRESCANDO_SCHEMAS")
    script = gzip.decompress(path.read_bytes()).decode("utf-8-sig").partition("\\c chinook;")[2]
    with psycopg.connect(fresh_server.conninfo, autocommit=True) as connection:
        for statement in split_statements(script):
            connection.execute(statement)
        assert connection.execute("SELECT count(*), sum(total) FROM invoice").fetchone() == (
            412,
            Decimal("2328.60"),
        )
