"""Views: results on every path, definitions, dependencies, limits, and plans in other sessions."""

import random
import re
import sqlite3
import sys

import pytest

import crescando
from crescando.errors import NotSupportedError, RefusedError, SqlError, StatementError, UnknownTableError
from crescando.query.bind.expansion import NESTING_MAX
from crescando.query.cut.plan import CutPlan
from crescando.query.ddl.rendering import create_view_statement
from crescando.query.execute.analytic import database
from crescando.query.execute.joins.fallback import UnshareableError
from crescando.schema import DataType
from tests.scale import scaled
from tests.sql import joins
from tests.sql.paths import BOTH_PATHS, duckdb_runs, in_duckdb
from tests.stored_sql import stored_view

SCRIPT = """
CREATE TABLE users (id INT PRIMARY KEY, name TEXT, age INT);
CREATE TABLE orders (id INT PRIMARY KEY, user_id INT, cents INT);
INSERT INTO users VALUES (1, 'Ann', 30), (2, 'Bob', 17), (3, 'Cy', NULL), (4, 'Di', 45);
INSERT INTO orders VALUES (1, 1, 500), (2, 1, 50), (3, 2, 900), (4, NULL, 700), (5, 4, 0);
CREATE VIEW adults AS SELECT id, name AS who, age + 1 AS next, 7 AS seven FROM users WHERE age >= 18;
CREATE VIEW seniors (no, label) AS SELECT id, upper(who) FROM adults WHERE next > 40;
CREATE VIEW large AS SELECT * FROM orders WHERE cents > 100;
CREATE VIEW paid AS SELECT id, cents FROM orders WHERE cents <> 0;
CREATE VIEW sales AS SELECT o.id, u.name, o.cents * 2 AS twice FROM orders o JOIN users u ON u.id = o.user_id;
CREATE VIEW owners AS SELECT o.id, u.name FROM orders o LEFT JOIN users u ON u.id = o.user_id AND u.age > 20;
CREATE VIEW totals AS SELECT user_id, sum(cents) AS total FROM orders GROUP BY user_id;
CREATE VIEW spenders AS SELECT name, sum(twice) AS spent FROM sales GROUP BY name ORDER BY 2;
CREATE VIEW best AS SELECT name FROM spenders ORDER BY spent DESC LIMIT 1;
CREATE VIEW buyers AS SELECT DISTINCT user_id, cents > 10 AS pays FROM orders;
CREATE VIEW top AS SELECT id, cents FROM orders ORDER BY cents DESC LIMIT 2;
CREATE VIEW ranked AS SELECT id, rank() OVER (ORDER BY cents) AS place FROM orders;
CREATE VIEW highest AS SELECT max(cents) AS cents FROM orders;
CREATE VIEW ids AS SELECT id FROM users UNION SELECT cents FROM large;
CREATE VIEW one AS SELECT 1 AS n
"""

SCAN, JOIN, CLIENT = "(native, shared scan)", "Shared join", " over "


@pytest.fixture(scope="module")
def shared():
    with crescando.open() as store:
        for statement in SCRIPT.split(";"):
            store.sql(statement)
        yield store


@pytest.fixture
def store(shared):
    """Give a test the table `t`, and drop it with its views."""
    shared.sql("CREATE TABLE t (k INT PRIMARY KEY, a INT, b TEXT)")
    shared.sql("INSERT INTO t VALUES (1, 10, 'x'), (2, 20, 'y')")
    yield shared
    shared.sql("DROP TABLE IF EXISTS t CASCADE")


DEFINITIONS = {x: (y, z) for x, y, z in re.findall(r"CREATE VIEW (\w+) (\(.*?\))? ?AS\s+([^;]*);", SCRIPT)}


