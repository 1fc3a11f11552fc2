"""Constraints, defaults, counters and views survive restarts, backups and moves."""

import shutil
import signal
import subprocess
import sys
from itertools import islice
from pathlib import Path

import pytest

import crescando
from crescando.cluster.backups import backup as backups
from crescando.cluster.backups import restore as restores
from crescando.errors import ConstraintError, SpecError
from crescando.routing.events import TableChanged
from crescando.spec import ClusterSpec
from tests.cluster.nodes.clusters import until
from tests.composition.durability import sample, shop
from tests.scale import full_only, quick_cases

STORES = Path(__file__).parent / "stores"
SAVED = STORES / "backup-3-catalog"


@pytest.fixture(scope="module")
def expected():
    with crescando.open() as store:
        shop.write(store)
        return shop.definitions(store)


@pytest.fixture(scope="module")
def released(expected):
    return {name: shop.as_released(each) for name, each in expected.items()}


def check(store, expected):
    assert shop.definitions(store) == expected
    shop.check(store)


@pytest.mark.parametrize("shape", [{"storages": 3, "replication": 2}, {"engine": "kv"}])
def test_fixture_opens_without_its_unfinished_rewrite(tmp_path, released, shape):
    shutil.copytree(STORES / "format-3-catalog", tmp_path / "db")
    crescando.open(tmp_path / "db", **shape).close()
    with crescando.open(tmp_path / "db", **shape) as store:
        check(store, released)


@pytest.mark.parametrize(
    "spec", [ClusterSpec(), pytest.param(ClusterSpec(storages=2, routing="broadcast"), marks=full_only)]
)
def test_checkpoint_during_a_rewrite_is_recovered_and_not_reused(tmp_path, expected, spec):
    def history(store):
        shop.write_unfinished(store)
        store.cluster.checkpoint()
        versions.append(store.table(shop.ODD).schema.version)

    versions = []
    sample.write_crashed(tmp_path / "db", history, spec=spec)
    crescando.open(tmp_path / "db", spec=spec).close()
    assert not list(tmp_path.rglob("*copy*"))
    with crescando.open(tmp_path / "db", spec=spec) as store:
        # The former owner's Redefine must fail, because writes may have followed its validation.
        assert store.table(shop.ODD).schema.version > versions[0]
        check(store, expected)


@full_only
@pytest.mark.slow
def test_catalog_survives_sigkill(tmp_path, expected):
    program = f"""
import os, crescando
from tests.composition.durability import shop
shop.write_unfinished(crescando.open({str(tmp_path)!r}, storages=2))
os.kill(os.getpid(), {signal.SIGKILL})
"""
    assert (
        subprocess.run([sys.executable, "-c", program], timeout=120, check=False).returncode
        == -signal.SIGKILL
    )
    with crescando.open(tmp_path) as store:
        check(store, expected)


def test_counter_changes_do_not_log_the_catalog(tmp_path):
    with crescando.open(tmp_path) as store:
        store.sql(f"CREATE TABLE wide ({', '.join(f'column_{n} INT' for n in range(500))})")
        store.sql("CREATE TABLE t (k SERIAL PRIMARY KEY)")
        (log,) = tmp_path.rglob("log-*")
        before = log.stat().st_size
        for _ in range(5):
            store.sql("INSERT INTO t DEFAULT VALUES")
        assert log.stat().st_size - before < 2000


def test_backup_restores_and_can_be_backed_up_again(tmp_path, released):
    with crescando.open(storages=2) as first, crescando.open() as second:
        first.sql("CREATE TABLE other (k SERIAL)")
        assert crescando.restore(first, SAVED).rows == {name: len(rows) for name, rows in shop.ROWS.items()}
        first.drop_table("other")
        with pytest.raises(SpecError, match="already exists"):
            crescando.restore(first, SAVED)
        shop.begin_rewrite(first)
        crescando.backup(first, tmp_path / "a" / "b")
        assert all(
            path.is_relative_to(tmp_path / "a/b/generation-000001") for path in tmp_path.rglob("*.parquet")
        )
        crescando.restore(second, tmp_path / "a" / "b")
        check(second, released)


@quick_cases(every=2)
@pytest.mark.parametrize("n_calls", [0, 3])
def test_restore_that_is_interrupted_among_the_constraints(monkeypatch, released, n_calls):
    alter, calls = restores.alter_table, iter(range(n_calls, -9, -1))
    monkeypatch.setattr(restores, "alter_table", lambda *x: alter(*x) if next(calls) else sys.exit())
    with crescando.open() as store:
        if n_calls:  # A killed process drops nothing.
            monkeypatch.setattr(restores, "_drop", lambda *_: None)
        with pytest.raises(SystemExit):
            crescando.restore(store, SAVED)
        assert bool(shop.definitions(store)) == bool(n_calls)
        crescando.restore(store, SAVED)
        check(store, released)


