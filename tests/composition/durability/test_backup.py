"""Backups are consistent, and restore into any size without overwriting."""

import contextlib
import itertools
import resource
import signal
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from decimal import Decimal
from pathlib import Path

import numpy as np
import pyarrow.parquet as pq
import pytest

import crescando
from crescando.cluster.backups import restore as restores
from crescando.cluster.backups.units import TableUnits
from crescando.composition.backend.snapshots import SnapshotRequests
from crescando.composition.durability.format import VERSION
from crescando.errors import DiskError, MemoryFullError, SpecError
from crescando.spec import ClusterSpec, StorageLimits
from crescando.tools.cli.main import main
from tests.cluster.nodes.clusters import until
from tests.composition.durability import sample
from tests.composition.durability.torture_backups import back_up_during_ddl
from tests.scale import full_only, quick_cases


@pytest.fixture
def saved(tmp_path):
    sample.write_crashed(tmp_path / "db")
    assert main(["backup", str(tmp_path / "saved"), "--db", str(tmp_path / "db")]) == 0
    return tmp_path / "saved"


@pytest.mark.parametrize("version", range(1, VERSION + 1))
def test_backup_of_every_format_restores(version):
    with crescando.open(":memory:") as store:
        crescando.restore(store, Path(__file__).parent / "stores" / f"backup-{version}")
        assert sample.contents(store) == sample.ROWS
        assert store.cluster.path is None


def test_failed_restore_command_creates_no_store(tmp_path):
    assert main(["restore", str(tmp_path / "none"), "--db", str(tmp_path / "db")]) == 2
    assert not list(tmp_path.iterdir())


def test_backup_is_not_opened_but_restores_into_another_size(saved):
    with pytest.raises(DiskError, match="is a backup"):
        crescando.open(saved)
    with crescando.open(storages=3, replication=2) as store:
        assert crescando.restore(store, saved).rows == {"kinds": 4, "accounts": 5, "events": 4}
        assert sample.contents(store) == sample.ROWS


def test_nothing_is_overwritten(saved):
    with crescando.open() as store:
        store.create_table("events", like={"k": [1]}, primary_key="k").insert({"k": 5}).result()
        with pytest.raises(SpecError, match="'events' already exists"):
            crescando.restore(store, saved)
        with pytest.raises(DiskError, match="already holds a store"):
            crescando.backup(store, saved.with_name("db"))
        assert sample.contents(store) == {"events": [(5,)]}


def test_damaged_backup_restores_nothing(saved, tmp_path):
    max(saved.rglob("*.parquet")).write_bytes(b"")
    sample.write_crashed(tmp_path / "crashed")
    with crescando.open() as store:
        for path, message in (
            (saved, "checksum"),
            (tmp_path / "crashed", "not a backup"),
            (tmp_path / "none", "does not exist"),
        ):
            with pytest.raises(DiskError, match=message):
                crescando.restore(store, path)
        assert store.tables() == ()


def test_backup_under_writes_is_at_one_position(tmp_path):
    rows, positions = {"k": list(range(100)), "n": [0] * 100}, []
    with crescando.open(storages=2) as store, ThreadPoolExecutor(1) as pool:
        for name in "ab":
            store.create_table(name, like=rows, primary_key="k").insert(rows).result()
        running = pool.submit(crescando.backup, store, tmp_path)
        while not running.done():
            with store.write_batch() as block:
                for name in "ab":
                    block.table(name).update(None, "n = n + 1")
            positions.append(block.handle.result()[0].position)
    n = sum(position < running.result().position for position in positions)
    with crescando.open() as store:
        crescando.restore(store, tmp_path)
        assert [store.table(name).count("n = ?", (n,)) for name in "ab"] == [100, 100]


def before_first_pin(monkeypatch, store, statements):
    """Run statements in another session just before the next pin is ordered."""
    pin, other, waiting = SnapshotRequests.pin, store.session("ddl"), list(statements)

    def late(self, *arguments):
        while waiting:
            other.sql(waiting.pop(0))
        return pin(self, *arguments)

    monkeypatch.setattr(SnapshotRequests, "pin", late)


@pytest.mark.parametrize(
    ("statements", "rows"),
    [
        (["CREATE TABLE c (k INTEGER)", "INSERT INTO c VALUES (1)"], {"a": 1, "b": 1, "c": 1}),
        (["DROP TABLE a"], {"b": 1}),
        (["DROP TABLE a", "CREATE TABLE a (other TEXT)"], {"a": 0, "b": 1}),
    ],
)
def test_backup_includes_ddl_that_precedes_its_position(tmp_path, monkeypatch, statements, rows):
    with crescando.open(storages=2) as store:
        for name in "ab":
            store.create_table(name, like={"k": [1]}, primary_key="k").insert({"k": 1}).result()
        before_first_pin(monkeypatch, store, statements)
        assert crescando.backup(store, tmp_path).rows == rows


