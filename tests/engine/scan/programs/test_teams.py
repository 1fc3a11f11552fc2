"""Joins in one batch: shared scans, the sieve, their order, and the isolation of failures."""

from collections import Counter
from itertools import count
from random import Random

import numpy as np
import pyarrow as pa
import pytest

import crescando
from crescando.engine.kernels import program_format as ops
from crescando.engine.parallel import SERIAL
from crescando.engine.scan import program_reads
from crescando.engine.scan.programs import batches, teams
from crescando.engine.scan.programs.joins import Scanned
from crescando.engine.scan.programs.scans import Scan
from tests.engine.compiled import using
from tests.engine.scan.programs.harness import BackwardWorkers, Recorded, dividing, routed, spy

QUERIES = [
    "SELECT a.v, sum(f.id) FROM f JOIN a ON a.id = x WHERE a.v < {0} GROUP BY 1",
    "SELECT count(*) FROM f JOIN a ON a.id = x JOIN b ON b.id = y WHERE a.v = {0} AND b.v > {1}",
    "SELECT f.id FROM f JOIN b ON b.id = y WHERE b.v = {0} AND z BETWEEN {1} AND {1} + 1",
    "SELECT sum(a.v) FROM f LEFT JOIN a ON a.id = x AND a.v > {0} WHERE z = {1} AND f.id > {0}000",
    "SELECT sum(z) FROM f WHERE y IN (SELECT v FROM a WHERE id < {0}0) AND z % 3 = 1",
    "SELECT sum(id) FROM f WHERE z < {1} AND NOT EXISTS (SELECT 1 FROM b WHERE b.id = y AND v > {0})",
]


@pytest.fixture(scope="module")
def store():
    rng = np.random.default_rng(0)

    def numbers(n, high):
        return pa.array(rng.integers(0, high, n), mask=rng.random(n) < 0.05)

    n = 70_001
    tables = {"f": {"id": np.arange(n), "x": numbers(n, 330), "y": numbers(n, 90), "z": numbers(n, 20)}}
    tables |= {name: {"id": np.arange(n) + 3, "v": numbers(n, 20)} for name, n in (("a", 300), ("b", 80))}
    with using("numba"), crescando.open(timeout_s=120) as opened:
        for name, columns in tables.items():
            opened.create_table(name, like=pa.table(columns), primary_key="id").insert(
                pa.table(columns)
            ).result()
        opened.sql("DELETE FROM f WHERE id % 11 = 0")
        yield opened


@pytest.fixture(autouse=True)
def small_limits(monkeypatch):
    monkeypatch.setattr(teams, "SIFTED_ROWS_MIN", 10_000)
    monkeypatch.setattr(program_reads, "READ_WORK_MAX", 30_000)
    with routed("scanned"):
        yield


def bags(answers):
    return {number: rows if isinstance(rows, str) else Counter(rows) for number, rows in answers.items()}


def n_sifted(scans):
    return sum(bool(call.args[0].frame[ops.SIEVE]) for call in scans.call_args_list)


def statements(n):
    rng = Random(n)
    return [QUERIES[k % len(QUERIES)].format(rng.randrange(1, 9), rng.randrange(1, 15)) for k in range(n)]


@pytest.mark.parametrize(
    ("kernel_set", "n", "workers"),
    [("numpy", 20, SERIAL), ("numba", 20, BackwardWorkers()), ("numba", 64, SERIAL)],
)
def test_a_sieve_changes_no_result(store, kernel_set, n, workers):
    recorded = Recorded(store, statements(n))
    with using(kernel_set), dividing(), spy(Scan, "__init__") as scans:
        assert bags(recorded.answers(workers=workers)) == bags(recorded.alone())
    assert n_sifted(scans) >= 3


def test_a_large_team_gets_several_sieves(store):
    n = ops.TEAM_MAX + 5
    recorded = Recorded(store, [QUERIES[1].format(k % 20, k % 13) for k in range(n)])
    with spy(Scan, "__init__") as scans:
        assert recorded.answers() == recorded.alone()
    assert n_sifted(scans) == n


def test_a_sieve_that_drops_keys_is_found(store, monkeypatch):
    recorded, found = Recorded(store, statements(20)), Scanned.found
    monkeypatch.setattr(Scanned, "found", lambda *x: found(*x)[1:])
    recorded.engine._programs.forget()
    assert bags(recorded.answers()) != bags(recorded.alone())


@pytest.mark.parametrize("is_short_of_memory", [False, True])
def test_a_scan_runs_once_for_the_members_that_agree_on_its_constants(store, monkeypatch, is_short_of_memory):
    recorded = Recorded(store, [QUERIES[1].format(k % 2, 5) for k in range(6)])
    expected = recorded.alone()
    if is_short_of_memory:
        monkeypatch.setattr(program_reads, "SHARED_BYTES_MAX", -1)
    recorded.engine._programs.forget()
    with spy(Scanned, "finish") as scans:
        assert recorded.answers() == expected
    assert scans.call_count >= 3 if is_short_of_memory else scans.call_count == 3


def test_a_join_on_few_zones_is_delivered_first(store):
    recorded = Recorded(store, [*statements(6), "SELECT max(v) FROM f JOIN a ON a.id = x WHERE f.id < 50"])
    assert next(iter(recorded.answers())) == 6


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
    expected, rounds = recorded.alone(), count()
    victims = [(recorded.reads[0].sender, 0)]
    found = recorded.answers(cancelled=lambda: victims if next(rounds) >= n_rounds else [])

    assert [number for number, rows in expected.items() if isinstance(rows, str)] == [2, 3]
    del expected[0]
    assert bags(found) == bags(expected)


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
