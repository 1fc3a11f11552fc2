"""Shapes share one comparison table, with the results of serial execution."""

from itertools import combinations
from random import Random
from unittest.mock import Mock

import msgspec
import pytest

from crescando.compute.expressions.aggregate import finish
from crescando.compute.statement.shape import Aggregate, Kind, Shape
from crescando.engine.kv import KvEngine
from crescando.engine.scan.engine import ScanEngine
from crescando.engine.scan.match import comparisons
from crescando.schema import DataType
from crescando.types import FULL_RING, RING_MAX, KeyRange
from tests.engine.reports import reports
from tests.engine.workbench import Bench, apply, par, table
from tests.scale import quick_cover

INT64, STRING = DataType.INT64, DataType.STRING
COLUMNS = {
    "flag": (DataType.BOOL, lambda k: k % 3 == 0),
    "small": (INT64, lambda k: k % 7),
    "wide": (INT64, lambda k: k % 50 * 100_003),
    "edge": (INT64, lambda k: 2**63 - 1 - k % 5),
    "time": (DataType.TIMESTAMP, lambda k: k % 11 * 60_000_000),
    "price": (DataType.FLOAT64, lambda k: k % 13 / 4),
    "tag": (STRING, lambda k: f"tag {k % 9}"),
    "unique": (STRING, lambda k: f"name {k}"),
}
COUNT = (Aggregate("count", None, "n"),)
N_ROWS = 500


def _row(k):
    return (k, *(None if k % 41 == i else value(k) for i, (_, value) in enumerate(COLUMNS.values())))


def _bench(engine):
    bench = Bench(table(*((name, kind) for name, (kind, _) in COLUMNS.items())))
    bench.engine = engine
    engine.set_ranges([FULL_RING])
    engine.create_table(bench.schema)
    bench.load(*map(_row, range(N_ROWS)))
    return bench


def _where(bench, tests):
    terms = [apply(op, bench.col(name), par(i, bench.col(name).type)) for i, (name, op) in enumerate(tests)]
    return apply("and", *terms) if len(terms) > 1 else terms[0]


def _operation(bench, rng):
    row = dict(zip(bench.schema.column_names, _row(rng.randrange(N_ROWS + 20)), strict=True))
    tests = [
        (name, rng.choice(["="] * 8 + ["<", ">=", "<>"])) for name in rng.sample([*row], rng.randint(1, 3))
    ]
    where, values, draw = _where(bench, tests), [row[name] for name, _ in tests], rng.random()
    if draw < 0.05:
        return bench.insert(_row(N_ROWS + rng.randrange(20)))
    if draw < 0.07 and len(tests) == 3:
        return bench.operation(Shape(Kind.DELETE, 1, 1, where), *values)
    if draw < 0.3 and len(tests) > 1:
        name = rng.choice(["small", "price", "tag"])
        shape = bench.update_shape(where, **{name: par(len(tests), COLUMNS[name][0])})
        return bench.operation(shape, *values, row[name])
    shape = bench.read_shape(where, "k", "tag") if draw < 0.7 else Shape(Kind.READ, 1, 1, where, (), COUNT)
    scope = rng.choice([FULL_RING, KeyRange(0, RING_MAX // 3)])
    return msgspec.structs.replace(bench.operation(shape, *values), scope=(scope,))


def _outcomes(engine):
    bench, rng, outcomes = _bench(engine), Random(1), {}
    for size in (150, 1, 1, 30, 150):
        results = bench.run(*(_operation(bench, rng) for _ in range(size)))
        assert not results.failed
        for part in results.rows:
            rows = list(zip(*(column.to_list() for column in part.columns), strict=True))
            for i, number in enumerate(part.number.tolist()):
                outcomes[number] = sorted(rows[part.offsets[i] : part.offsets[i + 1]])
        for part in results.partials:
            counts = finish(part.states[0], len(part.number)).to_list()
            outcomes.update(zip(part.number.tolist(), counts, strict=True))
        outcomes |= {each.number: each.counts for each in reports(results.written)}
    return outcomes, engine.digest(1, FULL_RING)


@pytest.fixture(scope="module")
def expected():
    return _outcomes(KvEngine())


@quick_cover
@pytest.mark.parametrize("block_rows", [None, 101])
@pytest.mark.parametrize("is_indexed", [False, True])
def test_mixed_shapes_equal_the_reference_engine(kernel_set, expected, block_rows, is_indexed, monkeypatch):
    monkeypatch.setattr(comparisons, "index_column", built := Mock(wraps=comparisons.index_column))
    if is_indexed:
        monkeypatch.setattr(comparisons, "SWEEPS_PER_PROBE", 1)
        monkeypatch.setattr(comparisons, "INDEX_TESTS_MIN", 0)
        monkeypatch.setattr(comparisons, "INDEX_SHARE_MAX", 0.2)
    assert _outcomes(ScanEngine(block_rows)) == expected
    indexed = {call.args[0].column for call in built.call_args_list}
    assert len(indexed) > 4 if is_indexed else len(indexed) == 1  # Sequential codes are always probed.


def test_a_string_that_the_batch_adds_is_matched_afterwards():
    bench = _bench(ScanEngine())
    read = bench.read_shape(_where(bench, [("tag", "=")]), "k")
    rename = bench.update_shape(_where(bench, [("k", "=")]), tag=par(1, STRING))
    calls = (read, "new"), (rename, 7, "new"), (read, "new")
    (rows,) = bench.run(*(bench.operation(*call) for call in calls)).rows
    assert (rows.offsets.tolist(), rows.columns[0].to_list()) == ([0, 0, 1], [7])


def test_counts_of_many_shapes_convert_each_column_once_and_share_one_result(monkeypatch):
    bench = _bench(ScanEngine())
    monkeypatch.setattr(comparisons, "intervals", converted := Mock(wraps=comparisons.intervals))
    batch = []
    for names in combinations(COLUMNS, 3):
        shape = Shape(Kind.READ, 1, 1, _where(bench, [(name, "=") for name in names]), (), COUNT)
        batch.append(bench.operation(shape, *(COLUMNS[name][1](20) for name in names)))
    (partials,) = bench.run(*batch).partials
    assert len(partials.number) == 56
    assert converted.call_count == len(COLUMNS)


def test_only_selective_plain_operations_are_brief(monkeypatch):
    monkeypatch.setattr("crescando.engine.scan.engine._BRIEF_BYTES", 1_000)
    bench = _bench(ScanEngine())

    def is_brief(name, op, value):
        return bench.engine.is_brief(
            [bench.operation(bench.read_shape(_where(bench, [(name, op)]), "k"), value)]
        )

    assert is_brief("k", "=", 1)
    assert is_brief("unique", "=", "name 1")
    assert not is_brief("flag", "=", True)
    assert not is_brief("unique", "like", "%1")
    assert not bench.engine.is_brief([bench.insert(_row(1), _row(2))])
    monkeypatch.setattr("crescando.engine.scan.engine._BRIEF_TABLE_ROWS", 10)
    assert is_brief("k", "=", 1)
    assert not is_brief("unique", "=", "name 1")
