"""Replay combines only log records whose cost is bounded, and merges logs without losing an entry."""

import shutil
import tracemalloc

import numpy as np
import pytest

import crescando
from crescando.composition.durability import replay
from crescando.composition.durability.catalog import schemas_of
from crescando.composition.durability.entries import REPLAYER
from crescando.composition.durability.local_disk import LocalSource
from crescando.composition.durability.log import LogReader
from crescando.compute.statement.load_steps import LoadStep, Stage
from crescando.compute.statement.shape import Column, Kind, Operation, Shape
from crescando.engine.scan.engine import ScanEngine
from crescando.schema import DataType
from crescando.types import FULL_RING


def logged(path, work):
    """Return the records that some work adds to the log of a store with one table."""
    with crescando.open(path) as store:
        store.sql("CREATE TABLE t (k BIGINT PRIMARY KEY, n BIGINT, s TEXT)")
        work(store)
        (log,) = path.rglob("log-*")
        return list(LogReader(LocalSource(path), str(log.parent.relative_to(path)), 1))


@pytest.mark.parametrize(
    ("statement", "size", "sizes"),
    [
        ("UPDATE t SET s = ? WHERE k = 1", 10, [6]),
        ("INSERT INTO t (k, s) VALUES (1, ?) ON CONFLICT (k) DO UPDATE SET s = excluded.s", 10, [6]),
        ("UPDATE t SET s = ? WHERE k = 1", replay.BATCH_BYTES // 2, [2, 2, 2]),
        ("UPDATE t SET s = s || ? WHERE k = 1", 10, [1] * 6),
        ("UPDATE t SET s = ?", 10, [1] * 6),
        ("DELETE FROM t WHERE s = ?", 10, [1] * 6),
    ],
)
def test_only_small_writes_share_a_batch_across_records(tmp_path, statement, size, sizes):
    records = logged(tmp_path, lambda store: [store.sql(statement, ("x" * size,)) for _ in range(6)])
    steps = replay.batches(replay.entries_of(records), schemas_of(records[0].entries[0].state))
    assert [len(step) for step in steps if isinstance(step, list)] == sizes


def write(position, step=-1):
    return Operation(position, REPLAYER, position, Shape(Kind.DELETE, 0, 0), (), (), step)


def test_transaction_stays_in_one_batch():
    entries = [write(1), write(2, 0), None, write(2, 1), None, write(3), None]
    assert [[x.position for x in batch] for batch in replay.batches(entries, {})] == [[1, 2, 2], [3]]


def test_merged_logs_have_each_entry_once():
    chunk, other = (LoadStep(at, REPLAYER, -1, (), Stage("load", 0, 0, at, ())) for at in (2, 3))
    first = [write(1), None, other, write(4, 0), None, write(5), None, chunk, None, write(7), None]
    second = [write(1), write(4, 1), None, write(6), None, chunk, other, None, write(7), None]
    merged = [x for x in replay.merge_logs([first, second]) if x is not None]
    assert merged == [write(1), other, write(4, 0), write(4, 1), write(5), chunk, write(6), write(7)]


def test_deleted_rows_of_idle_tables_are_freed(tmp_path):
    ((change,),) = (record.entries for record in logged(tmp_path, lambda _: None))
    (schema,) = schemas_of(change.state).values()
    engine, keys = ScanEngine(), np.random.default_rng(0).permutation(1 << 16) << 40
    rows = (Column(DataType.INT64, keys), Column(DataType.INT64, keys))
    engine.set_ranges((FULL_RING,))
    for table, _ in enumerate(replay.reclaiming(engine, [[write(2)]] * 16)):
        engine.create_table(type(schema)(schema.name, schema.columns, "k", ("k",), id=table))
        engine.execute([Operation(1, REPLAYER, 1, Shape(Kind.INSERT, table, 0, columns=(0, 1)), rows, ())])
        engine.execute([Operation(2, REPLAYER, 2, Shape(Kind.DELETE, table, 0), (), ())])
        assert engine.statistics()["bytes"] < 2 * replay.RECLAIM_BYTES
    assert engine.statistics()["dirty_rows"] == 16 * len(keys)


def test_recovery_allocates_about_as_much_as_the_writes_did(tmp_path):
    keys = np.arange(20_000)
    tracemalloc.start()
    try:
        with crescando.open(tmp_path / "db") as store:
            rows = {"k": keys, "n": 0 * keys}
            store.create_table("t", like=rows, primary_key="k").insert(rows).result()
            store.cluster.checkpoint()
            tracemalloc.reset_peak()
            for _ in range(40):
                store.table("t").update(None, "n = n + 1").result()
            running = tracemalloc.get_traced_memory()[1]
            shutil.copytree(tmp_path / "db", tmp_path / "crashed")
        tracemalloc.reset_peak()
        with crescando.open(tmp_path / "crashed") as store:
            assert tracemalloc.get_traced_memory()[1] < running + (8 << 20)
            assert store.table("t").count("n = 40") == len(keys)
    finally:
        tracemalloc.stop()
