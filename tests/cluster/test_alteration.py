"""Constraints on filled tables, rewrites, renames, TRUNCATE and the locks behind them."""

import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from decimal import Decimal

import numpy as np
import pytest
from msgspec.structs import replace

import crescando
from crescando import Check, ColumnDef, DataType, ForeignKey, Identity, TableSchema, Unique
from crescando.client.alteration import validation
from crescando.client.alteration.attempts import SchemaChange
from crescando.client.alteration.changes import apply_alteration, drop_tables
from crescando.client.alteration.definitions import Alteration
from crescando.client.alteration.dependents import cascaded
from crescando.client.bulk import part_reader
from crescando.client.bulk.part_reader import PartReader
from crescando.errors import (
    ConstraintError,
    CrescandoError,
    DeadlineError,
    ReadFailedError,
    RefusedError,
    SpecError,
    StatementError,
    UnknownTableError,
)
from crescando.expressions.expression import call
from crescando.query.ddl.truncation import truncate_tables
from crescando.routing import BaseConfig, Refusal
from crescando.routing.catalog import Catalog
from crescando.routing.control import CreateTable, DropTable, Redefine
from crescando.spec import ClusterSpec
from crescando.types import ProcessId
from tests.client.execution.table_locks import locked
from tests.scale import full_only, scaled
from tests.tiny_pages import tiny_pages

SETTINGS = {"ring": {"storages": 3, "replication": 2}, "kv": {"engine": "kv"}}


@pytest.fixture(scope="module", params=["ring", pytest.param("kv", marks=full_only)])
def shared(request):
    with crescando.open(**SETTINGS[request.param]) as store:
        yield store


@pytest.fixture
def store(shared):
    yield shared
    assert not any(each.locked_by or each.is_hidden for each in catalog(shared).values())
    drop_tables(shared._dispatcher, shared.tables(), True, None)


def catalog(store):
    return store._dispatcher.backend.catalog.refresh().result(10)


def schema_of(name, rows, primary_key=()):
    schema = crescando.schema_from(name, rows, primary_key=primary_key or next(iter(rows)))
    if primary_key:
        return schema
    columns = tuple(replace(each, nullable=True) for each in schema.columns)
    return replace(schema, columns=columns, primary_key=(), partition_key="")


def filled(store, name, rows, primary_key=(), **options):
    table = store.create_table(schema_of(name, rows, primary_key), **options)
    table.insert(rows).result()
    return table


def alter(store, name, change, *, timeout_s=None, using=None, cascade=False):
    """Like `alter_table`, with the USING and CASCADE of ALTER TABLE."""

    def plan(old, catalog):
        alteration = Alteration(replace(change(old), id=old.id, version=old.version), using or {})
        return cascaded(store._dispatcher, catalog, old, alteration) if cascade else alteration

    apply_alteration(store._dispatcher, name, plan, timeout_s)


def column(name, **fields):
    return lambda t: replace(
        t, columns=tuple(replace(x, **fields) if x.name == name else x for x in t.columns)
    )


def keyed(name):
    return lambda t: replace(column(name, nullable=False)(t), primary_key=(name,), partition_key=name)


def added(*columns):
    return lambda t: replace(t, columns=(*t.columns, *columns))


def rows(table):
    return sorted(table.select().rows(), key=repr)


def test_a_validation_survives_a_replica_with_another_order(monkeypatch):
    original, killed = PartReader.pages, []

    def pages(reader):
        for page in original(reader):
            yield page
            if not killed:
                reader._yielded.digest += 1
                killed.append(reader._owners[0].node)
                store.cluster.kill(killed[0])

    with crescando.open(storages=3, replication=3) as store, tiny_pages(100):
        table = filled(store, "t", {"id": np.arange(3_000), "n": np.arange(3_000) % 2_999}, primary_key="id")
        monkeypatch.setattr(part_reader, "BUFFER_BYTES", 0)
        monkeypatch.setattr(PartReader, "pages", pages)
        with pytest.raises(ConstraintError) as caught:
            table.add_constraint(Unique("n"))

    assert killed
    assert caught.value.key == (0,)


