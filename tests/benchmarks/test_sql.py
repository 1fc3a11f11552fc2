import pytest

from benchmarks import sql
from tests.scale import full_only


@full_only
def test_the_mix_compares_answers(monkeypatch, capsys):
    sql.compare_mix(500, 0.03, 1)
    assert "mix-1024: SQL" in capsys.readouterr().out

    run = sql.run_sql
    monkeypatch.setattr(sql, "run_sql", lambda *arguments: run(*arguments)[::-1])
    with pytest.raises(AssertionError, match="different answers"):
        sql.compare_mix(500, 0.03, 1)


def test_the_load_checksum_equals_duckdbs_and_detects_one_changed_value(tmp_path):
    sql.write_csv(path := tmp_path / "flights.csv", 1_000)
    _, ours = sql.load_crescando(path, ":memory:")
    assert ours == sql.load_duckdb(path, ":memory:")[1]

    path.write_bytes(path.read_bytes().replace(b"JFK", b"LGA", 1))
    assert ours != sql.load_duckdb(path, ":memory:")[1]
