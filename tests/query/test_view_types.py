"""The declared types of a view's columns."""

import pytest

import crescando
from crescando.errors import SqlError
from crescando.query.views import create_view_statement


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
    assert declared(store, "v") == ["", "uuid", "varchar(4)", "char(2)", "json", "", ""]
    assert declared(store, "w") == ["varchar(4)", "uuid"]
    query = "SELECT character_maximum_length FROM information_schema.columns WHERE table_name = 'w'"
    assert store.sql(f"{query} ORDER BY ordinal_position").rows() == [(4,), (None,)]


def test_the_statement_can_state_a_declared_type(store):
    store.sql(
        "CREATE VIEW v (a DECLARED 'int4', declared, c DECLARED 'uuid', d DECLARED 'it''s') AS "
        "SELECT k + 1, s, x || '', s FROM t"
    )
    expected = ["int4", "varchar(4)", "uuid", "it's"]
    assert declared(store, "v") == expected
    statement = create_view_statement(store._dispatcher.catalog()["v"])
    store.sql("DROP VIEW v")
    store.sql(statement)
    assert declared(store, "v") == expected
    store.sql("CREATE OR REPLACE VIEW v (a DECLARED 'int8', declared, c, d) AS SELECT k + 1, c, x, x FROM t")
    assert declared(store, "v") == ["int8", "char(2)", "", ""]


@pytest.mark.parametrize("value", ["uuid", "", f"'{'x' * 41}'"])
def test_a_declared_type_is_a_short_string(store, value):
    with pytest.raises(SqlError, match="a string of at most 40"):
        store.sql(f"CREATE VIEW v (a DECLARED {value}) AS SELECT s FROM t")
