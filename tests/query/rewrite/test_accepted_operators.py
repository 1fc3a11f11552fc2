"""Queries near the edge of what a rule accepts, on a table that is large enough for all rules.

The expected rows are those of PostgreSQL.
"""

from collections import Counter
from unittest.mock import patch

import pytest

import crescando
from crescando.query.execute.interpreter import vectors
from crescando.query.logical import features, plan
from tests.scale import quick_cover
from tests.sql.paths import in_duckdb, with_cut

TABLES = """
CREATE TABLE nodes (id int PRIMARY KEY, parent int, label text, is_open boolean, weight int);
INSERT INTO nodes SELECT i, nullif(i / 2, 0), 'n' || i, i % 3 = 0, 4096 - i FROM generate_series(1, 4095) i;
CREATE TABLE marks (id int PRIMARY KEY, parent int, node int);
INSERT INTO marks SELECT i, i % 2, 100 - 10 * i FROM generate_series(1, 6) i
"""

SUBTREE = """WITH RECURSIVE below AS (
    SELECT id FROM nodes WHERE id = 2 UNION SELECT n.id FROM nodes n JOIN below ON n.parent = below.id)"""
ANY_NODE = "WITH chosen AS (SELECT id, weight FROM nodes LIMIT 1)"

QUERIES = {
    "recursion": (f"{SUBTREE} SELECT count(*) FROM below", [(2047,)]),
    "recursion by arrays": (
        """SELECT (WITH RECURSIVE up (ids) AS (
                SELECT ARRAY[m.node] UNION ALL SELECT ARRAY[parent] FROM up JOIN nodes ON id = ANY (ids))
            SELECT count(*) FROM up)
        FROM marks m WHERE id = 1""",
        [(8,)],
    ),
    "recursion whose step reads a flattened subquery": (
        """SELECT (WITH RECURSIVE up AS (
                SELECT 4000 AS id UNION ALL
                SELECT parent FROM nodes JOIN (SELECT DISTINCT id FROM up) last USING (id) WHERE id > bound)
            SELECT count(*) FROM nodes WHERE id IN (SELECT id FROM up))
        FROM (SELECT node + 1 AS bound FROM marks WHERE id IN (1, 6)) m""",
        [(7,), (8,)],
    ),
    "an empty set above an aggregate": (
        "SELECT id FROM nodes WHERE id = coalesce((SELECT unnest(array_agg(id)) FROM marks WHERE id < 0), 7)",
        [(7,)],
    ),
    "a set above a correlated aggregate without input": (
        """SELECT (SELECT generate_series(7, coalesce(max(id), 7)) FROM nodes WHERE parent = -m.id)
        FROM marks m WHERE id = 1""",
        [(7,)],
    ),
    "a rollup by an outer column": (
        """SELECT n.id FROM marks m,
            LATERAL (SELECT m.node AS own, count(*) FROM nodes WHERE parent = m.id GROUP BY ROLLUP (m.node)) x
            JOIN nodes n ON n.id = coalesce(own, 1)
        WHERE m.id = 1""",
        [(1,), (90,)],
    ),
    "a rollup by two names of an outer column": (
        """SELECT x.* FROM (SELECT id AS a, id AS b FROM marks WHERE id = 1) m,
            LATERAL (SELECT a, b, count(*) FROM nodes WHERE parent = a GROUP BY ROLLUP (a, b)) x""",
        [(1, 1, 2), (1, None, 2), (None, None, 2)],
    ),
    "a rollup by a column and its lateral copy": (
        "SELECT id, b FROM marks, LATERAL (SELECT id AS b) x WHERE id < 2 GROUP BY ROLLUP (id, b)",
        [(1, 1), (1, None), (None, None)],
    ),
    "groups by an outer column": (
        "SELECT (SELECT count(*) FROM nodes WHERE id < 9 GROUP BY m.parent) FROM marks m WHERE id < 3",
        [(8,), (8,)],
    ),
    "groups by an outer column with the name of a set": (
        """SELECT x.* FROM marks m, LATERAL (
            SELECT unnest(ARRAY[count(*), 0]) AS node FROM nodes WHERE parent = m.id GROUP BY m.node) x
        WHERE m.id = 1""",
        [(2,), (0,)],
    ),
    "one Boolean column in ON and WHERE": (
        """SELECT g FROM generate_series(1, 6) g
        LEFT JOIN (SELECT id, is_open FROM nodes) x ON is_open AND id = g WHERE is_open""",
        [(3,), (6,)],
    ),
    "an aggregate of an outer constant": (
        "SELECT (SELECT sum(a) FROM nodes WHERE id < 2) FROM (SELECT 5 AS a FROM marks) m",
        [(30,)],
    ),
    "two readers of an arbitrary row": (
        f"{ANY_NODE} SELECT (SELECT id FROM chosen) + (SELECT weight FROM chosen)",
        [(4096,)],
    ),
    "a sorted WITH query that loses a column": (
        """WITH w AS (SELECT id, parent, node FROM marks ORDER BY parent)
        SELECT count(*) FROM w JOIN nodes n ON n.id = node
        WHERE n.id > (SELECT min(node) FROM w GROUP BY ROLLUP (parent) ORDER BY 1 LIMIT 1)""",
        [(5,)],
    ),
    "a parenthesized WITH query that loses a column": (
        """WITH w AS ((SELECT DISTINCT ON (id) node, id, parent FROM marks))
        SELECT n.id FROM nodes n LEFT JOIN w ON w.parent = n.id
        WHERE n.id <= (SELECT max(id) FROM w) ORDER BY n.id LIMIT 3 OFFSET 1""",
        [(1,), (1,), (2,)],
    ),
}

