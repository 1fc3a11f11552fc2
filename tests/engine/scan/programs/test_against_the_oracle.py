"""Random reads as prepared programs equal the oracle, although they finish after later writes."""

from collections import Counter
from random import Random

import pytest

from crescando.compute.statement.shape import Kind, Operation
from crescando.engine.base import Rows
from crescando.engine.scan.programs import arithmetic, intervals
from crescando.engine.scan.programs.batches import advance
from crescando.engine.scan.programs.launcher import StateCache
from crescando.types import FULL_RING
from tests.compute.compiled import using
from tests.engine.differential import CLIENTS, Answer, add_rows, check_read, one_engine
from tests.engine.generator import ROWS_MIN, World
from tests.engine.oracle import Oracle
from tests.scale import scaled

pytestmark = pytest.mark.differential

SEEDS = range(scaled(12, 400))
N_BATCHES, BATCH_SIZE = 10, 12


@pytest.fixture(autouse=True)
def compiled_kernels():
    with using("numba"):
        yield


def answer_of(pages):
    answer = Answer()
    for page in pages:
        if isinstance(page, Rows):
            add_rows({(0, 0): answer}, page)
        else:
            answer.groups.append(page.of_read(0))
    return answer


def play(seed, counts):
    world, position = World(Random(seed), plain=seed % 3 == 0), 0
    (engine,), oracle = one_engine(world.schema, 256).engines, Oracle(world.schema)
    for _ in range(N_BATCHES):
        world.present = sorted({world.key_number(row.values[0]) for row in oracle.rows})
        statements = (
            [world.refill(len(oracle.rows))] if len(oracle.rows) < ROWS_MIN else world.batch(BATCH_SIZE)
        )
        oracle.begin_batch()
        begun = []
        for shape, parameters in statements:
            position += 1
            operation = Operation(position, CLIENTS[0], position, shape, parameters, (FULL_RING,))
            effect = oracle.execute(operation)
            if shape.kind is not Kind.READ:
                engine.execute([operation])
            elif executions := engine.begin_reads([(shape, parameters)]):
                begun.append((operation, effect, executions[0]))
        while running := [each for *_, each in begun if not each.is_done]:
            advance(running, world.random.choice((1, 1_000, 10**6)))
        for operation, effect, execution in begun:
            counts["declined" if execution.results is None else "answered"] += 1
            try:
                if execution.results is not None:
                    check_read(operation, effect, answer_of(*execution.results))
            except AssertionError as error:
                error.add_note(f"seed {seed}: {operation}")
                raise


def test_programs_equal_the_oracle():
    counts = Counter()

    for seed in SEEDS:
        play(seed, counts)

    assert counts["answered"] > 2 * counts["declined"] > 0


@pytest.mark.parametrize(
    ("owner", "name", "planted"),
    [
        (StateCache, "before_executing", lambda *_: None),
        (intervals, "_float_key", lambda number: 0),
        (arithmetic, "rescaled", lambda operand, scale: operand._replace(scale=scale)),
    ],
)
def test_a_planted_bug_is_found(monkeypatch, owner, name, planted):
    monkeypatch.setattr(owner, name, planted)

    with pytest.raises(AssertionError):
        [play(seed, Counter()) for seed in range(100)]
