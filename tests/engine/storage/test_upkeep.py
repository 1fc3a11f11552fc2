"""Successive operations share the indexing and compaction of a large table."""

import random

from crescando.engine.statement.shape import Kind, Shape
from crescando.engine.storage import locator, row_access, segment_set
from crescando.schema import DataType
from tests.engine.workbench import Bench, apply, par, table

INT64 = DataType.INT64


def loaded(monkeypatch, **options):
    monkeypatch.setattr(segment_set, "SEGMENT_ROWS_MAX", 256)
    monkeypatch.setattr(segment_set, "SMALL_ROWS", 64)
    bench = Bench(table(("x", INT64, False), **options))
    bench.load(*[(key, key % 8) for key in range(16 * 256)])
    return bench, bench.engine._tables[1]


def delete_below(bench, limit):
    bench.run(bench.operation(Shape(Kind.DELETE, 1, 1, apply("<", bench.col("x"), par(0, INT64))), limit))


def test_a_lookup_indexes_one_segment_and_searches_the_others(monkeypatch, kernel_set):
    monkeypatch.setattr(locator, "TAIL_ROWS", 8)
    for name, value in {"TAIL_ROWS": 8, "INDEXED_ROWS": 256, "_SEARCHED_ROWS": 100}.items():
        monkeypatch.setattr(row_access, name, value)
    bench, stored = loaded(monkeypatch, primary_key=("k", "x"))
    delete_below(bench, 1)
    chance, segments = random.Random(1), list(stored.all_segments())
    reader = row_access.RowReader(stored, stored.key_ids, stored.key_ids)
    for turn in range(1, 20):
        keys = [(k, k % chance.choice((8, 8, 7))) for k in chance.sample(range(5_000), 12)]
        _, rows = reader.read(stored, segments, keys)
        assert rows == [(k, x) for k, x in keys if k < 4_096 and x == k % 8 > 0]
        assert sum(each.is_indexed for each in segments) == min(turn, 16)


def test_an_operation_compacts_only_some_segments(monkeypatch, kernel_set):
    monkeypatch.setattr(segment_set, "COMPACTED_ROWS", 100)
    bench, stored = loaded(monkeypatch)
    delete_below(bench, 3)
    for turn in range(1, 17):
        assert sorted(bench.read(None, names=("k",))) == [k for k in range(4_096) if k % 8 >= 3]
        assert stored.n_compactions == turn
    assert stored.n_stored == stored.n_rows
