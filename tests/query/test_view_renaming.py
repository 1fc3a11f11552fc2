"""Views follow a renamed table, view or column, and keep their results."""

import random

import pytest

import crescando
from crescando import backup, restore
from crescando.errors import RefusedError, SqlError, UnknownTableError
from crescando.query import view_renaming
from crescando.query.ddl.rendering import create_view_statement
from tests.scale import full_only, quick_cases, scaled
from tests.stored_sql import stored_view

TABLES = """
CREATE TABLE t (k INT PRIMARY KEY, a INT, b VARCHAR(4));
CREATE TABLE o (k INT PRIMARY KEY, a INT, c INT);
INSERT INTO t VALUES (1, 10, 'x'), (2, 20, 'y'), (3, 1, NULL);
INSERT INTO o VALUES (1, 10, 7), (2, 3, 20), (4, 1, 1)
"""

QUERIES = [
    "SELECT * FROM t",
    "SELECT * FROM t ORDER BY a LIMIT 2",
    "SELECT t.a, public.t.b, T.K FROM PUBLIC.T WHERE a > 1",
    'SELECT"a"FROM"t"WHERE"t"."k">1',
    "SELECT t.*, o.c FROM t JOIN o ON o.k = t.k",
    "SELECT b, c FROM t, o WHERE t.k = o.k",
    "SELECT t.c, o.b FROM t o JOIN o t ON t.a = o.a",
    "SELECT x.a, t.a AS other FROM t x JOIN t ON x.k = t.k + 1",
    "SELECT * FROM t NATURAL JOIN o",
    "SELECT k, b FROM t FULL JOIN o USING (k)",
    "SELECT b FROM (t JOIN o ON t.k = o.k)",
    "SELECT p, a FROM t AS x (p)",
    "SELECT a AS k, k AS a FROM t ORDER BY a DESC LIMIT 1",
    "SELECT b, a FROM t GROUP BY k",
    "SELECT b, sum(a) FROM t GROUP BY b HAVING sum(a) > 1",
    "SELECT s.* FROM (SELECT sum(a) FROM t) s",
    "SELECT count(*) AS n, max(c) AS c FROM t, o",
    "SELECT c FROM o WHERE a IN (SELECT a FROM t)",
    "SELECT c, (SELECT max(b) FROM t WHERE t.a = c) FROM o",
    "SELECT b FROM t WHERE EXISTS (SELECT * FROM o WHERE c = t.a AND b > '')",
    "SELECT s.n FROM t, LATERAL (SELECT t.a + k AS n) s",
    "SELECT a FROM (SELECT * FROM t) s WHERE k < 3",
    "SELECT a FROM t UNION SELECT c FROM o ORDER BY a LIMIT 3",
    "SELECT rank() OVER w AS n, k FROM t WINDOW w AS (ORDER BY a)",
    "SELECT k FROM t /* t.a */ WHERE a BETWEEN 2 AND 15 AND b <> 't.a'",
    "WITH t AS (SELECT k, a + 1 AS a FROM t) SELECT t.a FROM t",
    "WITH t AS (SELECT c AS a FROM o) SELECT t.a, x.b FROM t JOIN public.t x ON x.a = t.a",
    "WITH q AS (SELECT c AS a FROM o) SELECT a FROM t UNION ALL SELECT a FROM q",
    "WITH q AS (SELECT c AS n FROM o) SELECT n FROM q WHERE n IN (SELECT a FROM t WHERE k < n)",
    "WITH RECURSIVE q AS (SELECT k FROM t) SELECT k FROM q",
    "WITH RECURSIVE q (n) AS (SELECT min(k) FROM t UNION SELECT k FROM q, t WHERE k > n) SELECT n FROM q",
    "SELECT v0.a, t.b FROM v0 JOIN t ON t.k = v0.k + 1",
    "SELECT b, c FROM v4 JOIN v2 USING (b)",
    "SELECT 1 AS one",
]
NAMES = ["t", "T", "o", "O", "q", "Q", "x", "s", "k", "a", "A", "b", "c", "n", "p", "select", 'a "b"', "é"]