_RELABEL = "UPDATE nodes SET label = other FROM ({}) q (other, wanted) WHERE id = wanted"
WRITES = {
    "recursion": (f"{SUBTREE} DELETE FROM nodes WHERE id NOT IN (SELECT id FROM below)", 2048),
    "two readers of a recursion whose step has a WITH query": (
        """WITH RECURSIVE edge AS (SELECT 1 AS id UNION ALL (
            WITH last AS (SELECT id FROM edge ORDER BY -id LIMIT 1)
            SELECT n.id FROM nodes n JOIN last ON parent = last.id))
        DELETE FROM nodes WHERE id IN (SELECT id FROM edge) AND id < (SELECT max(id) FROM edge)""",
        22,
    ),
    "a WITH query that only an unused one reads": (
        """WITH a AS (SELECT id FROM marks), b AS (WITH unused AS (SELECT id FROM a) SELECT 1 AS id)
        DELETE FROM nodes WHERE id IN (SELECT id FROM b)""",
        1,
    ),
    "a join with recursion": (f"{SUBTREE} DELETE FROM nodes n USING below WHERE n.id = below.id", 2047),
    "a join with arbitrary rows": (
        _RELABEL.format("SELECT label, weight FROM nodes WHERE id > 5 LIMIT 5"),
        5,
    ),
    "a join with tied rows": (
        _RELABEL.format("SELECT DISTINCT ON (is_open) label, weight FROM nodes ORDER BY is_open"),
        2,
    ),
    "two readers of an arbitrary row": (
        f"""{ANY_NODE} DELETE FROM nodes
        WHERE id = (SELECT id FROM chosen) AND weight = (SELECT weight FROM chosen)""",
        1,
    ),
}


@pytest.fixture(scope="module")
def tree(store):
    for statement in TABLES.split(";"):
        store.sql(statement)
    return store


@pytest.mark.parametrize("name", QUERIES)
def test_a_query_has_the_rows_of_postgres(tree, name):
    query, expected = QUERIES[name]

    assert Counter(tree.sql(query).rows()) == Counter(expected)
    assert Counter(in_duckdb(tree, query).rows()) == Counter(expected)


@quick_cover
@pytest.mark.parametrize("storages", [1, 3])
@pytest.mark.parametrize("in_transaction", [False, True])
@pytest.mark.parametrize("name", WRITES)
def test_a_write_changes_as_many_rows_as_in_postgres(name, in_transaction, storages):
    write, n_rows = WRITES[name]
    with crescando.open(storages=storages, timeout_s=120) as store:
        for statement in TABLES.split(";"):
            store.sql(statement)
        if in_transaction:
            store.sql("BEGIN")

        assert store.sql(write).affected == n_rows


def test_arrays_with_too_many_elements_supply_no_keys(tree, monkeypatch):
    monkeypatch.setattr(vectors, "ROWS_MAX", 8)
    query = "SELECT count(*) FROM marks m JOIN nodes n ON n.id = ANY (array_append(ARRAY[m.id], node))"

    assert with_cut(tree, query).rows() == [(12,)]


def test_a_query_with_an_unclassified_operator_is_not_cut(tree):
    query = "SELECT {}() OVER (ORDER BY id) FROM nodes WHERE id < 3".format
    assert len(with_cut(tree, query("rank"))) == 2

    with patch.dict(features._BY_TYPE):
        del features._BY_TYPE[plan.Window]

        assert "no rewrite accepts its unknown operator" in str(
            tree.sql(f"EXPLAIN {query('row_number')}").rows()
        )
        assert sorted(tree.sql(query("row_number")).rows()) == [(1,), (2,)]
