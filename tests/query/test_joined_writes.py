"""UPDATE ... FROM, DELETE ... USING and correlated subqueries in writes."""

import math
import sqlite3
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from decimal import Decimal

import pytest

import crescando
from crescando import errors
from crescando.query.writes.listed_rows import ListedRows
from tests.scale import quick_cases, quick_cover, scaled

KEYS = {"simple": ", PRIMARY KEY (id)", "composite": ", PRIMARY KEY (g, id)", "keyless": ""}
T = "(1, 1, 10, 'a'), (2, 1, NULL, NULL), (3, 2, 30, 'c'), (4, 3, 11, 'a')"
U = "(1, 5, 'x'), (1, 6, 'y'), (2, NULL, 'z'), (9, 11, NULL)"

STATEMENTS = [
    "UPDATE t SET n = (SELECT sum(m) FROM u WHERE u.k = t.g)",
    "UPDATE t SET s = (SELECT max(w) FROM u WHERE k = g), n = 7 WHERE id > 1 RETURNING id, s, n + 1",
    "UPDATE t SET n = n + 1 WHERE EXISTS (SELECT 1 FROM t x WHERE x.s = t.s)",
    "UPDATE t AS a SET n = (SELECT count(*) FROM t WHERE t.id < a.id)",
    "UPDATE t SET (n, s) = (SELECT m, w FROM u WHERE k = g ORDER BY m DESC LIMIT 1)",
    "UPDATE t SET (n, s) = (SELECT max(m), min(w) FROM u WHERE k = t.g) WHERE id <> 3 RETURNING *",
    "UPDATE t SET (n, s) = (SELECT m, w FROM u WHERE k = 9)",
    "UPDATE t SET n = (SELECT max(m) FROM (SELECT m FROM u WHERE k = id) v JOIN t z ON z.id = 1)",
    "UPDATE t SET n = u.m, s = s || w FROM u WHERE u.k = t.g AND w <> 'x' RETURNING id, n, s",
    "UPDATE t SET n = n + 1 FROM u WHERE k = g",
    "UPDATE t SET s = 'none' FROM u WHERE k = 77 RETURNING id",
    "UPDATE t SET s = v.w FROM u LEFT JOIN u v ON v.m = u.m + 1, t o WHERE u.m = o.id + 4 AND o.id = t.id",
    "WITH c AS (SELECT k, count(*) AS n FROM u GROUP BY k) UPDATE t SET n = c.n * ? FROM c WHERE k = g",
    "WITH c AS (SELECT * FROM u) DELETE FROM t WHERE g IN (SELECT k FROM c WHERE m < n + ?)",
    "UPDATE t SET id = id + 10 * m, g = m FROM u WHERE k = g AND m > 5 RETURNING id",
    "DELETE FROM t WHERE NOT EXISTS (SELECT 1 FROM u WHERE k = g) RETURNING *",
    "DELETE FROM t WHERE id > (SELECT min(id) FROM t x WHERE x.s = t.s)",
]


@pytest.fixture(scope="module")
def shared():
    with crescando.open(storages=2) as opened:
        yield opened


def create(execute, key="simple"):
    execute("DROP TABLE IF EXISTS t")
    execute("DROP TABLE IF EXISTS u")
    execute(f"CREATE TABLE t (id INT NOT NULL, g INT NOT NULL, n INT, s TEXT{KEYS[key]})")
    execute("CREATE TABLE u (k INT, m INT, w TEXT)")
    execute(f"INSERT INTO t VALUES {T}" + (f", {T}" if key == "keyless" else ""))
    execute(f"INSERT INTO u VALUES {U}")


@pytest.fixture
def store(shared):
    create(shared.sql)
    return shared


def rows(result):
    return sorted(result.fetchall() if isinstance(result, sqlite3.Cursor) else result.rows(), key=repr)


@quick_cases("composite", "keyless")
@pytest.mark.parametrize("key", KEYS)
def test_statements_agree_with_sqlite(shared, key):
    for sql in STATEMENTS:
        params = (2,) * sql.count("?")
        with closing(sqlite3.connect(":memory:")) as reference:
            create(reference.execute, key)
            create(shared.sql, key)
            result = shared.sql(sql, params)

            assert rows(result) == rows(reference.execute(sql, params)), sql
            assert result.affected == reference.execute("SELECT changes()").fetchone()[0], sql
            assert rows(shared.sql("SELECT * FROM t")) == rows(reference.execute("SELECT * FROM t")), sql


