"""The tables of information_schema."""

import pytest

import crescando
from crescando.errors import NotSupportedError


@pytest.fixture(scope="module")
def store():
    with crescando.open() as opened:
        opened.sql(
            "CREATE TABLE users (id INT GENERATED ALWAYS AS IDENTITY PRIMARY KEY, "
            "name VARCHAR(20) NOT NULL DEFAULT 'x' UNIQUE, credit DECIMAL(9,2) CHECK (credit > 0), "
            "seen TIMESTAMPTZ)"
        )
        opened.sql("CREATE TABLE tables (name TEXT, owner INT REFERENCES users ON DELETE CASCADE)")
        opened.sql("INSERT INTO tables (name) VALUES ('users')")
        opened.sql("CREATE VIEW names AS SELECT name FROM users")
        yield opened


@pytest.mark.parametrize(
    ("query", "is_native", "expected"),
    [
        (
            "SELECT table_name, table_type FROM information_schema.tables "
            "WHERE table_schema = current_schema() ORDER BY 1 DESC",
            True,
            [("users", "BASE TABLE"), ("tables", "BASE TABLE"), ("names", "VIEW")],
        ),
        (
            "SELECT COLUMN_NAME, data_type, character_maximum_length, numeric_precision, numeric_scale, "
            "column_default, is_nullable, is_identity FROM INFORMATION_SCHEMA.COLUMNS c "
            "WHERE c.table_name = 'users' ORDER BY ordinal_position",
            True,
            [
                ("id", "integer", None, 32, 0, None, "NO", "YES"),
                ("name", "character varying", 20, None, None, "'x'::character varying", "NO", "NO"),
                ("credit", "numeric", None, 9, 2, None, "YES", "NO"),
                ("seen", "timestamp with time zone", None, None, None, None, "YES", "NO"),
            ],
        ),
        ("SELECT count(*) FROM information_schema.columns WHERE columns.column_name = 'name'", True, [(3,)]),
        ("SELECT 1 FROM information_schema.tables WHERE table_name = 'no' ORDER BY table_type", True, []),
        (
            "SELECT information_schema.views.view_definition FROM information_schema.views LIMIT 1",
            True,
            [(" SELECT users.name\n   FROM users;",)],
        ),
        (
            "SELECT constraint_type FROM information_schema.table_constraints ORDER BY 1",
            True,
            [("CHECK",), ("FOREIGN KEY",), ("PRIMARY KEY",), ("UNIQUE",)],
        ),
        (
            "SELECT table_name, count(*) FROM information_schema.columns GROUP BY 1 ORDER BY 2",
            False,
            [("names", 1), ("tables", 2), ("users", 4)],
        ),
        (
            "SELECT table_type FROM tables t JOIN information_schema.tables i ON i.table_name = t.name",
            False,
            [("BASE TABLE",)],
        ),
        (
            "SELECT k.column_name, c.table_name, c.column_name, r.unique_constraint_name, r.delete_rule "
            "FROM information_schema.key_column_usage k "
            "JOIN information_schema.referential_constraints r USING (constraint_name) "
            "JOIN information_schema.constraint_column_usage c USING (constraint_name)",
            False,
            [("owner", "users", "id", "users_pkey", "CASCADE")],
        ),
    ],
)
def test_queries(store, query, is_native, expected):
    assert store.sql(query).rows() == expected
    assert ("DuckDB" not in repr(store.sql(f"EXPLAIN {query}"))) == is_native


@pytest.mark.parametrize("execution", ["auto", "duckdb"])
def test_the_catalog_is_fresh(store, execution):
    query = "SELECT count(*) FROM information_schema.tables WHERE table_name = ?"
    with store.session("other") as session, session.subsession(execution=execution) as other:
        assert ("DuckDB" in repr(other.sql(f"EXPLAIN {query}", ["late"]))) == (execution == "duckdb")
        assert other.sql(query, ["late"]).rows() == [(0,)]
        store.sql("CREATE VIEW late AS SELECT table_name FROM information_schema.views")
        assert other.sql_nowait(query, ["late"]).result().rows() == [(1,)]
        assert other.sql("SELECT * FROM late").rows() == [("late",), ("names",)]
        store.sql("DROP VIEW late")


def test_the_current_schema_follows_the_search_path_and_the_catalog(store):
    query = "SELECT current_schema, current_database()"
    with store.subsession() as session:
        session.sql("SET search_path = later, public")
        assert session.sql(query).rows() == [("public", "crescando")]
        session.sql("CREATE SCHEMA later")
        assert session.sql(query).rows() == [("later", "crescando")]
        session.sql("DROP SCHEMA later")
        assert session.sql(query).rows() == [("public", "crescando")]
        with pytest.raises(NotSupportedError, match="current_schema"):
            session.sql("CREATE VIEW here AS SELECT current_schema()")
        session.sql("SET search_path = later")
        assert session.sql(query).rows() == [(None, "crescando")]


def test_an_unknown_table_lists_the_known_ones(store):
    with pytest.raises(NotSupportedError, match=r"(?s)information_schema\.routines.*key_column_usage"):
        store.sql("SELECT * FROM information_schema.routines")
