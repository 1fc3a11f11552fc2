"""The name of a lost temporary object never means a permanent one."""

from contextlib import contextmanager, suppress

import pytest

import crescando
from crescando.errors import CrescandoError, PostgresError

OBJECTS = [
    "CREATE {} TABLE t (id serial PRIMARY KEY, n int)",
    "CREATE INDEX by_n ON t (n)",
    "CREATE {} VIEW v AS SELECT * FROM t",
    "CREATE {} SEQUENCE s",
    "INSERT INTO t (n) VALUES (1), (2)",
]
REPEATED = ["SELECT * FROM t", "UPDATE t SET n = n WHERE id = 1"]


@contextmanager
def sharing(path):
    """Yield a store with permanent objects, and the holder whose closing ends its temporary ones."""
    with (
        crescando.open(path, shared=True) as holder,
        crescando.open(path, shared=True) as store,
    ):
        for text in OBJECTS:
            store.sql(text.format(""))
        yield store, holder


@pytest.fixture(scope="module")
def store(tmp_path_factory):
    with sharing(tmp_path_factory.mktemp("lost")) as (store, holder):
        store.sql("CREATE TEMP TABLE alone (id int)")
        for text in (*REPEATED, "CREATE TABLE dropped (id int)", "CREATE TABLE again (id int)"):
            store.sql(text)  # The plans for the permanent table must not become valid again.
        for text in OBJECTS:
            store.sql(text.format("TEMP"))
        store.sql("CREATE TEMP TABLE again (id int)")
        store.sql("CREATE TEMP TABLE dropped (id int)")
        store.sql("DROP TABLE dropped")
        handle = store.table(next(name for name in store.schemas() if name.endswith(".t")))
        holder.close()
        with pytest.raises(CrescandoError):
            handle.delete(None).result()
        yield store
        assert store.sql("SELECT * FROM public.v ORDER BY id").rows() == [(1, 1), (2, 2)]


@pytest.mark.parametrize(
    "text",
    [
        *REPEATED,
        "DELETE FROM t",
        "INSERT INTO t (n) VALUES (3)",
        "DELETE FROM public.t WHERE id IN (SELECT id FROM t)",
        "TRUNCATE t",
        "DROP TABLE IF EXISTS t CASCADE",
        "ALTER TABLE t ADD m int",
        "CREATE INDEX ON t (n)",
        "CREATE TABLE other (LIKE t)",
        "COMMENT ON TABLE t IS 'x'",
        "DROP INDEX by_n",
        "SELECT * FROM v",
        "DROP VIEW v",
        "SELECT nextval('s')",
        "SELECT setval('t_id_seq', 1)",
    ],
)
def test_a_lost_name_is_refused(store, text):
    for run in (
        lambda: store.sql(text),
        lambda: store.sql_nowait(text).result(),
        lambda: store.run_transaction(lambda tx: tx.sql(text)),
    ):
        with pytest.raises(PostgresError, match=r"temporary relation .* was lost"):
            run()


def test_other_names_and_sessions_are_unaffected(store, tmp_path):
    assert store.sql("SELECT * FROM dropped").rows() == []
    store.sql("DROP TABLE IF EXISTS alone")
    with store.subsession() as other:
        assert other.sql("SELECT count(*) FROM t").rows() == [(2,)]
    store.run_transaction(lambda tx: tx.sql("CREATE TABLE child (id serial REFERENCES public.t)"))
    store.sql("ALTER TABLE child ALTER id TYPE bigint")
    assert store.tables() == ("again", "child", "dropped", "t")
    assert set(crescando.backup(store, tmp_path / "backup").rows) >= set(store.tables())


def test_creating_a_lost_table_again_frees_its_name(store):
    store.sql("CREATE TEMP TABLE again (id int PRIMARY KEY, parent int REFERENCES again)")
    store.sql("INSERT INTO again VALUES (1, 1)")
    store.sql("DROP TABLE again")
    assert store.sql("SELECT * FROM again").rows() == []


@pytest.mark.parametrize("text", ["DELETE FROM t", "DROP TABLE t CASCADE"])
@pytest.mark.parametrize("is_handover", [True, False], ids=["handover", "expulsion"])
def test_a_statement_that_waits_for_the_reconnection_is_refused(tmp_path, is_handover, text):
    with sharing(tmp_path) as (store, holder):
        store.sql("CREATE TEMP TABLE t AS SELECT * FROM t")
        if is_handover:
            holder.close()
        else:
            backend = store._dispatcher.backend
            backend._loop.call(lambda: (backend.core.close("expelled"), backend._pump.schedule_turn()))
        with suppress(CrescandoError):
            store.sql(text)  # Until the cluster expels the old process, its table still exists.
        assert store.sql("SELECT count(*) FROM public.t").rows() == [(2,)]
