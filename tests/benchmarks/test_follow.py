import pytest

from benchmarks.follow import flights, transactions
from benchmarks.follow.__main__ import report
from benchmarks.shared.workloads import dataset
from tests.scale import full_only
from tests.system import needs

needs_postgres = needs("postgres", "pgbench")


def test_a_stall_counts_for_every_transaction_that_it_delays():
    polls = [(0, 0.0), (1, 1.5), (1, 2.5), (4, 10.0), (4, 11.0)]

    assert transactions.lags([1.0, 3.0, 2.0, 4.0], polls).tolist() == [0.5, 8.0, 7.0, 6.0]


@full_only
@needs_postgres
def test_every_measurement_runs():
    found = transactions.measure(1, 1, 1, clients=[2])
    found |= flights.measure(dataset("flights", 1, 300), ["top", "join-large"], 2, 0.01)

    assert 0 < found["lag_median_s"] < found["lag_p99_s"]
    assert min(found["applied"], found["follower_updates"], found["source_updates"]) > 0
    assert "| `join-large` |" in report(found)


@full_only
@needs_postgres
def test_a_follower_that_lacks_a_row_yields_no_figure(monkeypatch):
    original = flights.load

    def load(link, *arguments, **options):
        original(link, *arguments, **options)
        link.execute("DROP PUBLICATION everything")
        link.execute("CREATE PUBLICATION everything FOR TABLE marker, small, flights WHERE (id > 0)")

    monkeypatch.setattr(flights, "load", load)
    with pytest.raises(AssertionError, match="different answers"):
        flights.measure(dataset("flights", 1, 300), ["top"], 2, 0.01)
