"""Collapsed aggregates equal those of the reference engine, beside writes and in partial scopes."""

from random import Random
from unittest.mock import Mock

import msgspec
import pytest

from crescando.engine.expressions.aggregate import finish
from crescando.engine.expressions.grouping import merge_groups
from crescando.engine.kv.engine import KvEngine
from crescando.engine.scan import task
from crescando.engine.scan.engine import ScanEngine
from crescando.engine.scan.match import domains
from crescando.engine.scan.read import collapse
from crescando.engine.statement.shape import Aggregate, Kind, Shape
from crescando.schema import DataType
from crescando.types import FULL_RING, RING_MAX, KeyRange
from tests.engine.workbench import Bench, apply, par, table

INT64 = DataType.INT64
VALUES = {
    "small": (INT64, [-3, 0, 1, 2]),
    "wide": (INT64, [-(2**50), -7, 0, 10**12, 2**50 + 1]),
    "real": (DataType.FLOAT64, [-1.5, -0.0, 0.1, float("nan")]),
    "tag": (DataType.STRING, ["", "ab", "c"]),
}
ARCS = [KeyRange(0, RING_MAX // 2), KeyRange(RING_MAX // 2 + 1, RING_MAX)]
SCOPES = [FULL_RING, FULL_RING, ARCS[1]]


def _answers(engine, seed):
    rng, bench = Random(seed), Bench(table(*((name, kind) for name, (kind, _) in VALUES.items())))
    bench.engine = engine
    engine.set_arcs(ARCS)
    engine.create_table(bench.schema)

    def draw(*names):
        return [rng.choice([None, *VALUES[name][1]]) for name in names]

    def test(name, op, index):
        return apply(op, bench.col(name), par(index, VALUES[name][0]))

    bench.run(bench.insert(*((k, *draw(*VALUES)) for k in range(300))))
    shapes = []
    for keys in ((), ("tag",), ("small", "tag")):
        names = rng.sample([*VALUES], 2)
        where = apply(rng.choice(["and", "or"]), test(names[0], ">=", 0), test(names[1], "<>", 1))
        calls = [(f, bench.col(rng.choice(["small", "wide"]))) for f in ("count", "sum", "avg", "min", "max")]
        aggregates = tuple(
            Aggregate(f, term, f"a{n}") for n, (f, term) in enumerate([("count", None), *calls])
        )
        shapes.append(
            (Shape(Kind.READ, 1, 1, where, (), aggregates, group_by=tuple(map(bench.col, keys))), names)
        )
    update = bench.update_shape(apply("=", bench.col("k"), par(0, INT64)), small=par(1, INT64))
    delete = Shape(Kind.DELETE, 1, 1, update.where)
    answers = {}
    for _ in range(2):
        batch = []
        for shape, names in shapes * 6:
            scope = rng.choice([*SCOPES, KeyRange(0, RING_MAX // 3)] if seed % 2 else SCOPES)
            batch.append(msgspec.structs.replace(bench.operation(shape, *draw(*names)), scope=(scope,)))
            batch.append(bench.operation(update, rng.randrange(300), rng.randrange(-4, 4)))
            batch.append(bench.operation(delete, rng.randrange(300)))
        for part in bench.run(*batch).partials:
            for index, number in enumerate(part.number.tolist()):
                n, keys, states = merge_groups([part.of_read(index)])
                columns = [each.to_list() for each in (*keys, *(finish(state, n) for state in states))]
                answers[number] = sorted(zip(*columns, strict=True), key=repr)
    return answers


@pytest.fixture
def collapsed(monkeypatch):
    monkeypatch.setattr(collapse, "ROWS_MIN", 1)
    monkeypatch.setattr(collapse, "MATCHES_MIN", 0)
    monkeypatch.setattr(collapse, "ROWS_PER_CELL", 0.01)
    monkeypatch.setattr(domains, "ROWS_PER_VALUE", 1)
    monkeypatch.setattr(task, "Combinations", made := Mock(wraps=collapse.Combinations))
    return made


@pytest.mark.parametrize("seed", range(4))
def test_collapsed_reads_equal_the_reference_engine(kernel_set, collapsed, seed):
    assert _answers(ScanEngine(64), seed) == _answers(KvEngine(), seed)
    assert collapsed.call_count >= 6


def test_counting_changed_rows_twice_would_be_found(collapsed, monkeypatch):
    add = collapse.Combinations.add
    monkeypatch.setattr(collapse.Combinations, "add", lambda self, source, _: add(self, source, None))
    assert _answers(ScanEngine(64), 0) != _answers(KvEngine(), 0)
