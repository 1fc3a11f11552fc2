"""Schemas and temporary tables without the server, and in the rest of the product."""

import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import pytest
import sqlalchemy as sa

import crescando
from crescando.catalog.names import PUBLIC
from crescando.errors import CrescandoError, PostgresError
from crescando.tools.cli.main import main
from tests.scale import full_only

SALES = """CREATE SCHEMA sales; CREATE SCHEMA empty; CREATE TYPE sales.state AS ENUM ('open');
CREATE TABLE orders (id int PRIMARY KEY); INSERT INTO orders VALUES (7);
CREATE TABLE sales.orders (id serial PRIMARY KEY, other int REFERENCES orders, s sales.state);
INSERT INTO sales.orders (other) VALUES (7); CREATE VIEW sales.ids AS SELECT id FROM sales.orders"""


def run(session, script):
    return [session.sql(each) for each in script.split(";")][-1]


@pytest.fixture
def store():
    with crescando.open() as opened:
        run(opened, SALES)
        yield opened


def test_like_copies_the_comments_of_indexes():
    with crescando.open() as store:
        store.sql("CREATE TABLE a (x int, y int)")
        for name, kind in (("x", "UNIQUE"), ("y", "")):
            store.sql(f"CREATE {kind} INDEX {name} ON a ({name})")
            store.sql(f"COMMENT ON INDEX {name} IS '{name}'")
        store.sql("CREATE TABLE b (LIKE a INCLUDING ALL)")
        store.sql("CREATE TABLE c (LIKE a INCLUDING COMMENTS)")
        assert set(store.schemas()["b"].comments) == {("index", "b_x_idx", "x"), ("index", "b_y_idx", "y")}
        assert not store.schemas()["c"].comments


def test_the_table_api_and_feeds(store):
    table = store.table("sales.orders")
    assert store.tables() == ("orders", "sales.orders")
    assert (table.schema.namespace.schema, table.schema.key_name) == ("sales", "orders_pkey")
    with table.subscribe() as feed:
        assert len(feed.poll(20).upserts) == 1
        table.insert({"id": 5}).result()
        assert len(feed.poll(20).upserts) == 1
    store.rename_table("sales.orders", "empty.moved")
    assert run(store, "SELECT count(*) FROM empty.moved JOIN sales.ids USING (id)").rows() == [(2,)]


def test_qualified_names_in_every_statement(store):
    for each in (
        "CREATE TABLE SALES.lines (id INT PRIMARY KEY REFERENCES sales.orders, n INT)",
        "INSERT INTO sales.lines SELECT orders.id, 1 FROM sales.orders",
        "INSERT INTO sales.lines VALUES (1, 1) ON CONFLICT (id) DO UPDATE SET n = lines.n + 1",
        "UPDATE sales.lines SET n = sales.lines.n + o.id FROM orders o WHERE lines.id < o.id",
        "DELETE FROM sales.lines WHERE NOT EXISTS (SELECT 1 FROM sales.orders WHERE orders.id = lines.id)",
        "SELECT lines.n FROM sales.lines JOIN sales.ids ON ids.id = lines.id",
        "CREATE VIEW sales.v AS SELECT lines.n FROM sales.lines",
        "CREATE INDEX i ON sales.lines (n)",
        "ALTER TABLE sales.lines RENAME TO items",
        "DROP INDEX sales.i",
    ):
        store.sql(each)
    store.sql("ALTER SCHEMA Sales RENAME TO s")
    assert store.sql("SELECT v.n FROM s.v").rows() == [(9,)]
    listed = store.sql("SELECT table_name FROM information_schema.tables WHERE table_schema = 's' ORDER BY 1")
    assert listed.rows() == [("ids",), ("items",), ("orders",), ("v",)]
    with pytest.raises(PostgresError, match='schema "sales" does not exist'):
        store.sql("CREATE TABLE sales.t (a INT)")


