"""Every interface resolves a qualified table name to the same table."""

import uuid

import pytest

import crescando
from crescando import ForeignKey
from crescando.catalog.names import DATABASE_ENTRY, Namespace, resolve_name
from crescando.errors import RefusedError, UnknownTableError
from crescando.tools.cli.interpreter import Interpreter
from tests.scale import quick_cases

# The qualifier as it is written, and the prefix of the stored name.
SPELLINGS = [
    ("{}", ""),
    ("public.{}", ""),
    ("PUBLIC.{}", ""),
    ('"public"."{}"', ""),
    ("app.{}", "app."),
    ('App."{}"', "app."),
    ('"Two Words".{}', "Two Words."),
    ('"a.b".{}', '"a.b".'),
]
PREFIXES = list(dict.fromkeys(prefix for _, prefix in SPELLINGS))


@pytest.fixture(scope="module")
def shared():
    """Each schema has a table `t` and a view `v`, whose only row identifies the schema."""
    with crescando.open(timeout_s=120) as store:
        for number, schema in enumerate(("public", "app", '"Two Words"', '"a.b"')):
            store.sql(f"CREATE SCHEMA IF NOT EXISTS {schema}")
            store.sql(f"CREATE TABLE {schema}.t (id bigint PRIMARY KEY)")
            store.sql(f"INSERT INTO {schema}.t VALUES ({number})")
            store.sql(f"CREATE VIEW {schema}.v AS SELECT id FROM {schema}.t")
        yield store


@pytest.fixture
def store(shared):
    with shared.subsession() as session:
        yield session


@pytest.fixture
def csv(tmp_path):
    (path := tmp_path / "rows.csv").write_text("id\n7\n")
    return path


def rows_by_interface(store, name, path):
    found = {
        "table": store.table(name).select().rows(),
        "lookup": store.table_nowait(name).result().select().rows(),
        "transaction": store.run_transaction(lambda tx: tx.table(name).select().rows()),
    }
    with store.pin(name) as pinned:
        pages = (page for part in pinned.parts(name) for page in store.read_pinned(pinned.ticket, part))
        found["parts"] = [row for page in pages for row in page.rows()]
        found["pin"] = pinned.table(name).select().rows()
    return found | {"export": exported(store, name, path)}


def exported(store, name, path):
    crescando.export_file(store, name, path)
    return [(int(line),) for line in path.read_text().split()[1:]]


@pytest.mark.parametrize(("spelling", "prefix"), SPELLINGS)
def test_reads(shared, store, csv, spelling, prefix):
    name = spelling.format("t")
    found = rows_by_interface(store, name, csv)
    found["view"] = exported(store, spelling.format("v"), csv)
    found["sql"] = store.sql(f"SELECT id FROM {name}").rows()
    with store.pin(name) as pinned:
        found["pinned sql"] = pinned.sql(f"SELECT id FROM {name}").rows()
    replicas = shared.cluster.replicas(name)
    found["replicas"] = [row for x in replicas for row in shared.cluster.read_replica(*x, name).rows()]
    assert found == {interface: [(PREFIXES.index(prefix),)] for interface in found}


@quick_cases(every=2)
@pytest.mark.parametrize(("spelling", "prefix"), SPELLINGS)
def test_writes_and_definitions(shared, csv, spelling, prefix):
    store, before = shared, set(shared.tables())
    name, child, renamed = map(spelling.format, ("new", "child", "renamed"))
    assert store.create_table(name, like={"id": [1]}, primary_key="id").name == prefix + "new"
    with pytest.raises(RefusedError):
        store.create_table(spelling.format("t"), like={"id": [1]}, primary_key="id")

    with store.write_batch() as batch:
        batch.table(name).insert({"id": 1})
    with store.begin_load(name, job=str(uuid.uuid4())) as load:
        part = store.stage(load.ticket, 0, 0)
        part.write({"id": [2]})
        load.commit([part.finish()])
    assert not crescando.load_file(store, csv, name).created
    assert store.sql(f"SELECT id FROM {name} ORDER BY id").rows() == [(1,), (2,), (7,)]

    made = store.create_table(
        child, like={"id": [1]}, primary_key="id", constraints=[ForeignKey("id", name, "id")]
    )
    assert made.schema.constraints[0].table == prefix + "new"
    store.drop_table_nowait(child).result()
    store.rename_table(name, renamed)
    assert not crescando.load_file(store, csv, name).warnings
    assert set(store.tables()) - before == {prefix + "new", prefix + "renamed"}
    assert Interpreter(store)._resolve(renamed, dict(store.schemas())) == prefix + "renamed"
    store.drop_table(name)
    store.drop_table(renamed)
    assert set(store.tables()) == before


def test_a_table_whose_name_looks_qualified_stays_reachable(tmp_path, csv):
    with crescando.open() as store:
        store.sql("CREATE TABLE t AS SELECT 1 AS id")
        store.sql('CREATE TABLE "public.t" (id int)')
        crescando.load_file(store, csv, "public.t")
        crescando.backup(store, tmp_path / "backup")
    with crescando.open() as store:
        crescando.restore(store, tmp_path / "backup")
        for name, key in (("public.t", 7), ('public."public.t"', 7), ("t", 1), ('public."t"', 1)):
            found = rows_by_interface(store, name, csv)
            assert found == {interface: [(key,)] for interface in found}
        store.rename_table("public.t", "u")
        assert store.table("public.t").name == "t"


def test_a_missing_schema_is_reported(shared, csv):
    with pytest.raises(UnknownTableError, match=r"ap\.t"):
        shared.table("ap.t")
    (warning,) = crescando.load_file(shared, csv, "ap.t").warnings
    assert "CREATE SCHEMA" in warning
    shared.drop_table("ap.t")


@pytest.mark.parametrize(
    ("name", "stored"),
    [
        ("main.t", "t"),
        ("crescando.public.t", "t"),
        ("shop.public.t", "shop/public.t"),
        ("shop.main.t", "shop/main.t"),
        ("crescando/app.t", "app.t"),
        ("public.x.y", "x.y"),
        ("app.x.y", "app.x.y"),
        ("app.T", "app.T"),
        *((each, each) for each in ('"APP".t', "public.app.t", "public.public.t", "public.", "no/public.t")),
    ],
)
def test_resolution_is_idempotent(name, stored):
    schemas = Namespace(schema="app"), Namespace("shop", "main")
    catalog = {"t", "app.t", DATABASE_ENTRY + "shop", *(each.entry for each in schemas)}
    assert resolve_name(name, catalog) == stored == resolve_name(stored, catalog)
