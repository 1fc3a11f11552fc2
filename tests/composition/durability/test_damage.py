"""A damaged or unusable data directory gives one clear error, and nothing in it changes."""

import errno
import os
import shutil
import subprocess
import sys

import pytest

import crescando
from crescando.composition.durability.format import VERSION, Record, Write
from crescando.composition.durability.log import LogReader, LogWriter
from crescando.errors import ClosedError, DiskError, SpecError
from crescando.testing.harness.disk import SimulatedDisk
from tests.composition.durability import sample


@pytest.fixture(scope="module")
def crashed(tmp_path_factory):
    path = tmp_path_factory.mktemp("crashed") / "db"
    sample.write_crashed(path)
    return path


@pytest.fixture
def db(crashed, tmp_path):
    return shutil.copytree(crashed, tmp_path / "db")


def files(path):
    return {
        each: each.read_bytes() for each in path.rglob("*") if each.is_file() and each.name != "store.lock"
    }


def flip(path):
    data = bytearray(path.read_bytes())
    data[len(data) // 2] ^= 1
    path.write_bytes(data)


def edit(old, new):
    return lambda path: path.write_text(path.read_text().replace(old, new))


@pytest.mark.parametrize(
    ("pattern", "damage", "message"),
    [
        ("log-*", flip, r"log-000002: the log is corrupt at offset \d+"),
        ("log-*", os.remove, "log-000002: this log segment is missing"),
        ("*.rows", flip, r"\.rows: .* checksum.* restore a backup"),
        ("*.rows", lambda path: os.truncate(path, 3), r"\.rows: .* cut short"),
        ("*.rows", os.remove, r"\.rows: cannot be read"),
        ("manifest.json", flip, "manifest.json: the manifest"),
        ("manifest.json", os.remove, "manifest.json: cannot be read"),
        ("store.json", edit("embedded", "node"), "belongs to a cluster node"),
        ("generation-*", shutil.rmtree, "no replica left"),
        ("store.json", os.remove, "has no store.json"),
        ("store.json", edit(f'"format":{VERSION}', '"format":99'), "format 99.*upgrade"),
        ("store.json", edit('"generation":1', '"generation":0'), "is older than"),
        ("store.json", edit("{", ""), "not a valid store marker"),
    ],
)
def test_damage_is_reported_and_nothing_changes(db, pattern, damage, message):
    damage(min(db.rglob(pattern)))
    before = files(db)
    for _ in range(2):  # The first attempt must release the lock.
        with pytest.raises(DiskError, match=message):
            crescando.open(db)
    assert files(db) == before


def test_torn_tail_is_discarded(db, caplog):
    (log,) = db.rglob("log-*")
    log.write_bytes(log.read_bytes()[:-3])
    with crescando.open(db) as store:
        assert sample.contents(store) == sample.ROWS
    assert "incomplete record at offset" in caplog.text


def test_every_damaged_byte_before_the_last_record_is_detected():
    disk = SimulatedDisk()
    writer, records = LogWriter(disk, "s"), [Record([], [Write(n, -1, 0, (n,), ())]) for n in range(4)]
    for n, record in enumerate(records):
        size = writer.append(record, sync=True)
        if n == 1:
            writer.roll()
    for path, data in dict(disk.durable).items():
        for offset in range(len(data)):
            disk.durable[path] = data[:offset] + bytes([data[offset] ^ 4]) + data[offset + 1 :]
            if path.endswith("2") and offset >= size:
                assert list(LogReader(disk, "s", 1)) == records[:3]
            else:
                with pytest.raises(DiskError, match="corrupt"):
                    list(LogReader(disk, "s", 1))
        disk.durable[path] = data


def test_missing_range_is_not_opened_as_empty(tmp_path):
    with crescando.open(tmp_path, storages=3) as store:
        sample.write(store)
    shutil.rmtree(next(tmp_path.rglob("s2.1")))
    with pytest.raises(DiskError, match=r"missing: s2\.1"):
        crescando.open(tmp_path)


def test_unrelated_directory_is_left_alone(tmp_path):
    (tmp_path / "notes.txt").write_text("mine")
    with pytest.raises(DiskError, match="not empty"):
        crescando.open(tmp_path)
    with pytest.raises(DiskError, match="is a file"):
        crescando.open(tmp_path / "notes.txt")
    assert os.listdir(tmp_path) == ["notes.txt"]


@pytest.mark.slow
def test_second_store_on_a_directory_is_refused(db):
    with crescando.open(db):
        with pytest.raises(DiskError, match="in use"):
            crescando.open(db)
        command = [sys.executable, "-c", "import crescando, sys; crescando.open(sys.argv[1])", db]
        assert "is in use" in subprocess.run(command, capture_output=True, text=True).stderr


def failing(number):
    def fail(*_, **__):
        raise OSError(number, os.strerror(number))

    return fail


def test_read_only_directory_is_refused(db, monkeypatch):
    def read_only(path, flags, *arguments, real=os.open, **options):
        call = failing(errno.EROFS) if flags & (os.O_WRONLY | os.O_RDWR) else real
        return call(path, flags, *arguments, **options)

    before = files(db)
    with monkeypatch.context() as patch:
        patch.setattr(os, "open", read_only)  # Permissions do not stop root.
        with pytest.raises(DiskError, match="Read-only"):
            crescando.open(db)
    assert files(db) == before


@pytest.mark.parametrize(("call", "number"), [("write", errno.ENOSPC), ("fsync", errno.EIO)])
def test_nothing_is_acknowledged_after_a_disk_failure(db, monkeypatch, call, number):
    with crescando.open(db) as store:
        events = store.table("events")
        with monkeypatch.context() as patch:
            patch.setattr(os, call, failing(number))
            handle = events.insert({"k": 7})
            with pytest.raises(DiskError, match=os.strerror(number)) as caught:
                handle.stable()
        assert caught.value.applied == "unknown"
        with pytest.raises(ClosedError, match=os.strerror(number)):
            events.insert({"k": 8})
    with crescando.open(db) as store:
        store.table("events").delete("k = 7").result()
        assert sample.contents(store) == sample.ROWS


@pytest.mark.parametrize(
    "arguments",
    [{"sync": "os"}, {"path": "db", "sync": "no"}, {"path": ""}, {"path": "crescando://x"}, {"path": 3}],
)
def test_invalid_arguments_create_nothing(tmp_path, monkeypatch, arguments):
    monkeypatch.chdir(tmp_path)
    with pytest.raises(SpecError):
        crescando.open(**arguments)
    assert not os.listdir()
