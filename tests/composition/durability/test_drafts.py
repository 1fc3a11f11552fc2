"""Transactional DDL and temporary objects in logs, checkpoints, backups and feeds, and under plug-ins."""

import shutil
from contextlib import nullcontext

import pytest

import crescando
from crescando import backup, restore
from crescando.catalog.names import DATABASE_ENTRY, Namespace
from crescando.catalog.namespaces import new_entry
from crescando.composition.durability.journal import DiskJournal
from crescando.errors import ConflictError, RefusedError
from crescando.roles.storage.scheduler.budget import CycleBudget
from crescando.routing.ecast.limits import RouterLimits
from crescando.spec import ClusterSpec
from crescando.testing.checks import migrations
from tests.cluster.nodes.clusters import until
from tests.cluster.test_feeds import Mirror
from tests.routing.test_tables import Digits


def opened(*path, **options):
    return crescando.open(*path, timeout_s=60, **options)


def run(session, *statements):
    for each in statements:
        session.sql(each)


def check(store, n):
    def query(sql):
        return store.sql(sql).rows()

    catalog = store._dispatcher.backend.config.layout().result()[1].catalog
    assert migrations.leftovers(catalog) == []
    assert migrations.version("a", query) == n
    assert migrations.observed("a", catalog.tables, query) == migrations.expected("a", n)


@pytest.mark.parametrize("options", [{"engine": "kv"}, {"storages": 3}])
def test_uncommitted_and_temporary_objects_are_neither_recovered_nor_backed_up(tmp_path, options):
    with opened(tmp_path / "live", **options) as store:
        run(store, migrations.HISTORY, *migrations.migration("a", 1))
        run(store, "CREATE TEMP TABLE scratch (id serial)", "INSERT INTO scratch DEFAULT VALUES")
        run(store, *migrations.migration("a", 2)[:-1])
        shutil.copytree(tmp_path / "live", tmp_path / "log")
        backup(store.session("other"), tmp_path / "backup")
        store.cluster.checkpoint()
        shutil.copytree(tmp_path / "live", tmp_path / "checkpoint")
        store.sql("COMMIT")
        shutil.copytree(tmp_path / "live", tmp_path / "committed")
    for name, n in (("log", 1), ("checkpoint", 1), ("committed", 2)):
        with opened(tmp_path / name, **options) as store:
            check(store, n)
    with opened() as store:
        restore(store, tmp_path / "backup")
        check(store, 1)


@pytest.mark.parametrize("routing", ["rubberband", Digits])
def test_a_commit_is_complete_if_only_one_process_has_logged_it(tmp_path, routing):
    live, crashed, spec = (
        tmp_path / "live",
        tmp_path / "crashed",
        ClusterSpec(storages=2, replication=1, routing=routing),
    )
    with opened(live, spec=spec) as store:
        run(store, "CREATE TABLE t1 (k int PRIMARY KEY)", "BEGIN", "ALTER TABLE t1 ADD n int")
        store.sql("INSERT INTO t1 VALUES (1, 1), (2, 2), (3, 3), (4, 4), (5, 5)")
        shutil.copytree(live, crashed)
        store.sql("COMMIT")
        (ahead,) = live.glob("generation-*/s2.*")
        shutil.copytree(ahead, crashed / ahead.relative_to(live), dirs_exist_ok=True)
    with opened(crashed, spec=spec) as store:
        assert store.sql("SELECT count(*), sum(n) FROM t1").rows() == [(5, 15)]


def test_a_process_that_joined_after_an_unlogged_commit_is_ignored(tmp_path):
    live, crashed = tmp_path / "live", tmp_path / "crashed"
    with opened(live) as store:
        run(store, migrations.HISTORY, *migrations.migration("a", 1)[:-1])
        shutil.copytree(live, crashed)
        store.sql("COMMIT")
        store.cluster.start_storage()
        until(lambda: any(live.glob("generation-*/s2.*/manifest.json")), "the standby has a manifest")
        (joined,) = live.glob("generation-*/s2.*")
        shutil.copytree(joined, crashed / joined.relative_to(live))
    with opened(crashed) as store:
        check(store, 0)


def test_a_full_cycle_does_not_separate_ddl_from_its_writes(tmp_path, monkeypatch):
    records, flush, admit = [], DiskJournal._flush, CycleBudget.admit_atomic

    def recording(journal):
        records.append([type(each).__name__ for each in journal._record.entries])
        return flush(journal)

    def is_first(budget, *arguments):
        return not any(each is budget for each in full) and admit(budget, *arguments)

    with opened(tmp_path) as store:
        run(
            store, "CREATE TABLE t (k int)", "BEGIN", "ALTER TABLE t ADD n int", "INSERT INTO t VALUES (1, 2)"
        )
        full = []
        monkeypatch.setattr(CycleBudget, "on_barrier", lambda budget: full.append(budget))
        monkeypatch.setattr(CycleBudget, "admit_atomic", is_first)
        monkeypatch.setattr(DiskJournal, "_flush", recording)
        store.sql("COMMIT")
    assert ["Change", "Write"] in records