def test_existing_rows_are_validated(store, monkeypatch):
    monkeypatch.setattr(validation, "HASHES_MAX", 64)
    filled(store, "parent", {"id": np.arange(100, dtype=np.int32)}, primary_key="id")
    n = list(range(100))
    data = {"id": n, "s": [*map(str, n[:-1]), "7"], "p": [*n[:-2], None, 100], "q": [None, None, *n[2:]]}
    table = filled(store, "t", data, primary_key="id")
    for constraint, found in [
        (Unique("s"), ("unique", "t_s_key", ("s",), ("7",))),
        (Check("p < 100", "low"), ("check", "low", ("p",), (100,))),
        (ForeignKey("p", "parent"), ("foreign key", "t_p_fkey", ("p",), (100,))),
    ]:
        with pytest.raises(ConstraintError) as caught:
            table.add_constraint(constraint)
        error = caught.value
        assert (error.table, error.kind, error.constraint, error.columns, error.key) == ("t", *found)
    with pytest.raises(ConstraintError, match="missing"):
        table.add_constraint(ForeignKey("q", "missing", "id"))
    with pytest.raises(RefusedError, match="needs a primary key"):
        table.add_constraint(ForeignKey("s", "t", "s"))
    assert table.schema.constraints == ()
    valid = Unique("q"), Unique(["s", "id"]), Check("q > 1"), ForeignKey("q", "parent"), ForeignKey("q", "t")
    for constraint in (*valid, Unique("s", is_enforced=False), Check("p < 100", "low", is_valid=False)):
        table.add_constraint(constraint)
    with pytest.raises(ConstraintError, match="low"):
        alter(store, "t", lambda t: replace(t, constraints=(replace(t.constraints[-1], is_valid=True),)))
    table.drop_constraint("low")
    assert len(table.schema.constraints) == 6
    with pytest.raises(StatementError, match="no constraint named 'low'"):
        table.drop_constraint("low")


def test_storage_hashes_keys_of_every_kind(store):
    values = {
        "TEXT": ("'a'", "'A'"),
        "CHAR(3)": ("'a'", "'ab'"),
        "BYTEA": ("'a'", "'ab'"),
        "NUMERIC(30, 2)": ("1.5", "1.51"),
        "JSONB": ("'[1]'", "'[2]'"),
        "INTEGER[]": ("'{1,NULL}'", "'{1}'"),
        "INTERVAL": ("'1 day'", "'2 days'"),
        "DATE": ("'2020-01-01'", "'2020-01-02'"),
        "BOOLEAN": ("TRUE", "FALSE"),
    }
    first, second = (", ".join(each) for each in zip(*values.values(), strict=True))
    columns = ", ".join(f"c{index} {kind}" for index, kind in enumerate(values))
    store.sql(f"CREATE TABLE t (id INTEGER PRIMARY KEY, part INTEGER, {columns})")
    store.sql(f"INSERT INTO t VALUES (1, 1, {first}), (2, 1, {second}), (3, 2, {first})")
    store.sql("INSERT INTO t (id, part) VALUES (4, 1), (5, 1)")
    for index in range(len(values)):
        store.sql(f"ALTER TABLE t ADD UNIQUE (part, c{index})")
        with pytest.raises(ConstraintError, match="occurs in more than one row"):
            store.sql(f"ALTER TABLE t ADD UNIQUE (c{index})")


def test_keys_that_share_a_hash_are_not_duplicates(store, monkeypatch):
    table = filled(store, "t", {"x": [1.0, 2.0], "y": [0.0, -0.0], "z": np.array([np.nan, np.nan])})
    monkeypatch.setattr(validation, "call", lambda op, seed, *_: call(op, seed))
    table.add_constraint(Unique("x"))
    for name in "yz":
        with pytest.raises(ConstraintError):
            table.add_constraint(Unique(name))


