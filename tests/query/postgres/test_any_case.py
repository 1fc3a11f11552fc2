"""An unquoted name finds a table or column in another case, unless the statement is valid without that."""

from contextlib import suppress

import pytest

import crescando
from crescando.errors import ConstraintError, CrescandoError, PostgresError


@pytest.fixture(scope="module")
def shared():
    with crescando.open() as opened:
        yield opened


@pytest.fixture
def store(shared):
    for statement in (
        'DROP TABLE IF EXISTS "Orders", orders, "ORDERS", lines, "Renamed" CASCADE',
        'CREATE TABLE "Orders" ("Id" int PRIMARY KEY, "Total" int, "Date" date, "Größe" text)',
        "CREATE TABLE lines (id int, total int, n int)",
        """INSERT INTO "Orders" VALUES (1, 10, '2024-01-01', 'S'), (2, 20, NULL, 'L')""",
        "INSERT INTO lines VALUES (1, 5, 1), (1, 6, 2)",
    ):
        shared.sql(statement)
    return shared


@pytest.mark.parametrize(
    ("sql", "names", "rows"),
    [
        ("SELECT Id, TOTAL FROM Orders ORDER BY total DESC", ("Id", "Total"), [(2, 20), (1, 10)]),
        ("SELECT orders.id FROM public.orders WHERE public.orders.GRÖßE = 'L'", ("Id",), [(2,)]),
        (
            "SELECT date::text, count(*) FROM orders WHERE date = date '2024-01-01' GROUP BY date",
            ("Date", "count"),
            [("2024-01-01", 1)],
        ),
        (
            "SELECT o.total, l.total FROM orders o JOIN lines l ON o.id = l.id AND n = 1",
            ("Total", "total"),
            [(10, 5)],
        ),
        ("SELECT total FROM orders, lines WHERE n = 1 AND größe = 'S'", ("total",), [(5,)]),
        ("SELECT (SELECT total FROM orders WHERE größe = 'S') AS x FROM lines WHERE n = 1", ("x",), [(5,)]),
        ("WITH orders AS (SELECT 7 AS id) SELECT id FROM orders", ("id",), [(7,)]),
        ('WITH "Orders" AS (SELECT 7 AS id) SELECT orders.id FROM orders', ("id",), [(7,)]),
        ('WITH "Lines" AS (SELECT 7 AS "N") SELECT count(*) FROM lines, orders', ("count",), [(4,)]),
        ("WITH [New] AS (SELECT max(id) FROM orders) SELECT * FROM New", ("max",), [(2,)]),
        ('WITH "Orders" AS (SELECT id FROM orders) SELECT count(*) FROM orders', ("count",), [(2,)]),
        ("SELECT x.id FROM (SELECT * FROM orders) x WHERE total > 10 FOR UPDATE", ("Id",), [(2,)]),
        ("SELECT orders.* FROM orders WHERE id = 2", ("Id", "Total", "Date", "Größe"), [(2, 20, None, "L")]),
        ("SELECT id FROM orders UNION SELECT 0 ORDER BY id LIMIT 1", ("Id",), [(0,)]),
        ('SELECT "Total" * 0 AS total FROM "Orders" GROUP BY total', ("total",), [(0,)]),
        ("SELECT total * 2 AS total FROM orders WHERE total > 15", ("total",), [(40,)]),
        ('SELECT "Total" * 2 AS total FROM "Orders" WHERE total > 15', ("total",), [(40,)]),
        (
            "SELECT * FROM (SELECT id FROM orders) o JOIN (SELECT id, n FROM lines) l USING (id) WHERE n = 1",
            ("Id", "n"),
            [(1, 1)],
        ),
    ],
)
def test_queries(store, sql, names, rows):
    result = store.sql(sql)
    assert (result.names, result.rows()) == (names, rows)


