"""Compares strict JSON objects, interval strings, arrays of rows and ``bytea_output`` with PostgreSQL."""

import random
import re
from datetime import timedelta
from itertools import product

import pytest
from postgres_everyday import agree, outcome
from test_postgres_dialect import ours, referee  # noqa: F401

import crescando
from crescando.catalog.datatypes.temporal.interval_strings import lacks_space
from tests.scale import scaled
from tests.stored_sql import stored_sql

psycopg = pytest.importorskip("psycopg")

SETUP = rf"""
    CREATE TABLE items (
        id int PRIMARY KEY, g int, k text, j jsonb, n numeric, b bytea, bs bytea[], span interval
    );
    INSERT INTO items VALUES
        (1, 1, 'a', '1', 1.0, '\x{bytes(range(256)).hex()}',
            ARRAY['\x005c22'::bytea, NULL, '', 'NULL'], '1 day'),
        (2, 1, 'b', 'null', 1, '', '{{}}', '24:00'), (3, 1, 'c', '{{"x": null}}', 2, NULL, NULL, NULL),
        (4, 2, 'a', '2', NULL, 'A b', NULL, '1 mon'), (5, 2, 'a', 'null', 10, '\x01', NULL, '-1:30'),
        (6, 3, 'a', NULL, 2, '\xff', NULL, NULL), (7, 3, 'a', '[null]', 2, 'z', NULL, NULL),
        (8, 4, NULL, NULL, NULL, '\\x41', NULL, NULL), (9, NULL, 'a', 'null', 3, 'a', NULL, NULL);
    CREATE VIEW printed AS
        SELECT id, b::text, bs::text, to_json(b), (id, b)::text AS pair, 'bytes_to_string(' AS name FROM items
"""


@pytest.fixture(scope="module")
def both(ours, referee):  # noqa: F811
    for each in (ours, referee):
        each.execute(SETUP)
    return ours, referee


def compare(both, statements, version=0):
    if both[1].info.server_version < version * 10_000:
        pytest.skip(f"needs PostgreSQL {version}")
    outcomes = [(each, outcome(both[0], each), outcome(both[1], each)) for each in statements]
    differences = [f"{x}\n  {y!s:.200}\n  {z!s:.200}" for x, y, z in outcomes if not agree(x, y, z)]
    assert not differences, "\n".join(differences)


@pytest.mark.parametrize(
    ("expression", "expected"),
    [
        ("jsonb_object_agg_strict(k, j) FILTER (WHERE g = 1)", {"a": 1, "c": {"x": None}}),
        ("json_object_agg_strict(k, j) FILTER (WHERE id = 2)", {"b": None}),
        ("json_object('a': 'null'::json ABSENT ON NULL RETURNING jsonb)", {}),
        ("'1day2hours'::interval::text", "1 day 02:00:00"),
        ("pg_input_is_valid('d5', 'interval')", False),
        ("pg_input_is_valid('5 days hours', 'interval')", False),
    ],
)
def test_values_that_need_no_comparison(both, expression, expected):
    assert both[0].execute(f"SELECT {expression} FROM items").fetchone() == (expected,)


@pytest.mark.parametrize("value", ["j", "j::json", "n"])
def test_objects_omit_nulls_and_check_all_keys(both, value):
    options = product(("NULL", "ABSENT"), ("", "WITH UNIQUE"), ("", "RETURNING json", "RETURNING jsonb"))
    calls = [f"{kind}_agg_strict({value})" for kind in ("json", "jsonb")]
    for kind, form in product(("json", "jsonb"), ("strict", "unique", "unique_strict")):
        calls.append(f"{kind}_object_agg_{form}(k, {value} ORDER BY id)")
    for on_null, unique, returning in options:
        clauses = f"{on_null} ON NULL {unique} {returning}"
        calls += f"json_objectagg(k: {value} {clauses})", f"json_object('b': 0, k: {value} {clauses})"
        calls.append(f"json_array({value}, 0 {on_null} ON NULL {returning})")
    groups = ("= 0", "= 1", "= 2", "= 3", "IS NULL")
    source = "FROM (SELECT * FROM items ORDER BY id) i WHERE g"
    compare(both, [f"SELECT {x} {source} {y}" for x, y in product(dict.fromkeys(calls), groups)], version=18)
    for call in calls:  # The SQLSTATE of a NULL key differs between versions.
        found, expected = (outcome(each, f"SELECT {call} {source} = 4") for each in both)
        assert found == expected or found.sqlstate[:2] == expected.sqlstate[:2] == "22", call


