"""Writes with joins and subqueries: every type against PostgreSQL, and invariants for volatile functions.

Each invariant is also checked on PostgreSQL, and fails by chance with a probability below 1e-9.
"""

from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import nullcontext

import psycopg
import pytest
from postgres_everyday import agree, outcome
from test_postgres_dialect import ours, referee  # noqa: F401

from tests.scale import full_only, quick_cases, scaled

SAMPLES = {
    "numeric": ["7", "7.00", "10.5", "-1"],
    "inet": ["9.0.0.1", "10.0.0.0/8", "::1", "10.0.0.2"],
    "interval": ["1 mon", "30 days", "-2 hours", "1 year"],
    "int[]": ["{9}", "{10,NULL}", "{}", "{10,2}"],
    "numeric[]": ["{1.0}", "{1}", "{}", "{0.5,NULL}"],
    "text[]": ["{}", "{NULL}", "{a,b}", "{a}"],
    "jsonb": ["1.0", "1", '{"a": [1]}', '"x"'],
    "real": ["0.1", "NaN", "-3", "16777216"],
    "time": ["09:00", "23:59:59.5", "00:00", "10:00"],
    "char(3)": ["a", "a ", "b", ""],
}
FORMS = [
    "DELETE FROM t WHERE v IN (SELECT v FROM t WHERE id IN (1, 3))",
    "DELETE FROM t WHERE v >= ALL (SELECT v FROM t WHERE id < 5)",
    "UPDATE t SET v = coalesce(v, w) FROM (SELECT v AS w FROM t WHERE id = 3) o, generate_series(1, 2) g",
    "DELETE FROM t WHERE v NOT IN (SELECT v FROM t WHERE id = 2)",
    "DELETE FROM t WHERE v > ANY (SELECT v FROM t)",
    "DELETE FROM t WHERE (id, v) IN (SELECT 3 - id, v FROM t)",
    "DELETE FROM t WHERE (SELECT v FROM t WHERE id = 1) < (SELECT v FROM t WHERE id = 4)",
    "UPDATE t SET v = coalesce((SELECT v FROM t WHERE id = 5), v, (SELECT v FROM t WHERE id = 3))",
    "UPDATE t SET s = (SELECT v FROM t WHERE id = 1)::text",
    "UPDATE t SET s = v::text FROM (SELECT v AS w FROM t) o WHERE v = w",
    "UPDATE t SET (s, v) = (SELECT v::text, v)",
    "WITH a AS (TABLE t) INSERT INTO t VALUES (6, (WITH b AS (TABLE a) SELECT v FROM b WHERE id = 2))",
]


def assert_same(connections, statements):
    for statement in statements:
        outcomes = []
        for each in connections:
            with each.transaction(force_rollback=True):
                outcomes.append(outcome(each, f"{statement} RETURNING t.*"))
        assert not isinstance(outcomes[1], Exception), statement
        assert agree(statement, *outcomes), (statement, *outcomes)


@quick_cases(every=3)
@pytest.mark.parametrize("kind", SAMPLES)
def test_subqueries_keep_their_types(ours, referee, kind):  # noqa: F811
    rows = ", ".join(f"({n}, '{value}')" for n, value in enumerate(SAMPLES[kind], 1))
    for key in scaled([""], ["", "PRIMARY KEY"]):
        for each in (ours, referee):
            each.execute("DROP TABLE IF EXISTS t CASCADE")
            each.execute(f"CREATE TABLE t (id int {key}, v {kind}, s text)")
            each.execute(f"INSERT INTO t VALUES {rows}, (5, NULL)")
        if kind.endswith("[]"):
            arrays = [f"UPDATE t SET v = v || (SELECT v FROM t WHERE id = {n})" for n in (1, 3, 5)]
            arrays.append("UPDATE t SET v = v || (SELECT v[1] FROM t WHERE id = 1)")
        else:
            arrays = [
                "DELETE FROM t WHERE v = ANY (ARRAY(SELECT v FROM t ORDER BY id LIMIT 1))",
                f"DELETE FROM t WHERE v = ANY ((SELECT array_agg(v) FROM t WHERE id = 1)::{kind}[])",
                "UPDATE t SET s = (ARRAY[v] || (SELECT array_agg(v ORDER BY id) FROM t))::text",
            ]
        assert_same((ours, referee), FORMS + arrays)


