"""The README and the manual quote the figures of the results file, and no others."""

import re

import pytest

from benchmarks.published.pages import formatted, locate, read_passages, updated
from benchmarks.published.runs import RUNS, read_results
from benchmarks.report import ROOT

PASSAGES = read_passages()
RESULTS = read_results()

MEASURED_CELL = re.compile(r"\| \**(?:Up to )?(\d[\d.,]*)(?: s| ms| GB)?\**(?= \|)")
"""A cell that has only a number."""

UNMEASURED_COLUMNS = {"Their number", "The paper"}
RECOMMENDATION = " to provide**"


def read(name):
    return (ROOT / name).read_text(encoding="utf-8")


def cells_without_source(page, passages):
    covered = {span for each in passages for span in locate(page, each)}
    found = []
    for table in re.finditer(r"(?m)(?:^\|.*\n)+", page):
        header = table[0].partition("\n")[0].split("|")
        for cell in MEASURED_CELL.finditer(page, *table.span()):
            before = page[: cell.end()].rpartition("\n")[2]
            is_exempt = header[before.count("|")].strip() in UNMEASURED_COLUMNS or RECOMMENDATION in before
            if cell.span(1) not in covered and not is_exempt:
                found.append(before)
    return found


@pytest.mark.parametrize("name", PASSAGES)
def test_a_page_agrees_with_the_results(name):
    page = read(name)

    assert page == updated(page, PASSAGES[name], RESULTS), "run python -m benchmarks.published --only"
    assert cells_without_source(page, PASSAGES[name]) == []


def test_the_results_come_from_the_listed_commands():
    assert {name: run.command for name, run in RUNS.items()} == {x: y["command"] for x, y in RESULTS.items()}


def test_the_results_come_from_the_versions_that_the_manual_names():
    settings = [each["setting"] for each in RESULTS.values()]
    sentence = "version {crescando}, PostgreSQL {postgresql} and DuckDB {duckdb}"

    assert [
        each
        for each in settings
        if sentence.format(**each) not in read("docs/developers/benchmarks/index.md")
    ] == []


def test_each_run_is_quoted():
    fields = [locate(read(name), each) for name, passages in PASSAGES.items() for each in passages]

    assert {run for each in fields for run, _ in each.values()} == RUNS.keys()


def test_an_outdated_a_reworded_and_an_added_figure_are_found():
    page = "| Work | Ratio |\n| --- | --- |\n| Short reads | 4.9 |\n"
    passages, results = ["| Short… | {run.reads} |"], {"run": {"figures": {"reads": 5.81}}}

    assert updated(page, passages, results) == page.replace("4.9", "5.8")
    with pytest.raises(ValueError, match="0 times"):
        updated(page.replace("Short", "Long"), passages, results)
    assert cells_without_source(page + "| Writes | 2.0 s |\n", passages) == ["| Writes | 2.0 s"]


@pytest.mark.parametrize(
    ("figure", "shown"),
    [
        (303, "303"),
        (5330.0, "5,300"),
        (11.6, "12"),
        (9.96, "10"),
        (0.999, "1.0"),
        (0.0351, "0.035"),
        (0.0, "0"),
    ],
)
def test_measurements_have_two_digits_and_counts_all(figure, shown):
    assert formatted(figure) == shown