@pytest.mark.parametrize("key", KEYS)
def test_returning_has_the_columns_of_other_tables(shared, key):
    create(shared.sql, key)
    updated = shared.sql(
        "UPDATE t SET n = m FROM u WHERE k = g AND m = 6 AND id = 1 RETURNING old.n - u.m AS less, w, u.*"
    )
    deleted = shared.sql("DELETE FROM t USING u, (VALUES (2)) v(z) WHERE k = g AND k = z RETURNING *")

    assert updated.returned.names == ("less", "w", "k", "m", "w")
    assert set(updated.rows()) == {(4, "y", 1, 6, "y")}
    assert deleted.returned.names == ("id", "g", "n", "s", "k", "m", "w", "z")
    assert deleted.rows() == [(3, 2, 30, "c", 2, None, "z", 2)] * (2 if key == "keyless" else 1)


def test_rows_without_a_key_are_found_by_their_values(store):
    store.sql("CREATE TABLE points (x DOUBLE, y REAL, price DECIMAL(6,2), day DATE, raw BYTEA, ok BOOLEAN)")
    store.sql("INSERT INTO points (x) VALUES (1), (2), (2), (NULL), ('NaN')")
    store.sql(
        "UPDATE points SET x = v.b, y = b / 3, price = b / 3, day = d, raw = r, ok = b > 2 "
        "FROM (VALUES (1.0, 2.0), (2.0, 3.0), (NULL, 4.0), (CAST('NaN' AS DOUBLE), NULL)) v(a, b), "
        r"(SELECT '2020/1/2'::date AS d, '\x00'::bytea AS r) c WHERE x IS NOT DISTINCT FROM a"
    )
    found = store.sql(
        "SELECT x, price, ok, y FROM points WHERE day = '2020-01-02' AND raw = x'00' ORDER BY x NULLS FIRST"
    )

    assert [row[:3] for row in found.rows()] == [
        (None, None, None),
        (2, Decimal("0.67"), False),
        (3, 1, True),
        (3, 1, True),
        (4, Decimal("1.33"), True),
    ]
    assert math.isclose(found.rows()[1][3], 2 / 3, rel_tol=1e-6)


@pytest.mark.parametrize(
    ("sql", "error", "message"),
    [
        ("UPDATE t SET n = (SELECT m FROM u WHERE k = g)", errors.ReadFailedError, "(?i)more than one row"),
        ("UPDATE t SET (n, s) = (SELECT m, w FROM u WHERE k = g)", errors.ReadFailedError, "2 rows"),
        ("UPDATE t SET (n, s) = (SELECT m, w, k FROM u WHERE k = 9)", errors.SqlError, "number of columns"),
        ("UPDATE t SET (n, s) = (SELECT m FROM u WHERE k = 9)", errors.SqlError, "number of columns"),
        ("UPDATE t SET g = (SELECT max(m) FROM u WHERE k = g)", errors.RowsRejectedError, "NULL"),
        ("UPDATE t SET n = w FROM u WHERE k = g", errors.TypeMismatchError, 'column "n"'),
        ("UPDATE t SET n = max(m) FROM u WHERE k = g", errors.SqlError, "aggregate"),
        ("UPDATE t SET n = 1 FROM t WHERE id = 1", errors.SqlError, "more than once"),
        ("UPDATE t SET n = n FROM t o", errors.SqlError, "ambiguous"),
        ("DELETE FROM t USING u WHERE k = g RETURNING 1 / (id - 3)", errors.ReadFailedError, "zero"),
        ("DELETE FROM t USING u WHERE k = g RETURNING nope", errors.UnknownColumnError, "nope"),
    ],
)
def test_a_failed_statement_changes_nothing(store, sql, error, message):
    before = rows(store.sql("SELECT * FROM t"))
    with pytest.raises(error, match=message):
        store.sql(sql)
    assert rows(store.sql("SELECT * FROM t")) == before


