"""Each rule lets storage run a query that it otherwise could not, with the same result."""

from collections import Counter

import pytest

from crescando.query.rewrite import normalize, rules
from tests.sql.paths import in_duckdb, in_storage

EXISTS = "SELECT id FROM shops s WHERE EXISTS (SELECT 1 FROM sales WHERE shop = s.id {})"

CASES = {
    normalize.remove_parentheses: ["SELECT count(*) FROM shops WHERE id IN (((SELECT shop FROM sales)))"],
    normalize.skip_nested_scans: ["SELECT count(*) FROM (((SELECT shop FROM sales))) q"],
    normalize.fold_subqueries_without_tables: [
        "SELECT count(*) FROM sales WHERE DATE '2020-01-01' + id < (SELECT current_date - 3)",
    ],
    normalize.lower_boolean_aggregates: [
        "SELECT shop, bool_or(price > 220), every(kind < 'c') FILTER (WHERE id < 4) FROM sales GROUP BY 1",
    ],
    normalize.drop_clauses_of_tests: [
        EXISTS.format("ORDER BY price LIMIT 1"),
        "SELECT id FROM shops WHERE id IN (SELECT shop FROM sales ORDER BY 1)",
    ],
    normalize.drop_order_below_groups: [
        "SELECT n, count(*) FROM (SELECT shop, count(*) AS n FROM sales GROUP BY 1 ORDER BY 1) q GROUP BY n",
    ],
    normalize.flip_joins: [
        "SELECT region, count(price) FROM sales RIGHT JOIN shops s ON s.id = shop GROUP BY 1",
        "SELECT * FROM sales RIGHT JOIN shops USING (id)",
        "SELECT count(*) FROM refunds r JOIN (sales a LEFT JOIN shops s ON s.id = a.shop) ON r.shop = a.id",
    ],
    normalize.drop_null_matches: [
        "SELECT region, count(*) FROM sales LEFT JOIN shops s ON shop IS NOT DISTINCT FROM s.id GROUP BY 1",
        "SELECT count(*) FROM sales JOIN shops s ON shop = s.id OR shop IS NULL AND s.id IS NULL",
    ],
}


@pytest.mark.parametrize("rule", CASES)
def test_a_rule_moves_its_queries_into_storage(store, rule, monkeypatch):
    for query in CASES[rule]:
        assert Counter(in_storage(store, query)) == Counter(in_duckdb(store, query)), query

    # Some typed rules would have the same effect, but do not accept every query.
    others = [each for each in rules.rules_of(rules.Pass.FORMS) if each.function is not rule]
    monkeypatch.setattr(rules, "rules_of", lambda when: others if when is rules.Pass.FORMS else [])
    for query in CASES[rule]:
        assert store.sql(f"EXPLAIN {query}").rows()[0][0].startswith(("Interpreter", "DuckDB")), query


@pytest.mark.parametrize(
    ("clauses", "planned"),
    [
        ("LEFT JOIN shops s ON s.id = a.shop WHERE region = 'north'", "Inner join shops"),
        ("LEFT JOIN shops s ON s.id = a.shop JOIN refunds r ON r.shop = s.id", "Inner join shops"),
        ("LEFT JOIN shops s ON s.id = a.shop WHERE coalesce(region, '') < 'a'", "Left join shops"),
        ("JOIN shops s ON s.id = a.shop WHERE s.id = 3", "sales where sales.shop = 3"),
        ("LEFT JOIN shops s ON s.id = a.shop WHERE a.shop = 4", "Left join shops"),
    ],
)
def test_conditions_simplify_joins(store, clauses, planned):
    query = f"SELECT count(region) FROM sales a {clauses}"

    assert planned in repr(store.sql(f"EXPLAIN {query}"))
    assert in_storage(store, query).rows() == in_duckdb(store, query).rows()


def test_a_limit_of_exists_is_dropped_only_by_its_value(store):
    for n in range(4):
        assert len(in_storage(store, EXISTS.format(f"AND id > {n} LIMIT 1"))) == 4
    assert len(store.sql(EXISTS.format("AND id > 4 LIMIT 0"))) == 0
    assert len(store.sql(EXISTS.format("LIMIT 1 OFFSET 100"))) == 0


@pytest.mark.parametrize(
    ("query", "expected"),
    [
        ("SELECT string_agg(id::text, '') FROM (SELECT id FROM shops ORDER BY id DESC) q", "93210"),
        ("SELECT sum(id) FROM (SELECT DISTINCT ON (region) id FROM shops ORDER BY region, id DESC) q", 15),
        ("SELECT count(*) FROM shops a JOIN shops b ON a.region IS NOT DISTINCT FROM b.region", 7),
        ("SELECT count(*) FROM shops WHERE (SELECT now() WHERE false) IS NULL", 5),
    ],
)
def test_clauses_with_an_effect_stay(store, query, expected):
    assert store.sql(query).rows() == [(expected,)]