def test_a_cast_of_a_column_refuses_what_its_stored_predecessor_accepts(both):
    assert outcome(both[0], "SELECT ('d' || id)::interval FROM items").sqlstate == "22007"
    with crescando.open() as store:
        assert stored_sql(store, "SELECT parse_interval('d5'), CAST('d5' AS interval)").rows() == [
            (timedelta(seconds=5),) * 2
        ]


def test_generated_intervals_are_read_alike(both):
    rng = random.Random(1)
    numbers = ["5", "12", "-3", "+2", "1.5", ".5", "1-2", "4:05", "-4:05:06.7", "2.", "- 1"]
    words = ["d", "h", "m", "s", "y", "day", "Hours", "mon", "min", "ms", "week", "ago", "@", ",", "x"]
    strings = set()
    for _ in range(scaled(400, 10_000)):
        pools = [numbers, words] * 3 if rng.random() < 0.5 else rng.choices([numbers, words], k=5)
        string = "".join(rng.choice(x) + rng.choice(["", " ", " "]) for x in pools[: rng.randint(1, 5)])
        # Only PostgreSQL accepts some pairs of numbers without a space, and the undocumented unit mm.
        if not re.search(r"[\d.]-(?!2)|[.:]\d*-|-2\d*[.:]|mm", string):
            strings.add(string)
    compare(both, [f"SELECT pg_input_is_valid('{each}', 'interval')" for each in sorted(strings)], version=18)
    # PostgreSQL loses the hours of a fractional day that follows a time.
    exact = [
        each for each in sorted(strings) if not (lacks_space(each) or re.search(r":.*\.\d.*[dwm]", each))
    ]
    for each in exact:
        found, expected = (outcome(server, f"SELECT '{each}'::interval") for server in both)
        assert found == expected or found.sqlstate[:2] == expected.sqlstate[:2] == "22", each


@pytest.mark.parametrize("operator", ["=", "<>", "<", ">="])
def test_a_row_is_compared_with_an_array_of_rows(both, operator):
    operands = [
        ("(1, 2)", "ARRAY[(3, 4), (1, 2)]"),
        ("(id, g)", "ARRAY[(2, 1), (9, NULL::int)]"),
        ("(g, k)", "ARRAY[(1, 'b'::text), NULL, (4, k)]"),
        ("(n, span)", "ARRAY[(1.00, interval '1 day')]"),
        ("(g, j)", "ARRAY[(1, '1.0'::jsonb)]"),
        ("CASE WHEN id > 2 THEN (id, g) END", "ARRAY[(3, 1), (10, 1)]"),
        ("NULL", "ARRAY[(1, 2)]"),
        ("(g, n)", "ARRAY(SELECT (g, n) FROM items WHERE id IN (2, 4, 9))"),
        ("(g, k)", "ARRAY(SELECT (g, k) FROM items WHERE id < 0)"),
        ("(g, b)", "ARRAY(SELECT CASE WHEN id > 1 THEN (g, b) END FROM items o WHERE o.id < i.id)"),
        ("(g, n)", "array_agg((g, n)) OVER (ORDER BY id ROWS BETWEEN 2 PRECEDING AND 1 PRECEDING)"),
        ("(g, k)", "ARRAY[(1, 'a'::text)] || (4, k)"),
        ("(id, g)", "ARRAY(SELECT o FROM (SELECT id, g FROM items WHERE id > 7) o)"),
        ("(1, 2)", "ARRAY[(1, 2, 3)]"),
        ("(k, g)", "ARRAY(SELECT (g, k) FROM items)"),
        ("(id, g)", "ARRAY[1, 2]"),
        ("id", "ARRAY[(1, 2)]"),
    ]
    tests = [f"{row} {operator} {word} ({array})" for row, array in operands for word in ("ANY", "ALL")]
    compare(both, [f"SELECT {each} FROM items i ORDER BY id" for each in tests])


