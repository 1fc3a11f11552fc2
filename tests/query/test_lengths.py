"""The lengths of string columns, on every path by which a value reaches a table."""

import pickle
import shutil
from pathlib import Path

import pyarrow as pa
import pytest

import crescando
from crescando import ColumnDef, DataType, TableSchema, dbapi
from crescando.client.transactions.atomic.write import AtomicWrite
from crescando.errors import ConstraintError, SpecError, ValueTooLongError
from crescando.query.ddl.rendering import create_table_statement
from crescando.spec import ClusterSpec
from tests.composition.durability import lengths

STORES = Path(__file__).parents[1] / "composition/durability/stores"
ROWS = [(1, "a", "abcd"), (2, "abc", "ab  "), (3, None, None)]


def unlimited(name, length):
    """Return a column whose length is only declared, as earlier releases created it."""
    return ColumnDef(name, DataType.STRING, declared=f"varchar({length})")


@pytest.fixture(scope="module", params=["scan", "kv"])
def opened(request):
    with crescando.open(spec=ClusterSpec(storages=2, engine=request.param)) as store:
        yield store


@pytest.fixture
def store(opened):
    opened.sql("DROP TABLE IF EXISTS c, t CASCADE")
    limited = ColumnDef("a", DataType.STRING, declared="varchar(3)", max_length=3)
    columns = ColumnDef("k", DataType.INT32, nullable=False), limited, unlimited("b", 3)
    opened.create_table(TableSchema("t", columns, "k", primary_key=("k",)))
    opened.table("t").insert(ROWS).result()
    return opened


def rows(store, table="t"):
    return store.sql(f"SELECT * FROM {table} ORDER BY 1").rows()


def load(store, value):
    begun = store.begin_load("t", job=value)
    try:
        with store.stage(begun.ticket, 0, 0) as part:
            part.write([(1_000, value, None)])
            begun.commit([part.finish()])
    except ValueTooLongError:
        begun.abort()
        raise


def batch(store, value):
    with store.write_batch() as block:
        block.table("t").update("k = 1", "a = ''")
        block.table("t").update("k = 1", f"a = a || '{value[:2]}'")
        block.table("t").update("k = 1", f"a = a || '{value[2:]}'")
    block.handle.result()


def sql(statement):
    return lambda store, value: store.sql(statement, (value,))


WRITES = {
    "row": lambda store, value: store.table("t").insert((9, value, None)).result(),
    "rows": lambda store, value: store.table("t").insert([(8, "", None), (9, value, None)]).result(),
    "arrow": lambda store, value: (
        store.table("t").insert(pa.table({"k": [8, 9], "a": [None, value]})).result()
    ),
    "upsert": lambda store, value: store.table("t").upsert({"k": 1, "a": value}).result(),
    "update": lambda store, value: store.table("t").update("k = 1", {"a": value}).result(),
    "batch": batch,
    "load": load,
    "values": sql("INSERT INTO t VALUES (9, ?, NULL)"),
    "expression": sql("INSERT INTO t VALUES (9, lower(?), NULL)"),
    "query": sql("INSERT INTO t SELECT k + 10, ?, b FROM t"),
    "parameter": sql("UPDATE t SET a = ?"),
    "by key": sql("UPDATE t SET a = left(a, 0) || ? WHERE k = 1"),
    "some rows": sql("UPDATE t SET a = CASE WHEN k = 2 THEN ? ELSE 'z' END"),
    "conflict": sql(
        "INSERT INTO t VALUES (1, '', ?), (9, '', '') ON CONFLICT (k) DO UPDATE SET a = excluded.b"
    ),
    "join": sql("UPDATE t SET a = left(u.b, 0) || ? FROM t AS u WHERE u.k = t.k + 1"),
}


@pytest.mark.parametrize("write", WRITES.values(), ids=WRITES)
def test_write_cuts_off_spaces_and_nothing_else(store, write):
    for value in ("wxyz", "wxy  z", "äöüß"):
        with pytest.raises(ValueTooLongError, match=r"column 'a' of table 't'.*varying\(3\)") as caught:
            write(store, value)
        assert (caught.value.sqlstate, caught.value.applied) == ("22001", "no")
        assert rows(store) == ROWS
    write(store, "äö    ")
    assert "äö " in [a for _, a, _ in rows(store)]


