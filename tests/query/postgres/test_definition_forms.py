"""The DDL that PostgreSQL lacks defines the same tables in its dialect as in the store's."""

import random
from datetime import datetime
from decimal import Decimal

import pytest

import crescando
from crescando.errors import ConstraintError, PostgresError
from crescando.schema import DataType

TYPES = {
    "TINYINT": ("smallint", "7"),
    "TINYINT(1)": ("smallint", "1"),
    "int16": ("smallint", "300"),
    "MEDIUMINT": ("integer", "70000"),
    "int32": ("integer", "70000"),
    "int64": ("bigint", "5000000000"),
    "float32": ("real", "0.5"),
    "float64": ("float8", "0.1"),
    "DOUBLE": ("float8", "0.1"),
    "vardecimal": ("numeric", "0.00042"),
    "DATETIME": ("timestamp", "'2024-01-31 10:00'"),
    "DATETIME(0)": ("timestamp(0)", "'2024-01-31 10:00:00.6'"),
    "timestamp_ntz": ("timestamp", "'2024-01-31 10:00'"),
    "STRING": ("text", "'a'"),
    "CLOB": ("text", "'a'"),
    "BLOB SUB_TYPE TEXT": ("text", "'a'"),
    "NVARCHAR(2)": ("varchar(2)", "'ab'"),
    "BLOB": ("bytea", "'ab'"),
    "BINARY(2)": ("bytea", "'ab'"),
    "bytes": ("bytea", "'ab'"),
    "int64[]": ("bigint[]", "'{1,2}'"),
}
COLUMNS = (
    "TINYINT",
    "TINYINT UNSIGNED",
    "SMALLINT UNSIGNED NOT NULL",
    "BIGINT UNSIGNED",
    "DOUBLE COMMENT 'x'",
    "DATETIME",
    "STRING COLLATE BINARY",
    "VARCHAR(5) ENFORCED COLLATE utf8_bin",
    "UUID NORMALIZED",
    "int32 UNIQUE NOT ENFORCED",
    "INT CHECK (id > 0) NOT ENFORCED",
    "INT REFERENCES parent NOT ENFORCED DEFERRABLE",
    "INT CHECK (id < 9) ENFORCED",
)
KEYS = ("PRIMARY KEY", "PRIMARY KEY AUTOINCREMENT", "AUTO_INCREMENT PRIMARY KEY")
PLACEMENTS = ("", "PARTITION BY HASH (id)", "PARTITION BY RANGE (id) FROM -5 TO 100")
OPTIONS = ("", "WITHOUT ROWID, STRICT", "ENGINE=InnoDB DEFAULT CHARSET=utf8 ROW_FORMAT=DYNAMIC COMMENT 'x'")


@pytest.fixture(scope="module")
def store():
    with crescando.open(dialect="postgres", storages=3, replication=1) as opened:
        yield opened


def _definition(schema):
    columns = [
        (x.name, x.type, x.nullable, x.identity, x.max_length, x.is_normalised) for x in schema.columns
    ]
    constraints = [(type(x), x.columns, x.is_enforced) for x in schema.constraints]
    return columns, constraints, schema.declared_key, schema.partition_key, schema.partition


def test_generated_tables_equal_those_of_the_stores_dialect(store):
    rng = random.Random(1)
    with crescando.open(dialect="crescando") as other:
        for each in (store, other):
            each.sql("CREATE TABLE parent (id int PRIMARY KEY)")
        for n in range(25):
            columns = ", ".join(f"c{at} {each}" for at, each in enumerate(rng.sample(COLUMNS, 4)))
            options = f"{rng.choice(PLACEMENTS)} {rng.choice(OPTIONS)}"
            statement = f"CREATE TABLE g{n} (id INTEGER {rng.choice(KEYS)}, {columns}) {options}"
            for each in (store, other):
                each.sql(statement)
            found, expected = (_definition(each.table(f"g{n}").schema) for each in (store, other))
            assert found == expected, statement


@pytest.mark.parametrize("name", TYPES)
def test_a_type_name_means_postgresqls_type(store, name):
    equivalent, value = TYPES[name]
    expected = store.sql(f"SELECT {value}::{equivalent}").rows()
    assert store.sql(f"SELECT CAST({value} AS {name})").rows() == expected
    assert store.sql(f"SELECT $1::{name}", [value.strip("'")]).rows() == expected
    store.sql(f"CREATE TABLE typed (a {name})")
    store.sql(f"CREATE VIEW converted AS SELECT a::{name} FROM typed")
    store.sql(f"INSERT INTO typed VALUES ({value})")
    found = store.sql("SELECT * FROM converted").rows()
    store.sql("DROP TABLE typed CASCADE")
    assert found == expected


