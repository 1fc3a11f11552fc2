"""In an embedded session, ``main`` means ``public`` unless a schema has that name."""

import pytest

import crescando


@pytest.fixture
def store():
    with crescando.open() as opened:
        opened.sql('CREATE TABLE main."Orders" (id int PRIMARY KEY, cents int)')
        opened.sql("INSERT INTO MAIN.orders VALUES (1, 5)")
        yield opened


def test_the_alias_qualifies_tables_columns_views_and_indexes(store):
    store.sql("ALTER TABLE main.orders ADD note text")
    store.sql("UPDATE main.orders SET note = 'a' WHERE main.orders.id = 1")
    store.sql("CREATE INDEX by_cents ON main.orders (cents)")
    store.sql("DROP INDEX main.by_cents")
    store.sql("""COMMENT ON COLUMN main."Orders".note IS 'free text'""")
    store.sql("CREATE VIEW main.notes AS SELECT main.orders.note FROM main.orders")

    assert store.sql("SELECT * FROM public.notes").rows() == [("a",)]


def test_a_real_schema_takes_precedence_over_a_cached_statement(store):
    queries = [f"SELECT cents FROM main.orders WHERE id > {bound}" for bound in (0, 0, -1)]
    assert [store.sql(each).rows() for each in queries] == [[(5,)]] * 3
    store.sql("CREATE VIEW earlier AS SELECT cents FROM main.orders")
    store.sql("CREATE SCHEMA main")
    store.sql("CREATE TABLE main.orders AS SELECT 1 AS id, 7 AS cents")

    assert [store.sql(each).rows() for each in queries] == [[(7,)]] * 3
    assert store.sql("TABLE earlier").rows() == [(5,)]


def test_a_statement_that_is_valid_without_the_alias_keeps_its_meaning(store):
    store.sql('DROP TABLE IF EXISTS main."Orders"')

    assert store.sql("SELECT main.cents FROM orders main").rows() == [(5,)]