@pytest.mark.parametrize(
    ("query", "path"),
    [
        ("SELECT * FROM adults", SCAN),
        ("SELECT a.who FROM adults a WHERE id = 4 OR id = 2", SCAN),
        ("SELECT seven, count(*), sum(next) FROM adults GROUP BY seven", SCAN),
        ("SELECT DISTINCT seven FROM adults ORDER BY seven", SCAN),
        ("SELECT who FROM adults ORDER BY next DESC LIMIT 1", SCAN),
        ("SELECT * FROM seniors", SCAN),
        ("SELECT count(*) FROM large", SCAN),
        ("SELECT id FROM paid WHERE 1000 / cents > 1", SCAN),
        ("SELECT * FROM totals WHERE total > 500 AND user_id < 2", SCAN),
        ("SELECT total + 1 AS t FROM totals ORDER BY user_id DESC NULLS LAST LIMIT 1", SCAN),
        ("SELECT * FROM highest WHERE cents < 900", SCAN),
        ("SELECT 1 AS x FROM highest", SCAN),
        ("SELECT 1 AS x FROM highest WHERE 1 = 0", SCAN),
        ("SELECT id FROM top", SCAN),
        ("SELECT user_id FROM buyers WHERE pays", SCAN),
        ("SELECT * FROM spenders WHERE name <> 'Bob' AND spent > 0", JOIN),
        ("SELECT * FROM best", JOIN),
        ("SELECT * FROM sales WHERE twice > 100", JOIN),
        ("SELECT name, sum(twice) FROM sales GROUP BY name", JOIN),
        ("SELECT * FROM owners WHERE name IS NULL", JOIN),
        ("SELECT who, cents FROM adults a JOIN large l ON l.user_id = a.id", JOIN),
        ("SELECT u.id, l.cents FROM users u LEFT JOIN large l ON l.user_id = u.id", JOIN),
        ("SELECT * FROM sales JOIN large USING (id)", JOIN),
        ("SELECT id FROM orders WHERE user_id IN (SELECT id FROM adults)", JOIN),
        ("SELECT id FROM users u WHERE NOT EXISTS (SELECT * FROM large WHERE user_id = u.id)", JOIN),
        ("SELECT o.id, seven, next FROM orders o LEFT JOIN adults a ON a.id = o.user_id", CLIENT),
        ("SELECT u.id FROM users u LEFT JOIN sales s ON s.name = u.name WHERE s.id IS NULL", JOIN),
        ("SELECT id FROM owners WHERE name IS NULL UNION SELECT 0", CLIENT),
        ("SELECT count(*), max(total) FROM totals", JOIN),
        ("SELECT * FROM totals JOIN users ON id = user_id", JOIN),
        ("SELECT count(*) FROM top", CLIENT),
        ("SELECT * FROM spenders WHERE name IN (SELECT who FROM adults)", CLIENT),
        ("SELECT * FROM top WHERE cents < 900", CLIENT),
        ("SELECT * FROM ranked WHERE id = 3", CLIENT),
        ("SELECT * FROM ids, one", CLIENT),
        ("WITH adults AS (SELECT 5 AS id) SELECT * FROM adults", CLIENT),
        ("WITH users AS (SELECT 9 AS id) SELECT a.id, u.id FROM adults a, users u", CLIENT),
    ],
)
def test_results_equal_those_of_sqlite(shared, query, path):
    oracle = sqlite3.connect(":memory:")
    oracle.executescript(SCRIPT)
    cursor = oracle.execute(query)
    names = [each[0].partition("(")[0] for each in cursor.description]
    expected = sorted(cursor.fetchall(), key=repr)
    oracle.close()
    answer = shared.sql(query)
    assert (list(answer.names), sorted(answer.rows(), key=repr)) == (names, expected)
    first = shared.sql(f"EXPLAIN {query}").rows()[0][0]
    assert path in first
    assert path == JOIN or JOIN not in first
    assert [x.type for x in shared.describe(query).columns] == list(answer.types)
    with shared.begin() as transaction:
        assert sorted(transaction.sql(query).rows(), key=repr) == expected
    if not query.startswith("WITH"):
        restated = f"WITH {with_queries(DEFINITIONS, query)} {query}"
        assert sorted(shared.sql(restated).rows(), key=repr) == expected
        assert path in shared.sql(f"EXPLAIN {restated}").rows()[0][0]


def with_queries(definitions, query):
    """Return the views that a query needs, as the list of a WITH clause."""
    needed = []
    for name, (columns, body) in reversed(definitions.items()):
        if re.search(rf"\b{name}\b", " ".join([query, *needed])):
            needed.append(f"{name} {columns} AS ({body})")
    return ", ".join(reversed(needed))


