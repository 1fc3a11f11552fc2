"""The declared types of a view's columns."""

import pytest

import crescando
from crescando.query.ddl.rendering import create_view_statement


@pytest.fixture(scope="module")
def shared():
    with crescando.open() as store:
        yield store


@pytest.fixture
def store(shared):
    shared.sql("CREATE TABLE t (k SERIAL PRIMARY KEY, u UUID, s VARCHAR(4), c CHAR(2), j JSON, x TEXT)")
    yield shared
    shared.sql("DROP TABLE t CASCADE")


def declared(store, view):
    recorded = [each.declared for each in store._dispatcher.catalog()[view].columns]
    described = [each.declared for each in store.describe(f"SELECT * FROM {view}").columns]
    assert [each for each, own in zip(described, recorded, strict=True) if own] == list(
        filter(None, recorded)
    )
    return recorded


def test_a_plain_column_keeps_its_declared_type(store):
    store.sql("CREATE VIEW v AS SELECT *, s || 'a' AS longer FROM t")
    store.sql("CREATE VIEW w (a) AS WITH q AS (SELECT s, u FROM v) SELECT * FROM (SELECT * FROM q) AS r")
    assert declared(store, "v") == ["", "uuid", "varchar(4)", "char(2)", "json", "text", "text"]
    assert declared(store, "w") == ["varchar(4)", "uuid"]
    query = "SELECT character_maximum_length FROM information_schema.columns WHERE table_name = 'w'"
    assert store.sql(f"{query} ORDER BY ordinal_position").rows() == [(4,), (None,)]


def test_a_cast_states_a_declared_type(store):
    store.sql("CREATE VIEW v (a, b, c) AS SELECT x::varchar(9), s, x::uuid FROM t")
    expected = ["varchar(9)", "varchar(4)", "uuid"]
    assert declared(store, "v") == expected
    catalog = store._dispatcher.catalog()
    statement = create_view_statement(catalog["v"], catalog)
    store.sql("DROP VIEW v")
    store.sql(statement)
    assert declared(store, "v") == expected
