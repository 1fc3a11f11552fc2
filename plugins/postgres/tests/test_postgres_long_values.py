"""A server stays within its memory limit, whatever eight clients do with long values."""

import sys

import pytest
from postgres_long_values import LATE_S_MAX, PEAK_BYTES_MAX, limited_server, run, statements

from tests.scale import full_only

pytestmark = [pytest.mark.slow, pytest.mark.skipif(sys.platform != "linux", reason="needs /proc")]


@full_only
@pytest.mark.timeout(1800)
def test_long_values_stay_within_the_limit():
    with limited_server() as server:
        report = run(server, statements(seed=1))

    assert not report.faults
    assert report.peak_bytes < PEAK_BYTES_MAX
    assert report.late_cpu_s < LATE_S_MAX
    assert report.outcomes["57014"] > 0