def test_not_null_also_holds_for_a_session_with_the_old_schema(store):
    table = filled(store, "t", {"id": [1, 2], "n": [1, None], "m": [None, 2]}, primary_key="id")
    stale = [store.session(name).table("t") for name in "abc"]
    with pytest.raises(ConstraintError, match=r"not null.*\(n\) = \(NULL\)"):
        alter(store, "t", column("n", nullable=False))
    table.update("id = 2", {"n": 2}).result()
    alter(store, "t", column("n", nullable=False))
    for each, write in zip(
        stale,
        [
            lambda t: t.insert((3, None, 3)),
            lambda t: t.insert({"id": 3}),
            lambda t: t.update("id = 1", "n = m"),
        ],
        strict=True,
    ):
        with pytest.raises(CrescandoError):
            write(each).result()
    assert rows(table) == [(1, 1, None), (2, 2, 2)]
    alter(store, "t", column("n", nullable=True))
    assert table.insert({"id": 3}).result().affected == 1


def test_primary_key_is_added_and_dropped(store):
    n = scaled(2_000, 70_000)
    table = filled(store, "t", {"id": np.arange(n), "s": [f"s{i % 9}" for i in range(n)]})
    other = store.session("other")
    assert other.sql("SELECT s FROM t WHERE id = 10").rows() == [("s1",)]
    table.insert({"id": 5, "s": "again"}).result()
    with pytest.raises(ConstraintError, match=r"'t_pkey'.*\(id\) = \(5\)"):
        alter(store, "t", keyed("id"))
    table.update("s = 'again'", {"id": None}).result()
    with pytest.raises(ConstraintError, match="not null"):
        alter(store, "t", keyed("id"))
    table.delete("s = 'again'").result()
    alter(store, "t", keyed("id"))
    table.upsert({"id": 10, "s": "new"}).result()
    assert (other.sql("SELECT s FROM t WHERE id = 10").rows(), table.count()) == ([("new",)], n)
    table.drop_constraint("t_pkey")
    table.insert({"id": 10}).result()
    assert table.count("id = 10") == 2


def test_rewrite_converts_and_fills_columns_and_keeps_the_rest(store):
    parent = filled(
        store, "p", {"id": [1, 2], "s": ["1.5", "x"]}, primary_key="id", constraints=[Unique("s")]
    )
    child = store.create_table(schema_of("c", {"p": [1]}), constraints=[ForeignKey("p", "p")])
    with store.begin_load("p", job="daily", epoch=3) as load, store.stage(load.ticket, 0, 0) as part:
        load.commit([part.finish()])
    to_decimal = column("s", type=DataType.decimal(5, 0))
    with pytest.raises(ReadFailedError):
        alter(store, "p", to_decimal)
    with pytest.raises(ConstraintError, match="p_s_key"):
        alter(store, "p", to_decimal, using={"s": "length(s) % 2"})
    with pytest.raises(ConstraintError, match="not null"):
        alter(store, "p", added(ColumnDef("n", DataType.INT8, False)))
    alter(store, "p", to_decimal, using={"s": "length(s)"})
    new = (
        ColumnDef("n", DataType.INT8, False, default="4"),
        ColumnDef("no", DataType.INT32, identity=Identity(7)),
    )
    alter(store, "p", lambda t: column("key", type=DataType.INT32)(added(*new)(t).renamed("id", "key")))
    assert [row[:3] for row in rows(parent)] == [(1, Decimal(3), 4), (2, Decimal(1), 4)]
    assert sorted(parent.select("no").column("no")) == [7, 8]
    assert child.schema.constraints[0].references == ("key",)
    assert [each.table for each in parent.schema.referenced_by] == ["c"]
    assert store.begin_load("p", job="daily", epoch=3).ticket.is_committed
    alter(store, "p", column("no", type=DataType.INT64))
    assert parent.insert({"key": 3}, returning="no").result().returned.rows() == [(9,)]