@pytest.fixture(scope="module")
def shared():
    with crescando.open(storages=2) as store:
        yield store


@pytest.fixture
def store(shared):
    create(shared)
    yield shared
    for name in shared.tables():
        shared.sql(f"DROP TABLE {exact(name)} CASCADE")
    for name in shared.views():
        shared.sql(f"DROP VIEW IF EXISTS {exact(name)} CASCADE")


def create(store, *queries):
    for statement in TABLES.split(";"):
        store.sql(statement)
    create_views(store, queries)


def create_views(store, queries):
    for n, query in enumerate(queries):
        store.sql(f"CREATE VIEW v{n} AS {query}")


def create_old_views(store, queries):
    """Unlike a translation, the query of an earlier release's view can have any spelling."""
    for n, query in enumerate(queries):
        stored_view(store, f"v{n}", query)


def exact(name):
    return '"' + name.replace('"', '""') + '"'


def catalog(store):
    return store._dispatcher.backend.catalog.refresh().result()


def read(store, view):
    result = store.sql(f"SELECT * FROM {exact(view)}")
    return sorted(result.rows(), key=repr)


def contents(store):
    """Return the columns and rows of each view, by its id."""
    return {x.id: (x.columns, read(store, x.name)) for x in catalog(store).values() if x.view}


@quick_cases(every=3)
@pytest.mark.parametrize("creating", [create_views, create_old_views])
@pytest.mark.parametrize(
    "actions",
    [
        "RENAME TO q",
        'RENAME TO "O"',
        "RENAME a TO c",
        "RENAME k TO c, RENAME b TO n, RENAME TO x",
        "RENAME a TO z, RENAME k TO a, RENAME z TO k",
        "RENAME a TO z, ADD a INT DEFAULT 5, RENAME TO s",
    ],
)
def test_views_keep_their_results(store, actions, creating):
    creating(store, QUERIES)
    stored_view(store, "sums", 'SELECT "sum(a)" + 1 AS n FROM (SELECT sum(a) FROM t) s')
    before = contents(store)
    store.sql(f"ALTER TABLE t {actions}")
    assert contents(store) == before


@full_only
@pytest.mark.parametrize("creating", [create_views, create_old_views])
@pytest.mark.parametrize("seed", range(scaled(1, 16)))
def test_random_renames(store, seed, creating):
    rng = random.Random(seed)
    creating(store, QUERIES)
    before = contents(store)
    for _ in range(12):
        tables = catalog(store)
        table = rng.choice(sorted(tables.values(), key=lambda each: each.id)[: rng.choice([2, 2, 7])])
        column = "" if table.view or rng.random() < 0.4 else rng.choice(table.column_names)
        name = rng.choice([each for each in NAMES if each not in (table.column_names if column else tables)])
        store.sql(f"ALTER TABLE {exact(table.name)} RENAME {column and exact(column)} TO {exact(name)}")
    assert contents(store) == before


@pytest.mark.parametrize(
    ("query", "action", "expected"),
    [
        ("SELECT a\n  FROM t -- t\n  WHERE k > 1", "TO u", "SELECT a\n  FROM u -- t\n  WHERE k > 1"),
        ("SELECT t.a FROM t", "TO u", "SELECT t.a FROM u AS t"),
        ("SELECT a, k FROM t WHERE a > 1", "a TO z", "SELECT z AS a, k FROM t WHERE z > 1"),
        ("SELECT b, c FROM t, o", "b TO c", "SELECT t.c AS b, o.c AS c FROM t, o"),
        ("SELECT b FROM t, o", "b TO c", "SELECT t.c AS b FROM t, o"),
        ("SELECT c FROM t, o", "b TO c", "SELECT o.c AS c FROM t, o"),
        ("SELECT k FROM t JOIN o USING (k)", "k TO z", "SELECT k FROM t AS t (k) JOIN o USING (k)"),
    ],
)
def test_the_stored_query_has_the_new_name(store, query, action, expected):
    create_old_views(store, [query])
    before = read(store, "v0")
    store.sql(f"ALTER TABLE t RENAME {action}")
    assert (catalog(store)["v0"].view, read(store, "v0")) == (expected, before)


