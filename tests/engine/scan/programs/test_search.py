"""Semi, anti and left joins whose condition must be tested on the several partners of a key."""

from collections import Counter

import pytest

from crescando.engine.scan.programs.assembler import Assembler
from tests.engine.scan.programs.harness import Recorded, routed, spy
from tests.scale import quick_cover
from tests.sql.paths import in_duckdb, in_storage

JOINS = {
    "semi": "SELECT id FROM d WHERE EXISTS (SELECT 1 FROM t WHERE t.n = d.n AND {})",
    "anti": "SELECT id FROM d WHERE NOT EXISTS (SELECT 1 FROM t WHERE t.n = d.n AND {})",
    "left": "SELECT d.id, t.id, t.s FROM d LEFT JOIN t ON t.n = d.n AND {}",
}

CONDITIONS = {
    "instructions": "t.id < d.id * 3",
    "NULL": "(t.x > d.x + 240 OR t.big = d.big)",
    "call": "t.id < 3000 AND t.s || d.s LIKE '%11s%1'",
    # It would fail on the row that stands for no partner.
    "fallible": "d.id * 50 / coalesce(t.id + 1, 0) > 9",
}


@quick_cover
@pytest.mark.parametrize("method", ["scanned", "restricted"])
@pytest.mark.parametrize("condition", CONDITIONS.values(), ids=CONDITIONS)
@pytest.mark.parametrize("join", JOINS.values(), ids=JOINS)
def test_a_search_agrees_with_duckdb(store, join, condition, method):
    sql = join.format(condition)
    with routed(method), spy(Assembler, "search") as search:
        found = Counter(in_storage(store, sql).rows())

    assert found == Counter(in_duckdb(store, sql).rows())
    assert found
    assert search.called


@pytest.mark.parametrize("negation", ["", "NOT"])
def test_a_search_stops_at_the_first_match(store, negation):
    def work(condition):
        exists = f"EXISTS (SELECT 1 FROM t WHERE t.id % 2 = d.id % 2 AND {condition})"
        recorded = Recorded(store, [f"SELECT count(*) FROM d WHERE {negation} {exists}"])
        batch = recorded.batch()
        (execution,) = batch._jobs
        batch.run(None, 0)
        return execution.work

    with routed("scanned"):
        assert 5 * work("t.id > d.id") < work("t.id > d.id AND t.id < d.id")


def test_a_condition_that_can_fail_is_tested_on_every_partner(store):
    """Otherwise the error would depend on the order of the rows."""
    exists = "EXISTS (SELECT 1 FROM t WHERE t.id % 2 = d.id AND d.id / (t.id - 39998 - d.id) <= 0)"

    assert Recorded(store, [f"SELECT count(*) FROM d WHERE {exists}"]).answers() == {0: "division by zero"}