def test_rewrite_of_a_referenced_column_validates_its_referrers(store):
    filled(store, "p", {"id": [1, 2]}, primary_key="id")
    filled(store, "c", {"p": [1]}).add_constraint(ForeignKey("p", "p"))
    with pytest.raises(ConstraintError, match="c_p_fkey"):
        alter(store, "p", lambda t: t, using={"id": "id + 1"})
    with pytest.raises(RefusedError, match="c_p_fkey"):
        store.table("p").drop_constraint("p_pkey")
    alter(store, "p", lambda t: replace(t, primary_key=()), cascade=True)
    assert store.table("c").schema.constraints == ()


@pytest.mark.parametrize("is_same_session", [False, True])
def test_writes_during_rewrites_are_all_kept(store, is_same_session):
    table, is_done = filled(store, "t", {"id": [-1], "n": [0]}, primary_key="id"), threading.Event()

    def write(session):
        n = 0
        while not is_done.is_set():
            session.sql("INSERT INTO t VALUES (?, 1)", (n,))
            n += 1
            assert session.sql("SELECT count(*) FROM t").rows() == [(n + 1,)]
        return n

    with ThreadPoolExecutor() as pool:
        writer = pool.submit(write, store if is_same_session else store.session("writer"))
        try:
            for kind in (DataType.INT32, DataType.INT64) * scaled(1, 15):
                alter(store, "t", column("n", type=kind))
        finally:
            is_done.set()
    assert table.count() == writer.result() + 1


def test_statements_for_the_old_name_do_not_reach_a_renamed_table(store):
    filled(store, "t", {"id": [1]}, primary_key="id")
    child = store.create_table(
        schema_of("c", {"t": [1]}), constraints=[ForeignKey("t", "t", is_enforced=False)]
    )
    statements = [
        lambda s: s.table("t").count(),
        lambda s: s.table("t").insert([(2,)]).result().affected,
        lambda s: s.sql("INSERT INTO t (id) VALUES (3)").affected,
        lambda s: s.sql("DELETE FROM t WHERE id = 1").affected,
    ]
    sessions = [store.session(name) for name in "abcde"]
    for each in sessions:
        each.tables()
    renamed = store.rename_table("t", "old t")
    with pytest.raises(UnknownTableError):
        sessions[-1].table("t").count()
    table = store.create_table("t", like={"id": [1]}, primary_key="id")
    assert [run(each) for run, each in zip(statements, sessions, strict=False)] == [0, 1, 1, 0]
    assert (rows(renamed), rows(table), child.schema.constraints[0].table) == ([(1,)], [(2,), (3,)], "old t")
    with pytest.raises(RefusedError, match="already exists"):
        store.rename_table("t", "c")


def test_truncate_and_drop_respect_foreign_keys(store):
    key = ColumnDef("id", DataType.INT64, False, identity=Identity())
    parent = store.create_table(TableSchema("p", (key, ColumnDef("n", DataType.INT64)), "id", ("id",)))
    child = store.create_table(schema_of("c", {"p": [1]}), constraints=[ForeignKey("p", "p")])

    def insert():
        [(key,)] = parent.insert({"n": 0}, returning="id").result().returned
        child.insert({"p": key}).result()
        return key

    insert()
    with pytest.raises(RefusedError, match="CASCADE"):
        truncate_tables(store._dispatcher, ["p"], False, False, None)
    with store.begin() as tx:
        truncate_tables(tx._dispatcher, ["p", "c"], False, False, None)
        assert tx.table("c").count() == 0
        tx.rollback()
    assert (parent.count(), child.count()) == (1, 1)
    truncate_tables(store._dispatcher, ["p"], True, False, None)
    assert (parent.count(), child.count(), insert()) == (0, 0, 2)
    truncate_tables(store._dispatcher, ["c", "p"], False, True, None)
    assert insert() == 1
    with pytest.raises(RefusedError, match="CASCADE"):
        drop_tables(store._dispatcher, ["p"], False, None)
    drop_tables(store._dispatcher, ["p"], True, None)
    assert (store.tables(), child.schema.constraints, child.count()) == (("c",), (), 1)


