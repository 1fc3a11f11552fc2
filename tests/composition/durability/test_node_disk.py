"""A node's disk reports slow appends, and its small files have checksums."""

import pytest

from crescando.composition.durability import local_disk, node_disk
from crescando.composition.durability.directory import DataDirectory, locked, read_marker
from crescando.composition.durability.disk import MemoryDisk
from crescando.composition.durability.node_disk import STUCK_S, TIMED_BYTES_MAX, NodeDisk
from crescando.errors import DiskError
from crescando.spec import Durability


def test_only_sustained_or_stuck_appends_count(tmp_path, monkeypatch):
    times_s, while_syncing_s = [0.0], []
    monkeypatch.setattr(node_disk, "monotonic", lambda: sum(times_s))
    with locked(tmp_path, NodeDisk) as disk:
        disk.write("log", b"")

        def append(duration_s, n_bytes=1):
            def sync(_):
                times_s.append(duration_s)
                while_syncing_s.append(disk.append_s)

            monkeypatch.setattr(local_disk, "sync_file", sync)
            disk.append("log", bytes(n_bytes), sync=True)
            return disk.append_s

        assert [append(0.5, TIMED_BYTES_MAX + 1) for _ in range(3)] == [0, 0, 0]
        assert [append(each) for each in (0.5, 0.5, 0.5, 0.0)] == [0, 0, 0.5, 0]
        append(STUCK_S + 1)
        assert while_syncing_s[-1] == STUCK_S + 1
        assert 0 < disk.space().free_bytes <= disk.space().total_bytes


def test_no_flipped_bit_changes_a_marker():
    disk = MemoryDisk()
    directory = DataDirectory(disk, Durability(), "node")
    directory.commit("store", 3, "start")
    data = disk.read("store.json")
    for bit in range(8 * data.index(b',"crc32"')):
        disk.write("store.json", (int.from_bytes(data, "little") ^ 1 << bit).to_bytes(len(data), "little"))
        with pytest.raises(DiskError):
            read_marker(disk)