@pytest.mark.parametrize("creating", [create_views, create_old_views])
def test_the_definition_shows_the_new_names(store, creating):
    creating(store, ["SELECT a + 1 AS n, k FROM t JOIN o USING (k, a) WHERE b <> 'y'"])
    store.sql("ALTER TABLE t RENAME b TO z, RENAME TO u")
    [(definition,)] = store.sql("SELECT view_definition FROM information_schema.views").rows()
    store.sql(f"CREATE VIEW again AS {definition}")
    assert read(store, "again") == read(store, "v0") == [(11, 1)]


def test_a_wrong_rewrite_is_refused(store, monkeypatch):
    create_old_views(store, ["SELECT a FROM t WHERE k > 0"])
    monkeypatch.setattr(
        view_renaming, "quote_name", lambda name: {"z": "k", "k": "a", "a": "k"}.get(name, name)
    )
    with pytest.raises(RefusedError, match="view 'v0' would change its meaning"):
        store.sql("ALTER TABLE t RENAME a TO z")
    assert read(store, "v0") == [(1,), (10,), (20,)]


def test_a_view_stays_a_shared_scan(store):
    create_views(store, ["SELECT t.k, a + 1 AS n, b FROM t WHERE a > 1"])
    store.sql("ALTER TABLE t RENAME a TO z, RENAME b TO y, RENAME TO u")
    assert "(native, shared scan)" in str(store.sql("EXPLAIN SELECT n, b FROM v0 WHERE k = 1").rows())


@pytest.mark.parametrize("kind", ["VIEW", "TABLE", "VIEW IF EXISTS"])
def test_a_view_can_be_renamed(store, kind):
    create_views(store, ["SELECT a FROM t", "SELECT max(v0.a) AS a FROM v0"])
    store.sql(f"ALTER {kind} V0 RENAME TO w")
    assert (sorted(store.views()), read(store, "v1")) == (["v1", "w"], [(20,)])
    with pytest.raises(UnknownTableError):
        read(store, "v0")
    with pytest.raises(RefusedError, match="view 'v1' uses it"):
        store.sql("DROP VIEW w")


@pytest.mark.parametrize(
    ("statement", "error", "message"),
    [
        ("ALTER VIEW t RENAME TO u", RefusedError, "'t' is a table, not a view"),
        ("ALTER VIEW nope RENAME TO u", UnknownTableError, "nope"),
        ("ALTER VIEW v0 RENAME TO o", RefusedError, "already exists"),
        ("ALTER TABLE t RENAME TO v0", RefusedError, "already exists"),
        ("ALTER VIEW v0 ADD z INT", SqlError, "syntax error"),
        ("ALTER VIEW v0 RENAME a TO a", RefusedError, "already"),
        ("ALTER VIEW t RENAME a TO z", RefusedError, "'t' is a table, not a view"),
        ("ALTER TABLE v0 RENAME TO w, ADD z INT", RefusedError, "is a view"),
        ("ALTER TABLE t DROP a, RENAME TO u", RefusedError, "column 'a' .* view 'v0' uses it"),
        ("ALTER TABLE t DROP a, RENAME b TO a", RefusedError, "column 'a' .* view 'v0' uses it"),
        ("ALTER TABLE t RENAME a TO z, ALTER z TYPE BIGINT", RefusedError, "cannot change its type"),
    ],
)
def test_refusals_change_nothing(store, statement, error, message):
    create_views(store, ["SELECT a FROM t"])
    before = catalog(store)
    store.sql("ALTER VIEW IF EXISTS nope RENAME TO u")
    with pytest.raises(error, match=message):
        store.sql(statement)
    assert catalog(store) == before