def test_writes(store):
    for key in range(3, 6):  # The later ones share a translation.
        store.sql(f"INSERT INTO orders (id, total) VALUES ({key}, 0)")
    store.sql(
        "INSERT INTO Orders (Id) VALUES (?) ON CONFLICT (ID) DO UPDATE SET total = orders.total + 1", (1,)
    )
    store.sql("UPDATE orders SET (total, größe) = (total + 1, 'M') WHERE id = 2")
    assert store.sql("DELETE FROM orders WHERE id > 3 RETURNING id").returned.names == ("Id",)
    store.sql(
        "MERGE INTO orders USING (VALUES (3), (4)) v (k) ON id = k "
        "WHEN MATCHED THEN UPDATE SET total = 7 WHEN NOT MATCHED THEN INSERT (id, total) VALUES (k, 8)"
    )
    assert store.sql("SELECT id, total FROM orders ORDER BY id").rows() == [(1, 11), (2, 21), (3, 7), (4, 8)]


def test_definitions(store):
    for statement in (
        "CREATE TABLE IF NOT EXISTS Orders (Id int)",
        "ALTER TABLE Orders ADD COLUMN IF NOT EXISTS Total int",
        "ALTER TABLE orders ALTER total TYPE bigint USING total * 2",
        "ALTER TABLE orders ALTER total SET NOT NULL, ADD CHECK (total > 0), ADD UNIQUE (größe)",
        "ALTER TABLE orders DROP date",
        "CREATE INDEX ON orders (total) WHERE id > 0",
        "ALTER TABLE lines ADD FOREIGN KEY (id) REFERENCES orders (id)",
        "CREATE VIEW sums AS SELECT id, total FROM orders",
    ):
        store.sql(statement)
    assert "orders" not in store.tables()
    assert store.schemas()["Orders"].column_names == ("Id", "Total", "Größe")
    assert store.sql("SELECT total FROM sums WHERE id = 1").rows() == [(20,)]
    store.sql("ALTER TABLE orders RENAME größe TO size")
    store.sql("TRUNCATE orders, lines")
    assert store.sql("SELECT count(size) FROM orders").rows() == [(0,)]
    store.sql("DROP TABLE orders CASCADE")
    assert "Orders" not in store.tables()


def test_a_valid_statement_keeps_its_meaning(store):
    store.sql("DROP TABLE IF EXISTS orders")
    store.sql('ALTER TABLE "Orders" DROP COLUMN IF EXISTS total')
    store.sql("ALTER TABLE \"Orders\" ADD total text, ADD CHECK (total <> '')")
    assert store.schemas()["Orders"].column_names == ("Id", "Total", "Date", "Größe", "total")
    assert store.sql("SELECT count(*) FROM orders").rows() == [(2,)]
    store.sql("CREATE TABLE orders (id int)")
    assert store.sql("SELECT count(*) FROM orders").rows() == [(0,)]


@pytest.mark.parametrize("sql", ['SELECT 1 FROM "orders"', 'SELECT "id" FROM orders', 'DROP TABLE "orders"'])
def test_a_quoted_name_matches_exactly(store, sql):
    with pytest.raises(CrescandoError) as raised:
        store.sql(sql)
    assert raised.value.sqlstate in ("42P01", "42703")


def test_of_several_spellings_only_the_written_one_is_found(store):
    store.sql('CREATE TABLE "ORDERS" (id int)')
    assert [store.sql(f"SELECT count(*) FROM {x}").rows() for x in ("Orders", "ORDERS")] == [[(2,)], [(0,)]]
    with pytest.raises(PostgresError, match='"ORDERS" or "Orders"'):
        store.sql("SELECT * FROM orders")


@pytest.mark.parametrize(
    "definition",
    [
        "CREATE TABLE orders (id int PRIMARY KEY, parent int REFERENCES orders)",
        "CREATE TABLE orders (id int UNIQUE, parent int, FOREIGN KEY (parent) REFERENCES public.orders (id))",
    ],
)
def test_a_new_table_references_itself(store, definition):
    store.sql(definition)
    store.sql("INSERT INTO orders VALUES (7, 7)")
    with pytest.raises(ConstraintError):
        store.sql("INSERT INTO orders VALUES (8, 1)")


