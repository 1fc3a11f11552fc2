"""Long IN lists in lateral joins, compared with PostgreSQL."""

import psycopg
import pytest

from tests.scale import full_only, scaled

TABLES = """
CREATE TABLE shops (id int PRIMARY KEY, size int);
CREATE TABLE sales (id int PRIMARY KEY, shop int, n int, code text, doc jsonb);
INSERT INTO shops SELECT i, i % 7 FROM generate_series(1, 20) i;
INSERT INTO sales SELECT i, i % 25, nullif(i % 90, 3), 'x' || i % 90, to_jsonb(i % 90 * 1.0)
FROM generate_series(1, 150) i
"""
FIRST = "LATERAL (SELECT * FROM sales WHERE shop = shops.id {} ORDER BY id LIMIT 3) s".format
JOINS = [
    f"JOIN {FIRST('')} ON {{}}",
    f"LEFT JOIN {FIRST('')} ON {{}} OR size = 1",
    f"LEFT JOIN ({FIRST('')} JOIN shops other ON other.id = s.id) ON {{}}",
    f"LEFT JOIN {FIRST('AND {}')} ON true",
]


@pytest.fixture(scope="module")
def both(source_server, server):
    with (
        source_server.database() as database,
        database.connect() as theirs,
        psycopg.connect(server.conninfo, autocommit=True) as ours,
    ):
        for each in (ours, theirs):
            each.execute(TABLES)
        yield ours, theirs


def listed(template, length):
    return ", ".join(template.format(2 * n) for n in range(length))


def assert_same(both, join, condition, parameters=None):
    query = f"SELECT shops.id, s.id FROM shops {join.format(condition)} ORDER BY 1, 2"
    given, expected = (each.execute(query, parameters).fetchall() for each in both)
    assert given == expected, query[:300]


@pytest.mark.parametrize("join", JOINS)
def test_a_long_list_can_be_in_any_condition_of_a_lateral_join(both, join):
    numbers = list(range(0, 400, 2))
    assert_same(both, join, f"n IN ({listed('{}', 200)})")
    assert_same(both, join, f"n NOT IN ({listed('%s', 200)})", numbers)
    assert_same(both, join, "n = ANY (%s)", [numbers])
    assert_same(both, join, f"doc NOT IN ({listed(repr('{}'), 100)})")
    assert_same(both, join, f"""(n, code) NOT IN ({listed("({0}, 'x{0}')", 200)})""")


def test_a_function_can_be_the_lateral_item(both):
    assert_same(both, "LEFT JOIN generate_series(1, size) s (id) ON {}", f"s.id IN ({listed('{}', 200)})")


@full_only
def test_a_list_can_be_longer_than_any_expression(both):
    assert_same(both, JOINS[1], "n <> ALL ('{" + listed("{}", scaled(8000, 50_000)) + "}')")
    assert_same(both, JOINS[1], f"doc IN (NULL, {listed(repr('{}'), 3000)})")
    assert_same(both, JOINS[1], f"""(n, code) NOT IN ((1, NULL), {listed("({0}, 'x{0}')", 3000)})""")