@pytest.mark.parametrize(
    ("query", "path"),
    [
        ("SELECT n FROM (SELECT age + 1 AS n FROM users WHERE id < ?) WHERE n > 20", SCAN),
        ("SELECT * FROM (SELECT * FROM (SELECT id, cents FROM large WHERE id < ?) a) b WHERE b.id > 1", SCAN),
        ("SELECT * FROM (SELECT user_id, sum(cents) AS s FROM orders GROUP BY 1) WHERE s > ?", SCAN),
        ("WITH users AS (SELECT id FROM users WHERE id < ?) SELECT * FROM users", SCAN),
        (
            "WITH u AS (SELECT * FROM users WHERE id < ?) SELECT a.id, b.age FROM u a JOIN u b USING (id)",
            JOIN,
        ),
        (
            "SELECT name FROM (SELECT * FROM users) u, (SELECT * FROM paid) o WHERE u.id = o.id AND age > ?",
            JOIN,
        ),
        ("SELECT id FROM orders WHERE id IN (SELECT n FROM (SELECT id AS n FROM users WHERE id < ?))", JOIN),
        ("SELECT * FROM (SELECT id + ? AS n FROM users)", SCAN),
        ("SELECT * FROM (SELECT id, id FROM users WHERE id < ?)", SCAN),
        ("WITH u AS MATERIALIZED (SELECT id FROM users WHERE id < ?) SELECT * FROM u", CLIENT),
        ("WITH u AS (SELECT id FROM users) SELECT id FROM users WHERE id < ?", JOIN),
        (
            "SELECT id FROM users u WHERE id IN (SELECT * FROM (SELECT id FROM top WHERE id < age + ?))",
            CLIENT,
        ),
    ],
)
def test_subqueries_are_merged_like_views(shared, query, path):
    oracle = sqlite3.connect(":memory:")
    oracle.executescript(SCRIPT)
    # In SQLite, a WITH query can read itself without RECURSIVE.
    expected = oracle.execute(
        query.replace("AS (SELECT id FROM users", "AS (SELECT id FROM main.users"), (3,)
    )
    assert sorted(shared.sql(query, (3,)).rows(), key=repr) == sorted(expected, key=repr)
    oracle.close()
    assert path in shared.sql(f"EXPLAIN {query}", (3,)).rows()[0][0]


def test_a_merged_subquery_follows_its_table(store):
    query = "SELECT * FROM (SELECT * FROM t WHERE k = 1) q"
    width = len(store.sql(query).names)
    with store.session("other") as other:
        other.sql("ALTER TABLE t ADD COLUMN added INT")
    assert len(store.sql(query).names) == width + 1


def test_nested_with_queries_do_not_expand_without_limit(store):
    steps = (f"q{n + 1} AS (SELECT a.k FROM q{n} a JOIN q{n} b USING (k))" for n in range(30))
    plan = store.sql(f"EXPLAIN WITH q0 AS (SELECT k FROM t), {', '.join(steps)} SELECT * FROM q30")
    assert CLIENT in plan.rows()[0][0]


def test_filters_reach_the_table_of_a_view_in_duckdb(shared, monkeypatch):
    def decline(*_, **__):
        raise UnshareableError("it has no cut")

    monkeypatch.setattr(CutPlan, "_cut", decline)
    lines = repr(shared.sql("EXPLAIN SELECT cents FROM large JOIN users USING (id) WHERE user_id = 2"))
    scan = next(line for line in lines.splitlines() if "scan orders" in line)
    assert "cents > 100" in scan
    assert "user_id = 2" in scan


def test_a_view_keeps_its_order(store):
    store.sql("CREATE VIEW v AS SELECT k, a FROM t ORDER BY a DESC")
    assert store.sql("SELECT k FROM v").rows() == [(2,), (1,)]
    store.sql("CREATE VIEW w AS SELECT k FROM t UNION SELECT a FROM t ORDER BY k DESC")
    assert store.sql("SELECT * FROM w WHERE k > 1").rows() == [(20,), (10,), (2,)]


@pytest.mark.parametrize("term", ["price * rate", "price * half", "coalesce(k, seven)", "price + nothing"])
def test_merging_does_not_change_the_types_of_a_stored_view(store, term):
    columns = "k, CAST(a AS DECIMAL(9,2)) AS price, 0.1 AS rate, a * 0.5 AS half, 7 AS seven, NULL AS nothing"
    stored_view(store, "v", f"SELECT {columns} FROM t")
    stored_view(store, "w", f"SELECT k, {term} AS x FROM v")
    merged, plain = (run(store, "SELECT x FROM w ORDER BY k") for run in BOTH_PATHS)
    assert (merged.types, merged.rows()) == (plain.types, plain.rows())


def test_writes_read_views(store):
    store.sql("INSERT INTO t SELECT no, 0, label FROM seniors")
    store.sql("UPDATE t SET a = (SELECT cents FROM highest) WHERE k IN (SELECT id FROM adults)")
    store.sql("DELETE FROM t WHERE k NOT IN (SELECT id FROM adults)")
    assert store.sql("SELECT * FROM t ORDER BY k").rows() == [(1, 900, "x"), (4, 900, "DI")]
    store.sql("CREATE TABLE copy AS SELECT * FROM seniors")
    assert store.sql("SELECT * FROM copy").rows() == [(4, "DI")]
    store.sql("DROP TABLE copy")


