"""A simulated host returns with rows and strings that do not fit in memory together with the current ones."""

import gc
from dataclasses import replace

import numpy as np
import pytest

from crescando.compute.statement.shape import Column, Kind, Shape
from crescando.roles.protocol.requests import Request, WriteOutcome
from crescando.routing.control import CreateTable
from crescando.schema import ColumnDef, DataType, TableSchema
from crescando.types import FULL_RING
from tests.cluster.nodes.test_bad_hosts import found  # noqa: F401

pytestmark = pytest.mark.simulation

COLUMNS = ColumnDef("id", DataType.INT64, nullable=False), ColumnDef("label", DataType.STRING)
PARCELS = TableSchema("parcels", COLUMNS, partition_key="id", primary_key=("id",))
N_ROWS, BATCH_ROWS = 2_000, 200


@pytest.fixture(autouse=True)
def _without_collector():
    """A node rarely collects reference cycles, so its memory must not depend on that."""
    gc.disable()
    yield
    gc.enable()


def relabel(site, length):
    for first in range(0, N_ROWS, BATCH_ROWS):
        ids = Column(DataType.INT64, np.arange(first, first + BATCH_ROWS))
        strings = [site.rng.randbytes(length // 2).hex() for _ in range(BATCH_ROWS)]
        labels = Column(DataType.STRING, np.arange(BATCH_ROWS, dtype=np.int32), None, strings)
        request = Request(Shape(Kind.UPSERT, 1, 1, columns=(0, 1)), (ids, labels), (FULL_RING,))
        assert site.call(lambda x, r=request: x.request(1, r), lambda x: isinstance(x.outcome, WriteOutcome))


@pytest.mark.parametrize(
    ("n_hosts", "memory_bytes", "new_length"),
    [(3, 4_500_000, 1000), (4, 3_500_000, 1000), (3, 2_300_000, 100)],
    ids=["half full", "several senders", "full at once"],
)
def test_host_drops_its_outdated_strings(found, n_hosts, memory_bytes, new_length):  # noqa: F811
    site = found(n_hosts)
    assert site.configure(CreateTable(PARCELS))
    relabel(site, 1000)
    returning = site.machines["s3"]
    returning.halt()
    relabel(site, new_length)
    limits = replace(site.file.spec.storage, memory_bytes=memory_bytes)
    returning.file = replace(site.file, spec=replace(site.file.spec, storage=limits))
    returning.boot()
    reasons = set()

    def is_repaired():
        if returning.core and (abort := returning.core.transfers.last_abort):
            reasons.add(abort.reason.partition(": ")[2])
        return site.is_healthy()

    assert site.until(is_repaired, 10)
    assert reasons == {f"{returning.node.me} needs the memory of its outdated rows, and will fetch all rows"}
    verdict = site.compare()
    assert verdict.n_compared > N_ROWS
    assert not verdict.differences