def test_if_not_exists_respects_a_view(store):
    store.sql('CREATE VIEW "Recent" AS SELECT id FROM orders WHERE id > 1')
    store.sql("CREATE VIEW IF NOT EXISTS Recent AS SELECT 7")
    assert store.sql("SELECT * FROM Recent").rows() == [(2,)]


def test_a_schema_is_found_as_it_is_spelled():
    with crescando.open() as store:
        store.sql('CREATE SCHEMA "Sales"')
        store.sql('CREATE TABLE "Sales"."Orders" AS SELECT 1 AS n')
        store.sql("CREATE SCHEMA IF NOT EXISTS Sales")
        store.sql("CREATE TABLE IF NOT EXISTS Sales.Orders (n int)")
        store.sql("INSERT INTO Sales.Orders VALUES (2)")
        store.sql("DROP SCHEMA IF EXISTS Sales CASCADE")
        query = "SELECT sum(n) FROM Sales.Orders"
        assert store.sql(query).rows() == [(3,)]
        assert store.tables() == ("Sales.Orders",)
        other = store.session("other")
        other.sql("CREATE SCHEMA Sales")
        other.sql("CREATE TABLE Sales.Orders AS SELECT 5 AS n")
        assert store.sql(query).rows() == [(5,)]
        for _ in range(2):
            store.sql("DROP SCHEMA Sales CASCADE")
        assert store.tables() == ()


def test_a_foreign_key_references_a_new_column(store):
    store.sql('ALTER TABLE "Orders" ADD id int UNIQUE, ADD parent int REFERENCES "Orders" (id)')
    store.sql('INSERT INTO "Orders" ("Id", id, parent) VALUES (3, 7, 7)')
    with pytest.raises(ConstraintError):
        store.sql('INSERT INTO "Orders" ("Id", id, parent) VALUES (4, 8, 1)')


def test_a_column_replaces_a_dropped_one_in_another_case(store):
    store.sql('ALTER TABLE "Orders" DROP "Total", ADD IF NOT EXISTS total text')
    assert store.schemas()["Orders"].column_names == ("Id", "Date", "Größe", "total")


def test_the_name_of_an_index_does_not_find_a_table(store):
    store.sql("CREATE INDEX orders ON lines (n)")
    with suppress(CrescandoError):  # Only ALTER INDEX renames an index.
        store.sql('ALTER TABLE orders RENAME TO "Renamed"')
    assert "Orders" in store.tables()


def test_a_table_of_another_client_hides_one_in_another_case(store):
    query, insert = "SELECT count(*) FROM orders WHERE id = ?", "INSERT INTO orders (id) VALUES (?)"
    for key in range(3, 6):
        store.sql(insert, [key])
        assert store.sql(query, [key]).rows() == [(1,)]
    with store.session("other") as other:
        other.sql("CREATE TABLE orders (id int PRIMARY KEY)")
        store.sql(insert, [6])
        assert other.sql("TABLE orders").rows() == [(6,)]
    assert store.sql(query, [3]).rows() == [(0,)]


def test_a_stored_name_of_over_63_bytes_is_found(shared):
    table, speed, price = "t" * 70, "Q" * 70 + " speed", "Q" * 70 + " price"
    columns = tuple(crescando.ColumnDef(each, crescando.DataType.INT32) for each in (speed, price))
    shared.create_table(crescando.TableSchema(table, columns, ""))
    shared.sql(f"INSERT INTO {table} VALUES (1, 2)")
    answer = shared.sql(f'SELECT "{price}" FROM "{table}"')
    assert (answer.names, answer.rows()) == ((price,), [(2,)])
    with pytest.raises(PostgresError, match="ambiguous"):
        shared.sql(f'SELECT "{speed}", "{price}" FROM {table}')
    shared.sql(f"DROP TABLE {table}")
