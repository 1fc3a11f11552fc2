"""Limited reads that skip zones equal the reference engine's, on rows roughly in time order."""

from random import Random

import pytest

from crescando.compute.statement.shape import Kind, Projection, Shape, Sort
from crescando.engine.kv.engine import KvEngine
from crescando.engine.scan.match import comparisons, extents, query_sets, sampling
from crescando.engine.scan.read import collector
from crescando.engine.storage import zones
from crescando.schema import DataType
from crescando.types import FULL_RING
from tests.engine.scan.test_generations import Erratic, rows_by_number
from tests.engine.workbench import Bench, apply, par, table
from tests.scale import quick_cases, scaled

INT, STRING = DataType.INT64, DataType.STRING
N_ROWS = 700


@pytest.fixture(autouse=True)
def small_zones(monkeypatch):
    monkeypatch.setattr(zones, "ZONE_ROWS", 8)
    monkeypatch.setattr(zones, "STRAYS_MAX", 2)
    monkeypatch.setattr(sampling, "ZONED_ROWS_MIN", 0)
    monkeypatch.setattr(query_sets, "ROWS_MIN", 0)
    monkeypatch.setattr(extents, "STRADDLING_MAX", 2)
    monkeypatch.setattr(comparisons, "BITMAP_ROWS_MIN", 20)
    monkeypatch.setattr(collector, "PAIRS_MIN", 2)


def random_row(random, key, null_share):
    at = random.randrange(-20, N_ROWS // 3 + 20) if random.random() < 0.04 else key // 3
    label = "none" if key == N_ROWS // 2 else str(random.randrange(3))
    return key, None if random.random() < null_share else at, key % 5, label


def random_read(random, bench):
    key, at, kind, label = map(bench.col, bench.schema.column_names)
    period = apply("and", apply(">=", at, par(1, INT)), apply("<=", at, par(2, INT)))
    is_kind = apply("=", kind, par(3, INT))
    matches = apply("regexp_like", label, par(4, STRING))
    where = random.choice(
        [None, None, period, is_kind, matches, apply("not", period), apply("or", period, is_kind)]
    )
    # Both of the last two fail on a row in the middle of the table.
    output = random.choice(
        [*[label] * 6, apply("cast", label, to=INT), apply("%", kind, apply("-", key, par(5, INT)))]
    )
    terms = [at, output, key] if random.random() < 0.6 else [apply("is_null", at), at, output, key]
    if random.random() < 0.1:
        terms = [par(3, INT), par(4, STRING)]
    outputs = tuple(Projection(f"c{n}", term) for n, term in enumerate(terms))
    order = tuple(Sort(n, random.random() < 0.5) for n in range(random.choice((0, 1, 2, 2, 2))))
    start = random.randrange(N_ROWS // 3)
    shape = Shape(Kind.READ, 1, 1, where, outputs, order=order, limit=par(0, INT))
    constants = start, start + random.choice((0, 5, 150)), random.randrange(5), "^[01]", N_ROWS // 2
    return [
        bench.operation(shape, n, *constants)
        for n in random.sample((0, 1, 3, 12, 25, 400), random.randint(1, 2))
    ]


def random_write(random, bench):
    start = random.randrange(N_ROWS)
    if random.random() < 0.5:
        return bench.insert(random_row(random, start, 0.1), kind=Kind.UPSERT)
    where = apply("in", bench.col("k"), par(0, INT, many=True))
    if random.random() < 0.5:
        return bench.operation(Shape(Kind.DELETE, 1, 1, where), (start % 20, N_ROWS - start % 20))
    return bench.operation(
        bench.update_shape(where, at=par(1, INT)), (start,), random.choice((None, -50, 100, 500))
    )


def outcomes(results):
    return rows_by_number(results), {x.number: x.key for each in results for x in each.failed}


def agrees(seed):
    random, bench = Random(seed), Bench(table(("at", INT), ("kind", INT), ("label", STRING)))
    engines = Erratic((300, 21)[seed % 2]), KvEngine()
    batches = [[bench.insert(*(random_row(random, key, seed % 2 / 100) for key in range(N_ROWS)))]]
    for turn in range(40):
        batch = random_read(random, bench)
        for _ in range(random.randrange(3) if turn > 10 else 0):
            batch += [random_write(random, bench), *random_read(random, bench)]
        batches.append(batch)
    for engine in engines:
        engine.set_ranges([FULL_RING])
        engine.create_table(bench.schema)
    return all(outcomes(engines[0].execute(each)) == outcomes(engines[1].execute(each)) for each in batches)


@quick_cases("*-0")
@pytest.mark.parametrize("seed", range(scaled(2, 20)))
def test_limited_reads_between_writes(seed, kernel_set):
    assert agrees(seed)


def test_wrong_ends_of_zones_are_found(monkeypatch):
    monkeypatch.setattr(zones, "_fill_ends", lambda ends, keys, _: ends.fill(keys[0]))

    assert not agrees(1)
