"""A sample of the generated statements, and planted bugs that the comparison must find."""

from collections import Counter
from random import Random

import pytest

from crescando.query.cut.cutter import SPLITS
from crescando.query.rewrite.splits import Split
from tests.query.composed.comparison import Comparison, differences, postgres
from tests.query.composed.statements import Statements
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
