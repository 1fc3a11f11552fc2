"""A sample of the generated statements, and planted bugs that the comparison must find."""

import re
import signal
import subprocess
import sys
from collections import Counter
from pathlib import Path
from random import Random
from typing import NamedTuple
from unittest.mock import patch

import pytest

from crescando.query.cut.cutter import SPLITS
from crescando.query.execute.analytic.database import Database
from crescando.query.rewrite.splits import Split
from tests.query.composed.comparison import Comparison, differences, postgres
from tests.query.composed.queries import Statement
from tests.query.composed.statements import Statements
from tests.scale import full_only, quick_cases
from tests.system import require


@pytest.fixture(scope="module")
def oracle():
    require("postgres")
    with postgres() as connection:
        yield connection


@quick_cases("three storages")
@pytest.mark.parametrize("seed", [5, 0], ids=["three storages", "one storage"])
def test_all_executors_agree(oracle, seed):
    counts = Counter()

    assert list(map(str, differences(oracle, seed, counts))) == []
    assert counts["executions with rows"] >= 20
    for path in ("writes", "remainders", *(rule.__name__ for rule in SPLITS)):
        assert counts[path], path


def test_a_query_survives_an_internal_error_of_duckdb(oracle):
    sql = (Path(__file__).parent / "composed/internal_errors.sql").read_text().partition(";")[0]
    with (
        Comparison(oracle, 7374) as comparison,
        patch.object(Database, "__init__", autospec=True, side_effect=Database.__init__) as opened,
    ):
        outcomes = comparison.outcomes(Statement(sql), sql, sql, None)

        assert comparison.agree(Statement(sql), outcomes), outcomes
        assert any(call.kwargs.get("is_fallback") for call in opened.call_args_list)


@full_only
def test_a_wrong_rewrite_is_found(oracle, monkeypatch):
    divide = Split.__init__

    def without_filter(split, query, division, type_of):
        divide(split, query, division._replace(lower_conditions=()), type_of)

    monkeypatch.setattr(Split, "__init__", without_filter)
    outcomes = next(differences(oracle, 0)).outcomes

    assert outcomes["postgres"] == outcomes["duckdb"] != outcomes["auto"]
    assert outcomes["auto"].error is None


def test_a_random_write_that_returns_other_rows_is_found(oracle):
    statements = (Statements(Random(n), {}).statement("random_write") for n in range(100))
    statement = next(each for each in statements if "WHERE id IN" in each.template)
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


class Bug(NamedTuple):
    """A fault, imitated by a change to the store's statements, and the part of the outcome that shows it."""

    form: str
    pattern: str
    replacement: str
    revealed_by: str


BUGS = {
    "VALUES are returned in another order": Bug(
        "insert_values", r"VALUES (\(\d+, [^()]*\)), (\(\d+, [^()]*\))(?!.* no\b)", r"VALUES \2, \1", "rows"
    ),
    "an insert ignores ORDER BY": Bug(
        "insert_query",
        r"(?<=q WHERE TRUE ORDER BY )c\d[A-Z ]*, id[A-Z ]*?(?= ON | RET)",
        "id DESC",
        "rows",
    ),
    "an updated row is reported as new": Bug("insert_values", "xmax = 0", "TRUE", "rows"),
    "a lock in FROM is not taken": Bug("effect", r"(FROM|LATERAL) pg_advisory\w+", r"\1 abs", "locks"),
    "a lock is taken twice": Bug(
        "effect", r"pg_try_advisory_lock\(abs\([\w.]+\)\)(?= AS c| END)", r"(\g<0> AND \g<0>)", "locks"
    ),
    "a setting is lost": Bug("effect", "'app.value'", "'app.other'", "setting"),
    "an unused output is not evaluated": Bug(
        "effect",
        r"^(SELECT (?:c0|w.c0|1|count\(\*\)).*)nextval\('calls'\) AS c1",
        r"\g<1>1 AS c1",
        "next_value",
    ),
    "an expression precedes the limit": Bug(
        "failure_behind_limit", r"ORDER BY (\S+) DESC NULLS LAST", r"\g<0>, 1 / \1", "sqlstate"
    ),
    "a rank separates spellings": Bug(
        "spelled_read",
        r"(rank\(\) OVER [^)]*ORDER BY (t\d+\.\w+)[A-Z ]*)\)",
        r"\1, CAST(\2 AS text))",
        "rows",
    ),
    "a join compares spellings": Bug(
        "spelled_read", "ON a.v = b.v", "ON CAST(a.v AS text) = CAST(b.v AS text)", "rows"
    ),
    "a subquery loses its type": Bug(
        "write_with_subqueries", r"\(t\d+\.r \+ CAST\(16.35 AS real\)\)", r"CAST(\g<0> AS float8)", "stored"
    ),
    "CASE does not guard a subquery": Bug(
        "write_with_subqueries", r"WHEN (?=EXISTS \(SELECT 1 FROM \w+ AS)", "WHEN TRUE OR ", "error"
    ),
}


@quick_cases(every=6)
@pytest.mark.parametrize("bug", BUGS.values(), ids=BUGS)
def test_a_planted_bug_is_found(oracle, bug):
    with Comparison(oracle, 4) as comparison:
        outcomes = comparison.outcomes

        def with_bug(statement, literal, sql, values, in_transaction):
            changed = re.sub(bug.pattern, bug.replacement, sql)
            return {} if changed == sql else outcomes(statement, literal, changed, values, in_transaction)

        with patch.object(comparison, "outcomes", with_bug):
            difference = next(filter(None, (comparison.check(number, bug.form) for number in range(500))))
        expected, found = difference.outcomes["postgres"], difference.outcomes["auto"]

        assert getattr(found, bug.revealed_by) != getattr(expected, bug.revealed_by), difference
        assert bool(found.error) == (bug.revealed_by == "error"), difference
        assert comparison.check(difference.number, bug.form) is None


@full_only
@pytest.mark.usefixtures("oracle")
@pytest.mark.slow
def test_a_stopped_run_reports_its_count():
    command = [sys.executable, "-m", "tests.query.composed", "--seeds=20", "--jobs=2"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
        progress = process.stdout.readline()
        process.send_signal(signal.SIGTERM)
        totals = [line.split() for line in process.stdout]

    assert progress.startswith("50 statements, 0 differences")
    assert 50 <= next(int(count) for count, *name in totals if name == ["statements"]) < 1000
    assert process.returncode == 0