SAMPLE = "SELECT id FROM t ORDER BY random() LIMIT 20"
CHANGED = "SELECT count(n) = 20 FROM t"
HALF = "SELECT count(*) BETWEEN 50 AND 150 FROM same"
INVARIANTS = {
    f"UPDATE t SET n = 1 FROM ({SAMPLE}) s WHERE s.id = t.id": CHANGED,
    "UPDATE t SET n = 1 FROM sample s WHERE s.id = t.id": CHANGED,
    f"WITH s AS ({SAMPLE}) UPDATE t SET n = 1 FROM s WHERE s.id = t.id AND t.id IN (TABLE s)": CHANGED,
    "WITH s AS (TABLE sample), r AS (TABLE s) UPDATE t SET n = 1 WHERE id IN (TABLE s) AND id IN (TABLE r)": (
        CHANGED
    ),
    f"UPDATE t SET n = 1 WHERE id = ANY (ARRAY({SAMPLE}))": CHANGED,
    f"UPDATE t SET n = 1 WHERE id IN ({SAMPLE} FOR UPDATE)": CHANGED,
    "UPDATE t SET n = v FROM (SELECT nextval('q') AS v) s WHERE id = v": "SELECT sum(n) = 1 FROM t",
    "UPDATE t SET n = 1 WHERE id = ANY ((SELECT array_agg(id) FROM sample)::int[])": CHANGED,
    "INSERT INTO t VALUES (0, nullif((TABLE next), 0))": "SELECT sum(n) = 1 FROM t",
    "UPDATE t SET n = CASE (TABLE next) WHEN 0 THEN 0 WHEN 1 THEN 1 END WHERE id <= 20": CHANGED,
    "UPDATE t SET n = 1 WHERE (SELECT v FROM next) IN (id + 0, id - 1)": "SELECT count(n) = 2 FROM t",
    "WITH s (v) AS (SELECT nextval('q')) INSERT INTO t VALUES (0, (TABLE s)), (1, 5) "
    "ON CONFLICT (id) DO UPDATE SET n = (TABLE s)": "SELECT sum(n) = 2 FROM t",
    "INSERT INTO t VALUES (0, nextval('q')), (-1, nextval('q'))": "SELECT sum(n) = 3 FROM t",
    "INSERT INTO same (u) VALUES ((SELECT gen_random_uuid())), ((SELECT gen_random_uuid()))": (
        "SELECT count(DISTINCT u) = 2 FROM same"
    ),
    "INSERT INTO t SELECT -id, 1 FROM t WHERE random() < 0.5 FOR UPDATE": (
        "SELECT count(n) BETWEEN 55 AND 145 FROM t"
    ),
    "DELETE FROM same WHERE random() < 0.5 AND EXISTS (SELECT FROM t WHERE id = k)": HALF,
    "DELETE FROM same USING t WHERE id = k AND random() < 0.5": HALF,
    "UPDATE same SET k = 2 FROM t WHERE id = k AND random() < 0.5": (
        "SELECT count(*) = 200 AND sum(k) BETWEEN 250 AND 350 FROM same"
    ),
    "UPDATE same SET k = nextval('q')": "SELECT count(DISTINCT twice) = 200 FROM same",
    "UPDATE same SET k = nextval('q') FROM t WHERE id < 4": "SELECT count(DISTINCT k) = 200 FROM same",
    "UPDATE same SET u = DEFAULT FROM t WHERE id < 4": "SELECT count(DISTINCT u) = 200 FROM same",
}
TABLES = """
DROP TABLE IF EXISTS t, same CASCADE;
CREATE TABLE t (id int PRIMARY KEY, n int);
CREATE TABLE same (k int, u uuid DEFAULT gen_random_uuid(), twice int GENERATED ALWAYS AS (k * 2) STORED);
CREATE SEQUENCE IF NOT EXISTS q;
CREATE VIEW next AS SELECT nextval('q') AS v FROM t WHERE id = 1
"""
RESET = """
DELETE FROM t; DELETE FROM same; SELECT setval('q', 1, false);
INSERT INTO t SELECT generate_series(1, 200); INSERT INTO same (k, u) SELECT 1, NULL FROM t
"""


@full_only
@pytest.mark.parametrize("in_transaction", [False, True])
def test_volatile_inputs_are_evaluated_once(ours, referee, in_transaction):  # noqa: F811
    for each in (referee, ours):
        each.execute(f"{TABLES}; CREATE VIEW sample AS {SAMPLE}")
        for statement, invariant in INVARIANTS.items():
            each.execute(RESET)
            with each.transaction() if in_transaction else nullcontext():
                each.execute(statement)
            assert each.execute(invariant).fetchone() == (True,), statement


def test_a_random_sample_locks_only_its_rows(ours, server):  # noqa: F811
    ours.execute(f"{TABLES}; {RESET}")
    with psycopg.connect(server.conninfo) as other:
        for statement in (f"{SAMPLE} FOR UPDATE", f"DELETE FROM t USING ({SAMPLE}) s WHERE s.id = t.id"):
            with ours.transaction(force_rollback=True):
                ours.execute(statement)
                assert other.execute("SELECT id FROM t FOR UPDATE SKIP LOCKED").rowcount == 180
                other.rollback()


@pytest.mark.parametrize(
    "statement",
    [
        "SELECT n + 1 FROM t WHERE id = 1 AND random() < 2 FOR UPDATE",
        "UPDATE t SET n = n + k FROM same WHERE id = k AND random() < 2 RETURNING n",
    ],
)
def test_a_volatile_statement_sees_the_change_that_it_waited_for(ours, server, statement):  # noqa: F811
    ours.execute(f"{TABLES}; {RESET}")
    with psycopg.connect(server.conninfo) as other, ThreadPoolExecutor(1) as pool:
        with ours.transaction():
            ours.execute("UPDATE t SET n = 10 WHERE id = 1")
            waiting = pool.submit(other.execute, statement)
            assert not wait([waiting], 0.5).done
        assert waiting.result(30).fetchall() == [(11,)]
