"""Uses the type of `examples`. `test_registry` runs this in a package that has that module."""

from datetime import UTC, time

import pyarrow as pa
import pytest

import crescando
from crescando import DataType
from crescando.errors import ReadFailedError, StatementError
from crescando.spec import ClusterSpec
from docs.tables import type_table
from tests.composition.durability.sample import write_crashed

A, B = "08:00:2b:01:02:0a", "08:00:2b:01:02:0b"
ROWS = [(time(8), A), (time(9, 30), B), (time(10), None), (time(23, 59, 59, 999_999), A)]


def fill(store):
    store.sql("CREATE TABLE t (at time PRIMARY KEY, address macaddr)")
    store.sql("INSERT INTO t VALUES ('08:00', '08-00-2B-01-02-0A')")
    store.table("t").insert([(ROWS[1][0], B.upper())]).result()
    if store.cluster.path:
        store.cluster.checkpoint()
    store.table("t").insert(pa.table({"at": [x for x, _ in ROWS[2:]], "address": [None, B.upper()]})).result()
    store.sql(
        "UPDATE t SET address = CAST(replace(CAST(address AS text), '0b', '0A') AS macaddr) "
        "WHERE at > '10:00'"
    )


@pytest.mark.parametrize("engine", ["kv", "scan"])
def test_statements(engine):
    with crescando.open(spec=ClusterSpec(storages=2, engine=engine)) as store:
        fill(store)
        answer = store.sql("SELECT * FROM t ORDER BY at")
        assert (answer.rows(), answer.types) == (ROWS, (DataType("time"), DataType("macaddr")))
        assert answer.to_arrow().schema.types == [pa.time64("us"), pa.string()]
        assert answer.to_arrow().to_pydict() == answer.to_pandas().astype(object).where(
            lambda x: x.notna(), None
        ).to_dict("list")
        for query, params, expected in [
            ("SELECT address FROM t WHERE at = ?", (time(9, 30),), [(B,)]),
            (f"SELECT count(*) FROM t WHERE address IN ('{A.upper()}', ?)", (B.upper(),), [(3,)]),
            (
                "SELECT min(at), max(CAST(at AS text)) FROM t WHERE at BETWEEN '09:00' AND '11:00'",
                (),
                [(time(9, 30), "10:00:00")],
            ),
            (
                "SELECT address, max(at) FROM t WHERE address IS NOT NULL GROUP BY 1 ORDER BY 1",
                (),
                [(A, ROWS[3][0]), (B, time(9, 30))],
            ),
            (
                "SELECT lag(at) OVER (ORDER BY at), address FROM t WHERE at < '10:00' ORDER BY at",
                (),
                [(None, A), (time(8), B)],
            ),
            ("SELECT CAST('01:02' AS time)", (), [(time(1, 2),)]),
        ]:
            assert store.sql(query, params).rows() == expected, query
        for statement in (
            "INSERT INTO t VALUES ('25:00', NULL)",
            "UPDATE t SET address = 'x'",
            "SELECT at + 1 FROM t",
        ):
            with pytest.raises(StatementError):
                store.sql(statement)
        with pytest.raises(StatementError, match="not a valid time"):
            store.table("t").insert([(time(1, tzinfo=UTC), A)])
        with pytest.raises(ReadFailedError):
            store.sql("SELECT CAST(CAST(address AS text) AS time) FROM t")


def test_reopening(tmp_path):
    write_crashed(tmp_path / "db", fill)
    for _ in range(2):  # From the log, and then from a checkpoint.
        with crescando.open(tmp_path / "db") as store:
            assert store.table("t").select(order_by="at").rows() == ROWS
            types = store.sql("SELECT data_type FROM information_schema.columns ORDER BY ordinal_position")
            assert types.rows() == [("time without time zone",), ("macaddr",)]


def test_server():
    psycopg, plugin = pytest.importorskip("psycopg"), pytest.importorskip("crescando_postgres")
    with crescando.open() as store, plugin.ServerThread(store) as server:
        fill(store)
        with psycopg.connect(server.conninfo, autocommit=True) as connection:
            with connection.cursor().copy("COPY t FROM STDIN") as copy:
                copy.write_row(("01:00", B.upper()))
            found = connection.execute("SELECT * FROM t WHERE at < %t ORDER BY at", (time(9),))
            assert [each.type_code for each in found.description] == [1083, 829]
            assert found.fetchall() == [(time(1), B), ROWS[0]]
            found = connection.execute("SELECT at FROM t WHERE at = %b", (time(10),), binary=True)
            assert found.fetchall() == [(time(10),)]


def test_manual():
    assert "| `macaddr` |  | `macaddr` | `str` |" in type_table()