def test_only_a_reference_to_the_written_row_needs_a_transaction(store):
    def is_joined(where):
        return "transaction" in repr(store.sql(f"EXPLAIN DELETE FROM t WHERE {where}"))

    assert not is_joined("id IN (SELECT id FROM t WHERE t.n > 1)")
    assert not is_joined("id IN (WITH c AS (SELECT * FROM t) SELECT id FROM (SELECT * FROM c) v)")
    assert not is_joined("id IN (SELECT k AS id FROM u ORDER BY id)")
    assert is_joined("id IN (SELECT k FROM u WHERE m = n UNION SELECT n FROM t)")
    assert is_joined("id IN (WITH c AS (SELECT k FROM u WHERE m = t.n) SELECT k FROM c, t)")


def test_in_a_transaction_and_after_a_schema_change(store):
    sql = "UPDATE t SET n = m FROM u WHERE k = id AND k = 4"
    with store.begin() as transaction:
        transaction.sql("INSERT INTO u VALUES (4, 44, 'new')")
        assert transaction.sql(sql).affected == 1
        assert transaction.sql("SELECT n FROM t WHERE id = 4").rows() == [(44,)]
        assert store.sql("SELECT n FROM t WHERE id = 4").rows() == [(11,)]
    other = store.session("other")
    other.sql("ALTER TABLE t DROP COLUMN n")
    other.sql("ALTER TABLE t ADD COLUMN n BIGINT")

    assert store.sql_nowait(sql).result().affected == 1
    assert store.sql("SELECT n FROM t WHERE id = 4").rows() == [(44,)]


@pytest.mark.real_thresholds
def test_a_change_between_the_query_and_the_write_is_not_lost(store, monkeypatch):
    request, changes = ListedRows.restrict, ["UPDATE t SET n = 100", "UPDATE u SET m = 7"]

    def interfering(*args):
        if changes:
            store.sql(changes.pop())
        return request(*args)

    monkeypatch.setattr(ListedRows, "restrict", interfering)

    assert store.sql("UPDATE t SET n = n + m FROM u WHERE w = 'x' AND id = 1 RETURNING n").rows() == [(107,)]


@pytest.mark.real_thresholds
@pytest.mark.parametrize(
    ("sql", "unrelated"),
    [
        ("UPDATE t SET n = n + m FROM u WHERE id = k AND w = 'x'", "UPDATE t SET n = 0 WHERE id = 3"),
        ("UPDATE t SET n = n + m FROM (VALUES (1, 5)) v(k, m) WHERE k = t.id", "DELETE FROM t WHERE id = 3"),
        ("UPDATE t SET n = n + (SELECT min(m) FROM u WHERE k = id)", "UPDATE u SET w = 'other'"),
    ],
)
def test_unrelated_writers_cause_no_conflict(store, sql, unrelated):
    with store.begin() as transaction:
        transaction.sql(sql)
        store.sql(unrelated)

    assert store.sql("SELECT n FROM t WHERE id = 1").rows() == [(15,)]


@quick_cover
@pytest.mark.parametrize(
    "swap", ["UPDATE p SET {0} = 3 - {0}", "UPDATE p SET {0} = o.{0} FROM p o WHERE o.id = 3 - p.id"]
)
@pytest.mark.parametrize("key", ["PRIMARY KEY", "UNIQUE"])
def test_swapped_keys_cascade_as_updates(shared, swap, key):
    shared.sql("DROP TABLE IF EXISTS c, p")
    shared.sql(f"CREATE TABLE p (id INT {key}, code INT UNIQUE, s TEXT)")
    shared.sql("CREATE TABLE c (p INT REFERENCES p (id) ON UPDATE CASCADE ON DELETE CASCADE, s TEXT)")
    shared.sql("INSERT INTO p VALUES (1, 1, 'a'), (2, 2, 'b')")
    shared.sql("INSERT INTO c VALUES (1, 'a'), (2, 'b')")

    assert [shared.sql(swap.format(column)).affected for column in ("id", "code")] == [2, 2]
    for column in ("id", "code"):
        with pytest.raises(errors.RowsRejectedError):
            shared.sql(f"UPDATE p SET {column} = c.p FROM c WHERE c.s = 'a'")
    assert rows(shared.sql("SELECT * FROM p")) == [(1, 1, "b"), (2, 2, "a")]
    assert rows(shared.sql("SELECT * FROM c")) == [(1, "b"), (2, "a")]
    shared.sql("DELETE FROM p USING c WHERE c.p = id AND c.s = 'a'")
    assert rows(shared.sql("SELECT * FROM c")) == [(1, "b")]


