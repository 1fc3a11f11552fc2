"""Whole rows in outer joins, and how often a volatile call is evaluated, compared with PostgreSQL."""

from collections import Counter
from itertools import product

from test_postgres_dialect import ours, referee  # noqa: F401

from tests.scale import full_only

SOURCES = [
    "keys LEFT JOIN pairs p ON k = coalesce(x, 2)",
    "pairs p RIGHT JOIN keys ON k = coalesce(x, 2)",
    "keys FULL JOIN (TABLE pairs) p (u, v) ON k = coalesce(u, 2)",
    "keys LEFT JOIN LATERAL (SELECT * FROM pairs WHERE k = coalesce(x, 2)) p ON true",
    "keys LEFT JOIN (pairs p JOIN keys o (j) ON j = coalesce(x, 2)) ON k = j",
]
ROW_USES = [
    "SELECT *, p = p FROM {}",
    "SELECT k, q.x, p < q, p IS DISTINCT FROM q FROM {}, pairs q",
    "SELECT k, to_json(p)::text, p IS DISTINCT FROM NULL FROM {}",
    "SELECT k FROM {} WHERE EXISTS (SELECT FROM pairs q WHERE q = p)",
    "SELECT count(*), p = p FROM {} GROUP BY p",
    "SELECT k FROM {} ORDER BY p = p, k DESC LIMIT 1",
    "DELETE FROM pairs q USING {} WHERE q = p RETURNING *",
    "CREATE VIEW compared AS SELECT k, p >= p AS same FROM {}; TABLE compared",
]
VOLATILE = [
    "SELECT avg(nextval('s')) FROM keys",
    "SELECT var_pop(nextval('s'))::float4 FROM keys",
    "SELECT sum(nextval('s')::numeric) + sum(nextval('s')) FROM keys",
    "SELECT avg(nextval('s')) OVER () FROM keys",
    "SELECT k % 2, count(*), avg(nextval('s')) OVER () FROM keys GROUP BY 1 ORDER BY 1",
    "SELECT stddev_pop(nextval('s') + sum(k)) OVER w FROM keys GROUP BY k WINDOW w AS (PARTITION BY k)",
    "SELECT k, var_pop((random() * 1000)::int) OVER (PARTITION BY k) = 0 FROM keys GROUP BY k HAVING k > 1",
]
CONDITIONAL = [
    "SELECT avg(nextval('s')) FILTER (WHERE k > 1) FROM keys",
    "SELECT avg(CASE WHEN k = 2 THEN nextval('s') ELSE 0 END) FROM keys",
    "SELECT avg(nextval('s')) FILTER (WHERE nextval('s') > 0) > 0 FROM keys",
    "SELECT avg(nextval('s')) FILTER (WHERE nextval('s') > 0) OVER () > 0 FROM keys GROUP BY k % 2",
    "SELECT avg(CASE WHEN k > 1 THEN CASE WHEN nextval('s') > 0 THEN nextval('s') END END) > 0 FROM keys",
    "SELECT avg((SELECT nextval('s'))) FROM keys",
    "SELECT avg((SELECT nextval('s') + k)) FROM keys",
    "SELECT sum(n) FROM (SELECT nullif((SELECT nextval('s') + k), 0) AS n FROM keys) q",
]
SUBQUERIES = [
    "(SELECT random() * 1000 FROM pairs LIMIT 1)::integer",
    "(SELECT random() * 1000 + k FROM pairs LIMIT 1)::integer",
    "(SELECT nextval('s') FROM pairs LIMIT 1)",
    "(SELECT nextval('s') + k FROM pairs LIMIT 1)",
    "(EXISTS (SELECT FROM pairs WHERE x = 1 AND random() < 0.5 + k - k))::integer",
]
# Each group or partition has one row, so its variance is 0 unless the copies of the argument differ.
VARIANCES = [
    "SELECT var_pop(k * 1.5 + {}) = 0 FROM keys GROUP BY k",
    "SELECT stddev_pop(k + {}) OVER (PARTITION BY k) = 0 FROM keys",
    "SELECT k FROM keys GROUP BY k HAVING var_pop(DISTINCT k + {}) = 0",
    "SELECT var_pop(k + {}) FILTER (WHERE k > 0) = 0 FROM keys GROUP BY k",
    "SELECT var_pop(sum(k) + {}) OVER (PARTITION BY k) = 0 FROM keys GROUP BY k",
    "CREATE VIEW spread AS SELECT var_pop(k * 1.5 + {}) = 0 FROM keys GROUP BY k; TABLE spread",
]
REPEATING = [
    "nullif({}, k) IS NULL",
    "{} IS DISTINCT FROM k",
    "{} = ANY (ARRAY[k, k + 5])",
    "{} IN (3 + 4, 1, NULL)",
    "CASE {} WHEN k + 5 THEN false WHEN k THEN true END",
]
PLACES = [
    "SELECT k, {} FROM keys",
    "SELECT k, x FROM keys LEFT JOIN pairs ON ({}) = (x = 1)",
    "UPDATE keys SET k = -k FROM pairs WHERE x = 1 AND {} RETURNING k",
]


