"""Drafts and temporary entries in the catalog, and the cost of a change in a large one."""

import msgspec
import pytest
from msgspec.structs import replace

from crescando.catalog.constraints import ForeignKey, ViewSource
from crescando.catalog.references import linked
from crescando.errors import LOCKED, OUTDATED
from crescando.routing import Refusal
from crescando.routing.catalog import Catalog, decode_catalog
from crescando.routing.control import CreateTable, DropTable, Publish, Redefine, Stage
from crescando.routing.definitions import declared
from crescando.schema import ColumnDef, DataType, TableSchema
from crescando.types import HIDDEN, ProcessId

ME, OTHER = ProcessId("client", "a"), ProcessId("client", "b")
KEY, ADDED = ColumnDef("k", DataType.INT64, False, 0), ColumnDef(f"{HIDDEN}1", DataType.DATE, True, 1)
TEMPORARY = f"pg_temp_{10**14}.x"


def table(name, parent=""):
    return TableSchema(name, (KEY,), "k", ("k",), constraints=(ForeignKey("k", parent),) if parent else ())


def view(name, source):
    return TableSchema(
        name, (KEY,), "", view="SELECT 1", view_sources=(ViewSource(source, ("k",), ("int64",)),)
    )


def created(*schemas):
    catalog = Catalog()
    for each in schemas:
        catalog = catalog.after(CreateTable(each), ME)
    return catalog


BEFORE = created(table("t"), table("free"), view("v", "t"))
STAGED = BEFORE.after(
    Stage(1, 1, ((0, 1),), (table(f"{HIDDEN}a$t"), replace(BEFORE.tables[0], columns=(KEY, ADDED)))), ME
)
HELD, FREE, _, COPY = STAGED.tables


def test_only_its_draft_can_use_a_reserved_id_and_only_once():
    reserved = BEFORE.after(Stage(1, 1, n_reserved=2), ME).after(CreateTable(table("later")), OTHER)
    creation = Stage(1, 0, deferred=(replace(table(f"{HIDDEN}a$x"), id=3),))
    after = reserved.after(creation, ME)
    assert [each.id for each in after.tables] == [0, 1, 2, 3, 5]
    assert after.draft(ME, 1) == (ME, 1, (3,), 1, (4,))
    assert after.after(creation, ME) == after
    assert reserved.after(creation, OTHER).by_id(3) is None
    for ended in (after.after(Stage(1, 2, released=(3,)), ME), reserved.after(Publish(1), ME)):
        assert ended.after(creation, ME).by_id(3) is None


def test_an_abandoned_draft_leaves_only_used_ids_and_versions():
    for after in (STAGED.after(Publish(1), ME), STAGED.among({OTHER})):
        assert after.tables == (replace(BEFORE.tables[0], version=3), *BEFORE.tables[1:])
        assert (after.drafts, after.next_table, after.next_columns[0]) == ((), 4, 2)
        assert after.after(Publish(1), ME) == after
    assert STAGED.among({ME}) is STAGED
    assert STAGED.after(Publish(1), OTHER) == STAGED.after(Publish(2), ME) == STAGED


@pytest.mark.parametrize(
    ("message", "reason"),
    [
        (Redefine((declared(HELD),)), OUTDATED),
        (Redefine((replace(HELD, locked_by=None),)), LOCKED),
        (DropTable(COPY.name), LOCKED),
        (CreateTable(table("child", "t")), LOCKED),
        (Stage(2, 2, ((HELD.id, HELD.version),)), LOCKED),
        (Stage(1, 2, n_reserved=17), "at most 16"),
        (Stage(1, 2, ((FREE.id, 7),)), OUTDATED),
        (Stage(1, 2, (), (table("visible"),)), "not hidden"),
        (Stage(1, 2, (), (replace(COPY, columns=(KEY, replace(ADDED, id=0))),)), "must ascend"),
        (Stage(1, 2, (), (replace(table(f"{HIDDEN}b$x"), columns=()),)), "no columns"),
        (Publish(2, (HELD,)), OUTDATED),
        (Publish(1, (), (FREE.id,)), OUTDATED),
        (Publish(1, (), (), (FREE.id,)), OUTDATED),
        (Publish(1, (), (), (COPY.id,)), "cannot write"),
        (Publish(1, (COPY,)), "reserved prefix"),
        (Publish(1, (replace(COPY, name="free"),)), "already exists"),
        (Publish(1, (replace(HELD, primary_key=()),)), "cannot change"),
        (Publish(1, (), (HELD.id,)), "view"),
    ],
)
def test_refusals(message, reason):
    with pytest.raises(Refusal, match=reason):
        STAGED.after(message, ME)


@pytest.mark.parametrize(("first_id", "successors"), [(-1, {}), (HELD.id, {HELD.id: COPY.id})])
def test_a_name_passes_to_a_new_or_rewritten_table(first_id, successors):
    after = STAGED.after(Publish(1, (replace(COPY, name="t", first_id=first_id),), (HELD.id,)), ME)
    assert after.table("t").id == COPY.id
    assert STAGED.successors(after.tables) == successors


def test_a_view_on_a_held_table_can_be_dropped():
    assert STAGED.after(DropTable("v"), OTHER).table("t") == HELD


@pytest.mark.parametrize("make", [table, view])
def test_a_temporary_entry_ends_with_its_process_and_breaks_no_lock(make):
    catalog = created(table("t"), make(TEMPORARY, "t"))
    with pytest.raises(Refusal, match="temporary"):
        catalog.after(CreateTable(view("v", TEMPORARY)), ME)
    catalog = catalog.after(Redefine((replace(catalog.table("t"), locked_by=OTHER),)), OTHER)
    assert catalog.among({OTHER}).tables == (replace(catalog.table("t"), referenced_by=()),)


def test_a_change_rebuilds_and_decodes_only_the_tables_that_it_affects():
    before = created(*(table(f"t{n}", f"t{n // 2}") for n in range(50)))
    after = before.after(CreateTable(table("new", "t7")), ME)
    decoded = [decode_catalog(msgspec.msgpack.encode(each)) for each in (before, after)]
    assert decoded == [before, after]
    assert list(after.tables) == linked(after.tables, ())
    for old, new in ((before, after), decoded):
        assert [x.name for x in new.tables if x is not old.by_id(x.id)] == ["t7", "new"]
