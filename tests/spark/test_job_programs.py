"""Generated jobs and restarted streams agree with Parquet, and are skipped or refused as a model predicts."""

import pytest

from crescando.spark import reruns
from crescando.spark.lineage import Origin, Traced, Tracer
from tests.scale import full_only, scaled
from tests.spark.jobs import JobProgram


@pytest.mark.parametrize("seed", range(scaled(3, 300)))
def test_a_job_agrees_with_parquet_and_the_model(spark, store, at, tmp_path, seed):
    program = JobProgram(seed, spark, store, at, tmp_path)
    assert program.run() is None, program.steps
    print(program.steps)


@full_only
def test_a_planted_tolerance_is_found(spark, store, at, tmp_path_factory, monkeypatch):
    class Careless(Tracer):
        def trace(self, plan):
            rows, ids, _ = super().trace(plan)
            return Traced(rows, ids, [Origin.VOLATILE] * len(ids))

    monkeypatch.setattr(reruns, "Tracer", Careless)
    programs = (JobProgram(seed, spark, store, at, tmp_path_factory.mktemp("job")) for seed in range(30))
    assert any(each.run() == "no refusal" for each in programs)
