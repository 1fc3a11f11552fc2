"""Less common forms of MERGE have the results that they have in PostgreSQL."""

import pytest
from test_postgres_dialect import referee  # noqa: F401
from test_postgres_merges import PATHS, outcome, placed  # noqa: F401

from tests.scale import quick_cases

pytestmark = pytest.mark.real_thresholds

DEFINITIONS = """
    DROP SCHEMA IF EXISTS forms CASCADE; CREATE SCHEMA forms; SET search_path = forms;
    CREATE TYPE mood AS ENUM ('sad', 'ok'); CREATE DOMAIN small AS int CHECK (VALUE < 50);
    CREATE TABLE t (
        id int {key}, n small, a int[], j jsonb, x float8, m mood DEFAULT 'ok', at timestamptz, c char(3),
        d numeric, u uuid, b bytea, i interval);
    CREATE TABLE s (id int, n int, w text);
    CREATE VIEW v AS SELECT id + 1 AS id, n FROM s;
    INSERT INTO s VALUES (2, 5, 'sad'), (3, NULL, 'ok'), (5, 7, NULL), (NULL, 1, 'ok')"""
ROWS = """DELETE FROM t; INSERT INTO t (id, n, a, j, x, c, d) VALUES
    (1, 1, '{1,2}', '{"k": 1}', 'NaN', 'a', 5.0), (2, 2, NULL, '[]', '-0', 'b', 5),
    (3, NULL, '{}', NULL, 0, NULL, NULL), (4, 4, '{4}', '1', 1.5, 'd', 0.10)"""

ON = "MERGE INTO t USING s ON t.id = s.id"
UPSERT = (
    "WHEN MATCHED THEN UPDATE SET n = s.n WHEN NOT MATCHED AND s.id > 0 THEN INSERT VALUES (s.id + 9, s.n)"
)
NEW = "WHEN NOT MATCHED AND s.id = 5 THEN INSERT"

