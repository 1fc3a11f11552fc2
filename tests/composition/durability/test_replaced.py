"""A store writes only to the directory that it has locked, and stops once that is no longer in place."""

import os
import shutil
import subprocess
import sys
from contextlib import closing

import pytest

import crescando
from crescando.cluster.backups.series import PARTS
from crescando.cluster.backups.units import TableUnits
from crescando.composition.durability import local_disk
from crescando.composition.durability.directory import locked
from crescando.composition.durability.local_disk import LocalDisk
from crescando.composition.durability.lock import DirectoryLock
from crescando.errors import ClosedError, DiskError

REPLACED = "removed, renamed, replaced or mounted over"


def filled(path, label, **options):
    store = crescando.open(path, timeout_s=120, **options)
    store.sql("CREATE TABLE t (k INT PRIMARY KEY, label TEXT)")
    store.sql("INSERT INTO t VALUES (1, ?)", (label,))
    return store


def rows(path):
    with crescando.open(path, timeout_s=120) as store:
        return store.sql("SELECT * FROM t ORDER BY k").rows()


def files(path):
    return {each: each.read_bytes() for each in path.rglob("*") if each.is_file()}


def rename(path):
    path.rename(path.with_name("old"))


def empty(path):
    for each in path.iterdir():
        shutil.rmtree(each) if each.is_dir() else each.unlink()


def relink(path):
    path.unlink()
    path.with_name("new").mkdir()
    path.symlink_to("new")


@pytest.fixture
def db(tmp_path, clear):
    if clear is relink:
        (tmp_path / "old").mkdir()
        (tmp_path / "db").symlink_to("old")
    return tmp_path / "db"


@pytest.mark.parametrize("clear", [shutil.rmtree, rename, empty, relink])
def test_closing_leaves_the_successor_alone(db, clear):
    with filled(db, "first") as first:
        first.serve()
        clear(db)
        with filled(db, "second") as second:
            second.serve()
            before = files(db)
            first.close(120)
            assert files(db) == before
            with pytest.raises(DiskError, match="in use"):
                crescando.open(db)
    assert rows(db) == [(1, "second")]
    if clear in (rename, relink):
        assert rows(db.with_name("old")) == [(1, "first")]


@pytest.mark.parametrize(
    ("clear", "options"),
    [
        (shutil.rmtree, {}),
        (rename, {"storages": 3, "replication": 2}),
        (empty, {"sync": "os"}),
        (relink, {}),
        (lambda path: (path / "store.lock").unlink(), {}),
        (lambda path: shutil.rmtree(path / "generation-000001"), {}),
    ],
)
def test_no_write_is_acknowledged_without_the_directory(db, clear, options):
    with filled(db, "first", **options) as store:
        clear(db)
        before = files(db.parent)
        with pytest.raises(DiskError, match=f"^{db}: .*{REPLACED}"):
            store.sql("INSERT INTO t VALUES (2, 'lost')")
        with pytest.raises(ClosedError, match=REPLACED):
            store.sql("INSERT INTO t VALUES (3, 'lost')")
    assert files(db.parent).keys() == before.keys()


@pytest.mark.parametrize("source", ["another store", "an older log", "an older checkpoint"])
def test_files_that_are_restored_in_place_are_not_changed(tmp_path, source):
    db, saved = tmp_path / "db", tmp_path / "saved"
    with filled(db, "first") as store:
        if source == "another store":
            filled(saved, "first").close()
        else:
            shutil.copytree(db, saved)
        store.sql("INSERT INTO t VALUES (2, 'later')")
        if source == "an older checkpoint":
            store.cluster.checkpoint()
        shutil.copytree(saved, db, dirs_exist_ok=True)  # This keeps the inodes and the modification times.
        with pytest.raises(DiskError, match=REPLACED):
            store.sql("INSERT INTO t VALUES (3, 'lost')")
    restored = {db / path.relative_to(saved): data for path, data in files(saved).items()}
    assert restored.items() <= files(db).items()
    assert rows(db) == [(1, "first")]


def test_maintenance_that_changes_no_content_is_harmless(tmp_path):
    db = tmp_path / "db"
    with filled(db, "first") as store:
        shutil.copytree(db, tmp_path / "links", copy_function=os.link)
        for each in (db, *db.rglob("*")):
            each.chmod(0o750)
            os.utime(each)
        (db / "notes.txt").write_text("mine")
        store.sql("INSERT INTO t VALUES (2, 'later')")
    assert rows(db) == [(1, "first"), (2, "later")]


def test_no_operation_reaches_the_successor_even_without_the_checks(tmp_path, monkeypatch):
    db = tmp_path / "db"
    with locked(db) as disk:
        disk.write("a/log", b"")
        disk.write("b/file", b"")
        rename(db)
        shutil.copytree(tmp_path / "old", db)
        before = files(db)
        monkeypatch.setattr(DirectoryLock, "check", lambda self: None)
        monkeypatch.setattr(LocalDisk, "_check_file", lambda self, file: None)
        disk.append("a/log", b"rows", sync=True)
        disk.write("c/d/file", b"rows")
        disk.link("c/d", "e", ["file"])
        disk.move("a", "c/a")
        disk.remove("b")
        assert (disk.read("c/a/log"), disk.names("")) == (b"rows", ["c", "e", "store.lock"])
    assert files(db) == before


def test_a_write_fails_if_the_directory_goes_while_it_is_flushed(tmp_path, monkeypatch):
    with locked(tmp_path / "db") as disk:
        disk.write("log", b"")
        monkeypatch.setattr(local_disk, "sync_file", lambda _: rename(tmp_path / "db"))
        with pytest.raises(DiskError, match=REPLACED):
            disk.append("log", b"rows", sync=True)


@pytest.mark.skipif(not os.path.isdir("/proc/self/fd"), reason="needs /proc")
def test_certificates_are_reissued_into_the_locked_directory(tmp_path):
    db = tmp_path / "db"
    with locked(db) as disk, disk.lock.private_folder("access") as folder:
        rename(db)
        (db / "access").mkdir(parents=True)
        (folder / "node.pem").write_text("reissued")
    assert list(db.rglob("*")) == [db / "access"]


def test_a_failed_backup_does_not_clean_up_its_successor(tmp_path, monkeypatch):
    target, before = tmp_path / "backup", {}

    def swap(*arguments, read=TableUnits.read):
        rename(target)
        shutil.copytree(tmp_path / "old", target)
        (target / PARTS).mkdir()
        (target / PARTS / "rows").write_text("of another backup")
        before.update(files(target))
        monkeypatch.undo()
        return read(*arguments)

    with filled(None, "first") as store:
        monkeypatch.setattr(TableUnits, "read", swap)
        with pytest.raises(DiskError, match=REPLACED):
            crescando.backup(store, target)
    assert files(target) == before


@pytest.mark.slow
def test_a_forked_child_does_not_keep_the_lock_of_its_dead_parent(tmp_path):
    program = """
import os, pathlib, sys
from crescando.composition.durability.lock import DirectoryLock
lock = DirectoryLock(pathlib.Path(sys.argv[1]))
if not os.fork():
    print(flush=True)
    sys.stdin.read()
os._exit(0)
"""
    command = [sys.executable, "-c", program, tmp_path]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as parent:
        parent.stdout.readline()
        parent.wait()
        with closing(parent.stdin), locked(tmp_path) as disk:
            assert disk.names("") == ["store.lock"]
