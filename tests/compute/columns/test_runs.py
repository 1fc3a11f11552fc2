"""Run-length encoded columns return what was appended, in little memory."""

import numpy as np
import pytest

from crescando.compute.columns.encoded import column_buffers
from crescando.compute.columns.runs import RunLengthColumn


@pytest.mark.parametrize("step", [0, 1])
def test_runs_return_their_values_and_earlier_versions_stay_intact(step):
    rng, lane, values, versions = np.random.default_rng(1), RunLengthColumn(step), np.zeros(0, np.int64), []
    for chunk in (0, 1, 1, 5, 2):
        more = (chunk << 32) + step * (len(values) + np.arange(rng.integers(1, 500)))
        lane, values = lane.appended(len(values), more, 4096), np.append(values, more)
        versions.append((lane, values))
    for lane, values in versions:
        rows = rng.integers(0, len(values), 50)
        assert lane[: len(values)].tolist() == values.tolist()
        assert lane[rows].tolist() == values[rows].tolist()
    assert sum(n_bytes for _, n_bytes in column_buffers(lane, len(values))) == 4 * 16


def test_scattered_values_become_a_plain_array():
    lane = RunLengthColumn(1).appended(0, np.arange(10), 256).appended(10, np.arange(100) * 2, 256)
    assert isinstance(lane, np.ndarray)
    assert lane[:110].tolist() == [*range(10), *range(0, 200, 2)]