def rows_of(connection, statement):
    cursor = connection.execute(statement)
    return cursor.description and Counter(cursor.fetchall())


def assert_same(connections, scripts):
    for each in connections:
        each.execute("DROP TABLE IF EXISTS keys, pairs CASCADE")
        each.execute("CREATE TABLE keys (k int); INSERT INTO keys VALUES (1), (2), (3)")
        each.execute("CREATE TABLE pairs (x int, y text); INSERT INTO pairs VALUES (1, 'a'), (NULL, NULL)")
    for script in scripts:
        with connections[0].transaction(force_rollback=True), connections[1].transaction(force_rollback=True):
            for statement in script.split("; "):
                found, expected = (rows_of(each, statement) for each in connections)
                assert found == expected, script


def test_a_row_of_nulls_is_not_a_missing_row(ours, referee):  # noqa: F811
    cases = [use.format(source) for use, source in product(ROW_USES, SOURCES)]
    assert_same((ours, referee), cases)


def test_a_volatile_subquery_is_evaluated_once(ours, referee):  # noqa: F811
    scripts = [x.format(y.format("(SELECT nextval('s'))")) for x, y in product(PLACES, REPEATING)]
    assert_same((ours, referee), [f"CREATE SEQUENCE s; {each}; SELECT nextval('s')" for each in scripts])


@full_only
def test_a_variance_evaluates_a_volatile_subquery_once(ours, referee):  # noqa: F811
    scripts = [query.format(subquery) for query, subquery in product(VARIANCES, SUBQUERIES)]
    scripts.append(f"SELECT round(stddev(k * 1.5 + {SUBQUERIES[0]}), 6) FROM keys")
    assert_same((ours, referee), [f"CREATE SEQUENCE s; {each}; SELECT nextval('s')" for each in scripts])


def test_a_subquery_can_use_a_sequence_that_its_transaction_has_created(ours, referee):  # noqa: F811
    query = "SELECT k, (SELECT nextval('s') FROM pairs LIMIT 1) FROM keys"
    assert_same((ours, referee), [f"CREATE SEQUENCE s; {query}"])


def test_a_variance_calls_a_routine_with_an_effect_once(ours, referee):  # noqa: F811
    query = "SELECT var_pop(k + pg_try_advisory_lock(k)::integer) = 0 FROM keys GROUP BY k"
    unlock = "SELECT pg_advisory_unlock(1)"
    assert_same((ours, referee), [f"{query}; {unlock}; {unlock}; SELECT pg_advisory_unlock_all()"])


def test_a_grouped_interval_of_several_parts_can_be_an_operand(ours, referee):  # noqa: F811
    keys = ["k % 2 * interval '1 month 2 days 1 hour'", "k * interval '1 day' + x * interval '1 month'"]
    uses = ["date '2024-01-31' - ({})", "({}) > interval '32 days'", "(sum({}) OVER ())::text"]
    queries = [
        f"SELECT {use.format(key)}, count(*) FROM keys, pairs GROUP BY {grouping} ({key})"
        for key, use, grouping in product(keys, uses, ["", "ROLLUP"])
    ]
    assert_same((ours, referee), queries)


def test_a_volatile_call_is_evaluated_once_per_row(ours, referee):  # noqa: F811
    forms = ["{}", "CREATE VIEW drawn AS {}; TABLE drawn"]
    scripts = [form.format(query) for query, form in product(VOLATILE, forms)] + CONDITIONAL
    assert_same((ours, referee), [f"CREATE SEQUENCE s; {each}; SELECT nextval('s')" for each in scripts])
