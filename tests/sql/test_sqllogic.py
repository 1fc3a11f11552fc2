"""The sqllogictest corpus returns its recorded results, and the runner detects when it does not."""

from pathlib import Path

import pytest

from crescando.client.execution.dispatcher import Dispatcher
from crescando.query.execute.analytic import terms
from crescando.query.rewrite import pushdown
from tests.scale import FULL, quick_cases
from tests.sql.sqllogic import AFTER_REFUSAL, DIFFERENCES, corpus, run, sampled
from tests.sql.sqllogic_format import Query, Statement, hashed, is_right, read_file

pytestmark = pytest.mark.differential

NOT_RUN = {"evidence-in1": 78, "evidence-slt_lang_aggfunc": 10, "evidence-slt_lang_update": 6}
"""These small files test SQLite's own extensions."""

SETUP = [
    Statement(1, "CREATE TABLE t (pk INTEGER PRIMARY KEY, a FLOAT)", False),
    Statement(2, "INSERT INTO t VALUES (1, 2.5), (2, NULL)", False),
]


def wrong_lines(tally):
    return sorted(int(each.split(":")[0].removeprefix("line ")) for each in tally.wrong)


@quick_cases(every=3)
@pytest.mark.skipif(not corpus(), reason="set CRESCANDO_SQLLOGIC to a directory of sqllogictest files")
@pytest.mark.parametrize("path", corpus() or [Path()], ids=lambda path: path.name)
def test_the_corpus_returns_the_recorded_results(path):
    tally = run(read_file(path) if FULL else sampled(read_file(path), 40, seed=0))

    assert tally.wrong == []
    assert tally.right > 0
    assert tally.not_run.total() <= NOT_RUN.get(path.name.split(".")[0], 0.05 * tally.queries)


def test_wrong_results_and_unlisted_errors_are_reported():
    records = [
        Query(3, "SELECT pk FROM t WHERE a > 2", "I", "rowsort", "", ("2",)),
        Query(4, "SELECT pk FROM t WHERE a > 2", "I", "rowsort", "", (hashed(["2"]),)),
        Query(5, "SELECT pk, a FROM t", "IR", "rowsort", "", ("1", "2.500", "2", "NULL")),
        Query(6, "SELECT pk FROM t ORDER BY 1 DESC", "I", "nosort", "", ("1", "2")),
        Query(7, "SELECT missing / 2 FROM t", "I", "nosort", "", ()),
        Query(8, "SELECT pk / 0 FROM t", "I", "nosort", "", ("NULL", "NULL")),
        Query(9, "SELECT pk, pk FROM t", "I", "rowsort", "", ("1", "2")),
        Query(10, "SELECT group_concat(pk) FROM t", "T", "nosort", "", ("1,3",)),
        Statement(11, "DELETE FROM t WHERE pk = 3", True),
        Statement(12, "DELETE FROM t WHERE missing = 3", False),
        Query(13, "SELECT pk FROM t", "I", "rowsort", "", ()),
    ]

    tally = run(SETUP + records)

    assert wrong_lines(tally) == [3, 4, 6, 7, 9, 10, 11, 12]
    assert (tally.right, tally.not_run) == (1, {"Division by zero": 1, AFTER_REFUSAL: 1})


def test_planted_bugs_are_not_mistaken_for_differences(monkeypatch):
    monkeypatch.setattr(Dispatcher, "execution", "duckdb")
    # Both statements match patterns of listed differences.
    divided = "SELECT x.pk / 2 * 2 FROM t x, t y GROUP BY x.pk"
    joined = "SELECT t.pk / 1 FROM t LEFT JOIN u USING (pk) WHERE u.pk IS NULL"
    records = [
        *SETUP,
        Statement(3, "CREATE TABLE u (pk INTEGER PRIMARY KEY)", False),
        Statement(4, "INSERT INTO u VALUES (1)", False),
        Query(5, divided, "I", "rowsort", "", ("0", "2")),
        Query(6, joined, "I", "rowsort", "", ("2",)),
    ]
    assert run(records).right == 2

    arithmetic = terms.TermWriter._arithmetic
    monkeypatch.setattr(terms.TermWriter, "_arithmetic", lambda *args: arithmetic(*args).replace("//", "/"))
    monkeypatch.setattr(
        pushdown, "_filters_of", lambda query, _: list(filter(None, [query.pipeline.row_filter]))
    )
    tally = run(records)

    assert (wrong_lines(tally), tally.not_run) == ([5, 6], {})


def test_every_difference_is_documented():
    page = (Path(__file__).parents[2] / "docs/reference/queries.md").read_text()

    assert [name for name in DIFFERENCES if f"| {name} |" not in page] == []


def test_values_are_written_as_the_format_specifies():
    expected = sorted(("(empty)", "-1", "0", "0.333", "1.000", "NULL", "a@b", "NULL", "2"))
    rows = [(-1.5, "", 1 / 3), ("x", "a\nb", 1), ("2 b", None, None)]

    assert is_right(Query(1, "", "ITR", "valuesort", "", tuple(expected)), rows)
