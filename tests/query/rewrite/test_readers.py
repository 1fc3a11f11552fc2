"""Stacks of subqueries have the results of a plan without rules."""

from collections import Counter
from random import Random

import pytest

import crescando
from tests.query.conftest import fill
from tests.query.rules import counting_rules
from tests.scale import scaled
from tests.sql.paths import in_duckdb, in_storage

LAYERS = [
    "SELECT k, v FROM {0}",
    "SELECT k, v * 1.5 AS v FROM {0} WHERE k <> 2",
    "SELECT 12 % k AS k, v FROM {0} WHERE k > 0",
    "SELECT 1 AS k, v FROM {0} WHERE v > 20",
    "SELECT k, 0.5 AS v FROM {0}",
    "SELECT k, v FROM {0} WHERE k + 1 IN (1, 2, 4) AND v > 0",
    "SELECT k, v FROM {0} ORDER BY v DESC, -k",
    "SELECT k, v FROM {0} ORDER BY 1, 2 LIMIT 30 OFFSET 1",
    "SELECT k, sum(v) AS v FROM {0} GROUP BY k",
    "SELECT k % 2 AS k, max(v) AS v FROM {0} GROUP BY 1 HAVING count(*) > 1 ORDER BY 2, 1",
    "SELECT count(*) AS k, min(v) AS v FROM {0}",
    "SELECT DISTINCT k, v FROM {0}",
    "SELECT DISTINCT k, 7 AS v FROM {0} ORDER BY k LIMIT 3",
    "SELECT k, v FROM {0} JOIN shops ON id = k",
    "SELECT id AS k, v FROM shops LEFT JOIN {0} ON id = k",
    "SELECT k, v FROM {0} WHERE k IN (SELECT id FROM shops)",
    "SELECT k, (SELECT max(price) FROM refunds WHERE shop = k) AS v FROM {0}",
    "SELECT id AS k, id AS v FROM shops outside WHERE EXISTS (SELECT 1 FROM {0} WHERE k = outside.id)",
    "SELECT k, v FROM {0} WHERE v >= (SELECT max(v) FROM {0})",
]


def stacked(seed):
    rng, query, tables = Random(seed), "SELECT shop AS k, price AS v FROM sales", []
    for depth in range(rng.randint(2, 4)):
        source = f"({query}) s{depth}"
        if rng.random() < 0.4:
            tables.append(f"s{depth} AS ({query})")
            source = f"s{depth}"
        query = rng.choice(LAYERS).format(source)
    return f"WITH {', '.join(tables)} {query}" if tables else query


def test_generated_stacks_keep_their_results():
    with crescando.open() as store, counting_rules(counts := Counter()):
        fill(store)
        for query in map(stacked, range(scaled(50, 2000))):
            ours, plain = store.sql(query), in_duckdb(store, query)
            assert Counter(ours.rows()) == Counter(plain.rows()), query

    assert counts["readers.merge_readers"] >= 5


@pytest.mark.parametrize(
    ("subquery", "clauses", "rows"),
    [
        ("SELECT id AS k FROM sales WHERE id < 3 ORDER BY -id", "LIMIT 2", [(6,), (12,)]),
        ("SELECT id AS k FROM sales WHERE id < 3 ORDER BY -id LIMIT 2", "", [(6,), (12,)]),
        ("SELECT shop AS k FROM sales GROUP BY shop HAVING min(shop) > 0", "WHERE 12 / k > 6", [(12,)]),
        ("SELECT shop AS k, min(shop) AS m FROM sales GROUP BY shop", "WHERE 12 / k > 6 AND m > 0", [(12,)]),
    ],
)
def test_a_merged_reader_does_not_fail_on_rows_that_it_would_not_see(store, subquery, clauses, rows):
    assert in_storage(store, f"SELECT 12 / k FROM ({subquery}) s {clauses}").rows() == rows