def test_set_not_null_fetches_no_rows(store, monkeypatch):
    filled(store, "t", {"a": [1, 2, 3], "b": ["x", None, "z"]})
    fetched, pages = [], SchemaChange.pages

    def recorded(*arguments):
        for page in pages(*arguments):
            fetched.extend(page[0].to_list())
            yield page

    monkeypatch.setattr(SchemaChange, "pages", recorded)
    with pytest.raises(ConstraintError) as caught:
        store.sql("ALTER TABLE t ALTER a SET NOT NULL, ALTER b SET NOT NULL")
    store.sql("ALTER TABLE t ALTER a SET NOT NULL")

    assert (caught.value.constraint, fetched) == ("t_b_not_null", [])
    assert [each.nullable for each in catalog(store)["t"].columns] == [False, True]


def test_ddl_waits_for_a_lock(store):
    table = filled(store, "t", {"id": [1]}, primary_key="id")
    other = store.session("other")
    with locked(store._dispatcher, ["t"], None):
        adding = other.table("t").add_column_nowait("n", "int64")
        creating = store.create_table_nowait(schema_of("c", {"t": [1]}), constraints=[ForeignKey("t", "t")])
        for session in (store, other):
            with pytest.raises(DeadlineError, match=r"had no effect.*locked") as caught:
                session.rename_table("t", "u", timeout_s=0.3)
            assert caught.value.applied == "no"
        assert (table.count(), adding.done(), creating.done()) == (1, False, False)
    adding.result(), creating.result()
    assert other.table("t").select().rows() == [(1, None)]


@pytest.mark.parametrize("ending", ["interrupt", "close"])
def test_rewrite_that_ends_before_the_swap_leaves_the_old_table(store, monkeypatch, ending):
    table, session = filled(store, "t", {"id": [1, 2]}), store.session("altering")

    def commit(*_):
        assert (store.tables(), len(catalog(store))) == (("t",), 2)
        if ending == "close":
            session.close()
        raise KeyboardInterrupt

    with monkeypatch.context() as patch:
        patch.setattr(SchemaChange, "commit", commit)
        with pytest.raises(KeyboardInterrupt):
            alter(session, "t", keyed("id"))
    assert list(catalog(store)) == ["t"]
    table.insert({"id": 1}).result()
    assert rows(table) == [(1,), (1,), (2,)]


def test_change_that_would_abort_its_own_transaction_is_refused(store):
    filled(store, "p", {"id": [1]}, primary_key="id")
    filled(store, "c", {"p": [1]})
    with store.begin() as tx:
        tx.sql("INSERT INTO p VALUES (2)")
        with pytest.raises(StatementError, match="'p' cannot be altered"):
            tx.table("c").add_constraint(ForeignKey("p", "p"))
        tx.commit()
    assert (store.table("p").count(), store.table("c").schema.constraints) == (2, ())


def test_invalid_definitions_are_refused(store):
    for constraints in ([Unique("x")], [Check("x > 0")], [Check("id > ?")], ["id > 0"], Unique("id")):
        with pytest.raises((SpecError, StatementError)):
            store.create_table(schema_of("t", {"id": [1]}), constraints=constraints)
    with pytest.raises(RefusedError, match="reserved"):
        store.create_table(schema_of("crescando$copy$0", {"id": [1]}))
    assert store.tables() == ()


class ByInitial(BaseConfig, frozen=True):
    """Stores tables whose names start with "a" on s1, others on s2; "a_fixed" cannot be altered."""

    def destset(self, access):
        if access.kind == "create":
            return ["s1" if access.table.startswith("a") else "s2"]
        if access.table == "archived" and access.kind == "write":
            raise Refusal("it is read-only")
        return access.nodes

    def check_ddl(self, action, table):
        if table == "a_fixed" or action == "drop":
            raise Refusal(f"cannot {action} {table}")


