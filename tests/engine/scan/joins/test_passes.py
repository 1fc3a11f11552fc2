"""Joins of different shapes in one run: the sieve, their order, and the isolation of failures."""

from random import Random

import msgspec
import numpy as np
import pyarrow as pa
import pytest

import crescando
from crescando.engine.base import Rows
from crescando.engine.expressions.aggregate import finish_value
from crescando.engine.expressions.values import to_column
from crescando.engine.scan.engine import ScanEngine
from crescando.engine.scan.joins import estimates, reads, scanner, sieve, sources
from crescando.engine.scan.match.sampling import SampledTable, TableSample
from crescando.engine.scan.results import ResultBuilder
from tests.engine.compiled import using
from tests.engine.scan.joins.test_kept import spy
from tests.sql.joins import outcome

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
    with crescando.open(timeout_s=120) as opened:
        for name, columns in tables.items():
            opened.create_table(name, like=pa.table(columns), primary_key="id").insert(
                pa.table(columns)
            ).result()
        opened.sql("DELETE FROM f WHERE id % 11 = 0")
        yield opened


@pytest.fixture(autouse=True)
def small_limits(monkeypatch):
    monkeypatch.setattr(sieve, "ROWS_MIN", 10_000)
    monkeypatch.setattr(estimates, "SCAN_COST", -(10**9))
    monkeypatch.setattr(scanner, "BLOCK_ROWS", 20_000)
    monkeypatch.setattr(scanner, "SHARED_BLOCK_ROWS", 15_001)


def columns_of(page):
    if isinstance(page, Rows):
        return [each.to_list() for each in page.columns]
    values = [to_column(finish_value(each, int(page.offsets[-1]))) for each in page.states]
    return [each.to_list() for each in (*page.keys, *values)]


class Recorded:
    """The admitted joins of some statements, numbered from 0."""

    def __init__(self, store, statements):
        with spy(ScanEngine, "_execute_joins") as execute, spy(reads.JoinReads, "run") as run:
            for sql in statements:
                outcome(store.sql_nowait(sql).result)
        self._engine = execute.call_args.args[0]
        joins = [each for call in run.call_args_list for each in call.args[2]]
        self.joins = [msgspec.structs.replace(each, number=n, position=n + 1) for n, each in enumerate(joins)]
        assert len(joins) == len(statements)

    def answers(self, joins, cancelled=tuple):
        """Return the rows of each join by its number, in the order of delivery; None if it has failed."""
        tables = {key: SampledTable(each, TableSample(each)) for key, each in self._engine._tables.items()}
        builder, results, found = ResultBuilder([joins[0].sender]), [], {}
        with np.errstate(all="ignore"):
            for must_deliver in self._engine._joins.run(
                reads.JoinRun(tables, builder, bool, cancelled), joins
            ):
                results += builder.take(0) if must_deliver else ()
        for result in (*results, *builder.take(0)):
            found |= dict.fromkeys(each.number for each in result.failed)
            for page in (*result.rows, *result.partials):
                rows = list(map(repr, zip(*columns_of(page), strict=True)))
                for number, start, stop in zip(page.number, page.offsets, page.offsets[1:], strict=False):
                    found[int(number)] = sorted(rows[start:stop])
        return found

    def alone(self):
        return {each.number: self.answers([each])[each.number] for each in self.joins}


def statements(n):
    rng = Random(n)
    return [QUERIES[k % len(QUERIES)].format(rng.randrange(1, 9), rng.randrange(1, 15)) for k in range(n)]


@pytest.mark.parametrize(("kernel_set", "n"), [("numpy", 14), ("numba", 6), ("numba", 64), ("numba", 80)])
def test_a_sieve_changes_no_result(store, kernel_set, n):
    recorded = Recorded(store, statements(n))
    with using(kernel_set), spy(sources.TableSource, "select") as selected:
        assert recorded.answers(recorded.joins) == recorded.alone()
    assert selected.call_count >= 3


def test_a_sieve_that_drops_unlisted_keys_is_found(store, monkeypatch):
    recorded, united = Recorded(store, statements(12)), sieve._united
    monkeypatch.setattr(sieve, "_united", lambda *x: np.append(united(*x)[:-1], np.uint8(0)))
    assert recorded.answers(recorded.joins) != recorded.alone()


def test_a_join_on_few_zones_is_delivered_first(store):
    recorded = Recorded(store, [*statements(6), "SELECT max(v) FROM f JOIN a ON a.id = x WHERE f.id < 50"])
    assert next(iter(recorded.answers(recorded.joins))) == 6


def test_a_failing_and_a_cancelled_join_leave_the_others_alone(store):
    dividing = "SELECT sum(10 / (v - 4)) FROM f JOIN a ON a.id = x WHERE v = {}"
    recorded = Recorded(store, [*map(dividing.format, (3, 4, 5)), *statements(12)])
    expected, victim = recorded.alone(), recorded.joins[3]
    with spy(sources.TableSource, "select") as selected:
        found = recorded.answers(recorded.joins, lambda: [(victim.sender, 3)] if selected.called else [])

    assert [number for number, rows in expected.items() if rows is None] == [1]
    del expected[3]
    assert not found.pop(3, None)
    assert found == expected


@pytest.mark.parametrize(
    "sql",
    [
        "SELECT count(*) FROM f JOIN a ON a.id = x WHERE a.v <> a.id AND z / (a.v - a.id) >= 0",
        "SELECT count(*) FROM f JOIN a ON a.id = x JOIN b ON b.id = a.v WHERE z / a.v >= 0",
        "SELECT count(*) FROM f JOIN a ON a.id = x WHERE y <> z AND 5 / (y - z) > 0",
    ],
)
def test_an_expression_does_not_fail_on_the_rows_that_its_table_drops(store, monkeypatch, sql):
    monkeypatch.setattr(estimates, "SCAN_COST", 10**12)
    store.sql("UPDATE a SET v = id WHERE id = 7")
    assert Recorded(store, [sql]).alone()[0]
