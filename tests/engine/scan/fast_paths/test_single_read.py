"""A read that is answered without a cycle equals the reference engine's."""

from collections import Counter
from random import Random

import pytest

from crescando.engine.kv.engine import KvEngine
from crescando.engine.scan.fast_paths import single_read
from crescando.engine.scan.match import sampling
from crescando.engine.statement.shape import Kind, Projection, Shape, Sort
from crescando.types import FULL_RING
from tests.engine.scan.read.test_whole_blocks import COLUMNS, INT64, answers
from tests.engine.workbench import Bench, apply, par, table
from tests.scale import quick_cover, scaled


def random_read(random, bench):
    names = random.sample(list(COLUMNS), random.randint(1, 4))
    outputs = tuple(Projection(name, bench.col(name)) for name in names)
    parameters, where = [random.choice((0, 1, 1, 5, 5, 30, 900))], None
    for name in random.choices(list(COLUMNS), k=random.choice((0, 0, 1, 2))):
        kind, values = COLUMNS[name]
        test = apply(random.choice(("=", "=", "<", ">=")), bench.col(name), par(len(parameters), kind))
        where = test if where is None else apply("and", where, test)
        parameters.append(None if random.random() < 0.05 else random.choice(values))
    if where is not None and random.random() < 0.6:
        return bench.operation(Shape(Kind.READ, 1, 1, where, outputs), *parameters)
    order = tuple(Sort(i, random.random() < 0.6) for i in range(len(names)) if random.random() < 0.5)
    shape = Shape(Kind.READ, 1, 1, where, outputs, order=order[::-1], limit=par(0, INT64))
    return bench.operation(shape, *parameters)


@quick_cover
@pytest.mark.parametrize("seed", range(scaled(3, 30)))
def test_every_encoding(seed, kernel_set, monkeypatch):
    random, outcomes, read_alone = Random(seed), Counter(), single_read.try_read

    def recording(plan, *arguments):
        rows = read_alone(plan, *arguments)
        outcomes[bool(plan.comparisons), rows is None] += 1
        return rows

    monkeypatch.setattr(single_read, "try_read", recording)
    monkeypatch.setattr(single_read, "ROWS_MAX", 200)
    # A small, outdated sample suggests thresholds that are too tight.
    monkeypatch.setattr(sampling, "SAMPLE_ROWS", 32)
    monkeypatch.setattr(sampling, "STALE_SHARE", 10)
    bench = Bench(table(*((name, kind) for name, (kind, _) in COLUMNS.items())), 211)
    reference = KvEngine()
    reference.set_ranges([FULL_RING])
    reference.create_table(bench.schema)

    def check(operation):
        arrange = sorted if operation.shape.limit is None else list
        found, expected = answers(bench.run(operation)), answers(*reference.execute([operation]))
        assert [*map(arrange, found.values())] == [*map(arrange, expected.values())], operation

    columns = [(values, random.choice((0, 0, 0, 0.1, 0.99))) for _, values in COLUMNS.values()]
    rows = [
        (k, *(None if random.random() < nulls else random.choice(values) for values, nulls in columns))
        for k in range(450)
    ]
    check(bench.insert(*rows[:2]))
    check(bench.insert(*rows[2:]))
    delete = Shape(Kind.DELETE, 1, 1, apply("<", bench.col("k"), par(0, INT64)))
    for turn in range(160):
        check(random_read(random, bench))
        if turn % 10 == 9:
            check(bench.operation(delete, 3 * turn))
    assert len(outcomes) == 4
