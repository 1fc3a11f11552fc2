"""Power fails during incremental checkpoints, beside DDL, loads, moves and dictionary cleanup."""

import os
from collections import Counter
from contextlib import nullcontext
from pathlib import Path
from random import Random
from types import SimpleNamespace

import pytest

import crescando
from crescando.composition.durability import directory, row_files
from crescando.composition.durability.format import VERSION
from crescando.composition.durability.staged_loads import StagedLoads
from crescando.engine.storage import segment_set, table
from crescando.engine.storage.segment import Segment
from crescando.errors import DiskError
from crescando.spec import ClusterSpec, Durability
from crescando.testing.harness.disk import SimulatedDisk
from tests.composition.durability import sample
from tests.scale import quick_cases, scaled


class FailingDisk(SimulatedDisk):
    """Records what a power failure would leave, at some share of the possible points."""

    root, lock = Path("simulated"), SimpleNamespace(check=lambda: None)

    def __init__(self, files=(), share=0.0, seed=0):
        super().__init__(self._record)
        self.durable, self.share, self.random = dict(files), share, Random(seed)
        self.n_acknowledged, self.failures = 0, []

    def keep_reserve(self):
        pass

    def _record(self):
        if self.random.random() < self.share:
            self.failures.append((self.n_acknowledged, self.after_power_failure(self.random)))


@pytest.fixture
def open_on(monkeypatch):
    monkeypatch.setattr(segment_set, "SEGMENT_ROWS_MAX", 1_024)
    monkeypatch.setattr(segment_set, "SMALL_ROWS", 256)
    monkeypatch.setattr(table, "GC_STRINGS_MIN", 64)
    monkeypatch.setattr(row_files, "FILE_BYTES", 5_003)
    monkeypatch.setattr(row_files, "MERGED_BYTES", 64)

    def open_on(disk, **shape):
        monkeypatch.setattr(directory, "locked", lambda _: nullcontext(disk))
        spec = ClusterSpec(durability=Durability(checkpoint_bytes=3_000), **shape)
        return crescando.open("simulated", spec=spec, timeout_s=120)

    return open_on


class Workload:
    """Each method is one atomic change."""

    def __init__(self, random):
        self.random, self.n_keys, self.store = random, 0, None

    def _rows(self, n_rows, n_old=0):
        keys, random = range(self.n_keys - n_old, self.n_keys - n_old + n_rows), self.random
        self.n_keys, width = keys.stop, random.choice([4, 4, 12, 20, 40])
        return {
            "k": list(keys),
            "n": [random.choice([None, random.getrandbits(width)]) for _ in keys],
            "price": [random.randrange(100) / (4 if width > 4 else 1) for _ in keys],
            "code": [f"é{key}" if key % 50 else None for key in keys],
            "city": [random.choice(["Bern", "", None, "x" * 8 * width]) for _ in keys],
        }

    def _some(self):
        return f"k % {self.random.choice([3, 7, 100])} = {self.random.randrange(3)}"

    def insert(self):
        self.store.table("t").insert(self._rows(self.random.choice([1, 5, 300]))).result()

    def load(self):
        n_old = self.random.choice([0, min(self.n_keys, 100)])
        with self.store.begin_load("t", job=f"j{self.n_keys}", rule="replace" if n_old else "fail") as load:
            receipts = [sample.stage(self.store, load, 2, self._rows(10))]  # Small enough to be logged.
            receipts.append(sample.stage(self.store, load, 0, self._rows(300, n_old)))
            self.random.choice([self.checkpoint, self.move, tuple])()
            load.commit([*receipts, sample.stage(self.store, load, 1, self._rows(600))])

    def update_by_key(self):
        change = self.random.choice(["n = 3", "n = NULL", "code = 'other'", "price = 0.1"])
        self.store.sql(f"UPDATE t SET {change} WHERE k = ?", [self.random.randrange(self.n_keys)])

    def update(self):
        self.store.sql(f"UPDATE t SET n = k % 5, price = price + 1 WHERE {self._some()}")

    def replace_strings(self):
        with self.store.write_batch() as block:
            for _ in range(3):
                block.table("t").update(None, "code = code || 'x'")

    def delete(self):
        self.store.sql(f"DELETE FROM t WHERE {self._some()}")

    def alter(self):
        has_column = "extra" in self.store.table("t").schema.column_names
        added = self.random.choice(["TEXT", "INT DEFAULT 7"])
        self.store.sql("ALTER TABLE t " + ("DROP extra" if has_column else f"ADD extra {added}"))

    def move(self):
        cluster = self.store.cluster
        cluster.expand(cluster.start_storage()).result()

    def checkpoint(self):
        self.store.cluster.checkpoint()