def test_a_new_type_takes_over_a_name_in_a_cached_statement(store):
    assert [store.sql(f"SELECT {n}.5::longtext").rows() for n in (1, 2)] == [[("1.5",)], [("2.5",)]]
    store.sql("BEGIN")
    store.sql("CREATE DOMAIN longtext AS numeric")
    assert store.sql("SELECT 2.5::longtext").rows() == [(Decimal("2.5"),)]
    store.sql("ROLLBACK")
    assert store.sql("SELECT 2.5::longtext").rows() == [("2.5",)]


def test_alter_table_takes_the_forms_too(store):
    store.sql("CREATE TABLE altered (a int, b text, CONSTRAINT small CHECK (a < 5) NOT ENFORCED)")
    store.sql("INSERT INTO altered VALUES (7, '2024-01-31')")
    store.sql("ALTER TABLE altered ALTER a TYPE TINYINT, ALTER b TYPE DATETIME USING b::DATETIME")
    store.sql("ALTER TABLE altered ADD id int64 AUTOINCREMENT")
    assert store.sql("SELECT * FROM altered").rows() == [(7, datetime(2024, 1, 31), 1)]
    assert store.table("altered").schema.column("a").type is DataType.INT8
    with pytest.raises(ConstraintError):
        store.sql("ALTER TABLE altered ALTER CONSTRAINT small ENFORCED")


def test_enforcing_a_key_keeps_it_deferred(store):
    store.sql("CREATE TABLE late (a int CONSTRAINT once UNIQUE NOT ENFORCED DEFERRABLE INITIALLY DEFERRED)")
    store.sql("ALTER TABLE late ALTER CONSTRAINT once ENFORCED")
    [key] = store.table("late").schema.constraints
    assert (key.is_enforced, key.is_deferred) == (True, True)


def test_create_table_as_takes_constraints_and_types(store):
    query = "SELECT n AS id, n * $1 AS v FROM generate_series(1, 2) n"
    store.sql(f"CREATE TABLE keyed (PRIMARY KEY (id), CHECK (v > 0)) AS {query}", [Decimal("1.25")])
    store.sql(f"CREATE TABLE wide (k int64 PRIMARY KEY, v int DEFAULT 1 + 1) AS {query}", [Decimal("1.25")])
    store.sql("INSERT INTO wide (k) VALUES (3)")
    assert store.sql("SELECT * FROM wide ORDER BY k").rows() == [(1, 1), (2, 3), (3, 2)]
    for row in ("1, 1", "3, 0"):
        with pytest.raises(ConstraintError):
            store.sql(f"INSERT INTO keyed VALUES ({row})")


def test_drop_index_selects_by_table(store):
    for table in ("one", "two"):
        store.sql(f"CREATE TABLE {table} (a int)")
        store.sql(f"CREATE INDEX i ON {table} (a)")
    store.sql("DROP INDEX i ON two")
    store.sql("DROP INDEX IF EXISTS i ON two")
    assert [len(store.table(table).schema.indexes) for table in ("one", "two")] == [1, 0]


def test_an_existing_view_is_kept(store):
    for value in ("1", "'a', 2"):
        store.sql(f"CREATE VIEW IF NOT EXISTS kept AS SELECT {value} AS n")
    assert store.sql("SELECT * FROM kept").rows() == [(1,)]


@pytest.mark.parametrize(
    ("statement", "sqlstate"),
    [
        ("CREATE TABLE bad (a int) PARTITION BY RANGE (a)", "0A000"),
        ("CREATE TABLE bad (a int) PARTITION BY LIST (a)", "0A000"),
        ("CREATE TABLE bad (a int, b int) PARTITION BY HASH (a, b)", "0A000"),
        ("CREATE TABLE bad (a text COLLATE nocase)", "0A000"),
        ("CREATE TABLE bad (a DOUBLE UNSIGNED)", "42601"),
        ("CREATE TABLE bad (a int64(1, 2))", "22023"),
        ("CREATE TABLE bad (a int DEFAULT $1) AS SELECT 1", "0A000"),
        ("CREATE EXTENSION postgis", "0A000"),
        ("CREATE SCHEMA bad AUTHORIZATION nobody", "42704"),
        ("ALTER TABLE parent OWNER TO nobody", "42704"),
    ],
)
def test_other_forms_are_refused(store, statement, sqlstate):
    with pytest.raises(PostgresError) as caught:
        store.sql(statement, [1] * ("$1" in statement))
    assert caught.value.sqlstate == sqlstate
