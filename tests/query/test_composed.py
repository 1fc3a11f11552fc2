"""A sample of the generated statements, and planted bugs that the comparison must find."""

import signal
import subprocess
import sys
from collections import Counter
from random import Random

import pytest

from crescando.query.cut.cutter import SPLITS
from crescando.query.rewrite.splits import Split
from tests.query.composed.comparison import Comparison, differences, postgres
from tests.query.composed.statements import Statement, Statements
from tests.scale import full_only
from tests.sql.differential import postgres_unavailable


@pytest.fixture(scope="module")
def oracle():
    if reason := postgres_unavailable():
        pytest.skip(f"no comparison with PostgreSQL: {reason}")
    with postgres() as connection:
        yield connection


@pytest.mark.parametrize("seed", [0, 19], ids=["PostgreSQL's dialect", "own dialect on three storages"])
def test_all_executors_agree(oracle, seed):
    counts = Counter()

    assert list(map(str, differences(oracle, seed, counts))) == []
    assert counts["executions with rows"] >= 20
    for path in ("writes", "remainders", *(rule.__name__ for rule in SPLITS)):
        assert counts[path], path


@pytest.mark.parametrize(("seed", "number"), [(7297, 36), (7374, 44)])
def test_a_query_survives_an_internal_error_of_duckdb(oracle, seed, number):
    assert list(map(str, differences(oracle, seed, numbers=[number]))) == []


def test_a_wrong_rewrite_is_found(oracle, monkeypatch):
    divide = Split.__init__

    def without_filter(split, query, division, type_of):
        divide(split, query, division._replace(lower_conditions=()), type_of)

    monkeypatch.setattr(Split, "__init__", without_filter)
    outcomes = next(differences(oracle, 0)).outcomes

    assert outcomes["postgres"] == outcomes["duckdb"] != outcomes["auto"]
    assert outcomes["auto"].error is None


def test_a_random_write_that_returns_other_rows_is_found(oracle):
    statements = (Statements(Random(n), "postgres", {}).statement() for n in range(2000))
    statement = next(each for each in statements if each.invariant and "WHERE id IN" in each.template)
    with Comparison(oracle, 0) as comparison:
        outcomes = comparison.outcomes(statement, statement.template, statement.template, None)
        assert comparison.agree(statement, outcomes)

        outcomes["auto"] = outcomes["auto"]._replace(rows=outcomes["postgres"].rows)
        assert not comparison.agree(statement, outcomes)


def test_missing_row_locks_are_found(oracle):
    query = "SELECT id FROM facts WHERE id < 2"
    statement = Statement(f"{query} FOR SHARE", locked="facts")
    with Comparison(oracle, 0) as comparison:

        def agrees(sent):
            outcomes = comparison.outcomes(statement, statement.template, sent, None, in_transaction=True)
            return comparison.agree(statement, outcomes)

        assert agrees(statement.template)
        assert not agrees(query)


@full_only
@pytest.mark.usefixtures("oracle")
def test_a_stopped_run_reports_its_count():
    command = [sys.executable, "-m", "tests.query.composed", "--seeds=20", "--jobs=2"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
        progress = process.stdout.readline()
        process.send_signal(signal.SIGTERM)
        totals = [line.split() for line in process.stdout]

    assert progress.startswith("50 statements, 0 differences")
    assert 50 <= next(int(count) for count, *name in totals if name == ["statements"]) < 1000
    assert process.returncode == 0
