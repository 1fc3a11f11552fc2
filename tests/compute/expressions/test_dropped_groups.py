"""Cancelling a grouped read leaves the other reads of its scan their results."""

from collections import defaultdict

import numpy as np
import pytest

from crescando.compute.expressions.aggregate import finish_value
from crescando.compute.expressions.grouping import Grouping
from crescando.compute.expressions.values import Value
from crescando.compute.statement.shape import Aggregate, ColumnRef
from crescando.schema import DataType

FUNCTIONS = {"sum": sum, "max": max, "count": len, "count_distinct": lambda values: len(set(values))}


@pytest.mark.parametrize("n_before", range(5))
@pytest.mark.parametrize("dropped", [[0], [1, 2], [0, 1, 2]])
def test_reads_are_dropped_after_any_number_of_chunks(n_before, dropped):
    rng, expected = np.random.default_rng(n_before), defaultdict(list)
    grouping = Grouping([Aggregate(name, ColumnRef(0, DataType.INT64), name) for name in FUNCTIONS], 1, 3)

    def add(n_chunks):
        for reads, keys, values in rng.integers(3, size=(n_chunks, 3, 12)):
            grouping.add(reads, [Value(DataType.INT64, keys)], [Value(DataType.INT64, values)] * 4)
            for read, key, value in zip(reads, keys, values, strict=True):
                expected[read, key].append(value)

    add(n_before)
    grouping.drop(dropped)
    expected = defaultdict(list, {group: x for group, x in expected.items() if group[0] not in dropped})
    add(4 - n_before)

    offsets, (keys,), states = grouping.finish(np.arange(3), 3)
    reads, totals = np.arange(3).repeat(np.diff(offsets)), (finish_value(x, offsets[-1]).data for x in states)
    assert sorted(zip(reads, keys.data, *totals, strict=True)) == [
        (*group, *(function(values) for function in FUNCTIONS.values()))
        for group, values in sorted(expected.items())
    ]
