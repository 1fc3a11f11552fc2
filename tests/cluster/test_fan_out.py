"""The number of storage processes that execute an operation (RB13 §7.3 to §7.5)."""

import math

import pytest

import crescando
from crescando.schema import RangePartition
from tests.cluster.test_failures import wait_for


@pytest.mark.parametrize(("n", "f"), [(3, 1), (7, 3)])
@pytest.mark.parametrize("partition", [None, RangePartition(0, 100)], ids=["hash", "range"])
def test_an_operation_reaches_only_the_processes_that_it_needs(n, f, partition):
    with crescando.open(storages=n, replication=f) as store:
        rows = [{"k": k, "v": k} for k in range(100)]
        table = store.create_table("t", like=rows, primary_key="k", partition=partition)
        table.insert(rows).result()

        def executed():
            return sum(each.get("operations", 0) for each in store.cluster.statistics().values())

        def check(statement, processes):
            expected = executed() + processes
            statement(()).result()
            wait_for(lambda: executed() >= expected, "every replica")
            assert executed() == expected

        for where, writers, readers in (
            ("k = 7", f, 1),
            ("v = 7", n, math.ceil(n / f)),
            ("k BETWEEN 0 AND 100", n, math.ceil(n / f)),
        ):
            check(table.prepare_update(where, "v = v + 0"), writers)
            for level in ("sequential", "snapshot", "basic"):
                check(table.prepare_select(["k"], where, isolation=level), readers)