def test_the_log_grows_by_the_changed_definitions(tmp_path):
    with opened(tmp_path) as store:
        run(store, *(f"CREATE TABLE t{n} (column_{n}_ int)" for n in range(10)))
        (log,) = tmp_path.glob("generation-*/*/log-*")
        assert log.read_bytes().count(b"column_0_") == 1


def test_a_backup_restores_databases_schemas_and_sequences(tmp_path):
    with opened() as store:
        store.create_table(new_entry(DATABASE_ENTRY + "shop", Namespace("shop")))
        store.create_table("shop/public.t", like={"k": [1]}, primary_key="k")
        run(store, "CREATE TABLE t (k int)", "CREATE SCHEMA s", "CREATE SEQUENCE s.n")
        run(store, "CREATE TYPE s.e AS ENUM ('a')", "ALTER TABLE t ADD e s.e", "ALTER TABLE t SET SCHEMA s")
        run(store, "ALTER TABLE s.t ALTER k SET DEFAULT nextval('s.n')", "INSERT INTO s.t (e) VALUES ('a')")
        run(store, "COMMENT ON TABLE s.t IS 'kept'", "DROP SCHEMA public", "SELECT setval('s.n', 70)")
        backup(store, tmp_path)
        saved = {
            name: (x.namespace, x.comments) for name, x in store._dispatcher.backend.catalog.tables.items()
        }
    with opened() as store:
        restore(store, tmp_path)
        assert {
            name: (x.namespace, x.comments) for name, x in store._dispatcher.backend.catalog.tables.items()
        } == saved
        store.sql("INSERT INTO s.t DEFAULT VALUES")
        assert store.sql("SELECT * FROM s.t ORDER BY k").rows() == [(1, "a"), (71, None)]


def test_a_feed_sees_only_committed_ddl_and_the_writes_with_it():
    with opened(storages=2) as store:
        run(store, "CREATE TABLE t (id int PRIMARY KEY, n int)", "INSERT INTO t VALUES (1, 1), (2, 2)")
        mirror = Mirror(store.session("other").table("t"), keep="all")
        mirror.catch_up()
        for ddl, end, n_snapshots in [
            ("ALTER TABLE t ADD m int", "ROLLBACK", 1),
            ("CREATE TABLE u (k int)", "COMMIT", 1),
            ("ALTER TABLE t ALTER n TYPE bigint", "COMMIT", 2),
        ]:
            run(store, "BEGIN", ddl, "UPDATE t SET n = n + 1", end)
            mirror.catch_up()
            assert mirror.n_snapshots == n_snapshots


def test_a_routing_plugin_places_and_protects_the_tables_of_a_transaction():
    with opened(spec=ClusterSpec(storages=3, routing=Digits)) as store:
        run(store, "BEGIN", "CREATE TABLE t2 (k int)", "INSERT INTO t2 VALUES (1)", "COMMIT")
        store.cluster.command("no drop", "t2")
        run(store, "BEGIN", "ALTER TABLE t2 ALTER k TYPE bigint", "COMMIT")
        assert [process.node for process, _ in store.cluster.replicas("t2")] == ["s2"]
        with pytest.raises(RefusedError, match="cannot drop t2"):
            run(store, "BEGIN", "DROP TABLE t2", "COMMIT")
        assert store.sql("UPDATE t2 SET k = k + 1 RETURNING k").rows() == [(2,)]


@pytest.mark.parametrize("key", [1, 2])
def test_the_locks_of_a_commit_with_ddl_abort_only_a_writer_of_the_same_row(key):
    with opened() as store, store.session("other") as other:
        run(store, "CREATE TABLE t (k int PRIMARY KEY, n int)", "INSERT INTO t VALUES (1, 0), (2, 0)")
        other.locking.is_default = True
        run(
            other,
            "BEGIN ISOLATION LEVEL READ COMMITTED",
            f"UPDATE t SET n = n + 10 WHERE k = {key} RETURNING n",
        )
        with store.begin() as unlocked:
            run(unlocked, "CREATE TABLE u (k int)", "UPDATE t SET n = 1 WHERE k = 1")
        with pytest.raises(ConflictError) if key == 1 else nullcontext():
            other.sql("COMMIT")
        assert store.sql("SELECT n FROM t ORDER BY k").rows() == [(1,), (10 * (key - 1),)]


def test_a_changed_read_aborts_a_commit_with_ddl():
    with opened(storages=2) as store:
        store.sql("CREATE TABLE t (k int PRIMARY KEY)")
        run(transaction := store.begin(), "CREATE TABLE u (k int)", "INSERT INTO t VALUES (1), (2)")
        store.session("other").sql("INSERT INTO t VALUES (2)")
        with pytest.raises(ConflictError):
            transaction.commit()
        assert (store.sql("DELETE FROM t RETURNING k").rows(), list(store.tables())) == ([(2,)], ["t"])


def test_a_commit_can_exceed_the_reserve_and_the_credit_of_configuration_messages():
    with opened(spec=ClusterSpec(storages=2, router=RouterLimits(reserve_bytes=2 << 20))) as store:
        run(store, "CREATE TABLE t (s text)", "BEGIN", "CREATE TABLE u (k int)")
        store.sql("INSERT INTO t SELECT lpad(i::text, 1000) FROM generate_series(1, 6000) i")
        store.sql("COMMIT")
        assert store.table("t").count() == 6000
