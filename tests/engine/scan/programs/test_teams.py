"""Joins in one batch: teams, the order of delivery, and the isolation of failures."""

from collections import Counter
from itertools import count
from random import Random

import numpy as np
import pyarrow as pa
import pytest
from msgspec.structs import replace

import crescando
from crescando.engine.parallel import SERIAL
from crescando.engine.scan import program_reads
from crescando.engine.scan.programs import batches, teams
from crescando.engine.scan.programs.joins import Scanned
from tests.compute.compiled import using
from tests.engine.scan.programs.harness import (
    METHODS,
    BackwardWorkers,
    Recorded,
    dividing,
    formed_teams,
    routed,
    spy,
)
from tests.scale import quick_cover

QUERIES = [
    "SELECT a.v, sum(f.id) FROM f JOIN a ON a.id = x WHERE a.v < {0} GROUP BY 1",
    "SELECT count(*) FROM f JOIN a ON a.id = x JOIN b ON b.id = y WHERE a.v = {0} AND b.v > {1}",
    "SELECT f.id FROM f JOIN b ON b.id = y WHERE b.v = {0} AND z BETWEEN {1} AND {1} + 1",
    "SELECT sum(a.v) FROM f LEFT JOIN a ON a.id = x AND a.v > {0} WHERE z = {1} AND f.id > {0}000",
    "SELECT sum(z) FROM f WHERE y IN (SELECT v FROM a WHERE id < {0}0) AND z % 3 = 1",
    "SELECT sum(id) FROM f WHERE z < {1} AND NOT EXISTS (SELECT 1 FROM b WHERE b.id = y AND v > {0})",
]
STAR = "FROM f JOIN a ON a.id = x JOIN b ON b.id = y"
SHAPES = {
    "two dimensions": f"SELECT a.v, b.s, sum(z) {STAR} WHERE a.v < {{0}} AND b.s = 's{{1}}' GROUP BY 1, 2",
    "disjunction": f"SELECT count(*), min(z) {STAR} WHERE NOT (a.v < {{0}} OR b.v = {{1}} OR z > {{1}})",
    "lists": f"SELECT sum(z) {STAR} WHERE a.v NOT IN ({{0}}, 19) AND b.s IN ('s{{1}}', 's{{0}}x')",
    "patterns": f"SELECT count(DISTINCT x) {STAR} WHERE a.s LIKE '%{{0}}' AND b.s NOT LIKE 's{{1}}%'",
    "evaluated": f"SELECT sum(DISTINCT z * a.v) {STAR} WHERE (a.v + z) % 9 = {{0}} AND b.v < {{1}}",
    "wide steps": f"SELECT count(*) {STAR} WHERE a.wide BETWEEN {{0}}000000 AND {{1}}000000",
    "sparse keys": "SELECT count(*), sum(a.v) FROM f JOIN a ON a.id * 10000000000 = x * 10000000000"
    " WHERE a.v < {0} AND z < {1}",
    "duplicates": "SELECT b.v, count(*) FROM f JOIN b ON b.v = z WHERE b.id < {1}0 AND x < {0} GROUP BY 1",
    "best rows": f"SELECT f.id, z {STAR} WHERE a.v = {{0}} AND b.v < {{1}} ORDER BY z DESC, f.id LIMIT 5",
    "grouped subquery": "SELECT a.id, c FROM a JOIN (SELECT x, count(*) c FROM f WHERE z < {0} GROUP BY 1) g"
    " ON x = a.id WHERE v < {1}",
}


@pytest.fixture(scope="module")
def store():
    rng = np.random.default_rng(0)

    def numbers(n, high):
        return pa.array(rng.integers(0, high, n), mask=rng.random(n) < 0.05)

    n = 70_001
    tables = {"f": {"id": np.arange(n), "x": numbers(n, 330), "y": numbers(n, 90), "z": numbers(n, 20)}}
    for name, n in ("a", 300), ("b", 80):
        tables[name] = {"id": np.arange(n) + 3, "v": numbers(n, 20), "wide": numbers(n, 15_000_000)}
        tables[name]["s"] = [None if each is None else f"s{each}" for each in numbers(n, 15).to_pylist()]
    with using("numba"), crescando.open(timeout_s=120) as opened:
        for name, columns in tables.items():
            opened.create_table(name, like=pa.table(columns), primary_key="id").insert(
                pa.table(columns)
            ).result()
        opened.sql("DELETE FROM f WHERE id % 11 = 0")
        yield opened


@pytest.fixture(autouse=True)
def small_limits(monkeypatch):
    monkeypatch.setattr(program_reads, "READ_WORK_MAX", 30_000)
    with routed("scanned"):
        yield


def bags(answers):
    return {number: rows if isinstance(rows, str) else Counter(rows) for number, rows in answers.items()}


def statements(n, queries=QUERIES):
    rng = Random(n)
    return [queries[k % len(queries)].format(rng.randrange(1, 9), rng.randrange(1, 15)) for k in range(n)]


@pytest.mark.parametrize(
    ("kernel_set", "n", "workers"),
    [("numpy", 30, SERIAL), ("numba", 30, BackwardWorkers()), ("numba", 64, SERIAL)],
)
def test_teams_change_no_result(store, kernel_set, n, workers):
    recorded = Recorded(store, statements(n))
    with using(kernel_set), dividing():
        found, sizes = recorded.in_teams(workers=workers)
        assert bags(found) == bags(recorded.alone())
    assert len(sizes) == len(QUERIES)


@pytest.mark.parametrize("sql", SHAPES.values(), ids=SHAPES)
def test_members_may_differ_in_the_constants_of_any_predicate(store, sql):
    recorded = Recorded(store, statements(7, [sql]))
    expected = bags(recorded.alone())
    assert len({frozenset(each.items()) for each in expected.values()}) > 2
    for method in METHODS:
        with routed(method):
            found, sizes = recorded.in_teams()
        assert (bags(found), sizes) == (expected, [7]), method


