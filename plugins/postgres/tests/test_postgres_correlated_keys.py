"""Groups by a ``jsonb`` column that a subquery or a primary key needs, compared with PostgreSQL."""

import psycopg

TABLES = """
CREATE TABLE t (d jsonb, n int, v int, PRIMARY KEY (d, n));
INSERT INTO t VALUES ('1', 1, 5), ('1.0', 2, 6), ('2', 3, 7), ('1.00', 4, 8);
CREATE VIEW peers AS SELECT (SELECT sum(v) FROM t u WHERE u.d = t.d), count(*) FROM t GROUP BY d
"""
SPELLINGS = "array_agg(d::text ORDER BY d::text)"
QUERIES = [
    "TABLE peers",
    "SELECT count(*), 0 FROM t GROUP BY d",
    "SELECT d::text, v FROM t GROUP BY d, n",
    f"SELECT d, {SPELLINGS} FROM t GROUP BY d HAVING EXISTS (SELECT FROM t u WHERE u.d = t.d)",
    f"SELECT (SELECT d), {SPELLINGS} FROM t JOIN t u USING (d) GROUP BY d",
    "SELECT count(*), grouping(d), (SELECT d) FROM t GROUP BY ROLLUP (d)",
    "SELECT *, count(*), (SELECT d) FROM (SELECT d FROM t UNION ALL SELECT NULL) s GROUP BY 1",
]


def test_equal_keys_form_one_group(source, fresh_server):
    with source.connect() as theirs, psycopg.connect(fresh_server.conninfo, autocommit=True) as ours:
        for each in (ours, theirs):
            each.execute(TABLES)
        for query in QUERIES:
            given, expected = (each.execute(f"{query} ORDER BY 1, 2").fetchall() for each in (ours, theirs))
            assert given == expected, query
