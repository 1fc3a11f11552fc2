"""The benchmarks of partitions and of round trips measure what they claim."""

import pytest

from benchmarks import partitions
from benchmarks.round_trips import __main__ as round_trips
from tests.cluster.nodes.hosts import why_not
from tests.scale import full_only
from tests.system import needs


@full_only
def test_partitions_add_traffic_and_reference_tables_save_it(tmp_path):
    found = partitions.compare(tmp_path, 0.01)

    assert found["one"]["sent_mb"] < found["reference"]["sent_mb"] < found["default"]["sent_mb"]


@full_only
@needs("postgres", "ip")
def test_a_write_of_postgresql_waits_for_its_standby():
    if reason := why_not():
        pytest.skip(reason)

    found = round_trips.compare(round_trips.ROUND_TRIP_MS)

    assert round(found["postgresql"]["read"]) == 1
    assert round(found["postgresql"]["update"]) == 2