STATEMENTS = [
    f"{ON} WHEN MATCHED THEN UPDATE SET a[1] = s.n, j = to_jsonb(s), m = w::mood, c = w, d = s.n / 3.0",
    f"{ON} WHEN MATCHED AND j IS NULL THEN UPDATE SET a = a || 1 WHEN MATCHED THEN UPDATE SET x = d",
    f"{ON} WHEN MATCHED AND t.n = 2 THEN UPDATE SET d = 1.50 WHEN MATCHED THEN UPDATE SET j = '[1,  2]'",
    f"{ON} WHEN MATCHED THEN UPDATE SET at = '2024-01-02 03:04+02', i = '1 day', b = '\\x01', m = 'sad'",
    f"{ON} WHEN MATCHED THEN UPDATE SET at = date '2024-01-02' + s.n, i = s.n * interval '1 hour', a = NULL",
    f"{ON} WHEN MATCHED THEN UPDATE SET u = md5(w)::uuid, a = ARRAY[s.n, t.n], x = 1e3, n = 2.5",
    f"{ON} WHEN MATCHED THEN UPDATE SET n = s.n * 10",
    f"{ON} WHEN MATCHED THEN UPDATE SET c = w || 'x'",
    f"{ON} WHEN MATCHED THEN UPDATE SET m = 'glad'",
    f"{ON} WHEN MATCHED THEN UPDATE SET n = w",
    f"{ON} WHEN MATCHED THEN UPDATE SET n = 1, n = 2",
    f"{ON} WHEN MATCHED AND s.n THEN DELETE",
    f"{ON} WHEN MATCHED THEN UPDATE SET (n, c) = ROW(3, DEFAULT)",
    f"{ON} WHEN MATCHED AND t.id = 2 THEN UPDATE SET (n, c) = (SELECT 9 / (3 - t.id), max(w) FROM s)",
    f"{ON} WHEN MATCHED AND t.id = 2 THEN UPDATE SET n = (SELECT 9 / (3 - t.id) FROM s WHERE id = 2)",
    f"{ON} WHEN MATCHED AND t.id = 9 THEN UPDATE SET (n, c) = (SELECT 9 / (id - 2), w FROM s)",
    f"{ON} WHEN MATCHED THEN UPDATE SET (n, c) = (SELECT n, 'v' FROM v WHERE v.id <= t.id LIMIT 1)",
    f"{ON} WHEN MATCHED THEN UPDATE SET (n, c) = (SELECT n, w FROM s WHERE s.id <= t.id)",
    f"{ON} WHEN MATCHED THEN UPDATE SET a = ARRAY(SELECT id FROM s WHERE id >= t.id ORDER BY 1)",
    f"{ON} {NEW} (id, j, a, m, at) VALUES (id, jsonb_build_object('n', n), '{{7}}', DEFAULT, '2024-05-06')",
    f"{ON} {NEW} (id, n) VALUES (id, 60)",
    f"{ON} {NEW} (id, id) VALUES (8, 9)",
    f"{ON} {NEW} (id, nothing) VALUES (8, 9)",
    f"{ON} {NEW} (id, x) VALUES (id, x)",
    f"{ON} {NEW} (id) VALUES (generate_series(8, 9))",
    f"MERGE INTO forms.t USING forms.s ON forms.t.id = forms.s.id {UPSERT}",
    f"MERGE INTO t USING v s ON t.id = s.id {UPSERT}",
    f"MERGE INTO t USING s ON t.id > s.id + 1 {UPSERT}",
    f"MERGE INTO t USING s ON t.id = s.id OR t.n = s.n + 3 {UPSERT}",
    f"MERGE INTO t USING s ON t.n IS NOT DISTINCT FROM s.n {UPSERT}",
    f"MERGE INTO t USING s ON t.id = s.id AND s.n IN (SELECT id FROM s) {UPSERT}",
    f"MERGE INTO t USING s ON t.id = (SELECT min(id) FROM v WHERE v.n = s.n) {UPSERT}",
    f"MERGE INTO t USING s ON t.id = s.id AND EXISTS (SELECT FROM v WHERE v.id = t.id) {UPSERT}",
    f"MERGE INTO t USING unnest(ARRAY[1, 7], ARRAY[8, 9]) AS s (id, n) ON t.id = s.id {UPSERT}",
    f"MERGE INTO t USING (SELECT * FROM s ORDER BY id LIMIT 1) s ON t.id = s.id {UPSERT}",
    f"MERGE INTO t USING (s JOIN v USING (id)) ON t.id = s.id {UPSERT}",
    f"MERGE INTO t USING s CROSS JOIN LATERAL (SELECT s.id + 1 AS k) l ON t.id = k {UPSERT}",
    f"""MERGE INTO t USING jsonb_to_recordset('[{{"id": 1, "n": 3}}, {{"id": 8}}]') AS s (id int, n int)
        ON t.id = s.id {UPSERT}""",
    f"WITH top AS (SELECT max(n) AS n FROM s) {ON} WHEN MATCHED THEN UPDATE SET n = (SELECT n FROM top)",
    "MERGE INTO t USING generate_series(3, 6) g ON id = g WHEN NOT MATCHED THEN INSERT VALUES (g)",
    "MERGE INTO t USING t s ON t.id = s.id + 1 WHEN MATCHED THEN UPDATE SET n = s.n, j = s.j, d = s.d",
    "MERGE INTO t USING (SELECT 5 AS d) s ON t.d = s.d WHEN MATCHED THEN UPDATE SET c = t.d::text",
    "MERGE INTO t USING (SELECT 1) s ON true WHEN MATCHED AND x > 0 THEN DELETE",
    "MERGE INTO t USING s FULL JOIN v USING (id) ON t.id = s.id WHEN MATCHED THEN UPDATE SET n = v.n",
]


@quick_cases("small*")
@pytest.mark.parametrize("placed", ["one"], indirect=True)
@pytest.mark.parametrize(("path", "key"), [("small", ""), ("merged", "PRIMARY KEY")])
def test_results_are_equal(placed, referee, path, key):  # noqa: F811
    def observed(connection):
        connection.execute(DEFINITIONS.format(key=key))
        for statement in STATEMENTS:
            connection.execute(ROWS)
            with PATHS[path]():
                result = outcome(connection, statement)
            yield result, repr(outcome(connection, "SELECT * FROM t"))
        connection.execute("RESET search_path; DROP SCHEMA forms CASCADE")

    expected = list(observed(referee))

    assert dict(zip(STATEMENTS, observed(placed), strict=True)) == dict(
        zip(STATEMENTS, expected, strict=True)
    )