def test_backup_is_not_starved_by_ddl_before_every_pin(tmp_path, monkeypatch):
    with crescando.open(timeout_s=10) as store:
        store.sql("CREATE TABLE a (k INTEGER)")
        pin, other, numbers = SnapshotRequests.pin, store.session("ddl"), itertools.count()

        def late(self, *arguments):
            other.sql(f"CREATE TABLE t{next(numbers)} (k INTEGER)")
            return pin(self, *arguments)

        monkeypatch.setattr(SnapshotRequests, "pin", late)
        assert crescando.backup(store, tmp_path).rows == {"a": 0, "t0": 0}


def test_pin_of_a_name_follows_a_recreated_table(monkeypatch):
    with crescando.open() as store:
        store.sql("CREATE TABLE a (k INTEGER)")
        before_first_pin(monkeypatch, store, ["DROP TABLE a", "CREATE TABLE a (other TEXT)"])
        with store.pin("a") as pinned:
            assert pinned.ticket.schema("a").column_names == ("other",)


def test_store_without_tables_leaves_no_backup(tmp_path):
    with crescando.open() as store, pytest.raises(SpecError, match="no tables"):
        crescando.backup(store, tmp_path / "saved")
    assert not list(tmp_path.iterdir())


def test_backups_during_ddl_restore_to_states_that_existed(tmp_path):
    with crescando.open(storages=3, replication=2) as store:
        assert back_up_during_ddl(store, tmp_path, 3, seed=1)["backups"] == 3


@full_only
def test_ddl_checker_notices_a_missing_row(tmp_path, monkeypatch):
    monkeypatch.setattr(TableUnits, "read", lambda *_: ())
    with crescando.open() as store, pytest.raises(AssertionError, match="no state at position"):
        back_up_during_ddl(store, tmp_path, 15, seed=1)


def test_backup_to_a_full_disk_frees_its_space_and_can_be_repeated(tmp_path):
    with crescando.open() as store:
        for name, size in (("small", 10), ("large", 1 << 20)):
            rows = {"k": [1], "data": [np.random.default_rng(0).bytes(size)]}
            store.create_table(name, like=rows, primary_key="k").insert(rows).result()
        limits = resource.getrlimit(resource.RLIMIT_FSIZE)
        resource.setrlimit(resource.RLIMIT_FSIZE, (1 << 19, limits[1]))
        try:
            with pytest.raises(DiskError, match="repeat the backup"):
                crescando.backup(store, tmp_path)
        finally:
            resource.setrlimit(resource.RLIMIT_FSIZE, limits)
        assert not list(tmp_path.rglob("*.parquet*"))
        assert crescando.backup(store, tmp_path).rows == {"small": 1, "large": 1}


def killed(function, n_calls, command, directory, db):
    """Run a command in a process that is killed when a function is called again after `n_calls`."""
    program = f"""
import os, sys
from crescando.tools.cli.main import main
from crescando.client.bulk.load import Load
from crescando.cluster.backups import backup
original, calls = {function}, iter(range({n_calls}, -1, -1))
{function} = lambda *x: original(*x) if next(calls) else os.kill(os.getpid(), {signal.SIGKILL})
main(sys.argv[1:])
"""
    arguments = [sys.executable, "-c", program, command, directory, "--db", db]
    assert subprocess.run(arguments, timeout=120, check=False).returncode == -signal.SIGKILL


@pytest.mark.slow
def test_killed_backup_is_not_restored_and_can_be_repeated(tmp_path):
    sample.write_crashed(tmp_path / "db")
    killed("backup.BackupWriter.add", 2, "backup", tmp_path / "saved", tmp_path / "db")
    assert list(tmp_path.glob("saved/**/*.parquet"))
    with crescando.open() as store:
        with pytest.raises(DiskError, match="incomplete backup"):
            crescando.restore(store, tmp_path / "saved")
        store.sql("CREATE TABLE other (k INTEGER)")
        assert crescando.backup(store, tmp_path / "saved").rows == {"other": 0}
    assert not list(tmp_path.glob("saved/**/*.parquet"))


