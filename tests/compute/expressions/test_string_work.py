"""Pattern sets and the partitioning of expensive string work."""

from types import SimpleNamespace

import numpy as np

from crescando.compute.columns.dictionary import Dictionary
from crescando.compute.expressions import string_cost
from crescando.compute.expressions.evaluate import evaluate
from crescando.compute.expressions.frame import RowFrame
from crescando.compute.expressions.string_work import chunks
from crescando.compute.expressions.values import Value
from crescando.compute.statement.shape import Apply, ColumnRef
from crescando.schema import DataType

STRING, INT64 = DataType.STRING, DataType.INT64


def strings_of(strings):
    pool = Dictionary()
    return Value(STRING, pool.intern(strings), None, None, pool)


def frame_of(*columns):
    source = SimpleNamespace(n_rows=len(columns[0].data), column=columns.__getitem__)
    return RowFrame(source, None, None, 0, None)


def test_each_expensive_search_is_one_piece():
    term = Apply("ilike", (ColumnRef(0, STRING), ColumnRef(1, STRING)), DataType.BOOL)
    patterns = strings_of(["g_" * 1000] * 4)
    assert chunks([term], frame_of(strings_of("abca"), patterns)) is None
    found = chunks([term], frame_of(strings_of(each * 40_000 for each in "abca"), patterns))
    assert [piece.tolist() for piece in found] == [[0, 3], [1], [2]]


def test_evaluation_in_pieces_keeps_values_nulls_and_errors(monkeypatch):
    monkeypatch.setattr(string_cost, "CHUNK_COST", 10)
    counts = Value(INT64, np.array([9, 3, 1 << 40, 9, 2]), np.array([1, 0, 1, 1, 1], np.bool_), None)
    frame = frame_of(strings_of(["ab", "c", "d", "ab", "éé"]), counts)
    term = Apply("length", (Apply("repeat", (ColumnRef(0, STRING), ColumnRef(1, INT64)), STRING),), INT64)
    value = evaluate(term, frame)
    assert value.data[[0, 3, 4]].tolist() == [18, 18, 4]
    assert value.valid.tolist() == counts.valid.tolist()
    assert value.error.nonzero()[0].tolist() == [2]
