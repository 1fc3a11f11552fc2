"""Names, types and conversions that depend on a statement's structure, compared with PostgreSQL."""

# ruff: noqa: E501

import postgres_cases as cases
import pytest
from test_postgres_dialect import _differences, _outcome, ours, referee  # noqa: F401

TABLES = """
CREATE TABLE n (i int, m numeric(4,1), r real, c char(4), v varchar(4), t text, d date, u uuid);
INSERT INTO n VALUES
    (9, 2.3, 0.1, 'ab', 'ab  ', 'ab ', '2024-01-31', 'A0EEBC999C0B4EF8BB6D6BB9BD380A11'),
    (100, 2.4, 0.2, 'zz', 'z', 'zz', '2024-02-01', NULL), (25, 9.0, 0.5, NULL, NULL, NULL, NULL, NULL);
CREATE TABLE o (s text, k int);
CREATE TABLE w (i numeric(5,1));
INSERT INTO w VALUES (9), (7.5);
CREATE VIEW typed AS SELECT u, c, v, CASE WHEN i > 9 THEN 1 ELSE 0 END AS flag, m * 2 AS twice, i / 2.0 AS half,
    coalesce(u, u) AS same FROM n;
CREATE VIEW mean (x) AS SELECT avg(i) FROM n WHERE i < 100 OR i = 100;
CREATE TABLE copied AS SELECT i + 1 AS i, 1::int2 AS h FROM n
"""