def test_null_is_not_in_an_empty_list(store):
    join = "SELECT count(*) FROM f JOIN a ON a.id = x"
    (read,) = (recorded := Recorded(store, [f"{join} WHERE NOT (z IN (47, 48) OR a.v > 99)"])).reads
    lists = {(): "", (3,): "AND z <> 3", (3, 4): "AND z NOT BETWEEN 3 AND 4", (99,): "AND z IS NOT NULL"}
    recorded.reads = [
        replace(read, number=number, parameters=tuple(own if x == (47, 48) else x for x in read.parameters))
        for number, own in enumerate(lists)
    ]
    expected = [store.sql(f"{join} WHERE a.v <= 99 {each}").rows() for each in lists.values()]
    assert recorded.alone() == dict(enumerate(expected))
    assert recorded.in_teams() == (dict(enumerate(expected)), [4])


@pytest.mark.parametrize(("n", "expected"), [(3, []), (64, [64]), (69, [35, 34])])
def test_the_size_of_a_team_is_bounded(store, n, expected):
    recorded = Recorded(store, [QUERIES[1].format(k % 20, k % 13) for k in range(n)])
    assert recorded.in_teams() == (recorded.alone(), expected)


@pytest.mark.parametrize(("long_work", "expected"), [(0, [4, 4]), (1 << 60, [8])])
def test_long_joins_wait_in_a_batch_for_each_shape(store, monkeypatch, long_work, expected):
    monkeypatch.setattr(program_reads, "LONG_WORK", long_work)
    recorded = Recorded(store, statements(8, QUERIES[:2]))
    recorded.engine.execute_or_defer(recorded.reads)
    waiting = recorded.engine.deferred()
    sizes = [each.n_reads for each in waiting]
    for each in waiting:
        each.release()
    assert sizes == expected


def test_a_team_that_confuses_its_members_is_found(store, monkeypatch):
    recorded, steps = Recorded(store, statements(7, QUERIES[:1])), teams._steps
    monkeypatch.setattr(teams, "_steps", lambda x, sets: steps(x, {key: y >> 1 for key, y in sets.items()}))
    assert bags(recorded.in_teams()[0]) != bags(recorded.alone())


def test_a_team_scans_each_table_once(store):
    recorded = Recorded(store, [QUERIES[1].format(k % 2, k % 3) for k in range(6)])
    expected = recorded.alone()
    with spy(Scanned, "finish") as scans:
        assert recorded.in_teams() == (expected, [6])
    assert scans.call_count == 2


def test_a_join_on_few_zones_is_delivered_first(store):
    recorded = Recorded(store, [*statements(6), "SELECT max(v) FROM f JOIN a ON a.id = x WHERE f.id < 50"])
    assert next(iter(recorded.answers())) == 6


@quick_cover
@pytest.mark.parametrize("n_rounds", range(4))
@pytest.mark.parametrize(
    "failing",
    [
        "SELECT sum(z / (v - 4)) FROM f JOIN a ON a.id = x WHERE v = {}",
        "SELECT sum(z) FROM f JOIN a ON a.id = x WHERE 100 / (v - 24 + {} * 5) > 30",
    ],
    ids=["in the last scan", "in a shared scan"],
)
def test_failing_and_cancelled_members_leave_the_others_alone(store, monkeypatch, failing, n_rounds):
    monkeypatch.setattr(batches, "_ROUNDS_MAX", 1)
    recorded = Recorded(store, [*map(failing.format, (5, 5, 4, 4, 6, 7, 8)), *statements(6)])
    recorded.engine._forget_programs()
    expected, rounds = recorded.alone(), count()
    victims = [(recorded.reads[0].sender, 0)]
    with formed_teams() as formed:
        found = recorded.answers(cancelled=lambda: victims if next(rounds) >= n_rounds else [])

    assert [(len(each.binding.members), each.results) for each in formed] == [(7, None)]
    assert [number for number, rows in expected.items() if isinstance(rows, str)] == [2, 3]
    del expected[0]
    assert bags(found) == bags(expected)


@pytest.mark.parametrize(("n_cancelled", "expected_sizes"), [(1, [5]), (4, [5]), (5, [])])
def test_a_team_runs_until_its_last_member_is_cancelled(store, monkeypatch, n_cancelled, expected_sizes):
    monkeypatch.setattr(batches, "_ROUNDS_MAX", 1)
    recorded, rounds = Recorded(store, statements(5, QUERIES[:1])), count()
    expected = {number: rows for number, rows in recorded.alone().items() if number >= n_cancelled}
    victims = [(each.sender, each.number) for each in recorded.reads[:n_cancelled]]

    found, sizes = recorded.in_teams(cancelled=lambda: victims if next(rounds) else [])

    assert (bags(found), sizes) == (bags(expected), expected_sizes)


@pytest.mark.parametrize(
    "sql",
    [
        "SELECT count(*) FROM f JOIN a ON a.id = x WHERE a.v <> a.id AND z / (a.v - a.id) >= 0",
        "SELECT count(*) FROM f JOIN a ON a.id = x JOIN b ON b.id = a.v WHERE z / a.v >= 0",
        "SELECT count(*) FROM f JOIN a ON a.id = x WHERE y <> z AND 5 / (y - z) > 0",
    ],
)
def test_an_expression_does_not_fail_on_the_rows_that_its_table_drops(store, sql):
    store.sql("UPDATE a SET v = id WHERE id = 7")
    with routed("in place"):
        [(n_rows,)] = Recorded(store, [sql]).alone()[0]
    assert n_rows > 0