def test_routing_plugin_sees_rewrites_and_renames_as_changes_of_one_table():
    with crescando.open(spec=ClusterSpec(storages=2, routing=ByInitial)) as store:
        fixed, table = filled(store, "a_fixed", {"id": [1]}, "id"), filled(store, "a", {"id": [1]})
        alter(store, "a", keyed("id"))
        table.add_constraint(ForeignKey("id", "a_fixed"))
        assert [process.node for process, _ in store.cluster.replicas("a")] == ["s1"]
        with pytest.raises(RefusedError, match="cannot alter a_fixed"):
            alter(store, "a_fixed", column("id", type=DataType.INT32))
        with pytest.raises(RefusedError, match="different nodes"):
            store.create_table(schema_of("b", {"a": [1]}), constraints=[ForeignKey("a", "a")])
        with pytest.raises(RefusedError, match="different nodes"):
            filled(store, "b", {"a": [1]}).add_constraint(ForeignKey("a", "a"))
        with pytest.raises(RefusedError, match="read-only"):
            store.rename_table("a", "archived").delete(None).result()
        with pytest.raises(RefusedError, match="read-only"):
            store.sql("TRUNCATE archived")
        assert (fixed.count(), sorted(catalog(store))) == (1, ["a_fixed", "archived", "b"])


def test_only_the_owner_changes_a_locked_table_until_it_is_gone():
    owner, other = ProcessId("client", "c1"), ProcessId("client", "c2")
    before = Catalog().after(CreateTable(schema_of("t", {"id": [1]}, "id")))
    held = before.after(Redefine((replace(before.table("t"), locked_by=other),)), owner)
    table, copy = held.table("t"), CreateTable(schema_of("crescando$copy$0", {"id": [1]}))
    assert table.locked_by == owner
    child = replace(schema_of("c", {"t": [1]}), constraints=(ForeignKey("t", "t"),))
    for message, sender in [
        (Redefine((replace(table, locked_by=None),)), other),
        (Redefine((), ((table.id, table.version),)), other),
        (Redefine((table,)), owner),
        (DropTable("t"), owner),
        (CreateTable(child), other),
        (copy, other),
    ]:
        with pytest.raises(Refusal, match=r"locked|reserved"):
            held.after(message, sender)
    copying = held.after(copy, owner)
    assert copying.among({owner}) is copying
    assert copying.among({other}).tables == (replace(before.table("t"), version=3),)


CRASH = """
import os, sys
import crescando
from crescando.client.alteration.attempts import SchemaChange

store = crescando.open(sys.argv[1], storages=2, replication=2)
store.sql("CREATE TABLE a (id SERIAL, v INTEGER)")
store.sql("INSERT INTO a (v) VALUES (0)")
store.sql("TRUNCATE a")
store.sql("INSERT INTO a (v) VALUES (5)")
store.sql("ALTER TABLE a ADD PRIMARY KEY (id), ADD k INTEGER NOT NULL DEFAULT 7")
store.sql("ALTER TABLE a RENAME TO b")
SchemaChange.commit = lambda *_: os._exit(3)
store.sql("ALTER TABLE b ALTER v TYPE TEXT")
"""


@full_only
@pytest.mark.slow
def test_recovery_keeps_finished_rewrites_and_discards_an_unfinished_one(tmp_path):
    assert subprocess.run([sys.executable, "-c", CRASH, tmp_path], timeout=120, check=False).returncode == 3
    with crescando.open(tmp_path, storages=2, replication=2) as store:
        assert (list(catalog(store)), rows(store.table("b"))) == (["b"], [(2, 5, 7)])
        store.sql("ALTER TABLE b ALTER v TYPE TEXT")
        store.sql("INSERT INTO b (v) VALUES ('x')")
        assert rows(store.table("b")) == [(2, "5", 7), (3, "x", 7)]
