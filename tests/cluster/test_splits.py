"""Storage reads the partition keys of a range in steps before a move splits it."""

from unittest.mock import patch

import numpy as np
import pytest

import crescando
from crescando.cluster.administration.queries import AdminQueries
from crescando.compute.columns.derived_positions import DerivedPositions
from crescando.engine.storage.splits import Split

pytestmark = pytest.mark.real_thresholds

N_ROWS, N_ADDED = 200_000, 50


@pytest.mark.parametrize("n_deleted", [10, N_ROWS // 2], ids=["kept", "compacted"])
def test_a_split_reads_only_the_keys_that_have_arrived_or_moved(n_deleted, monkeypatch):
    monkeypatch.setattr("crescando.cluster.administration.queries.REPLY_S", 120)
    prepare, live_rows, positions = AdminQueries.prepare_split, Split.live_rows, DerivedPositions.__getitem__
    n_read = []

    def counted(self, rows):
        n_read.append(len(found := positions(self, rows)))
        return found

    def counting(*arguments):
        with patch.object(DerivedPositions, "__getitem__", counted):
            return live_rows(*arguments)

    def preparing(*arguments):
        prepare(*arguments)
        table.delete(f"id < {n_deleted}").result()
        table.insert({"id": N_ROWS + np.arange(N_ADDED)}).result()

    monkeypatch.setattr(AdminQueries, "prepare_split", preparing)
    monkeypatch.setattr(Split, "live_rows", counting)
    with crescando.open(timeout_s=120) as store:
        store.sql("CREATE TABLE t (id BIGINT PRIMARY KEY)")
        table = store.table("t")
        table.insert({"id": np.arange(N_ROWS)}).result()
        moved = store.cluster.expand(store.cluster.start_storage(timeout_s=120)).result(120)
        assert moved.rows == pytest.approx(N_ROWS / 2, rel=0.05)
        expected = range(n_deleted, N_ROWS + N_ADDED)
        assert store.sql("SELECT count(*), sum(id) FROM t").rows() == [(len(expected), sum(expected))]
        for key in (*expected[::1_000], *expected[-N_ADDED:]):
            assert store.sql("SELECT id FROM t WHERE id = ?", [key]).rows() == [(key,)]
    assert N_ADDED <= sum(n_read) <= (N_ADDED if n_deleted == 10 else N_ROWS)