def test_a_literal_is_refused_only_by_an_enforced_length(store):
    for statement in ("INSERT INTO t VALUES (9, 'wxyz', NULL)", "UPDATE t SET a = 'wxyz'"):
        with pytest.raises(ValueTooLongError, match=r"varying\(3\)") as caught:
            store.sql(statement)
        error = pickle.loads(pickle.dumps(caught.value))
        assert (error.sqlstate, error.applied, error.table, error.columns) == ("22001", "no", "t", ("a",))
    store.sql("INSERT INTO t VALUES (9, NULL, 'wxyz')")
    store.sql("UPDATE t SET b = 'abc  ' WHERE k = 3")
    assert rows(store)[2:] == [(3, None, "abc  "), (9, None, "wxyz")]


def test_cached_plans_check_each_value(store):
    table = store.table("t")
    for write in (
        lambda k, a: table.insert((k, a, "")).result(),
        lambda k, a: store.sql("UPDATE t SET a = ? WHERE k = ?", (a, k)),
    ):
        write(10 + len(rows(store)), "x")
        write(10 + len(rows(store)), "y")
        with pytest.raises(ValueTooLongError):
            write(1_000, "long")


@pytest.mark.own_placement("asserts that writes need no guards", under="tenant")
@pytest.mark.real_thresholds
def test_length_alone_needs_no_guards(store, monkeypatch):
    assert not store.table("t").schema.has_rules
    monkeypatch.setattr(AtomicWrite, "__init__", None)
    store.sql("INSERT INTO t VALUES (4, 'x', '')")
    store.sql("INSERT INTO t VALUES (5, 'y', '')")
    store.sql("UPDATE t SET a = 'z' WHERE k > 3")
    store.sql("UPDATE t SET a = a || 'z' WHERE k = 4")
    assert rows(store)[3:] == [(4, "zz", ""), (5, "z", "")]


def test_transaction_continues_after_the_error(store):
    with store.begin() as transaction:
        transaction.sql("UPDATE t SET a = 'b' WHERE k = 1")
        with pytest.raises(ValueTooLongError):
            transaction.sql("UPDATE t SET a = a || 'x'")
    assert [a for _, a, _ in rows(store)] == ["b", "abc", None]


def test_defaults_and_referential_actions(store):
    store.sql("CREATE UNIQUE INDEX one_b ON t (b)")
    store.sql(
        "CREATE TABLE c (k INT PRIMARY KEY, d CHAR(2) DEFAULT 'abc', "
        "b VARCHAR(4) REFERENCES t (b) ON UPDATE CASCADE)"
    )
    store.sql("INSERT INTO c VALUES (1, '', 'abcd')")
    for statement in (
        "INSERT INTO c (k) VALUES (2)",
        "INSERT INTO c VALUES (2, DEFAULT, NULL), (3, '', NULL)",
        "UPDATE c SET d = DEFAULT",
        "UPDATE t SET b = 'abcde' WHERE k = 1",
        "ALTER TABLE c ADD e CHAR(1) DEFAULT 'ab'",
    ):
        with pytest.raises(ValueTooLongError):
            store.sql(statement)
    with pytest.raises(ValueTooLongError):
        store.table("c").upsert({"k": 2}).result()
    assert (rows(store), rows(store, "c")) == (ROWS, [(1, "  ", "abcd")])


def test_change_of_length(store):
    with pytest.raises(ValueTooLongError, match="column 'b'"):
        store.sql("ALTER TABLE t ALTER b TYPE VARCHAR(3)")
    store.sql("ALTER TABLE t ALTER b TYPE VARCHAR(3) USING replace(b, 'cd', '')")
    assert [b for _, _, b in rows(store)] == ["ab", "ab ", None]
    before = store.table("t").schema.id
    store.sql("ALTER TABLE t ALTER a TYPE VARCHAR(4), ALTER b TYPE text")
    assert store.table("t").schema.id == before  # Not rewritten.
    store.sql("INSERT INTO t VALUES (4, 'abcd', 'unlimited')")
    assert "a character varying(4),\n    b text,\n" in create_table_statement(store.table("t").schema)


def test_statements_follow_a_length_that_has_changed(store):
    append = store.table("t").prepare_update("k = 2", "a = a || ?")
    insert = "INSERT INTO t (k, a) VALUES (?, ?)"
    store.sql(insert, (4, "abc"))
    store.sql("ALTER TABLE t ALTER a TYPE VARCHAR(4)")
    append(("d",)).result()
    store.sql(insert, (5, "abcd"))
    store.sql("ALTER TABLE t ALTER a TYPE VARCHAR(3) USING left(a, 3)")
    with pytest.raises(ValueTooLongError):
        append(("d",)).result()
    with pytest.raises(ValueTooLongError):
        store.sql(insert, (6, "abcd"))


