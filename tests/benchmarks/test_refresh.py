import json

import duckdb
import pytest

from benchmarks.refresh import measure, memory, report, sales
from tests.benchmarks.test_follow import needs_postgres
from tests.scale import full_only


def test_refreshes_shuffle_the_same_panels_and_dashboards_share_none():
    stream = sales.refreshes(0)
    first, second = next(stream), next(stream)

    assert first != second
    assert sorted(first) == sorted(second) == sorted(sales.dashboard())
    assert len({each.sql for number in range(1_000) for each in sales.dashboard(number)}) == 12_000


def test_every_panel_has_rows():
    with duckdb.connect() as link:
        sales.Sales(5_000).generate(link)

        assert all(link.sql(each.sql).to_arrow_table().num_rows for each in sales.dashboard())


@full_only
@needs_postgres
def test_only_refreshes_reuse_and_their_answers_are_those_of_the_source():
    size = measure.measure(400_000, 1, [2])

    (run,) = size["runs"]
    assert size["compared"] == len(sales.PANELS)
    assert run["new"]["reused_share"] == 0 < run["refresh"]["reused_share"]
    assert all("400,000" in x for x in (report.panels(size), report.rates([size]), report.costs([size])))


@full_only
@needs_postgres
def test_a_wrong_answer_yields_no_figure(monkeypatch):
    monkeypatch.setitem(sales.PANELS, "Latest rows", "SELECT version()")

    with pytest.raises(AssertionError, match="different answers"):
        measure.measure(2_000, 1, [1])


@full_only
@needs_postgres
def test_dashboards_keep_results_under_a_memory_limit(capsys):
    assert memory.main(["--rows=400000", "--seconds=2"]) == 0
    assert json.loads(capsys.readouterr().out)["peak_kept_bytes"] > 0
