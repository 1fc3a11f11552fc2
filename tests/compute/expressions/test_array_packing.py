"""The vectorised conversions of arrays agree with `Layout`, which converts one array at a time."""

from decimal import Decimal
from random import Random

import numpy as np
import pytest

from crescando.catalog.datatypes import intervals, vardecimal
from crescando.catalog.datatypes.array_literals import ELEMENTS_MAX, lower_bound, starting_at
from crescando.catalog.datatypes.arrays import LAYOUTS
from crescando.compute.expressions.constants import as_value
from crescando.compute.expressions.values import Value, to_column
from crescando.compute.functions.array_packing import packed, unpacked_arrays
from crescando.compute.statement.functions import Cause
from crescando.schema import DataType

NUMBERS = "0", "0.00", "1", "1.0", "-2.50", "1e30", "256", "NaN"
SPANS = (0, 0, 0), (1, 0, 0), (0, 30, 0), (0, 1, -5), (0, 0, 1 << 40)


def samples(kind):
    if kind is vardecimal.VARDECIMAL:
        return [vardecimal.pack(Decimal(each)) for each in NUMBERS]
    if kind is DataType("interval"):
        return list(map(intervals.pack, SPANS))
    if kind is DataType.STRING:
        return ["", "a", "é€", "\0", "\1", "\1\1\2\0", "\2", "long " * 30]
    if kind.is_textual:
        return [b"", b"\0\0", b"\1", b"\1\2", b"\xff\1\1", b"\2"]
    if kind.is_float:
        return [0.0, -0.0, 1.5, -1.5, float("nan"), -float("nan"), float("inf"), -float("inf")]
    if kind is DataType.BOOL:
        return [False, True]
    bounds = np.iinfo(kind.descriptor.dtype)
    return [0, 1, -1, int(bounds.min), int(bounds.max)]


@pytest.mark.parametrize("kind", LAYOUTS, ids=lambda kind: kind.value)
@pytest.mark.parametrize("n_arrays", [0, 1, 80])
def test_both_directions(kind, n_arrays):
    rng, layout, element = Random(n_arrays), LAYOUTS[kind], kind.descriptor.element
    arrays = [rng.choices([None, *samples(element)], k=rng.randrange(5)) for _ in range(n_arrays)]
    flat, lengths = [x for each in arrays for x in each], np.array(list(map(len, arrays)), np.int64)
    assert to_column(packed(as_value(flat, element), lengths, kind)).to_list() == list(
        map(layout.store, arrays)
    )

    shifted = [starting_at(rng.choice([1, 0, -7, 256]), each) for each in arrays]
    found = unpacked_arrays(as_value([*map(layout.store, shifted), None], kind))
    assert repr(to_column(found.flattened()).to_list()) == repr(flat)
    assert found.lengths.tolist() == [*lengths, 0]
    assert found.lowers.tolist()[:-1] == list(map(lower_bound, shifted))


def test_limits_are_errors_of_single_arrays():
    numbers = np.zeros(ELEMENTS_MAX + 3, np.int64)
    numbers[0] = 1 << 40
    found = packed(Value(DataType.INT64, numbers), np.array([1, 1, ELEMENTS_MAX + 1]), DataType("int32[]"))
    assert found.error.tolist() == [Cause.OVERFLOW, 0, Cause.TOO_LARGE]
