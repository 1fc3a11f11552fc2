"""Statements give the same results as in SQLite, on one and on several storage processes, without DuckDB."""

import random
import sqlite3
import sys
from contextlib import closing

import pytest

import crescando
from tests.scale import scaled


@pytest.fixture(scope="module", params=[1, 3])
def store(request):
    with crescando.open(storages=request.param, replication=min(request.param, 2), timeout_s=60) as store:
        yield store


@pytest.fixture
def both(store, monkeypatch):
    """Return a function that runs a statement in both systems and compares the results."""
    monkeypatch.setitem(sys.modules, "duckdb", None)

    def run(text, params=()):
        cursor, result = lite.execute(text, params), store.sql(text, params)
        expected = cursor.fetchall()
        if result is not None:
            rows = [tuple(int(x) if isinstance(x, bool) else x for x in row) for row in result.rows()]
            if "ORDER BY" not in text or text.startswith("INSERT"):
                rows, expected = sorted(rows, key=repr), sorted(expected, key=repr)
            assert rows == expected, text[:300]
            if isinstance(result, crescando.Answer):
                # SQLite names a computed output by its SQL.
                names = zip(result.names, (each[0] for each in cursor.description), strict=True)
                assert all(
                    own == other for own, other in names if other.isidentifier() and other != "NULL"
                ), text
            else:
                assert (result.affected,) == lite.execute("SELECT changes()").fetchone(), text[:300]

    with closing(sqlite3.connect(":memory:", isolation_level=None)) as lite:
        store.sql("DROP TABLE IF EXISTS t, u, proposed")
        run("CREATE TABLE t (id INTEGER PRIMARY KEY, a INT, b DOUBLE, s VARCHAR(9))")
        rng = random.Random(1)
        choices = [None, -3, 0, 1, 2, 7], [None, -1.5, 0.25, 2.0], [None, "", "x", "it's", "é"]
        values = [x for n in range(90) for x in (n, *map(rng.choice, choices))]
        run("INSERT INTO t VALUES " + ", ".join(["(?, ?, ?, ?)"] * 90), values)
        yield run


QUERIES = [
    ("SELECT * FROM t",),
    ("select ALL X.*, x.A, a a, a+ +1, NULL from T x /* c */ where X.id < 9; -- end",),
    ("SELECT a AS b, b AS a FROM t ORDER BY a DESC NULLS FIRST, t.a NULLS LAST, id",),
    ("SELECT -a AS a FROM t ORDER BY a + 0 NULLS FIRST, id LIMIT 30 OFFSET 7",),
    ("SELECT a * 2 AS d FROM t WHERE d > 2 ORDER BY -d",),
    ("SELECT id FROM t WHERE a > ? ORDER BY b * ? NULLS FIRST, 1 DESC LIMIT ? OFFSET ? + 1", (0, -1, 5, 2)),
    ("SELECT id FROM t WHERE a IN (?, ?, 7) AND s IS NOT NULL AND a NOT IN ()", (0, 1)),
    ("SELECT id FROM t WHERE (a, id) > (1, 40) OR (a, s) = (0, 'x')",),
    ("SELECT s FROM t WHERE s LIKE ? ESCAPE '!'", ("i%",)),
    ("SELECT count(*) FROM t",),
    ("SELECT count(s) FROM t WHERE a = :a OR id = :a", {"a": 2}),
    ("SELECT count(*) FROM t LIMIT 1 OFFSET 1",),
    ("SELECT count(*), sum(a) + 1, min(s), count(NULL), 5 FROM t WHERE id < 0",),
    ("SELECT upper(s), sum(a) + 1, 'c' FROM t WHERE id < 0 GROUP BY s",),
    ("SELECT count(DISTINCT s), max(DISTINCT a), avg(ALL b), count(*) FILTER (WHERE a > 0) FROM t",),
    (
        "SELECT s, sum(a) * ? / count(*) r FROM t GROUP BY 1 HAVING count(*) > ? ORDER BY r, s NULLS FIRST",
        (9, 16),
    ),
    ("SELECT a % 2 AS odd, count(*) n FROM t GROUP BY odd HAVING n > 1 ORDER BY max(id) LIMIT ?", (2,)),
    ("SELECT (t.a + 1) * 2, s || '!' FROM t GROUP BY A + 1, s, s HAVING s IN ('x', '')",),
    ("SELECT s, count(*) FROM t GROUP BY id",),
    ("SELECT 1 FROM t GROUP BY a",),
    ("SELECT DISTINCT s, a, a, 4 FROM t ORDER BY 1 DESC NULLS LAST, a NULLS FIRST LIMIT 11 OFFSET 2",),
    ("SELECT DISTINCT s, count(*) / 2 FROM t GROUP BY s, a ORDER BY 2, 1 NULLS FIRST",),
    ("SELECT CASE WHEN a BETWEEN 0 AND 2 AND b > 0 THEN CAST(a AS VARCHAR(5)) END FROM t",),
    ("SELECT 7 / 2, ? || 'b', NULL, 1.5", ("a",)),
    ("SELECT 1 WHERE 1 = 2",),
    ("SELECT count(*), sum(3), avg(2)",),
    ("SELECT count(*), max(3) WHERE 1 = 2",),
]