@full_only
@pytest.mark.slow
def test_killed_restore_is_completed_by_the_next_one(saved, tmp_path):
    killed("Load.commit", 1, "restore", saved, tmp_path / "new")
    with crescando.open(tmp_path / "new") as store:
        assert {name: store.table(name).count() for name in store.tables()} == {
            "kinds": 4,
            "accounts": 0,
            "events": 0,
        }
        crescando.restore(store, saved)
        assert sample.contents(store) == sample.ROWS
        with pytest.raises(SpecError, match="already exists"):
            crescando.restore(store, saved)


def test_restore_does_not_adopt_a_table_with_other_rows(tmp_path):
    with crescando.open() as store:
        for name in "ab":
            store.create_table(name, like={"k": [1]}, primary_key="k").insert({"k": 1}).result()
        crescando.backup(store, tmp_path)
        store.drop_table("b")
        with pytest.raises(SpecError, match="'a' already exists"):
            crescando.restore(store, tmp_path)
        assert store.tables() == ("a",)


def limited(n_bytes, storages=1, replication=1):
    limits = StorageLimits(memory_bytes=n_bytes)
    return crescando.open(spec=ClusterSpec(storages=storages, replication=replication, storage=limits))


def fill(store, tables):
    """Insert rows until the store is full."""
    for name, rows in tables.items():
        key = {"primary_key": "k"} if "k" in rows(np.arange(1)) else {"partition_key": "n"}
        store.create_table(name, like=rows(np.arange(1)), **key)
    with contextlib.suppress(MemoryFullError):
        for start in range(0, 10**7, 4000):
            for name, rows in tables.items():
                store.table(name).insert(rows(np.arange(start, start + 4000))).result()


NUMBERS = {"numbers": lambda k: {"k": k, "n": k % 100}}
MIXED = NUMBERS | {"strings": lambda k: {"k": k, "s": k.astype(str)}, "keyless": lambda k: {"n": k}}


@quick_cases(every=2)
@pytest.mark.parametrize(("tables", "size"), [(NUMBERS, (1, 1)), (MIXED, (3, 2))], ids=["one", "replicated"])
def test_backup_of_a_full_store_restores_under_its_limit(tmp_path, tables, size):
    with limited(1_500_000, *size) as store:
        fill(store, tables)
        rows = {name: store.table(name).count() for name in tables}
        crescando.backup(store, tmp_path)
    with limited(1_500_000, *size) as store:
        crescando.restore(store, tmp_path)
        assert {name: store.table(name).count() for name in tables} == rows


def test_restore_that_does_not_fit_leaves_nothing(tmp_path, monkeypatch):
    monkeypatch.setattr(restores, "MEMORY_RETRY_S", 0.2)
    with crescando.open() as store:
        for name in "abcd":
            rows = {"k": np.arange(300_000)}
            store.create_table(name, like=rows, primary_key="k").insert(rows).result()
        crescando.backup(store, tmp_path)
    with limited(1_000_000) as store:
        with pytest.raises(MemoryFullError):
            crescando.restore(store, tmp_path)
        assert store.tables() == ()


@full_only
def test_refused_chunks_are_staged_once_when_there_is_room():
    with limited(1_000_000) as store:
        fill(store, NUMBERS)
        store.sql("CREATE TABLE keyless (n BIGINT)")
        with store.begin_load("keyless", job="late") as load, store.stage(load.ticket, 0, 0) as part:
            part.write({"n": np.arange(40_000)})
            with pytest.raises(MemoryFullError):
                part.finish()
            store.drop_table("numbers")

            def finished():
                with contextlib.suppress(MemoryFullError):
                    return part.finish()

            until(finished, "there is room")
            assert load.commit([part.finish()]).inserted == 40_000


WIDE_NUMBERS = [(1, "3.5000", "-" + "9" * 38, "1.50"), (2, None, "0", "NaN"), (3, "-0.0001", None, None)]


def test_wide_numbers_are_readable_in_a_backup_and_restore_from_both_forms(tmp_path):
    query = "SELECT id, money::text, huge::text, free::text FROM t ORDER BY id"
    with crescando.open() as store:
        crescando.restore(store, Path(__file__).parent / "stores" / "backup-4-numerics")
        assert store.sql(query).rows() == WIDE_NUMBERS
        crescando.backup(store, tmp_path)
    assert pq.read_table(next(tmp_path.glob("**/*-t"))).sort_by("id").to_pydict() == {
        "id": [1, 2, 3],
        "money": [Decimal("3.5"), None, Decimal("-0.0001")],
        "huge": [1 - 10**38, 0, None],
        "free": ["1.50", "NaN", None],
    }
    with crescando.open() as store:
        crescando.restore(store, tmp_path)
        assert store.sql(query).rows() == WIDE_NUMBERS
