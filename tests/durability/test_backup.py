"""Backups are consistent, and restore into any size without overwriting."""

from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

import crescando
from crescando.cli.main import main
from crescando.durability.format import VERSION
from crescando.errors import DiskError, SpecError
from tests.durability import sample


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
        with pytest.raises(DiskError, match="already holds"):
            crescando.backup(store, saved)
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
            with store.transaction() as block:
                for name in "ab":
                    block.table(name).update(None, "n = n + 1")
            positions.append(block.handle.result()[0].position)
    n = sum(position < running.result().position for position in positions)
    with crescando.open() as store:
        crescando.restore(store, tmp_path)
        assert [store.table(name).count("n = ?", (n,)) for name in "ab"] == [100, 100]