# Unlike VALUES, a query may propose a key twice.
UPSERT = "INSERT INTO t (a, id) SELECT a, id FROM proposed ORDER BY place ON CONFLICT"
WRITES = [
    ("INSERT INTO t (s, id) VALUES (?, ?) RETURNING *", ("n", 100)),
    ("INSERT INTO t (s, ID) VALUES (:s, :id) RETURNING id + :id, 1, s AS z", {"s": "n", "id": 101}),
    ("INSERT INTO t VALUES (102, 2.0, 1, '),('), (100 + 3, -?, NULL, upper('a')), (104, ?, -.5, '')", (1, 2)),
    ("INSERT INTO t (id, a) VALUES ((SELECT max(id) + 1 FROM t), ?)", (3,)),
    ("INSERT INTO t SELECT id + 1000, a, a, NULL FROM t WHERE id < ? RETURNING id, id", (5,)),
    ("INSERT INTO t SELECT * FROM t WHERE id < 0",),
    ("INSERT OR IGNORE INTO t (id, a) VALUES (1, 9), (200, 9), (200, 8) RETURNING id",),
    ("REPLACE INTO t (id, a) VALUES (3, 9), (201, 9), (201, 8)",),
    ("INSERT OR REPLACE INTO t (id) VALUES (?)", (4,)),
    (f"{UPSERT} (id) DO UPDATE SET a = coalesce(t.a, 0) * 2 + excluded.a, s = ? RETURNING *", ("u",)),
    (f"{UPSERT} (id) DO UPDATE SET id = excluded.id, s = excluded.s WHERE excluded.a > 3",),
    (f"{UPSERT} (id) DO UPDATE SET a = EXCLUDED.a",),
    (f"{UPSERT} (id) DO UPDATE SET id = excluded.id RETURNING id",),
    (f"{UPSERT} DO NOTHING",),
    ("UPDATE t AS x SET a = x.a + ?, b = a WHERE x.id < ? RETURNING a, b * ?", (1, 9, 2)),
    ("UPDATE t SET (a, s) = (?, 'r') WHERE id = 5", (4.0,)),
    ("UPDATE t SET a = (SELECT max(a) FROM t WHERE id < ?) WHERE a IS NULL AND id < ?", (50, 60)),
    ("DELETE FROM t WHERE a NOT IN (SELECT a FROM t WHERE a < 1 OR a IS NULL)",),
    ("DELETE FROM t WHERE id > 80 AND a NOT IN (SELECT a FROM t WHERE id < 0) RETURNING *",),
    ("DELETE FROM t WHERE id IN (SELECT a FROM t) AND EXISTS (SELECT * FROM t WHERE a = 7)",),
    ("ALTER TABLE t ADD COLUMN c TEXT",),
    ("ALTER TABLE T RENAME A TO z",),
    ("ALTER TABLE t DROP COLUMN b",),
    ("DELETE FROM t",),
]


def test_queries(both):
    for query in QUERIES:
        both(*query)


def test_writes(both):
    both("CREATE TABLE proposed (place INT, a INT, id INT)")
    both("INSERT INTO proposed VALUES (0, 1, 1), (1, 2, 300), (2, 3, 1), (3, 4, 300), (4, NULL, 2)")
    for write in WRITES:
        both(*write)
        both("SELECT * FROM t")


def test_table_without_a_key(both):
    both("CREATE TABLE u AS SELECT a, s FROM t")
    both("INSERT INTO u DEFAULT VALUES")
    both("REPLACE INTO u (s) VALUES ('x')")
    both("UPDATE u SET a = a + 1 WHERE a = 1")
    both("SELECT * FROM u")


@pytest.mark.parametrize("key", ["k", "s, k"])
def test_conflict_update_of_more_rows_than_a_request_has_steps(both, key):
    both(f"CREATE TABLE u (k INT, s TEXT, n BIGINT, PRIMARY KEY ({key}))")
    both("INSERT INTO u SELECT id, '0', a FROM t")
    rows = ", ".join(f"({n}, {n % 401}, '{n % 2}', {n % 7 or 'NULL'})" for n in range(1_030))
    both("CREATE TABLE proposed (place INT, k INT, s TEXT, n BIGINT)")
    both(f"INSERT INTO proposed VALUES {rows}")
    both(
        "INSERT INTO u SELECT k, s, n FROM proposed ORDER BY place "
        f"ON CONFLICT ({key}) DO UPDATE SET n = 2 * n + excluded.n WHERE n <> 2"
    )
    both("SELECT * FROM u")


def test_random_queries(both):
    rng = random.Random(2)

    def term(leaves, depth=2):
        if not depth or rng.random() < 0.3:
            return rng.choice(leaves)
        form = rng.choice(["({} + {})", "({} - 2 * {})", "({} / 2)", "coalesce({}, {})", "nullif({}, {})"])
        return form.format(term(leaves, depth - 1), term(leaves, depth - 1))

    for _ in range(scaled(30, 1_000)):
        leaves, grouping = ["id", "a", "length(s)"], ""
        where = f"{term(leaves)} {rng.choice(['<', '>=', '<>'])} {rng.randrange(9)}"
        if rng.random() < 0.6:
            key = term(leaves)
            leaves = [key, "count(*)", *(f"{name}({term(leaves)})" for name in ("sum", "min", "count"))]
            grouping = f"GROUP BY {key} HAVING {term(leaves)} <> 1"
        order = rng.choice(["NULLS FIRST", "DESC NULLS LAST", "NULLS LAST", "DESC NULLS FIRST"])
        both(
            f"SELECT {rng.choice(['', 'DISTINCT'])} {term(leaves)} AS x, {term(leaves)} FROM t WHERE {where} "
            f"{grouping} ORDER BY x {order}, 2 NULLS FIRST LIMIT ? OFFSET ?",
            (rng.randrange(99), rng.randrange(3)),
        )
