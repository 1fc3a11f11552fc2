"""The kernels that finish sums return what the NumPy versions do, in a fixed number of calls."""

from decimal import Decimal
from random import Random

import numpy as np
import pytest

from crescando.catalog.datatypes.vardecimal import UNROUNDED, VARDECIMAL, pack
from crescando.compute.expressions import aggregate
from crescando.compute.expressions.aggregate import Accumulator, finish, merge_states
from crescando.compute.expressions.unpacked import Unpacked
from crescando.compute.expressions.values import from_column
from crescando.compute.statement.shape import column_of
from crescando.errors import ReadFailedError
from crescando.schema import DataType
from tests.compute.compiled import using
from tests.engine.workbench import count_calls
from tests.scale import quick_cover, scaled

DECIMALS = [
    DataType.decimal(*each) for each in [(8, 2), (18, 0), (18, 18), (19, 3), (38, 0), (38, 10), (38, 30)]
]
TYPES = [DataType.INT64, DataType.FLOAT64, DataType.FLOAT64, VARDECIMAL, VARDECIMAL, *DECIMALS]
FLOATS = [0.0, -0.0, 5e-324, 2.3e-308, 1.7e308, -1.7e308, 2.0**53, 1.0, 2.0**-60, np.inf, -np.inf, np.nan]


def units(rng, n_digits):
    bound = 10 ** rng.randint(0, n_digits)
    return rng.choice([1, -1]) * rng.choice([0, bound - 1, bound // 10, bound // 2, rng.randrange(bound)])


def stored(rng, kind, reach):
    """Return a value whose magnitude, and whose chance to be irregular, grow with `reach`."""
    if kind.is_float:
        return (
            rng.choice(FLOATS[:reach])
            if rng.random() < 0.3
            else units(rng, 17) * 2.0 ** rng.randint(-reach, reach)
        )
    if kind is VARDECIMAL:
        if reach > 50 and rng.random() < 0.02:
            return pack(Decimal("NaN"))
        return pack(Decimal(units(rng, reach)).scaleb(-rng.randint(0, reach), UNROUNDED))
    if kind.is_integer:
        return max(-(2**63), min(units(rng, min(reach, 19)), 2**63 - 1))
    number = units(rng, min(reach, kind.precision))
    return pack(Decimal(number).scaleb(-kind.scale, UNROUNDED)) if kind.is_wide_decimal else number


def states_of(function, kind, values, groups, n_groups):
    accumulator = Accumulator(function, kind)
    accumulator.add(np.array(groups, np.int64), n_groups, from_column(column_of(kind, values)))
    return accumulator.states()


def generated(seed):
    rng = Random(seed)
    kind, n_groups, reach = rng.choice(TYPES), rng.choice([1, 2, 7, 40]), rng.choice([3, 9, 18, 20, 38, 60])
    prefixes = ["", "checked_"] if kind.is_float else ["", "wide_"]
    function = "count" if seed % 20 == 0 else rng.choice(prefixes) + rng.choice(["sum", "avg"])
    n_rows = rng.randint(1, 4 * n_groups)
    values = [None if rng.random() < 0.1 else stored(rng, kind, reach) for _ in range(n_rows)]
    states = states_of(function, kind, values, rng.choices(range(n_groups), k=n_rows), n_groups)
    for _ in range(
        rng.choice([0, 0, 0, 1, 40])
    ):  # Doubling reaches large counts, and digits that are carried.
        states = merge_states([states] * 2, [np.arange(n_groups)] * 2)
    return states, n_groups


def outcome(kernel_set, states, n_groups):
    with using(kernel_set):
        try:
            column = finish(states, n_groups)
        except ReadFailedError as error:
            return str(error)
    return column.type, column.values.dtype, column.valid is None, list(map(repr, column.to_list()))


def compare(seeds):
    for seed in seeds:
        states, n_groups = generated(seed)
        assert outcome("numba", states, n_groups) == outcome("numpy", states, n_groups), seed


@pytest.mark.parametrize("rows_max", [0, aggregate.BRIEF_ROWS_MAX])
def test_both_kernel_sets_agree(monkeypatch, rows_max):
    monkeypatch.setattr(aggregate, "BRIEF_ROWS_MAX", rows_max)
    compare(range(rows_max, rows_max + scaled(300, 10_000)))


@pytest.mark.parametrize("n_groups", [0, 2])
@pytest.mark.parametrize("function", ["count", "sum", "avg", "wide_avg"])
def test_without_rows(function, n_groups):
    for kind in TYPES:
        states = Accumulator(function, kind).states()
        assert outcome("numba", states, n_groups) == outcome("numpy", states, n_groups)


def test_a_planted_bug_is_found(monkeypatch):
    monkeypatch.setattr("crescando.compute.expressions.wide_scalars.QUOTIENT_DIGITS", 15)
    with pytest.raises(AssertionError):
        compare(range(300))


@pytest.mark.parametrize("scale", [0, 2, 18, 40])
def test_packing(scale):
    rng = Random(scale)
    numbers = [-(2**63), 2**63 - 1, *(units(rng, 18) for _ in range(200))]
    with using("numba"):
        found = Unpacked(VARDECIMAL, [np.array(numbers)], scale).column().to_list()
    assert found == [pack(Decimal(each).scaleb(-scale, UNROUNDED)) for each in numbers]


@quick_cover
@pytest.mark.parametrize("n_groups", [1, 6, 5_000])
@pytest.mark.parametrize("kind", [DataType.INT64, DataType.FLOAT64, DECIMALS[0], DECIMALS[5], VARDECIMAL])
def test_the_calls_do_not_depend_on_the_groups(kind, n_groups):
    rng = Random(0)
    values = [stored(rng, kind, 3) for _ in range(20)] * n_groups
    groups = rng.choices(range(n_groups), k=len(values))
    with using("numba"):
        for function in ("count", "sum", "avg", "wide_sum", "wide_avg", "min"):
            states = states_of(function, kind, values, groups, n_groups)
            finish(states, n_groups)
            assert count_calls(finish, states, n_groups)[1] <= 25, function
