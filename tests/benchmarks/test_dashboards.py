from collections import Counter
from decimal import Decimal

import pytest

from benchmarks import clusters
from benchmarks.dashboards import endurance, measure, overload, report
from benchmarks.dashboards.answers import are_same
from benchmarks.dashboards.load import AD_HOC, DECK, decks, workload
from benchmarks.dashboards.shop import Shop
from tests.benchmarks.test_follow import needs_postgres
from tests.scale import full_only


def test_decks_have_every_statement_in_another_order_with_other_constants():
    stream = decks(Shop(), 0)
    first, second = next(stream), next(stream)

    assert first == next(decks(Shop(), 0))
    assert Counter(each.name for each in first) == Counter(DECK)
    assert DECK.count(AD_HOC) * 3 == len(DECK)
    assert [each.name for each in first] != [each.name for each in second]
    assert len(set(first) & set(second)) < 5


@pytest.mark.parametrize(
    "wrong", [[], [(1, None)], [(1,)], [(Decimal("1.0000000000001"), 2.5)], [(1, 2.5001)]]
)
def test_a_wrong_answer_is_found(wrong):
    assert are_same([(1, 2.5 + 1e-13)], [(1, 2.5)])
    assert not are_same(wrong, [(1, 2.5)])


@full_only
@needs_postgres
def test_the_mix_runs_on_a_written_follower_with_the_answers_of_its_source(monkeypatch):
    monkeypatch.setattr(measure, "ALONE_TIMEOUT_S", 120)
    monkeypatch.setattr(measure, "LOADED_TIMEOUT_S", 120)
    with measure.loaded(workload(0.002)) as systems:
        check = systems.check()
        run = systems.measure(4, 0, has_writes=True)
        systems.check_writes()

        systems.duckdb.execute("DELETE FROM orders WHERE id % 2 = 0")
        with pytest.raises(AssertionError, match="different answers"):
            systems.check()

    assert not check["errors"]
    assert check["compared"] == len(DECK)
    assert min(run["rate"], run["duckdb"], run["writes"], run["lag_p99_s"]) > 0
    assert "| Written | 4 |" in report.mixes({"written": [run]})
    assert "| Lookup: one order |" in report.alone("written", run)
    assert "1.0 times its time alone" in report.cheapest_quarter("written", run, run)


@full_only
def test_the_endurance_run_reads_and_writes_without_errors():
    *table, last = endurance.measure(Shop(0.001), 2, 2).strip().splitlines()

    assert last.startswith("The idle store takes")
    assert "| 0 |" not in table[-1]


@full_only
@needs_postgres
def test_a_follower_with_a_memory_limit_outlives_clients_that_never_read():
    found = overload.measure(scale=0.002, seconds=1, n_clients=overload.N_RUDE + 4, factor=2)

    assert found["outcomes"]["answered"] >= len(overload.HEAVY)
    assert found["unread"] >= overload.N_RUDE


@full_only
@needs_postgres
def test_a_cluster_gains_a_partition_under_load_with_the_answers_of_its_source(monkeypatch, tmp_path):
    monkeypatch.setattr(clusters, "STAGES", {"1, 1": [], "2, 1": ["add-node --as partition"]})
    options = ["tenants", "--scale=0.02", "--seconds=0.5", "--clients=4", "--out"]

    grown = clusters.main([*options, str(tmp_path / "figures.json")])["2, 1"]

    assert min(grown["during_change"], grown["compared"], grown["cpu_ms"]["s2"]) > 0