def test_a_name_with_a_dot_stays_in_the_default_schema(store):
    store.sql('CREATE TABLE "a.b" (n INT)')
    with pytest.raises(PostgresError, match="begins with"):
        run(store, "CREATE SCHEMA a")
    assert run(store, 'SELECT "a.b".n FROM public."a.b"').rows() == []
    assert store.schemas()["a.b"].namespace == PUBLIC


@pytest.mark.parametrize("is_client", [False, True])
def test_a_session_has_its_own_path_and_temporary_tables(store, is_client):
    with store.session("other") if is_client else store.subsession() as own:
        assert run(own, "SET search_path = sales; SELECT id FROM orders").rows() == [(1,)]
        assert run(own, "BEGIN; SET LOCAL search_path = public; TABLE orders").rows() == [(7,)]
        assert run(own, "COMMIT; SELECT id FROM orders").rows() == [(1,)]
        own.sql_nowait("CREATE TEMP TABLE orders AS SELECT 3 AS id")
        assert own.sql_nowait("TABLE orders").result().rows() == [(3,)]
        assert (len(store.tables()), run(store, "TABLE orders").rows()) == (2, [(7,)])
    end_s = time.monotonic() + 20
    while any(each.temporary_of for each in store.schemas_nowait().result().values()):
        assert time.monotonic() < end_s
        time.sleep(0.02)


def test_no_object_outlives_its_schema(store):
    def repeat(session, script):
        for n in range(15):
            with suppress(CrescandoError):
                run(session, script.format(n))

    scripts = (
        "CREATE SCHEMA r; DROP SCHEMA r CASCADE",
        "CREATE TABLE r.t{} (a int)",
        "CREATE VIEW r.v{} AS SELECT 1",
    )
    with ThreadPoolExecutor(3) as pool:
        list(pool.map(repeat, map(store.session, "abc"), scripts))
    assert [name for name in store.schemas_nowait().result() if "r." in name] == []


@full_only
def test_a_backup_and_a_move(store, tmp_path):
    run(store, "CREATE TEMP TABLE scratch AS SELECT 1 AS a")
    assert crescando.backup(store, tmp_path / "backup").rows == {"orders": 1, "sales.orders": 1}
    with crescando.open(storages=2, supers=1) as restored:
        crescando.restore(restored, tmp_path / "backup")
        run(restored, "CREATE TEMP TABLE scratch AS SELECT generate_series(1, 50) AS a")
        restored.cluster.start_storage()
        restored.cluster.expand().result(120)
        run(restored, "INSERT INTO sales.orders (s) SELECT 'open' FROM scratch; DROP SCHEMA empty")
        assert run(restored, "SELECT count(*) FROM sales.ids").rows() == [(51,)]


def test_commands_and_reflection(tmp_path, capsys):
    path, file = str(tmp_path / "db"), str(tmp_path / "orders.csv")
    with crescando.open(path) as store:
        run(store, SALES)
    assert main(["export", file, "--db", path, "--table", "sales.orders"]) == 0
    assert main(["load", file, "--db", path, "--table", "empty.loaded"]) == 0
    (script := tmp_path / "copy.sql").write_text("COPY empty.loaded (id) FROM stdin;\n41\n\\.\n")
    assert (
        main(["sql", "--db", path, "--csv", str(script), ".tables", "SELECT sum(id) FROM empty.loaded"]) == 0
    )
    shown = capsys.readouterr().out
    assert ("sales.ids" in shown, "crescando$" in shown, shown.split()[-1]) == (True, False, "42")
    main(["sql", "--db", path, ".schema"])
    script.write_text(capsys.readouterr().out)
    assert main(["sql", str(script), "SELECT * FROM sales.ids"]) == 0
    engine, metadata = sa.create_engine(f"crescando:///{path}"), sa.MetaData()
    with engine.connect() as connection:
        assert sa.inspect(connection).get_schema_names() == ["empty", "public", "sales"]
        metadata.reflect(connection, "sales")
        assert sorted(metadata.tables) == ["orders", "sales.orders"]
        joined = metadata.tables["sales.orders"].join(metadata.tables["orders"])
        assert connection.execute(sa.select(joined)).all() == [(1, 7, None, 7)]
    engine.dispose()