def test_transactions_and_pins(store):
    store.sql("CREATE VIEW v AS SELECT a FROM t WHERE a > 10")
    with store.pin("v") as pinned, store.begin() as transaction:
        transaction.sql("INSERT INTO t VALUES (3, 30, 'z')")
        assert transaction.sql("SELECT sum(a) FROM v").rows() == [(50,)]
        transaction.commit()
        assert pinned.sql("SELECT sum(a) FROM v").rows() == [(20,)]
        with pytest.raises(StatementError, match="is a view"):
            pinned.parts("v")
        with pytest.raises(StatementError, match="is a view"):
            pinned.table("v").select().result()


@pytest.mark.parametrize(
    "statement",
    [
        "INSERT INTO large VALUES (9, 1, 1)",
        "INSERT INTO large (id) SELECT 9",
        "UPDATE large SET cents = 0",
        "DELETE FROM large",
        "DELETE FROM information_schema.tables",
    ],
)
def test_writes_to_a_view_are_refused(shared, statement):
    with pytest.raises(NotSupportedError, match=r"writing to the view|information_schema in this statement"):
        shared.sql(statement)


@pytest.mark.parametrize(
    ("statement", "message"),
    [
        ("CREATE VIEW v AS SELECT nope FROM users", "nope"),
        ("CREATE VIEW v AS SELECT * FROM nope", '"nope" does not exist'),
        ("CREATE VIEW v AS SELECT name + 1 FROM users", r"text \+ integer"),
        ("CREATE VIEW v AS SELECT name, count(*) FROM users", "GROUP BY"),
        ("CREATE VIEW v AS SELECT name, count(*) FROM users, one", "GROUP BY"),
        ("CREATE VIEW v AS SELECT name, count(*) FROM users JOIN orders USING (id)", "GROUP BY"),
        ("CREATE VIEW v AS SELECT * FROM users, orders", "two columns named 'id'"),
        ("CREATE VIEW v (a, b) AS SELECT 1", "2 are specified"),
        ("CREATE VIEW v AS SELECT id FROM users WHERE id = ?", "parameter"),
        ("CREATE VIEW v AS DELETE FROM users", "syntax error"),
        ("CREATE VIEW adults AS SELECT 1", "OR REPLACE"),
        ("CREATE OR REPLACE VIEW users AS SELECT 1", "a table named 'users'"),
        ("CREATE OR REPLACE VIEW one AS SELECT 'a' AS n", "must keep 'n'"),
        ("CREATE OR REPLACE VIEW adults AS SELECT a.* FROM adults a, seniors", "cannot use itself"),
        ("DROP VIEW users", "not a view"),
        ("DROP VIEW one, nope", "'nope' does not exist"),
        ("DROP VIEW adults", "view 'seniors' uses it"),
        ("DROP TABLE one", "view"),
        ("DROP TABLE users", "view 'adults' uses it"),
        ("ALTER TABLE users DROP COLUMN age", "view 'adults' uses it"),
        ("SELECT age FROM adults", 'column "age" does not exist'),
    ],
)
def test_bad_statements_change_nothing(shared, statement, message):
    def definitions():
        return {
            x.name: (x.columns, x.view)
            for x in shared._dispatcher.backend.catalog.refresh().result().values()
        }

    before = definitions()
    with pytest.raises((StatementError, RefusedError), match=message):
        shared.sql(statement)
    assert definitions() == before


def test_an_error_points_into_the_statement(shared):
    statement = "CREATE VIEW v AS\nSELECT id FROM users WHERE WHERE"
    with pytest.raises(SqlError) as caught:
        shared.sql(statement)
    assert (caught.value.text, caught.value.position) == (statement, statement.rindex("WHERE") + 1)


def test_creation_evaluates_no_row(store):
    store.sql("CREATE VIEW v AS SELECT a / 0 AS q FROM t, generate_series(1, 1000000000000) -- slow\n;")
    catalog = store._dispatcher.catalog()
    statement = create_view_statement(catalog["v"], catalog)
    assert "a / 0 AS q" in statement
    assert "slow" not in statement