CHANGES = [name for name in vars(Workload) if not name.startswith("_")]


def rows_of(store):
    return store.sql("SELECT * FROM t ORDER BY k").rows()


def count_wrong_recoveries(open_on, seed):
    random, disk, states = Random(seed), FailingDisk(seed=seed), [[]]
    workload, shape = Workload(random), [{}, {"storages": 2}, {"storages": 2, "replication": 2}][seed % 3]
    with open_on(disk, **shape) as store:
        store.sql("CREATE TABLE t (k BIGINT PRIMARY KEY, n BIGINT, price DOUBLE, code TEXT, city TEXT)")
    disk.share = 0.1
    for _ in range(2):
        with open_on(disk, **shape) as workload.store:
            for name in ["load", *random.sample(CHANGES, len(CHANGES))]:
                getattr(workload, name)()
                disk.n_acknowledged += 1
                states.append(rows_of(workload.store))
                if random.random() < 0.7:
                    workload.checkpoint()
    n_wrong = 0
    for n_acknowledged, files in random.sample(disk.failures, min(len(disk.failures), 25)):
        try:
            with open_on(FailingDisk(files), **random.choice([shape, {}])) as store:
                n_wrong += rows_of(store) not in states[n_acknowledged : n_acknowledged + 2]
        except DiskError as error:
            print(error)
            n_wrong += 1
    return n_wrong


@pytest.mark.parametrize("seed", range(int(os.environ.get("CRESCANDO_DISK_SEEDS", scaled(3, 30)))))
def test_every_acknowledged_change_is_recovered(open_on, monkeypatch, seed):
    seen, recode, add = Counter(), Segment.recode, StagedLoads.add

    def counted_recode(*arguments):
        seen["cleanups"] += 1
        recode(*arguments)

    def counted_add(*arguments):
        is_logged = add(*arguments)
        seen["logged" if is_logged else "unsaved"] += 1
        return is_logged

    monkeypatch.setattr(Segment, "recode", counted_recode)
    monkeypatch.setattr(StagedLoads, "add", counted_add)
    assert count_wrong_recoveries(open_on, seed) == 0
    assert seen.keys() == {"cleanups", "logged", "unsaved"}


PLANTS = {
    "update marks nothing": (Segment, "note_update", lambda *_: None),
    "cleanup marks nothing": (Segment, "_note_rewrite", lambda *_: None),
    "commit precedes the checkpoint": (StagedLoads, "add", lambda *_: False),
}


@quick_cases("update*")
@pytest.mark.parametrize("plant", PLANTS)
def test_planted_bug_is_found(open_on, monkeypatch, plant):
    monkeypatch.setattr(*PLANTS[plant])
    assert any(count_wrong_recoveries(open_on, seed) for seed in range(10))


@quick_cases("7")
@pytest.mark.parametrize("version", range(1, VERSION))
def test_upgrade_can_fail_at_any_point(open_on, version):
    root = Path(__file__).parent / "stores" / f"format-{version}"
    disk = FailingDisk(
        {x.relative_to(root).as_posix(): x.read_bytes() for x in root.rglob("*") if x.is_file()}, 1
    )
    open_on(disk).close()
    assert len(disk.failures) > 5
    for _, files in disk.failures:
        with open_on(FailingDisk(files)) as store:
            assert sample.contents(store) == sample.ROWS
