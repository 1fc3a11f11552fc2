"""Views whose function plug-in is missing, or has other types, when the store is reopened."""

from contextlib import contextmanager

import pytest

import crescando
from crescando.errors import RefusedError, StatementError
from tests.client.test_scalar_functions import own_functions

VIEWS = {
    "output": "SELECT id, band(x) b FROM t",
    "converted": "SELECT id, CAST(BAND(x) AS bigint) b FROM t",
    "filtered": "SELECT id, 1 b FROM t WHERE band(x) / 2 = 0",
    "nested": "WITH c AS (SELECT (SELECT max(band(x)) FROM t) b) SELECT b FROM c",
    "indirect": "SELECT b FROM output",
}


@pytest.fixture
def reopened(tmp_path):
    @contextmanager
    def opened(returns=None, argument="float64"):
        with own_functions(), crescando.open(tmp_path) as store:
            if returns:
                crescando.create_function("band", lambda x: (x / 7).astype(returns), [argument], returns)
            yield store

    with opened("int64") as store:
        store.sql("CREATE TABLE t (id int PRIMARY KEY, former float8)")
        store.sql("INSERT INTO t VALUES (1, 4)")
        store.sql("CREATE VIEW plain AS SELECT abs(id) band FROM t")
        store.sql("CREATE VIEW filtered AS SELECT id, 1 b FROM t")
        for name, query in VIEWS.items():
            store.sql(f"CREATE OR REPLACE VIEW {name} AS {query.replace('(x)', '(former)')}")
        store.sql("ALTER TABLE t RENAME COLUMN former TO x")
        assert not store.schemas()["plain"].options
    return opened


def assert_refused(store, problem, sqlstate):
    message = rf"calls function plug-in 'band' as \(float64\) -> int64, but the function is {problem}"
    for name in VIEWS:
        caller = "output" if name == "indirect" else name
        with pytest.raises(StatementError, match=f"view '{caller}' {message}") as caught:
            store.sql(f"SELECT CAST(b AS bigint) FROM {name}")
        assert caught.value.sqlstate == sqlstate
    with pytest.raises(RefusedError, match=f"cannot be renamed, because view .* {message}"):
        store.sql("ALTER TABLE t RENAME COLUMN x TO y")
    assert store.sql("SELECT * FROM plain").rows() == [(1,)]


def test_other_types_are_refused_until_the_view_is_created_again(reopened):
    with reopened("int64", argument="float32") as store:
        assert_refused(store, r"now \(float32\) -> int64; restore", "42804")
    with reopened("float64") as store:
        assert_refused(store, r"now \(float64\) -> float64; restore", "42804")
        store.sql(f"CREATE OR REPLACE VIEW filtered AS {VIEWS['filtered']}")
        assert store.sql("SELECT * FROM filtered").rows() == []
        store.sql("DROP VIEW output CASCADE")
        store.sql(f"CREATE VIEW output AS {VIEWS['output']}")
        assert store.sql("SELECT b FROM output").rows() == [(4 / 7,)]


def test_a_missing_function_can_be_restored(reopened):
    with reopened() as store:
        assert_refused(store, "missing; restore it with crescando.create_function", "42883")
        store.sql("CREATE OR REPLACE VIEW filtered AS SELECT id, 1 b FROM t")
        assert store.sql("SELECT * FROM filtered").rows() == [(1, 1)]
        with pytest.raises(StatementError, match=r"no function flor.*similar is floor.*create_function"):
            store.table("t").count("flor(x) = 0")
        crescando.create_function("band", lambda x: [5] * len(x), ["float64"], "int64")
        store.sql("ALTER TABLE t RENAME COLUMN x TO y")
        assert store.sql("SELECT b FROM indirect").rows() == [(5,)]