def test_rows_are_sought_in_filters_and_paths(both):
    listed = ", ".join(f"({n}, {n % 3})" for n in range(300))
    statements = [
        f"SELECT id FROM items WHERE (id, g) = ANY (ARRAY[{listed}]) ORDER BY id",
        "DELETE FROM items WHERE (id, g) <> ALL (ARRAY[(2, 1), (9, NULL::int)]) RETURNING id",
        """WITH RECURSIVE walk (a, path) AS (
            SELECT 0, ARRAY[(0, 1)] UNION ALL
            SELECT (a + 1) % 4, path || ((a + 1) % 4, 1) FROM walk WHERE NOT ((a + 1) % 4, 1) = ANY (path)
        ) SELECT a, path::text FROM walk ORDER BY a""",
    ]
    compare(both, statements)


BYTES = """b; bs; b::text; b::varchar(9); bs::text; bs::text[]; array_to_string(bs, '|'); (id, b, bs)::text;
    to_json(b); to_jsonb(bs); row_to_json(i); json_build_object(coalesce(b, ''), ARRAY[b]);
    concat(b, bs); format('%s %L', b, b); quote_literal(b); k || b; b::text::bytea;
    '\\x0141'::bytea::text; encode(b, 'escape'); b, span, n, '24:00'::time;
    rank() OVER (ORDER BY (1, b)); json_agg(b) OVER (PARTITION BY id); ARRAY[(id, b)]::text"""


def copied(connection, source):
    with connection.cursor().copy(f"COPY {source}") as rows:
        return sorted(map(bytes, rows))


def test_bytes_follow_each_change_of_their_output_format(both):
    statements = [f"SELECT {each} FROM items i ORDER BY id" for each in BYTES.split(";")]
    statements += "SELECT * FROM printed ORDER BY id", "SELECT * FROM printed WHERE id = 5"
    statements += "UPDATE items SET k = b RETURNING k, b", "SHOW bytea_output"
    statements.append("SELECT b FROM items, generate_series(1, 100) ORDER BY id")
    query = "SELECT b, b::text FROM items WHERE id = %s"
    for change in ("TO hex", "TO 'Escape'", "TO DEFAULT", "TO escape; RESET bytea_output"):
        results = []
        for each in both:
            each.execute(f"SET bytea_output {change}")
            cursors = [each.execute(query, [1], prepare=True, binary=x) for x in (False, True)]
            values = [cursor.pgresult.get_value(0, n) for cursor in cursors for n in (0, 1)]
            copies = copied(each, "items TO STDOUT"), copied(each, "(SELECT b, bs FROM items) TO STDOUT CSV")
            results.append((values, copies))
        assert results[0] == results[1]
        compare(both, statements)


def test_the_output_format_can_be_set_at_startup_and_locally(both, server):
    with psycopg.connect(server.conninfo, autocommit=True, options="-c bytea_output=escape") as connection:
        connection.execute("CREATE VIEW made_escaping AS SELECT b::text FROM items WHERE id = 5")
        connection.execute("PREPARE shown AS SELECT * FROM made_escaping")
        with connection.transaction():
            connection.execute("SET LOCAL bytea_output = hex")
            assert connection.execute("EXECUTE shown").fetchall() == [("\\x01",)]
        assert connection.execute("EXECUTE shown").fetchall() == [("\\001",)]
        definition = "SELECT pg_get_viewdef('printed'::regclass)"
        assert connection.execute(definition).fetchall() == both[0].execute(definition).fetchall()
        connection.execute("SET IntervalStyle = iso_8601")
        assert copied(connection, "(SELECT b, span FROM items WHERE id = 4) TO STDOUT") == [b"A b\tP1M\n"]
    compare(both, ["SET bytea_output = octal"])
