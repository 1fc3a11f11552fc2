"""The elementary functions are correctly rounded, and the same for single values and columns."""

import math
from decimal import Decimal, localcontext
from random import Random

import numpy as np
import pytest

from crescando.compute.expressions.values import Value
from crescando.compute.functions import FUNCTIONS
from crescando.compute.statement.functions import Cause
from crescando.schema import DataType
from tests.scale import scaled


def sine_and_cosine(x):
    """Double a tiny angle repeatedly, which needs no value of pi."""
    n = 100 + 4 * max(x.adjusted(), 0)
    with localcontext(prec=n):
        sine = x / 2**n
        sine -= sine**3 / 6
        cosine = (1 - sine * sine).sqrt()
        for _ in range(n):
            sine, cosine = 2 * sine * cosine, cosine * cosine - sine * sine
    return sine, cosine


def arctangent(x):
    for _ in range(60):
        x /= 1 + (1 + x * x).sqrt()
    return x * 2**60


# The exact function, and the range of the argument's binary exponent.
EXACT = {
    "exp": (Decimal.exp, -40, 9),
    "ln": (Decimal.ln, -3, 1023),
    "log10": (Decimal.log10, -1070, 3),
    "cbrt": (lambda x: (abs(x).ln() / 3).exp().copy_sign(x), -1070, 1023),
    "sin": (lambda x: sine_and_cosine(x)[0], -30, 60),
    "cos": (lambda x: sine_and_cosine(x)[1], -30, 200),
    "tan": (lambda x: Decimal.__truediv__(*sine_and_cosine(x)), -30, 45),
    "atan": (arctangent, -70, 70),
    "asin": (lambda x: arctangent(x / (1 - x * x).sqrt()), -30, 0),
    "acos": (lambda x: 2 * arctangent(((1 - x) / (1 + x)).sqrt()), -30, 0),
    "sinh": (lambda x: (x.exp() - (-x).exp()) / 2, -30, 9),
    "cosh": (lambda x: (x.exp() + (-x).exp()) / 2, -30, 9),
    "tanh": (lambda x: 1 - 2 / ((2 * x).exp() + 1), -30, 12),
    "asinh": (lambda x: (abs(x) + (x * x + 1).sqrt()).ln().copy_sign(x), -30, 80),
    "acosh": (lambda x: (x + (x * x - 1).sqrt()).ln(), 1, 80),
    "atanh": (lambda x: ((1 + x) / (1 - x)).ln() / 2, -30, 0),
}


def on_columns(name, *columns):
    data, error = FUNCTIONS[name].vector(*(Value(DataType.FLOAT64, np.array(x)) for x in columns))
    return [Cause(error[n]) if error is not None and error[n] else x for n, x in enumerate(data.tolist())]


@pytest.mark.parametrize("name", EXACT)
def test_result_is_the_nearest_float(name):
    (exact, low, high), random = EXACT[name], Random(name)
    signs = (1,) if name in ("ln", "log10", "acosh") else (1, -1)
    ranges = [(low, high), (max(low, -1), min(high, 2))] * scaled(40, 1_000)
    inputs = [random.choice(signs) * math.ldexp(random.uniform(0.5, 1), random.randint(*x)) for x in ranges]
    with localcontext(prec=60):
        expected = [float(exact(Decimal(x))) for x in inputs]
    assert on_columns(name, inputs) == expected
    assert list(map(FUNCTIONS[name].scalar, inputs)) == expected


def test_angles_near_multiples_of_a_right_angle_keep_their_digits():
    inputs = [math.pi / 2, 2**38 * math.pi, 1e22, math.ldexp(6381956970095103, 797)]
    for at, name in enumerate(("sin", "cos")):
        assert on_columns(name, inputs) == [float(sine_and_cosine(Decimal(x))[at]) for x in inputs]


@pytest.mark.parametrize("at", [0, 517, 1002])
@pytest.mark.parametrize(
    ("name", "a", "b"),
    [
        ("float8pl", 1e308, 1e308),
        ("float8mi", -1e308, 1e308),
        ("float8mul", 1e200, -1e200),
        ("float8mul", 5e-324, 0.5),
        ("float8div", 1e-200, 1e200),
    ],
)
def test_only_the_row_that_is_out_of_range_fails(name, a, b, at):
    left, right = [0.0, math.inf, math.nan, 1e-310] * 251, [3.0] * 1004
    left[at], right[at] = a, b
    assert [n for n, x in enumerate(on_columns(name, left, right)) if type(x) is Cause] == [at]