def test_concurrent_increments(store):
    def add(number):
        with store.session(f"adder-{number}") as session:
            for _ in range(scaled(3, 30)):
                session.sql("UPDATE t SET n = n + m FROM u WHERE w = 'x' AND id = 1")

    with ThreadPoolExecutor(3) as pool:
        list(pool.map(add, range(3)))

    assert store.sql("SELECT n FROM t WHERE id = 1").rows() == [(10 + 15 * scaled(3, 30),)]


@quick_cases(every=3)
@pytest.mark.parametrize("key", KEYS)
def test_many_rows(shared, key):
    n = scaled(2_000, 100_000)
    create(shared.sql, key)
    shared.sql("DELETE FROM t")
    shared.sql("INSERT INTO t (id, g) SELECT i, i % 999 FROM generate_series(1, ?) i", (n,))
    shared.sql("INSERT INTO u SELECT -i, i * 2, 'w' || i FROM generate_series(1, ?) i", (n,))

    assert shared.sql("UPDATE t SET n = m, s = w FROM u WHERE k = -id").affected == n
    assert shared.sql("SELECT count(*) FROM t WHERE n = 2 * id AND s = 'w' || id").rows() == [(n,)]
    assert shared.sql("DELETE FROM t USING u WHERE k = -id AND m > 2").affected == n - 1
    assert shared.sql("SELECT id FROM t").rows() == [(1,)]


@pytest.mark.parametrize(
    ("query", "path"),
    [
        ("SELECT k, sum(n) AS total FROM u JOIN t ON id = k WHERE n > ? GROUP BY k", "Shared join"),
        ("SELECT g, rank() OVER (ORDER BY sum(n)) AS place FROM t WHERE n > ? GROUP BY g", "1 fragment"),
    ],
)
def test_inserted_rows_come_from_shared_joins_and_fragments(store, query, path):
    expected = rows(store.subsession(execution="duckdb").sql(query, (0,)))
    store.sql("DROP TABLE IF EXISTS copied")
    store.sql(f"CREATE TABLE copied AS {query.replace('?', '0')}")
    store.sql(f"INSERT INTO copied {query}", (0,))
    with store.begin() as transaction:
        transaction.sql(f"INSERT INTO copied {query}", (0,))
        transaction.sql("DELETE FROM t")
        transaction.sql(f"INSERT INTO copied {query}", (0,))

    assert rows(store.sql("SELECT * FROM copied")) == sorted(expected * 3, key=repr)
    assert path in repr(store.sql(f"EXPLAIN INSERT INTO copied {query}", (0,)).rows())


def test_equal_rows_are_written_separately(store):
    store.sql("DELETE FROM u")
    store.sql("INSERT INTO u (k) SELECT 1 FROM generate_series(1, 100)")
    with store.begin() as transaction:
        transaction.sql("INSERT INTO u SELECT * FROM u")
        transaction.sql("SAVEPOINT complete")
        assert transaction.sql("DELETE FROM u USING t WHERE random() < 2").affected == 200
        transaction.sql("ROLLBACK TO complete")
        changed = transaction.sql("UPDATE u SET m = id FROM t WHERE random() < 0.15 RETURNING *").rows()
        inside = rows(transaction.sql("SELECT * FROM u"))

    assert 45 < len(changed) < 145
    assert all(len(row) == 7 and row[1] == row[3] for row in changed)
    kept = [(1, None, None)] * (200 - len(changed))
    assert rows(store.sql("SELECT * FROM u")) == inside == sorted(row[:3] for row in changed) + kept


def test_a_shared_locking_query_needs_no_duckdb(store, monkeypatch):
    monkeypatch.setitem(sys.modules, "duckdb", None)
    changed = store.sql(
        "WITH c AS (SELECT id FROM t WHERE g = 1 FOR UPDATE) "
        "UPDATE t SET n = (SELECT max(id) FROM c) WHERE id IN (SELECT id FROM c) RETURNING id, n"
    )
    assert rows(changed) == [(1, 2), (2, 2)]
