"""What clients of the server can do with followed tables."""

import psycopg
import pytest
from crescando_postgres import ServerThread
from crescando_postgres.mirror import Mirror

import crescando
from crescando.schema import ColumnDef, DataType, TableSchema


@pytest.fixture
def followed():
    """A connection, and a function that appends rows to table t. A hundred rows replace it by a copy."""
    with crescando.open() as store, ServerThread(store) as server:
        mirror = Mirror(store, "m", lambda _, values: list(map(int, values)), bytes_max=1_000)
        mirror.adopt(mirror.stage(TableSchema("t", (ColumnDef("k", DataType.INT32, False),), "k", ("k",))))

        def append(n):
            for key in range(mirror.position, mirror.position + n):
                mirror.insert("t", (str(key),))
            mirror.flush(mirror.position + n)

        append(1)
        with psycopg.connect(server.conninfo, autocommit=True, prepare_threshold=0) as connection:
            yield connection, append


@pytest.mark.parametrize("autocommit", [True, False])
def test_writes_are_refused(followed, autocommit):
    connection, _ = followed
    connection.autocommit = autocommit

    def run(statement):
        if isinstance(statement, str):
            connection.execute(statement)
            return
        with connection.cursor().copy("COPY t FROM STDIN") as copy:
            copy.write("".join(f"{key}\n" for key in statement))

    for statement in (
        range(1, 2),
        range(1, 200_000),
        "INSERT INTO t VALUES (5)",
        "INSERT INTO t SELECT generate_series(1, 20000)",
        "DELETE FROM t WHERE k = 0",
        "WITH d AS (DELETE FROM t RETURNING k) SELECT * FROM d",
        "TRUNCATE t",
    ):
        with pytest.raises(psycopg.errors.ReadOnlySqlTransaction, match="follows another database"):
            run(statement)
        connection.rollback()
    assert connection.execute("SELECT * FROM t").fetchall() == [(0,)]


@pytest.mark.parametrize("level", ["READ COMMITTED", "REPEATABLE READ", "SERIALIZABLE"])
def test_grants_and_readers_outlast_a_large_transaction(followed, level):
    connection, append = followed
    connection.execute("GRANT SELECT ON t TO PUBLIC")
    listing = "SELECT oid, relname, relacl::text FROM pg_class WHERE relnamespace = 2200 AND relkind = 'r'"
    (before,), total = connection.execute(listing).fetchall(), 1
    connection.execute(f"BEGIN ISOLATION LEVEL {level}")
    for n in (1, 100, 1, 100):
        assert connection.execute("SELECT count(*) FROM t").fetchall() == [(total,)]
        assert connection.execute("SELECT k FROM t WHERE k = 0").fetchall() == [(0,)]
        append(n)
        total += n * (level == "READ COMMITTED")
    connection.execute("COMMIT")
    assert connection.execute(listing).fetchall() == [before]
