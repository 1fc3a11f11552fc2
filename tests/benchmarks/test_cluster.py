import pytest

import crescando
from benchmarks.cluster.__main__ import HEADER, Plan, measure, summarize
from benchmarks.cluster.workloads import KEY, WORKLOADS, Tickets
from tests.scale import full_only


def test_the_ceiling_is_that_of_the_busiest_server_after_its_idle_load():
    micros = {"r1": 2, "r2": 10, "r3": 4, "s1": 4, "s2": 8, "u1": 0, "client": 50}
    costs, idle = {name: each / 1e6 for name, each in micros.items()}, dict.fromkeys(micros, 0.0)

    cells = ["10.0", "3.0", "6.0", "8.0", "50.0", "10,000", "100,000–100,000", "leader"]
    assert summarize(10_000, costs, idle, "r2") == cells
    assert summarize(10_000, costs, idle | {"s2": 0.6}, "r2")[-2:] == ["15,000–50,000", "storage"]


def test_wrong_results_invalidate_a_run():
    with crescando.open() as store:
        tickets = Tickets(store, 200)
        assert {tickets.run(workload._replace(call_size=8), 0.0) for workload in WORKLOADS.values()} == {32}
        tickets.verify()

        tickets.table.update(None, "miles = miles + 1").result()
        with pytest.raises(AssertionError, match="row count and sum"):
            tickets.verify()

        tickets.counts[KEY].update(list(tickets.counts[KEY]))
        for name in ("Key write", "Key read, basic"):
            with pytest.raises(AssertionError, match=r"matched \d+ rows, not"):
                tickets.run(WORKLOADS[name]._replace(call_size=8), 0.0)


@full_only
@pytest.mark.slow
def test_real_processes_yield_a_row_for_each_workload(monkeypatch):
    monkeypatch.setenv("CRESCANDO_KERNELS", "numpy")
    clusters = []
    rows = [dict(zip(HEADER, row, strict=True)) for row in measure(3, Plan(500, 1, 0.1), clusters)]

    assert [row["Operation"] for row in rows] == list(WORKLOADS)
    assert all(float(row["Storage, busiest (µs)"]) > 0 for row in rows)
    assert clusters[0][:2] == ["3", "500"]
