"""A scan that is divided among threads returns what an undivided one does, in the same order."""

from unittest.mock import patch

import numpy as np
import pytest
from msgspec.structs import replace

from crescando.composition.runtime.scan_threads import HelperPool
from crescando.compute.statement.row_errors import NO_MEMORY
from crescando.engine.memory import NoRoomError
from crescando.engine.scan.programs import division, totals
from crescando.engine.scan.programs.scans import ProgramScan
from crescando.errors import QueryMemoryError
from crescando.types import FULL_RING, KeyRange
from tests.engine.scan.programs.harness import BackwardWorkers, Recorded, dividing, routed, spy

QUERIES = {
    "totals": "SELECT count(*), sum(big), min(n), max(x), avg(x), count(n) FROM t WHERE id > 5",
    "groups": "SELECT n, s, count(*), sum(big), min(id), max(s) FROM t GROUP BY 1, 2",
    "groups of one part": "SELECT id / 900, sum(n), count(DISTINCT n) FROM t WHERE id > 15000 GROUP BY 1",
    "hashed groups": "SELECT big, count(*), max(id) FROM t GROUP BY 1",
    "no groups": "SELECT n, count(DISTINCT s) FROM t WHERE n + id < 0 GROUP BY 1",
    "distinct in bitmaps": "SELECT id / 7000, count(DISTINCT n), count(DISTINCT s) FROM t GROUP BY 1",
    "distinct in pairs": "SELECT n % 5, count(DISTINCT big), count(DISTINCT x) FROM t GROUP BY 1",
    "distinct in many groups": "SELECT big, count(DISTINCT id) FROM t GROUP BY 1",
    "rows": "SELECT id, s, x FROM t WHERE n % 7 = 1",
    "best rows": "SELECT x, id FROM t ORDER BY x DESC, id LIMIT 30",
    "duplicates": "SELECT d.id, t.id, t.s FROM d JOIN t ON t.big = d.big AND t.n <> d.n",
    "outer duplicates": "SELECT a.id, b.id FROM t a LEFT JOIN t b ON a.big = b.big AND b.n < a.n AND b.n < 9",
    "subquery": "SELECT id, c FROM d JOIN (SELECT n, count(DISTINCT s) c FROM t GROUP BY 1) g USING (n)",
    "not in": "SELECT id FROM d WHERE id NOT IN (SELECT n * 2 FROM t WHERE n > 3)",
}


@pytest.fixture(autouse=True)
def divided():
    with dividing(), routed("scanned"):
        yield


def is_unchanged(recorded, workers, reads=None):
    expected = recorded.answers(reads)
    assert not isinstance(expected[0], str)
    with spy(ProgramScan, "add_part") as parts:
        found = recorded.answers(reads, workers)
    assert parts.called
    return found == expected


@pytest.mark.parametrize("sql", QUERIES.values(), ids=QUERIES)
def test_division_changes_no_result(store, sql):
    recorded, threads = Recorded(store, [sql]), HelperPool(2)
    try:
        assert is_unchanged(recorded, BackwardWorkers())
        assert is_unchanged(recorded, threads)
    finally:
        threads.close(10)


@pytest.mark.parametrize("n_values_max", [0, 1 << 24], ids=["pairs", "bitmaps"])
def test_the_distinct_values_of_a_partial_scope_are_merged(store, monkeypatch, n_values_max):
    monkeypatch.setattr(totals, "_BITMAP_VALUES_MAX", n_values_max)
    recorded = Recorded(store, ["SELECT s, count(DISTINCT id % 5000) FROM t GROUP BY 1"])
    recorded.engine._forget_programs()
    reads = [replace(recorded.reads[0], scope=(KeyRange(0, FULL_RING.high // 3),))]

    assert is_unchanged(recorded, BackwardWorkers(), reads)
    assert recorded.answers(reads) != recorded.answers()


@pytest.mark.parametrize("error", [QueryMemoryError(NO_MEMORY), MemoryError(), NoRoomError()], ids=repr)
def test_a_commit_check_is_answered_although_a_part_finds_no_memory(store, error):
    recorded = Recorded(store, ["SELECT count(*), sum(n::int) FROM t WHERE id > 5"])
    expected, errors = recorded.answers(), [error]

    def add_part(scan, add=ProgramScan.add_part):
        if errors:
            raise errors.pop()
        return add(scan)

    with patch.object(ProgramScan, "add_part", add_part):
        assert recorded.answers(workers=BackwardWorkers()) == expected
    assert not errors


def test_an_error_in_the_last_part_fails_the_join(store):
    recorded = Recorded(
        store, ["SELECT sum(9 / (t.id - 39999 + d.n - d.n)) FROM t JOIN d ON d.id = t.id % 9"]
    )

    assert recorded.answers(workers=BackwardWorkers()) == {0: "division by zero"}


@pytest.mark.parametrize("name", ["distinct in bitmaps", "hashed groups"])
def test_groups_that_are_merged_wrongly_are_found(store, name):
    def misnumbered(scan, merge=division._merged_groups):
        scan.parts.reverse()
        whole, numbers = yield from merge(scan)
        return whole, list(map(np.zeros_like, numbers))

    with patch.object(division, "_merged_groups", misnumbered):
        assert not is_unchanged(Recorded(store, [QUERIES[name]]), BackwardWorkers())
