"""The join benchmark runs every query in the store, with DuckDB's answers."""

from decimal import Decimal

import pytest

from benchmarks import mixes
from benchmarks.joins import __main__ as benchmark
from tests.scale import full_only
from tests.sql.paths import duckdb_runs


@full_only
def test_every_query_is_native_and_agrees_with_duckdb(tmp_path, monkeypatch, capsys):
    monkeypatch.setattr(benchmark, "CLIENTS", 4)
    monkeypatch.setattr(mixes, "CLIENTS", [8])
    monkeypatch.setattr(benchmark, "wait_for_kernels", lambda: None)
    options = ["--scale", "0.01", "--seconds", "0.001", "--out", str(tmp_path / "joins.json")]
    with duckdb_runs() as fallback:
        results = benchmark.main([*options, "--only", "star", "tpch", "three", "updates", "shuffled"])

    assert [len(results[each]) for each in ("star", "tpch", "three", "updates")] == [13, 22, 13, 13]
    assert results["tpch shuffled"]["written"][8]["writes"] > 0
    assert not fallback.called
    assert capsys.readouterr().out.count("Geometric mean") == 2


@pytest.mark.parametrize("wrong", [[], [(1, Decimal("2.51"))], [(1, None)], [(1, 2.5001)]])
def test_a_wrong_answer_is_found(wrong):
    benchmark.check("", [(1, 2.5)], [(1, 2.5 + 1e-13)])
    benchmark.check("", [(Decimal("0.33333333333333333333"),)], [(1 / 3,)])
    with pytest.raises(AssertionError, match="different answers"):
        benchmark.check("", wrong, [(1, 2.5)])


def test_random_joins_are_native_and_agree_with_duckdb(tmp_path, monkeypatch, capsys):
    monkeypatch.setattr(mixes, "CLIENTS", [8])
    monkeypatch.setattr(benchmark, "wait_for_kernels", lambda: None)
    options = ["--scale", "0.02", "--seconds", "0.001", "--out", str(tmp_path / "joins.json")]
    with duckdb_runs() as fallback:
        benchmark.main([*options, "--only", "random"])

    assert "random joins shuffled, written" in capsys.readouterr().out
    assert not fallback.called
