"""The counters of reads name the executor that has answered, and only work that was shared."""

import numpy as np
import pyarrow as pa

import crescando
from tests.compute.compiled import using


def test_queries_that_skip_the_log_are_counted_and_timed():
    rows = pa.table({"id": np.arange(50_000), "n": np.arange(50_000) % 97})
    with using("numba"), crescando.open() as store:
        store.create_table("t", like=rows, primary_key="id").insert(rows).result()

        def counters_after(numbers):
            for n in numbers:
                store.sql("SELECT sum(id) FROM t WHERE n < $1", [n])
                store.sql("SELECT n FROM t WHERE id = $1", [n])
            return next(each for each in store.cluster.statistics().values() if "lookups" in each)

        before, after = counters_after(range(1, 6)), counters_after(range(6, 16))

    added = {key: after[key] - before[key] for key in after}
    # A query takes the log if it finds the replica closed.
    assert 0 < added["direct_queries"] == added["direct_reads"] <= 10
    assert 0 < added["lookups"] <= 10
    assert min(added["direct_us"], added["lookup_us"]) > 0
    assert (added["operations"], added["shared_reads"]) == (20, 0)