def test_later_columns_do_not_change_a_view(store):
    store.sql("CREATE VIEW v AS SELECT * FROM t")
    store.sql("CREATE VIEW w AS SELECT k, name FROM t JOIN users ON id = k")
    store.sql("CREATE VIEW n AS SELECT count(*) AS n FROM t NATURAL JOIN users")
    store.sql("ALTER TABLE t ADD COLUMN name TEXT")
    assert store.sql("SELECT * FROM v WHERE k = 1").rows() == [(1, 10, "x")]
    assert store.sql("SELECT * FROM w WHERE k = 1").rows() == [(1, "Ann")]
    assert store.sql("SELECT * FROM n").rows() == [(8,)]
    store.table("t").drop_column("name")
    with pytest.raises(RefusedError, match="view 'v' uses it"):
        store.table("t").drop_column("b")
    store.sql("ALTER TABLE t DROP COLUMN b CASCADE")
    assert store.sql("SELECT count(*) FROM w").rows() == [(2,)]
    with pytest.raises(UnknownTableError):
        store.sql("SELECT * FROM v")


def test_other_sessions_notice_a_changed_view(store):
    store.sql("CREATE VIEW v AS SELECT k, a FROM t WHERE a = 10")
    store.sql("CREATE VIEW IF NOT EXISTS v AS SELECT 1")
    store.sql("CREATE VIEW w AS SELECT * FROM v")
    queries = "SELECT a FROM w", "SELECT a FROM w WHERE k IN (1, 2)", "SELECT a FROM w JOIN users ON id = k"
    with store.session("other") as other:
        for query in queries:
            for replacement, expected in (
                ("SELECT k, a FROM t WHERE a = 20", 20),
                ("SELECT id AS k, age AS a FROM users WHERE id = 1", 30),
                ("SELECT min(k) AS k, max(a) AS a FROM t", 20),
                ("SELECT k, a FROM t WHERE a = 10", 10),
            ):
                other.sql(query)
                store.sql(f"CREATE OR REPLACE VIEW v AS {replacement}")
                assert other.sql(query).rows() == [(expected,)]
        other.sql(queries[0])
        store.sql("CREATE OR REPLACE VIEW v AS SELECT id AS k, age AS a FROM users WHERE id = 1")
        assert other.sql_nowait(queries[0]).result().rows() == [(30,)]
        store.sql("CREATE OR REPLACE VIEW v AS SELECT k, a, b FROM t")
        assert sorted(other.sql_nowait(queries[0]).result().rows()) == [(10,), (20,)]
        assert other.sql("SELECT * FROM w WHERE k = 1").rows() == [(1, 10)]
        store.sql("DROP VIEW IF EXISTS nope, v CASCADE")
        with pytest.raises(UnknownTableError):
            other.sql(queries[0])


def test_changing_a_view_does_not_lose_a_transaction(store):
    store.sql("CREATE VIEW v AS SELECT k FROM t")
    with store.begin() as transaction:
        transaction.sql("SELECT * FROM v")
        transaction.sql("CREATE OR REPLACE VIEW v AS SELECT k FROM t WHERE k > 1")
        transaction.sql("INSERT INTO t (k) VALUES (3)")
        assert transaction.sql("SELECT sum(k) FROM v").rows() == [(5,)]
        transaction.sql("DROP VIEW v")
    assert "v" not in store.views()
    assert store.sql("SELECT sum(k) FROM t").rows() == [(6,)]


def test_merged_views_need_no_duckdb(store, monkeypatch):
    monkeypatch.setitem(sys.modules, "duckdb", None)
    monkeypatch.setattr(database, "_instances", {})
    store.sql("CREATE VIEW v AS SELECT who, sum(a) AS a FROM t JOIN adults ON id = k GROUP BY who")
    assert store.sql("SELECT * FROM v").rows() == [("Ann", 10)]
    assert store.sql("SELECT count(*) FROM v").rows() == [(1,)]
    with pytest.raises(StatementError, match="DuckDB"):
        store.sql("SELECT rank() OVER () FROM v")


def test_a_table_that_became_a_view_is_not_read_as_empty(store):
    store.sql("CREATE TABLE v (k INT PRIMARY KEY)")
    with store.session("first") as first, store.session("second") as second:
        table = second.table("v")
        assert first.sql("SELECT count(*) FROM v").rows() == [(0,)]
        store.sql("DROP TABLE v")
        store.sql("CREATE VIEW v AS SELECT k FROM t")
        assert first.sql("SELECT count(*) FROM v").rows() == [(2,)]
        with pytest.raises(StatementError, match="is a view"):
            table.count().result()


