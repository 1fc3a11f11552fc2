"""Checkpoints that overlap schema changes and loads."""

import shutil
import threading
from random import Random

import pytest

import crescando
from crescando.composition.durability.journal import DiskJournal
from crescando.spec import ClusterSpec, Durability
from crescando.testing.harness.disk import SimulatedDisk
from crescando.types import ProcessId
from tests.cluster.nodes.clusters import until
from tests.composition.durability.sample import stage
from tests.engine.workbench import Bench
from tests.engine.workbench import table as declare


@pytest.mark.parametrize("engine", ["scan", "kv"])
def test_columns_change_while_a_checkpoint_is_written(tmp_path, monkeypatch, engine):
    live, begun, resume = tmp_path / "live", threading.Event(), threading.Event()
    proceed = DiskJournal.advance

    def paused(journal, budget):
        if resume.is_set():
            proceed(journal, budget)
        elif journal._steps is not None:
            begun.set()

    with crescando.open(live, engine=engine, timeout_s=60) as store:
        row = {"k": [1], "a": ["x"], "b": ["y"]}
        table = store.create_table("t", like=row, primary_key="k")
        table.insert(row).result()
        monkeypatch.setattr(DiskJournal, "advance", paused)
        checkpoint = threading.Thread(target=store.cluster.checkpoint)
        checkpoint.start()
        try:
            assert begun.wait(60)
            table.drop_column("a")
            table.rename_column("k", "a")
            table.add_column("k", "int8")
            table.update(None, "k = 5").result()
            shutil.copytree(live, tmp_path / "during")
        finally:
            resume.set()
            checkpoint.join()
        shutil.copytree(live, tmp_path / "after")
    for crashed in ("during", "after"):
        with crescando.open(tmp_path / crashed, engine=engine, timeout_s=60) as store:
            assert store.table("t").select(where="a = 1").dicts() == [{"a": 1, "b": "y", "k": 5}]


@pytest.mark.parametrize("engine", ["scan", "kv"])
def test_logged_rows_count_towards_a_checkpoint_once_their_load_ends(tmp_path, monkeypatch, engine):
    are_due, commit = [], DiskJournal.commit

    def recording(journal, took_s):
        status = commit(journal, took_s)
        are_due.append(status.is_due)
        return status

    monkeypatch.setattr(DiskJournal, "commit", recording)
    spec = ClusterSpec(engine=engine, durability=Durability(checkpoint_bytes=100_000, checkpoint_s=3600))
    with crescando.open(tmp_path, spec=spec, timeout_s=60) as store:
        table = store.create_table("t", like={"k": [1]}, primary_key="k")
        # Each load is small enough to be logged, and together they exceed the threshold.
        loads = [store.begin_load("t", job=str(number)) for number in range(5)]
        receipts = [
            stage(store, load, 0, {"k": Random(number).sample(range(1 << 62), 4_000)})
            for number, load in enumerate(loads)
        ]
        assert table.count() == 0
        assert set(are_due) == {False}
        for load, receipt in zip(loads, receipts, strict=True):
            load.commit([receipt])
        until(lambda: any(are_due), "a checkpoint is due")


@pytest.mark.parametrize(("rewritten_mb", "due_s"), [(0, 1.5), (160, 6.5), (10_000, 30.5)])
def test_replay_time_triggers_a_cheap_checkpoint_sooner(
    monkeypatch, no_early_checkpoints, rewritten_mb, due_s
):
    monkeypatch.setattr("crescando.composition.durability.journal.CHEAP_SHARE", no_early_checkpoints)
    journal, bench = (
        DiskJournal(SimulatedDisk(), "g", ProcessId("storage", "s1"), Durability()),
        Bench(declare()),
    )
    journal._writer.files.rewritten_bytes = rewritten_mb << 20
    journal._set_thresholds()
    are_due = []
    for key in range(70):
        journal.record([bench.insert((key,))], ())
        are_due.append(journal.commit(0.5).is_due)
    assert 0.5 * (are_due.index(True) + 1) == due_s
