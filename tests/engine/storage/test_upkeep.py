"""Successive operations share the indexing and compaction of a large table."""

import random

import numpy as np
import pytest

from crescando.compute.columns.sort_keys import order_keys
from crescando.compute.statement.shape import Kind, Shape
from crescando.engine.scan.match.keys import locate
from crescando.engine.storage import key_search, locator, row_access, segment_set
from crescando.engine.storage.segment import Segment
from crescando.schema import DataType
from tests.engine.workbench import Bench, apply, par, table

INT64 = DataType.INT64


def loaded(monkeypatch, kind=INT64, **options):
    monkeypatch.setattr(segment_set, "SEGMENT_ROWS_MAX", 256)
    monkeypatch.setattr(segment_set, "SMALL_ROWS", 64)
    bench = Bench(table(("x", kind, False), **options))
    bench.load(*[(key, key % 8) for key in range(16 * 256)])
    return bench, bench.engine._tables[1]


def delete_below(bench, limit):
    bench.run(bench.operation(Shape(Kind.DELETE, 1, 1, apply("<", bench.col("x"), par(0, INT64))), limit))


@pytest.fixture
def short_lookups(monkeypatch):
    monkeypatch.setattr(locator, "TAIL_ROWS", 8)
    for name, value in {"TAIL_ROWS": 8, "INDEXED_ROWS": 256, "_SEARCHED_ROWS": 100}.items():
        monkeypatch.setattr(key_search, name, value)


@pytest.mark.parametrize("n_keys", [1, 12, 200])
def test_a_lookup_indexes_one_segment_and_searches_the_others(n_keys, monkeypatch, short_lookups, kernel_set):
    bench, stored = loaded(monkeypatch, primary_key=("k", "x"))
    delete_below(bench, 1)
    chance, segments = random.Random(1), list(stored.all_segments())
    reader = row_access.RowReader(stored, stored.key_ids)
    for turn in range(1, 20):
        keys = [(k, k % chance.choice((8, 8, 7))) for k in chance.choices(range(5_000), k=n_keys)]
        _, rows = reader.read(stored, segments, keys)
        assert rows == [(k, x) for k, x in keys if k < 4_096 and x == k % 8 > 0]
        assert sum(each.is_indexed for each in segments) == min(turn, 16)


def test_so_does_a_lookup_of_floats(monkeypatch, short_lookups, kernel_set):
    _, stored = loaded(monkeypatch, DataType.FLOAT64, primary_key=("k", "x"))
    keys = np.array([4_000, 9, 4_000, 2_001, 300])
    for turn in range(1, 17):
        found = locate(stored, [keys, order_keys(np.array([-0.0, 1.0, 0.0, 1.5, 4.0]))])
        assert np.hstack([*found.values()]).tolist() == [[9, 44, 160, 160], [1, 4, 0, 2]]
        assert sum(each.is_indexed for each in found) == turn


def test_an_operation_merges_only_some_segments(monkeypatch):
    monkeypatch.setattr(segment_set, "COMPACTED_ROWS", 128)
    monkeypatch.setattr(segment_set, "SEGMENT_ROWS_MIN", 16)
    bench, stored = loaded(monkeypatch)
    delete_below(bench, 7)
    copy_rows, moved = Segment.copy_rows, []
    monkeypatch.setattr(Segment, "copy_rows", lambda *x: moved.append(len(x[2])) or copy_rows(*x))
    for _ in range(10):
        moved.clear()
        assert sorted(bench.read(None, names=("k",))) == list(range(7, 4_096, 8))
        assert sum(moved) <= 128
    assert [each.n_rows for each in stored.all_segments()] == [128, 128, 128, 96, 32]


def test_an_operation_compacts_only_some_segments(monkeypatch, kernel_set):
    monkeypatch.setattr(segment_set, "COMPACTED_ROWS", 160)
    bench, stored = loaded(monkeypatch)
    delete_below(bench, 3)
    for turn in range(1, 17):
        assert sorted(bench.read(None, names=("k",))) == [k for k in range(4_096) if k % 8 >= 3]
        assert stored.n_compactions == turn
    assert stored.n_stored == stored.n_rows