@pytest.mark.parametrize("kind", ["VIEW", "TABLE"])
def test_a_column_of_a_view_is_renamed(store, kind):
    create_views(store, ["SELECT k, a FROM t ORDER BY a LIMIT 2", "SELECT a FROM v0 WHERE a > 1"])
    assert store.sql("SELECT a FROM v0 WHERE k = 1").rows() == [(10,)]
    store.sql(f"ALTER {kind} v0 RENAME COLUMN a TO z")
    store.sql(f"ALTER {kind} v0 RENAME k TO a")
    assert store.sql("SELECT a FROM v0 WHERE z = 10").rows() == [(1,)]
    assert (store.sql("SELECT * FROM v1").names, read(store, "v1")) == (("a",), [(10,)])
    with pytest.raises(crescando.errors.UnknownColumnError):
        store.sql("SELECT a FROM v0 WHERE k = 1")


def test_cascade_together_with_a_rename(store):
    create_views(store, ["SELECT a FROM t", "SELECT b FROM t"])
    store.sql("ALTER TABLE t DROP a CASCADE, RENAME b TO a, RENAME TO u")
    assert (list(store.views()), read(store, "v1")) == (["v1"], [("x",), ("y",), (None,)])


def test_a_swap_in_a_transaction_is_seen_by_another_client(store):
    create_views(store, ["SELECT a FROM t WHERE k = 2", "SELECT a FROM o WHERE k = 2"])
    with store.session("other") as other:
        assert (read(other, "v0"), read(other, "v1")) == ([(20,)], [(3,)])
        with store.begin() as transaction:
            assert read(transaction, "v0") == [(20,)]
            transaction.sql("ALTER TABLE t RENAME TO t_old")
            transaction.sql("ALTER TABLE o RENAME TO t")
            transaction.sql("UPDATE t_old SET a = 21")
            assert read(transaction, "v0") == [(21,)]
            transaction.commit()
        assert (read(other, "v0"), read(other, "v1")) == ([(21,)], [(3,)])
        for old, new in (("v0", "w"), ("v1", "v0"), ("w", "v1")):
            store.sql(f"ALTER VIEW {old} RENAME TO {new}")
        assert (read(other, "v0"), read(other, "v1")) == ([(3,)], [(21,)])


@pytest.mark.parametrize("actions", ["RENAME TO u", "RENAME a TO z, RENAME k TO a, RENAME z TO k"])
def test_a_view_that_is_created_meanwhile_follows(store, monkeypatch, actions):
    planner = store._dispatcher.view_planner
    following_views = planner.following_views

    def racing(*arguments):
        monkeypatch.undo()
        with store.session("other") as other:
            create_views(other, ["SELECT a FROM t"])
        return following_views(*arguments)

    monkeypatch.setattr(planner, "following_views", racing)
    store.sql(f"ALTER TABLE t {actions}")
    assert read(store, "v0") == [(1,), (10,), (20,)]


def test_a_declared_type_follows_a_replaced_view(store):
    create_old_views(store, ["SELECT b FROM t", "SELECT b FROM v0"])
    assert catalog(store)["v1"].columns[0].declared == "varchar(4)"
    store.sql("CREATE OR REPLACE VIEW v0 AS SELECT b::varchar(9) FROM t")
    assert catalog(store)["v1"].columns[0].declared == "varchar(9)"


def test_views_survive_reopening_and_a_restore(tmp_path):
    def state(store):
        entries = catalog(store)
        views = (each for each in entries.values() if each.view)
        return {x.name: (create_view_statement(x, entries), x.columns, read(store, x.name)) for x in views}

    with crescando.open(tmp_path / "db", storages=2) as store:
        create(store, "SELECT t.a, b FROM t")
        store.sql("CREATE VIEW v1 (n, b) AS SELECT * FROM v0")
        store.rename_table("t", "u")
        store.table("u").rename_column("a", "z")
        store.sql("ALTER VIEW v0 RENAME TO w")
        expected = state(store)
        backup(store, tmp_path / "backup")
    statement, _, rows = expected["v1"]
    assert "FROM w" in statement
    assert rows == [(1, None), (10, "x"), (20, "y")]
    with crescando.open(tmp_path / "db") as store:
        assert state(store) == expected
    with crescando.open() as store:
        restore(store, tmp_path / "backup")
        assert state(store) == expected
