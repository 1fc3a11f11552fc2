"""Logarithms and buckets of whole columns equal those of the functions for single values."""

from decimal import Decimal

import numpy as np
import pytest

from crescando.catalog.datatypes.vardecimal import VARDECIMAL, unpack
from crescando.compute.expressions import wide, wide_logarithms
from crescando.compute.expressions.unpacked import Unpacked
from crescando.compute.functions import FUNCTIONS
from crescando.compute.statement.functions import Cause
from crescando.schema import DataType
from tests.scale import quick_cover


def numerics(units, scale):
    return Unpacked(VARDECIMAL, [np.array(units, np.int64)], scale)


def samples(scale):
    """Numbers of all sizes, and those around which the scale of a logarithm changes."""
    rng, one = np.random.default_rng(scale), 10**scale
    borders = [round(one * x) for x in (0.9, 1, 1.1, 10, *np.exp([-10, -1, -0.1, 0.1, 1, 10]))]
    spread = (10 ** rng.uniform(0, 15, 1_500)).astype(np.int64).tolist()
    return [*spread, *(each + step for each in borders for step in (-2, -1, 0, 1, 2)), 0, -5]


def differences(op, units, scale):
    """Return the numbers whose results differ, and how many were computed as a column."""
    wrong, n_computed = [], 0
    for part in np.array_split(np.array(units), 60):
        if (found := wide.applied(op, VARDECIMAL, [numerics(part, scale)])) is None:
            continue
        n_computed += len(part)
        for row, (number, stored) in enumerate(zip(part, found.dictionary.decode(found.data), strict=True)):
            failed = found.error is not None and found.error[row]
            ours = Cause(int(found.error[row])) if failed else unpack(stored)
            if repr(ours) != repr(FUNCTIONS[op].scalar(Decimal(int(number)).scaleb(-scale))):
                wrong.append(number)
    return wrong, n_computed


@quick_cover
@pytest.mark.parametrize("op", ["numeric_ln", "numeric_log"])
@pytest.mark.parametrize("scale", [0, 2, 4, 7, 12])
def test_logarithms(op, scale, kernel_set):
    wrong, n_computed = differences(op, samples(scale), scale)

    assert wrong == []
    assert n_computed > 1_400


def test_a_planted_bug_is_found(monkeypatch, kernel_set):
    monkeypatch.setattr(wide_logarithms, "_magnitudes", lambda units, _: np.zeros(len(units), np.int64))

    assert differences("numeric_ln", samples(2), 2)[0]


@pytest.mark.parametrize(("first", "last", "count"), [(0, 3_000, 7), (250, -125, 3), (-5, 5, 1_000)])
def test_buckets(first, last, count):
    units = np.arange(-2_000, 35_000, 7)
    bounds = numerics([first], 1), numerics([last], 1), numerics([count], 0)
    found = wide.applied("numeric_bucket", DataType.INT64, [numerics(units, 2), *bounds])

    scalar, constants = FUNCTIONS["numeric_bucket"].scalar, (Decimal(first) / 10, Decimal(last) / 10, count)
    assert found.data.tolist() == [scalar(Decimal(int(each)) / 100, *constants) for each in units]


@quick_cover
@pytest.mark.parametrize("op", ["numeric_ln", "numeric_log"])
def test_a_doubtful_rounding_does_not_decline_its_column(op, monkeypatch, kernel_set):
    monkeypatch.setattr(wide_logarithms, "_ERROR", 1e-17)

    wrong, n_computed = differences(op, samples(2), 2)
    assert wrong == []
    assert n_computed > 1_400