KINDS = {
    "a conversion follows sorting and DISTINCT": """
INSERT INTO o (s) SELECT i FROM n ORDER BY i DESC LIMIT 1 RETURNING s | INSERT INTO o (s) SELECT i FROM n ORDER BY 1 LIMIT 1 RETURNING s
INSERT INTO o (s) SELECT i FROM n ORDER BY i + 0 DESC LIMIT 1 RETURNING s | INSERT INTO o (k) SELECT DISTINCT m FROM n RETURNING k
INSERT INTO o (k) SELECT m FROM n GROUP BY 1 RETURNING k | INSERT INTO o (k) SELECT DISTINCT ON (1) m FROM n RETURNING k
INSERT INTO o (s) SELECT i FROM n UNION SELECT 3 ORDER BY 1 DESC LIMIT 1 RETURNING s | INSERT INTO o SELECT DISTINCT 'a', 1.5 FROM n RETURNING *
INSERT INTO o (s) (SELECT i FROM n ORDER BY 1 DESC LIMIT 1) RETURNING s | UPDATE n SET (t) = (SELECT i FROM n ORDER BY 1 DESC LIMIT 1) RETURNING t
(SELECT DISTINCT v FROM n) UNION ALL SELECT c FROM n WHERE false ORDER BY 1
""",
    "character strings ignore their padding": """
SELECT i FROM n WHERE c <> (SELECT max(c) FROM n) | SELECT max(c), min(c) || '|', length(max(c)) FROM n | SELECT i FROM n WHERE c = v
SELECT c = t, v = t, v IN (c, 'x'), v BETWEEN c AND c, nullif(c, v) IS NULL FROM n ORDER BY i | SELECT i FROM n WHERE v IN (SELECT c FROM n)
SELECT i FROM n WHERE c IN (SELECT v FROM n) | SELECT coalesce(c, 'x'), CASE WHEN i = 9 THEN c ELSE 'y ' END FROM n ORDER BY i
SELECT coalesce(c, 'x') LIKE 'ab', coalesce(c, 'x') || '|', coalesce(c, 'x') = 'ab' FROM n ORDER BY i | SELECT lag(c) OVER (ORDER BY i) FROM n ORDER BY i
""",
    "constants take their type from their use": """
SELECT i FROM n WHERE r IN (0.1, 0.2) ORDER BY 1 | SELECT i FROM n WHERE r IN (0.1) | SELECT i FROM n WHERE r NOT IN (0.1, '0.2')
SELECT i FROM n WHERE d BETWEEN '2024-01-31 10:00' AND now() ORDER BY 1 | SELECT i FROM n WHERE d NOT BETWEEN '2024-02-01 10:00' AND now()
""",
    "a registered function": """
SELECT md5(''), md5('é'), md5(NULL) | SELECT md5(t), md5(c) FROM n ORDER BY i | SELECT md5(t), rank() OVER (ORDER BY i) FROM n ORDER BY i
""",
    "positions": """
SELECT i FROM n ORDER BY (1) DESC | SELECT i AS k FROM n ORDER BY ((k)) | SELECT m, count(*) FROM n GROUP BY (1) ORDER BY 1
SELECT i FROM n ORDER BY -1 | SELECT i FROM n ORDER BY ('a') | SELECT i, m FROM n GROUP BY (1, 2) ORDER BY 1 | SELECT i FROM n ORDER BY 1::int, 1
""",
    "USING has the common type": """
SELECT i / 2 FROM n JOIN w USING (i) | SELECT i / 2 FROM n NATURAL LEFT JOIN w ORDER BY 1 | SELECT i / 2 FROM w RIGHT JOIN n USING (i) ORDER BY i
SELECT i / 2 FROM n FULL JOIN w USING (i) ORDER BY 1 | SELECT * FROM (SELECT i FROM n) a JOIN w USING (i)
SELECT i, count(*) FROM n JOIN w USING (i) GROUP BY i | SELECT i / 2 FROM n JOIN w USING (i) JOIN copied c ON c.i > w.i + 50 WHERE n.i = 9
""",
    "a name means one column": """
SELECT count(*) FROM n NATURAL JOIN (SELECT 9 AS "I") x | SELECT * FROM copied NATURAL LEFT JOIN (SELECT 10 AS "I" WHERE false) x ORDER BY 1
SELECT * FROM (SELECT 1 AS "I", 10 AS i) x NATURAL JOIN copied | SELECT count(*) FROM n, copied JOIN (SELECT 10 AS k) x ON i = k
SELECT (SELECT count(*) FROM copied, (SELECT 9 AS k) x JOIN (SELECT 1 AS z) y ON i = k) FROM n ORDER BY i
SELECT DISTINCT i + 1 FROM n ORDER BY n.i + 1 | SELECT DISTINCT n.i * 2, count(*) OVER () FROM n ORDER BY i * 2 DESC
SELECT i + 1 AS x, i + 1 AS x FROM n ORDER BY x | SELECT i + 1 AS x, i + 2 AS x FROM n ORDER BY x
WITH RECURSIVE w AS (SELECT * FROM public.w) TABLE w ORDER BY 1
WITH RECURSIVE r(x) AS ((SELECT 1 UNION ALL SELECT x + 1 FROM r WHERE x < 3)) TABLE r ORDER BY 1
""",
    "views and copies keep their types": """
SELECT count(*) FROM typed WHERE u = 'A0EEBC99-9C0B-4EF8-BB6D-6BB9BD380A11' AND same = '{A0EEBC999C0B4EF8BB6D6BB9BD380A11}'
SELECT * FROM typed ORDER BY half | SELECT sum(flag) / 2, round(min(half)) FROM typed | SELECT round(x) FROM mean | TABLE copied ORDER BY 1
""",
    "an aggregate belongs to the query whose columns it names": """
SELECT (SELECT max((SELECT m FROM n b WHERE b.i = a.i))) FROM n a | SELECT (SELECT max(a.i)) FROM n a | SELECT (SELECT count(*)) FROM n
SELECT (SELECT max(a.i) + 1) FROM n a GROUP BY m > 3 ORDER BY 1 | SELECT (SELECT max(b.i + a.i) FROM n b) FROM n a ORDER BY 1
""",
    "recursion": """
WITH RECURSIVE a AS (SELECT i FROM n), n(i) AS (VALUES (1)) TABLE a | WITH a AS (SELECT i FROM n), n(i) AS (VALUES (1)) TABLE a ORDER BY 1
WITH RECURSIVE r(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM r WHERE x < (SELECT count(*) FROM n)) TABLE r ORDER BY 1
WITH RECURSIVE r(x) AS (SELECT 1 UNION SELECT 2 UNION ALL SELECT x + 2 FROM r LEFT JOIN n ON x = i WHERE x < 3) TABLE r ORDER BY 1
WITH RECURSIVE r(x) AS (SELECT 1 UNION ALL SELECT max(x) FROM r) TABLE r | WITH RECURSIVE r(x) AS (SELECT x FROM r) TABLE r
WITH RECURSIVE r(x) AS (SELECT 1 UNION ALL SELECT y FROM (SELECT max(x) y FROM r) q) TABLE r
WITH RECURSIVE r(x) AS (SELECT x FROM r UNION SELECT 1) TABLE r | WITH RECURSIVE r(x) AS (SELECT 1 UNION ALL SELECT a.x FROM r a, r b) TABLE r
WITH RECURSIVE r(x) AS (SELECT 1 UNION ALL SELECT i FROM n LEFT JOIN r ON true) TABLE r | WITH a AS (SELECT 1), a AS (SELECT 2) TABLE a
WITH RECURSIVE r(x) AS (SELECT 1 UNION ALL SELECT i FROM r RIGHT JOIN n ON true) TABLE r
WITH RECURSIVE r(x) AS (SELECT 1 UNION ALL SELECT i FROM n WHERE i IN (SELECT x FROM r)) TABLE r
WITH RECURSIVE r(x) AS (SELECT 1 UNION ALL (SELECT 2 EXCEPT SELECT x FROM r)) TABLE r
WITH RECURSIVE a AS (TABLE b), b AS (TABLE a) TABLE a | WITH RECURSIVE r(x) AS (SELECT 1 UNION ALL SELECT x FROM r LIMIT 1) TABLE r
""",
    "functions of the session": """
SELECT round(2.5::float8), current_schema, current_user = session_user, length(version()) > 0 | SELECT current_setting('no.such', true)
SELECT i FROM n WHERE t <> current_user ORDER BY 1 | INSERT INTO o VALUES (current_schema()) RETURNING s | SELECT current_setting('nothing')
""",
}  # fmt: skip