def test_file_load_names_the_line(store, tmp_path):
    (tmp_path / "t.csv").write_text("k,a,b\n7,abc,x\n8,abcd,y\n")
    with pytest.raises(ValueTooLongError, match="line 3"):
        crescando.load_file(store, tmp_path / "t.csv", "t")
    assert rows(store) == ROWS


def test_the_error_names_the_column_and_the_value(store):
    store.sql("CREATE TABLE c (a VARCHAR(2))")
    with pytest.raises(ConstraintError) as caught:
        store.table("c").insert([("",), ("abc",)]).result()
    error = pickle.loads(pickle.dumps(caught.value))
    assert (error.table, error.constraint, error.columns, error.key) == ("c", "pg_length$a", ("a",), ("abc",))
    assert (error.sqlstate, str(error)) == ("22001", str(caught.value))
    with dbapi.connect(store) as connection, pytest.raises(dbapi.DataError) as caught:
        connection.cursor().execute("INSERT INTO c VALUES (?)", ("abc",))
    assert not isinstance(caught.value, dbapi.IntegrityError)


@pytest.mark.parametrize(
    ("kind", "length"), [(DataType.INT32, 3), (DataType.STRING, -1), (DataType.STRING, "3")]
)
def test_invalid_length_is_refused(kind, length):
    with pytest.raises(SpecError, match="length"):
        TableSchema("t", (ColumnDef("a", kind, max_length=length),), "").validate()


def test_create_table_as_keeps_string_types():
    with crescando.open() as store:
        store.sql("CREATE TABLE t (a varchar(3), b uuid, c json)")
        store.sql("CREATE TABLE u (w, x, y, z) AS SELECT a, b, c, upper(a) FROM t")
        columns = store.table("u").schema.columns
    assert [f"{x.name} {x.string_type}" for x in columns] == ["w varchar(3)", "x uuid", "y json", "z text"]
    assert [each.max_length for each in columns] == [3, 0, 0, 0]


def test_a_copy_does_not_enforce_a_length_that_was_only_declared():
    with crescando.open() as store:
        store.create_table(TableSchema("t", (unlimited("a", 2),), "")).insert([("abcd",)]).result()
        store.sql("CREATE VIEW v AS SELECT a FROM t")
        store.sql("CREATE TABLE u AS SELECT * FROM v")
        assert store.sql("SELECT * FROM u").rows() == [("abcd",)]


def check_migrated(store):
    stored = {name: store.table(name).select(order_by="k").rows() for name in lengths.ROWS}
    assert stored == lengths.ROWS
    saved, logged = store.table("saved").schema, store.table("logged").schema
    kinds = [str(each.string_type) for each in saved.columns[1:]]
    assert kinds == ["varchar(5)", "char(3)", "uuid", "json", "jsonb"]
    assert (saved.constraints, saved.has_rules) == ((), False)
    assert [each.name for each in logged.constraints] == ["logged_k_check"]
    limits = {"saved": {"name": 5, 'o"k': 3}, "logged": {"new": 4, "added": 2}}
    for name, columns in limits.items():
        table = store.table(name)
        assert {x.name: x.max_length for x in table.schema.columns if x.max_length} == columns
        for column, limit in columns.items():
            with pytest.raises(ValueTooLongError):
                table.insert({"k": 2, column: "x" * (limit + 1)}).result()
    assert rows(store, "names") == [("anna", lengths.TOKEN)]


@pytest.mark.own_placement("asserts that writes need no guards", under="tenant")
def test_length_checks_of_format_3_become_lengths(tmp_path):
    shutil.copytree(STORES / "format-3-lengths", tmp_path / "db")
    for _ in range(2):
        with crescando.open(tmp_path / "db") as store:
            check_migrated(store)
    with crescando.open() as store:
        crescando.restore(store, STORES / "backup-3-lengths")
        check_migrated(store)


def test_computed_length_is_replayed(tmp_path):
    def history(store):
        store.sql("CREATE TABLE t (k INT PRIMARY KEY, a VARCHAR(3))")
        store.sql("INSERT INTO t VALUES (1, 'a'), (2, 'abc')")
        store.sql("UPDATE t SET a = a || '  '")
        with pytest.raises(ValueTooLongError):
            store.sql("UPDATE t SET a = 'x' || a WHERE k = 2")

    lengths.sample.write_crashed(tmp_path / "db", history)
    with crescando.open(tmp_path / "db") as store:
        assert rows(store) == [(1, "a  "), (2, "abc")]
        assert store.table("t").schema.column("a").max_length == 3
