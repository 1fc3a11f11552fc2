from collections import Counter
from dataclasses import replace
from itertools import chain, islice

import pytest

from benchmarks.dashboards import calls, measure, report
from benchmarks.tenants.load import TEMPLATES, decks, workload
from benchmarks.tenants.product import Product, account_key
from tests.benchmarks.test_follow import needs_postgres
from tests.scale import full_only


def test_decks_have_every_statement_for_accounts_of_all_sizes():
    first, *others = islice(decks(Product(), 0), 100)
    accounts = Counter(each.sql.partition("account_id = '")[2][:36] for each in chain(first, *others))

    assert first == next(decks(Product(), 0))
    assert sorted(each.name for each in first) == sorted(TEMPLATES)
    assert not set(first) & set(others[0])
    assert accounts.most_common(1)[0][0] == str(account_key(1))
    assert 400 < len(accounts) <= 500


@full_only
@needs_postgres
def test_the_pages_run_on_a_written_follower_with_the_answers_of_its_source(monkeypatch):
    monkeypatch.setattr(measure, "ALONE_TIMEOUT_S", 120)
    monkeypatch.setattr(measure, "LOADED_TIMEOUT_S", 120)
    load = replace(workload(0.002), sample_decks=1)
    with measure.loaded(load) as systems:
        sizes = {
            x: systems.source.link.execute(f"SELECT count(*) FROM {x}").fetchone()[0] for x in load.columns
        }
        check = systems.check()
        run = systems.measure(4, 0, has_writes=True)
        systems.check_writes()
        orphans = systems.source.link.execute(
            "SELECT count(*) FROM events e "
            "LEFT JOIN members m ON (m.id, m.account_id) = (member_id, e.account_id) "
            "LEFT JOIN projects p ON p.id = project_id "
            "WHERE m.id IS NULL OR (p.id IS NULL AND project_id IS NOT NULL)"
        ).fetchone()

        systems.duckdb.execute("DELETE FROM events WHERE kind = 'view'")
        with pytest.raises(AssertionError, match="different answers"):
            systems.check()

    assert sizes == load.tables.sizes
    assert orphans == (0,)
    assert not check["errors"]
    assert check["compared"] == len(TEMPLATES)
    assert min(run["rate"], run["duckdb"], run["source"], run["writes"], run["lag_p99_s"]) > 0
    assert "| DuckDB | Ratio | Source | Ratio |" in report.mixes({"written": [run]})


@full_only
@needs_postgres
def test_the_calls_of_each_statement_are_counted(monkeypatch):
    monkeypatch.setattr(calls, "WARMING_DECKS", 1)
    monkeypatch.setattr(calls, "COUNTED_DECKS", 1)
    monkeypatch.setattr(measure.Systems, "wait_for_kernels", lambda _: None)
    with measure.loaded(workload(0.002)) as systems:
        counts = systems.count_calls()

    assert list(counts) == list(TEMPLATES)
    assert min(counts.values()) > 50
    assert "| Funnel |" in report.calls(counts)
