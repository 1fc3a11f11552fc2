"""A narrowed column comes back bit for bit."""

import numpy as np
import pytest

from crescando.compute.statement.shape import Column
from crescando.roles.protocol.narrowing import ROWS_MIN, narrowed, widened
from crescando.schema import DataType

INTEGERS = [(127, 1), (-128, 1), (128, 2), (-32769, 4), (2**31 - 1, 4), (2**31, 8), (-(2**63), 8)]
FLOATS = [(-0.0, 4), (2.5, 4), (np.inf, 4), (0.1, 8), (1e300, 8), (5e-324, 8), (np.nan, 8)]


@pytest.mark.parametrize(("value", "n_bytes"), INTEGERS + FLOATS)
def test_one_value_decides_the_width(value, n_bytes):
    values = np.array([0] * ROWS_MIN + [value])
    sent = narrowed(Column(DataType(values.dtype.name), values))
    assert sent.values.itemsize == n_bytes
    assert widened(sent).values.tobytes() == values.tobytes()
