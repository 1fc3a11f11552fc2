"""Functions of whole columns of times and integers agree with those of single values."""

from random import Random

import numpy as np
import pytest

from crescando.catalog.datatypes.datetimes import TIMESTAMP_MAX, TIMESTAMP_MIN
from crescando.catalog.datatypes.temporal.to_char import timestamp_to_char
from crescando.compute.expressions import time_strings
from crescando.compute.expressions.strings import format_value
from crescando.compute.expressions.values import Value, to_column
from crescando.compute.functions import FUNCTIONS
from crescando.compute.functions.vectors import from_results, on_columns
from crescando.compute.statement.functions import Cause, result_type
from crescando.schema import DataType

INT, FLOAT, TIMESTAMP = DataType.INT64, DataType.FLOAT64, DataType.TIMESTAMP_NTZ

DATE_FIELDS = [
    (INT, [-1, 0, 1, 2023, 2024, 9999, 10_000]),
    (INT, [0, 1, 2, 12, 13]),
    (INT, [0, 1, 29, 31, 32]),
]
TIME_FIELDS = [
    (INT, [-1, 0, 7, 23, 24, 25, 1 << 30]),
    (INT, [-1, 0, 0, 59, 60]),
    (FLOAT, [-0.1, 0.0, 0.0, 5e-7, 1.5e-6, 59.9999999, 60.0, 60.1, float("nan"), float("inf")]),
]
NARROW = [0, 1, -1, 12, -18, 46_341, 65_536, (1 << 31) - 1, -(1 << 31)]
WIDE = [*NARROW, 3_037_000_500, 1 << 62, (1 << 63) - 1, -(1 << 63)]

ARGUMENTS = {
    "make_time": TIME_FIELDS,
    "make_timestamp": DATE_FIELDS + TIME_FIELDS,
    "periods_overlap": [(TIMESTAMP, [None, 1, 2, 3, 4, 5])] * 4,
    **dict.fromkeys(("int4gcd", "int4lcm"), [(INT, NARROW)] * 2),
    **dict.fromkeys(("int8gcd", "int8lcm"), [(INT, WIDE)] * 2),
}


@pytest.mark.parametrize("has_constant", [False, True])
@pytest.mark.parametrize("op", ARGUMENTS)
def test_functions(op, has_constant):
    rng, function, types = Random(0), FUNCTIONS[op], [kind for kind, _ in ARGUMENTS[op]]
    columns = [rng.choices(choices, k=3_000) for _, choices in ARGUMENTS[op]]
    values = list(map(from_results, columns, types))
    if has_constant:
        columns[1] = [ARGUMENTS[op][1][1][2]] * 3_000
        values[1] = from_results(columns[1][:1], types[1])

    found = on_columns(function, values, result_type(op, types)).broadcast(3_000)
    errors, valid = found.error, found.valid
    ours = [
        Cause(errors[row])
        if errors is not None and errors[row]
        else each
        if valid is None or valid[row]
        else None
        for row, each in enumerate(found.data.tolist())
    ]
    assert ours == list(map(function.on_values(types), *columns))


def instants():
    rng = np.random.default_rng(0)
    spread = rng.integers(TIMESTAMP_MIN, TIMESTAMP_MAX, 700)
    steps = 10 ** (np.arange(len(spread)) % 8)
    return np.concatenate(
        [np.maximum(spread // steps * steps, TIMESTAMP_MIN), [TIMESTAMP_MIN, TIMESTAMP_MAX, -1]]
    )


@pytest.mark.parametrize("kind", [DataType.TIMESTAMP, TIMESTAMP])
def test_casts_to_strings(kind):
    found = to_column(time_strings.printed(Value(kind, instants()))).to_list()

    assert found == [format_value(each, kind) for each in instants().tolist()]


@pytest.mark.parametrize(
    "pattern", ["YYYY-MM-DD HH24:MI", 'dd.mm.yyyy "à" hh24:mi:ss.MS', "USSS", "YYYY年MM月"]
)
def test_patterns_of_digits(pattern):
    found = to_column(time_strings.formatted(instants(), pattern)).to_list()

    assert found == [timestamp_to_char(each, pattern) for each in instants().tolist()]


@pytest.mark.parametrize("pattern", ["FMDD", "DDth", "Mon", "HH12", '"x"'])
def test_other_patterns_are_declined(pattern):
    assert time_strings.formatted(instants(), pattern) is None