def test_limits(store):
    store.sql("CREATE VIEW v1 AS SELECT a FROM t")
    for n in range(2, NESTING_MAX + 1):  # Merged, the expression would double at each level.
        store.sql(f"CREATE VIEW v{n} AS SELECT a + a AS a FROM v{n - 1}")
    assert store.sql(f"SELECT min(a) FROM v{NESTING_MAX}").rows() == [(10 << (NESTING_MAX - 1),)]
    with pytest.raises(StatementError, match="'deep' nests more than 16"):
        store.sql(f"CREATE VIEW deep AS SELECT * FROM v{NESTING_MAX}")
    with pytest.raises(StatementError, match="'wide' expands to more than 256"):
        store.sql("CREATE VIEW wide AS " + " UNION ".join(["SELECT a FROM v8"] * 32))


@pytest.mark.parametrize(
    ("statement", "given", "expected"),
    [
        ("SELECT age + ? AS x, ? AS y FROM users LIMIT ?", "float64 date int32", "x:float64 y:date"),
        ("SELECT CAST(? AS DATE) AS d", "string", "d:date"),
        ("SELECT ? AS s FROM users WHERE id = ?", "string", "s:string"),
        ("UPDATE users SET age = ? RETURNING old.age, age * 2 AS n", "int32", "age:int32 n:int32"),
        ("INSERT INTO users (id) VALUES (1) RETURNING *", "", "id:int32 name:string age:int32"),
        ("DELETE FROM users", "", ""),
        ("EXPLAIN SELECT 1", "", "QUERY PLAN:string"),
        ("DROP TABLE users", "", ""),
    ],
)
def test_describe(shared, statement, given, expected):
    columns = shared.describe(statement, list(map(DataType, given.split()))).columns
    assert " ".join(f"{each.name}:{each.type.value}" for each in columns) == expected


GENERATED = {
    "vf": "SELECT id, k, m, n + 0 AS n, s, day, x * 0.5 AS x, ok FROM f WHERE id <> 3",
    "va": "SELECT * FROM a WHERE p <> 1 OR ok",
    "vb": "SELECT b.id, b.k, b.m, q, b.s, a.day, b.x, b.ok FROM b LEFT JOIN a ON a.id = b.k",
}


def widened(outcome):
    """Ignore the width of integers, since a query can return a wider type than a view of it."""
    if isinstance(outcome[1], str):
        return outcome
    names, types, rows = outcome
    return names, [DataType.INT64 if each.is_integer else each for each in types], rows


def test_merged_views_and_with_queries_equal_duckdb():
    definitions = {name: ("", query) for name, query in GENERATED.items()}
    with crescando.open(storages=scaled(1, 3)) as store, duckdb_runs() as duckdb:
        for table, (columns, _) in joins.TABLES.items():
            store.sql(f"CREATE TABLE {table} ({columns})")
        for name, query in GENERATED.items():
            store.sql(f"CREATE VIEW {name} AS {query}")
        n_merged, n_seeds = 0, scaled(15, 300)
        for seed in range(n_seeds):
            if seed % joins.STATEMENTS_PER_LOAD == 0:
                joins.load(store, random.Random(seed))
            sql, is_ordered = joins.statement(seed)
            sql = re.sub(
                r"(FROM|JOIN|,) ([fab])\b(?!\.)(?: ([a-z]\w*))?",
                lambda x: f"{x[1]} v{x[2]} {x[3] or x[2]}",
                sql,
            )
            views = definitions
            if (
                seed % 2
                and not is_ordered
                and not re.search(r"SELECT (DISTINCT )?(\w\.)?\* FROM v. [fab] ", sql)
            ):
                names = ", ".join(f"c{n}" for n, _ in enumerate(store.describe(sql).columns))
                store.sql("DROP VIEW IF EXISTS whole")
                store.sql(f"CREATE VIEW whole ({names}) AS {sql}")
                views, sql = views | {"whole": (f"({names})", sql)}, "SELECT * FROM whole WHERE c0 = c0"
            written = f"{with_queries(views, sql)} {sql}"
            expected = widened(joins.outcome(lambda x=written: in_duckdb(store, f"WITH {x}"), is_ordered))
            for each in (sql, f"WITH {written}"):
                duckdb.reset_mock()
                found = widened(joins.outcome(lambda x=each: store.sql(x), is_ordered))
                n_merged += not duckdb.called
                # Which rows a failing expression meets depends on the plan.
                assert found == expected or "division by zero" in (found[1], expected[1]), each
        assert n_merged > n_seeds / 2
