"""A rewrite does not apply where it would change the result."""

from collections import Counter

import pytest

TWICE = "generate_series(1, 2) g"

CASES = {
    "grouping sets of one column under two names": (
        f"SELECT a, b FROM (SELECT id a, id b FROM shops, {TWICE} WHERE id = 1) q GROUP BY ROLLUP (a, b)",
        [(1, 1), (1, None), (None, None)],
    ),
    "an output that equals the definition of another key": (
        f"SELECT a + 1 FROM (SELECT id a, id + 1 b FROM shops, {TWICE} WHERE id = 1) q "
        "GROUP BY ROLLUP (a, b)",
        [(2,), (2,), (None,)],
    ),
    "a constant key that another output contains": (
        "SELECT 5, id + 5 FROM shops WHERE id = 1 GROUP BY ROLLUP (id, 1)",
        [(5, 6), (None, 6), (None, None)],
    ),
    "a constant key above a subquery": (
        "SELECT 5, id + 5 FROM (SELECT id FROM shops, (SELECT max(id) FROM sales) m WHERE id = 1) q "
        "GROUP BY ROLLUP (id, 1)",
        [(5, 6), (None, 6), (None, None)],
    ),
    "the sign of zero": (
        f"SELECT count(DISTINCT ((weight - 0.5) * 0 * g)::text) FROM sales, {TWICE}",
        [(2,)],
    ),
    "the scale of a key in an aggregate": (
        f"SELECT sum(length((n * g)::text)) FROM ones, {TWICE} GROUP BY n",
        [(16,)],
    ),
    "the scale of a key in a join": (
        f"SELECT count(g) FROM ones LEFT JOIN {TWICE} ON (n * g)::text = '1.0' GROUP BY n",
        [(1,)],
    ),
}


@pytest.fixture(scope="module", autouse=True)
def ones(store):
    store.sql("CREATE TABLE ones (n numeric)")
    store.sql("INSERT INTO ones VALUES (1.0), (1.000)")


@pytest.mark.parametrize("name", CASES)
def test_the_result_is_kept(store, name):
    query, expected = CASES[name]

    assert Counter(store.sql(query)) == Counter(expected)


def test_a_view_with_a_pushed_parameter_is_used_twice(store):
    query = "WITH w AS (SELECT id FROM totals WHERE id = ?) SELECT id FROM w UNION SELECT max(id) FROM w"
    store.sql(
        "CREATE VIEW totals AS "
        "SELECT id, (SELECT count(*) FROM shops FULL JOIN sales USING (id)) AS n FROM shops"
    )
    for shop in (2, 3):
        assert store.sql(query, [shop]).rows() == [(shop,)]


@pytest.mark.parametrize(
    "restriction",
    [
        "WHERE s.id = (SELECT max(id) FROM shops)",
        "WHERE s.id = (SELECT id FROM shops ORDER BY id DESC LIMIT 1)",
        "JOIN (SELECT id FROM shops ORDER BY id DESC LIMIT 1) t ON t.id = s.id",
    ],
)
def test_a_query_with_a_key_list_is_used_twice(store, restriction):
    query = (
        f"WITH w AS (SELECT s.id FROM sales s {restriction}) "
        "SELECT count(*) FROM w UNION ALL SELECT sum(id) FROM w"
    )

    assert sorted(store.sql(query)) == [(1,), (9,)]
