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