def test_restore_obeys_the_constraints_of_existing_tables(tmp_path):
    with crescando.open() as store:
        store.sql("CREATE TABLE child (k INT PRIMARY KEY, parent INT)")
        store.sql("CREATE TABLE parent (k INT PRIMARY KEY)")
        store.sql("INSERT INTO parent VALUES (1)")
        store.sql("INSERT INTO child VALUES (1, 1), (2, 1)")
        crescando.backup(store, tmp_path)
        store.sql("TRUNCATE child, parent")
        store.sql("ALTER TABLE child ADD CONSTRAINT up FOREIGN KEY (parent) REFERENCES parent")
        store.sql("ALTER TABLE child ADD CONSTRAINT one UNIQUE (parent)")
        store.sql("ALTER TABLE parent ADD CONSTRAINT down FOREIGN KEY (k) REFERENCES child")
        with pytest.raises(SpecError, match="'child', 'parent' form a cycle"):
            crescando.restore(store, tmp_path)
        store.sql("ALTER TABLE parent DROP CONSTRAINT down")
        with pytest.raises(ConstraintError, match="one"):
            crescando.restore(store, tmp_path)
        store.sql("ALTER TABLE child DROP CONSTRAINT one")
        crescando.restore(store, tmp_path)
        assert sample.contents(store) == {"child": [(1, 1), (2, 1)], "parent": [(1,)]}


def test_restore_renumbers_the_counters_of_old_sqlalchemy_models(tmp_path):
    with crescando.open() as store:
        store.sql("CREATE TABLE crescando_sequences (table_id BIGINT PRIMARY KEY, last_key BIGINT NOT NULL)")
        ids = [
            store.create_table(name, like={"k": [1]}, primary_key="k").schema.id for name in ("dropped", "t")
        ]
        store.table("crescando_sequences").insert({"table_id": ids, "last_key": [5, 40]}).result()
        store.drop_table("dropped")
        crescando.backup(store, tmp_path)
    with crescando.open() as store:
        crescando.restore(store, tmp_path)
        assert store.table("t").schema.id != ids[1]
        assert store.sql("SELECT * FROM crescando_sequences").rows() == [(store.table("t").schema.id, 40)]


def test_backup_after_its_table_was_rewritten_reuses_no_key(tmp_path, monkeypatch):
    with crescando.open() as store:
        store.sql("CREATE TABLE t (k SERIAL PRIMARY KEY)")
        pin_all = backups.pin_all

        def racing(dispatcher):
            store.sql("INSERT INTO t VALUES (DEFAULT), (DEFAULT)")
            pinned = pin_all(dispatcher)
            store.sql("TRUNCATE t RESTART IDENTITY")
            return pinned

        monkeypatch.setattr(backups, "pin_all", racing)
        crescando.backup(store, tmp_path)
    with crescando.open() as store:
        crescando.restore(store, tmp_path)
        assert store.sql("INSERT INTO t DEFAULT VALUES RETURNING k").rows() == [(3,)]


def test_events_report_a_rewrite_as_one_change_and_omit_views():
    with crescando.open() as store:
        store.sql("CREATE TABLE t (k INT)")
        store.sql("ALTER TABLE t ADD PRIMARY KEY (k)")
        store.sql("CREATE VIEW v AS SELECT k FROM t")
        store.sql("CREATE TABLE last (k INT)")
        events = (x.what for x in store.cluster.events(timeout_s=60) if isinstance(x.what, TableChanged))
        assert [(x.name, x.how) for x in islice(events, 3)] == [
            ("t", "created"),
            ("t", "altered"),
            ("last", "created"),
        ]


def test_names_that_file_systems_confuse_stay_apart(tmp_path):
    names = ["a", "A", ".", "..", "a/b", "a_b", "staged", "x.tmp", "😀" * 1024, "𝒜" * 1024]
    with crescando.open(tmp_path / "db") as store:
        for key, name in enumerate(names):
            store.create_table(name, like={"k": [1]}, primary_key="k").insert({"k": key}).result()
    with crescando.open(tmp_path / "db") as store:
        assert sample.contents(store) == {name: [(key,)] for key, name in enumerate(names)}


@full_only
def test_moves_and_a_repair_during_ddl(expected):
    with crescando.open(storages=3, replication=2) as store:
        cluster, move = store.cluster, None
        steps = iter(
            [lambda: cluster.expand(cluster.start_storage()), lambda: cluster.contract(next(old))] * 99
        )
        old = (f"s{n}" for n in range(1, 99))
        for statement in shop.BEFORE_CHECKPOINT + shop.AFTER_CHECKPOINT:
            if move is None or move.done():
                move = next(steps)()
            store.sql(statement)
        move.result()
        cluster.start_storage()
        cluster.kill(lost := next(old))
        for kind in ("INT", "BIGINT"):
            store.sql(f'ALTER TABLE "{shop.ODD}" ALTER n TYPE {kind}')
        until(lambda: all(x.node != lost for x, _ in cluster.replicas("staff")), "the ranges are repaired")
        check(store, expected)
