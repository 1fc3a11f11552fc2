"""A sample of the differential test, and proof that it notices wrong results."""

import pytest

from crescando.expressions.binder import bind
from crescando.query.execute.analytic.scalars import ScalarCompiler
from crescando.query.writes import terms
from tests.scale import scaled
from tests.sql import differential, generator
from tests.system import require


@pytest.fixture(scope="module")
def paths():
    with differential.own_paths() as targets:
        yield targets


@pytest.fixture(scope="module")
def postgres():
    require("postgres")
    with differential.postgres() as target:
        yield target


def test_generated_statements_agree_with_postgresql(paths, postgres):
    n = scaled(20, 2000)
    report = differential.compare(paths, [postgres], range(n))

    assert not report.differences, "\n".join(report.differences)
    assert report.counts["postgresql"] > 0.8 * n
    assert report.counts["with_rows"] > 0.6 * n


def test_the_table_api_agrees_with_postgresql(paths, postgres):
    n, direct = scaled(100, 500), paths[0]
    targets = [direct, differential.TableApi(direct.store)]
    report = differential.compare(targets, [postgres], range(n), generate=generator.table_read)

    assert not report.differences, "\n".join(report.differences)
    assert report.counts["table API"] == report.counts["postgresql"] == n
    assert report.counts["with_rows"] > 0.6 * n


def finds_difference(paths, servers, *fragments):
    """Run statements that contain all `fragments`, and that no other test has put in a plan cache."""
    seeds = (n for n in range(50_000, 55_000) if all(x in generator.statement(n).sql for x in fragments))
    found = (differential.compare(paths, servers, [seed]).differences for seed in seeds)
    return next(filter(None, found), [""])[0]


def test_a_bug_in_every_path_is_found_by_postgresql(paths, postgres, monkeypatch):
    monkeypatch.setattr(bind, "_MIRRORED", {op: op for op in bind._MIRRORED})

    assert "\n  postgresql: " in finds_difference(paths, [postgres], "0 < t.m")


def test_a_bug_in_duckdb_alone_is_found(paths, monkeypatch):
    monkeypatch.setattr(
        ScalarCompiler, "_guarded", lambda self, expression, guard: self._bound(expression)[0]
    )

    assert "\n  duckdb: " in finds_difference(paths, [], "<> 0) FROM t GROUP BY")


def test_a_write_that_chooses_other_rows_than_its_query_is_found(paths, monkeypatch):
    quantified = terms.quantified
    monkeypatch.setattr(terms, "quantified", lambda *args, **options: quantified(*args, **options).is_true())

    assert "\n  duckdb: " in finds_difference(paths, [], "DELETE", " NOT IN (SELECT", "UNKNOWN RETURNING")