@pytest.fixture(scope="module")
def both(ours, referee):  # noqa: F811
    for each in (ours, referee):
        each.execute(TABLES)
    return ours, referee


@pytest.mark.parametrize("kind", KINDS)
def test_statements_mean_the_same(both, kind):
    assert not (found := _differences(*both, [(each,) for each in cases.cases(KINDS[kind])])), "\n".join(
        found
    )


def test_each_use_of_a_parameter_has_its_own_conversion(both):
    statements = [
        ("SELECT $1::text, $1::jsonb::text, $1 || 'x'", ['{"b":1,  "a":2}']),
        ("SELECT $1::text, $1::uuid, $1::uuid::text LIKE 'a0%'", ["A0EEBC999C0B4EF8BB6D6BB9BD380A11"]),
        (
            "SELECT i FROM n WHERE d BETWEEN $1 AND now() AND current_schema = $2",
            ["2024-02-01 10:00", "public"],
        ),
    ]
    assert not (found := _differences(*both, statements)), "\n".join(found)


def test_definitions_keep_their_meaning(both):
    def outcomes(connection):
        connection.execute("CREATE TABLE big AS SELECT i FROM n WHERE i > %s", [10])
        connection.execute(
            "CREATE TABLE kg (x numeric(6,2), y int, CHECK (x / 10 <= 2), CHECK (x / y <> 0), CHECK (y > 0))"
        )
        connection.execute("ALTER TABLE kg ALTER x TYPE int")
        connection.execute("CREATE VIEW heavy AS TABLE big; ALTER TABLE big RENAME TO huge")
        connection.execute("ALTER VIEW heavy RENAME TO heavier; ALTER TABLE huge RENAME i TO j")
        statements = """INSERT INTO kg VALUES (29, 1) | INSERT INTO kg VALUES (1, 2) | TABLE heavier ORDER BY 1
            ALTER TABLE kg ALTER y TYPE smallint USING 40000 | ALTER TABLE kg ADD z varchar(1) DEFAULT 'ab'
            ALTER TABLE kg ALTER y TYPE boolean USING y::boolean"""
        return [_outcome(connection, each) for each in cases.cases(statements)]

    assert outcomes(both[0]) == outcomes(both[1])


def test_names_may_include_the_database(both):
    assert both[0].execute("SELECT crescando.public.w.i FROM crescando.public.w WHERE i = 9").fetchall() == [
        (9,)
    ]
    assert _outcome(both[0], "TABLE other.public.w") == "0A000"


def test_execute_passes_whole_character_values(both):
    script = "PREPARE chars AS SELECT i FROM n WHERE c = $1 OR c = ANY($2) OR v = $3"
    for each in both:
        each.execute(script)
        assert each.execute("EXECUTE chars('ab', '{zz}', 'zzz')").rowcount == 2
        each.execute("DEALLOCATE chars")


def test_a_definition_cannot_store_a_value_of_the_session(both):
    assert _outcome(both[0], "CREATE VIEW mine AS SELECT current_user") == "0A000"


@pytest.mark.parametrize(
    "statement",
    [
        "SELECT 1, i + t FROM n",
        "SELECT 1, nothing(i) FROM n",
        "SELECT i, n.x FROM n",
        "SELECT count(*), i FROM n WHERE m > 1",
        "SELECT count(*), i FROM n WHERE m > 100",
        "SELECT i FROM n WHERE m > 1 AND d = 'x'",
    ],
)
def test_errors_have_the_position_that_postgresql_reports(both, statement):
    def position(connection):
        with pytest.raises(Exception, match=r"does not exist|must appear in|invalid input") as caught:
            connection.execute(statement)
        return caught.value.diag.statement_position

    assert position(both[0]) == position(both[1])
