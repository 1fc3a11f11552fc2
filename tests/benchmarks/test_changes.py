"""The benchmarks of large changes and of loading, at a small size."""

import pytest

from benchmarks import flights, loading
from benchmarks.changes import __main__ as changes
from benchmarks.changes.bystander import Write
from benchmarks.changes.systems import duckdb_file
from tests.scale import full_only
from tests.system import needs


@pytest.fixture(scope="module")
def file(tmp_path_factory):
    flights.write_file(path := tmp_path_factory.mktemp("flights") / "flights.parquet", 5_000)
    return path


def test_a_different_effect_invalidates_a_run(file):
    def run(fault):
        with duckdb_file(file) as system:
            system.execute(fault)
            return changes.measure(system, ["update"])

    ours = run("ANALYZE")
    with pytest.raises(AssertionError, match="after update, DuckDB has"):
        changes.summarize({"crescando": ours, "DuckDB": run("DELETE FROM flights WHERE id = 0")})
    with pytest.raises(AssertionError, match="has made 0 updates, but 1 are stored"):
        run("UPDATE flights SET visits = 1 WHERE id = 0")


def test_a_wait_counts_toward_the_changes_that_it_overlaps():
    timings = {"first": changes.Timing(10, 5, ()), "second": changes.Timing(20, 5, ())}
    run = changes.Run(timings, [Write(0, 9), Write(9, 2), Write(15.5, 3), Write(19, 1.5), Write(27, 8)])

    assert [run.longest_wait_s(name) for name in timings] == [3, 1.5]


def test_missing_rows_invalidate_a_load(file, monkeypatch):
    monkeypatch.setattr(loading, "wait_for_kernels", lambda: None)
    insert = "INSERT INTO flights (id, sched_dep_time, distance) VALUES (1, 1, 1)"
    monkeypatch.setattr("crescando.load_file", lambda store, *_: store.sql(insert))
    with pytest.raises(AssertionError, match="the checksum of the flights is"):
        loading.embedded(loading.Trial(file))


@full_only
@pytest.mark.slow
@needs("postgres")
def test_all_systems_agree_on_every_change(tmp_path):
    pytest.importorskip("matplotlib")
    found = changes.main(["--rows=50000", f"--out={tmp_path}/changes.json"])

    assert list(found) == [*changes.CHANGES, "mean"]
    assert (tmp_path / "changes.png").read_bytes().startswith(b"\x89PNG")


@full_only
@pytest.mark.slow
@needs("postgres", "java")
def test_every_load_and_start_keeps_the_rows(tmp_path):
    found = loading.main(["--rows=50000", f"--out={tmp_path}/loading.json"])

    assert list(found) == ["load", "open", "replicas", "refill", "restart", "spark"]
