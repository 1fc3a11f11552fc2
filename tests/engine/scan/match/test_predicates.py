"""Random predicates, each of its own shape, select what the oracle and SQLite select.

Where the batches of `test_differential` write and read on few shapes, here every
case is a new predicate: 250 of them share one batch on one small random table of
several blocks. And what an operation answers does not depend on what is beside it.
"""

from collections import Counter
from random import Random
from typing import Any

import numpy as np
import pytest

from crescando.compute.expressions import evaluate as terms
from crescando.compute.statement.shape import ColumnRef, Kind, Operation, Projection, Shape
from crescando.engine.scan.read import collector as reader
from crescando.types import FULL_RING
from tests.engine.differential import CLIENTS, Layout, check_batch, one_engine, split
from tests.engine.digests import combine
from tests.engine.generator import KEYS, World
from tests.engine.oracle import Effect, Oracle
from tests.engine.sqlite_twin import SqliteTwin, check_effect
from tests.scale import full_only, quick_cases, scaled

pytestmark = pytest.mark.differential

CHUNKS = scaled(2, 20)
SEEDS_PER_CHUNK = scaled(4, 10)
CASES_PER_SEED = 250
"""A full run has 20 x 10 x 250 = 50,000 predicates."""

ROWS = 30
BLOCK_ROWS = 8


class Table:
    """One random table and its judges."""

    def __init__(self, seed: int, *, plain: bool, n_rows: int) -> None:
        self.world = World(Random(seed), plain=plain)
        self.oracle = Oracle(self.world.schema)
        self.twin = SqliteTwin(self.world.schema) if plain else None
        self.position = 0
        keys = self.world.random.sample(range(KEYS), n_rows)
        self.world.present = sorted(keys)
        rows = self.world.rows(list(self.world.columns), 0, 0.0, keys)
        self.load = self.operation(self.world.full_insert(), rows)
        self.load_effect = self.judged(self.load)

    def operation(self, shape: Shape, parameters: tuple[Any, ...]) -> Operation:
        self.position += 1
        sender = self.world.random.choice(CLIENTS)
        return Operation(self.position, sender, self.position, shape, parameters, (FULL_RING,))

    def case(self) -> Operation:
        """Give a read whose predicate no other has."""
        world = self.world
        world._begin()
        where = world.predicate(world.random.choice((1, 2, 2, 3)))
        key = world.columns[0]
        outputs = (Projection("k", ColumnRef(key.id, key.type)),)
        shape = Shape(Kind.READ, world.schema.id, 1, where, outputs)
        return self.operation(shape, tuple(make() for make in world._makers))

    def judged(self, operation: Operation) -> Effect:
        """Give what the oracle says, once SQLite has said the same."""
        effect = self.oracle.execute(operation)
        if self.twin is not None:
            check_effect(operation, effect, self.twin.execute(operation))
        return effect

    def close(self) -> None:
        if self.twin is not None:
            self.twin.close()


@quick_cases("1")
@pytest.mark.parametrize("chunk", range(CHUNKS))
def test_random_predicates_select_what_the_oracle_and_sqlite_select(chunk: int, kernels_in_turn: str) -> None:
    tally: Counter[str] = Counter()
    for seed in range(300_000 + chunk * SEEDS_PER_CHUNK, 300_000 + (chunk + 1) * SEEDS_PER_CHUNK):
        table = Table(seed, plain=seed % 2 == 0, n_rows=ROWS)
        layout = one_engine(table.world.schema, BLOCK_ROWS)
        check_batch(table.world.schema, layout, [table.load], [table.load_effect])
        cases = [table.case() for _ in range(CASES_PER_SEED)]
        try:
            effects = [table.judged(case) for case in cases]
            check_batch(table.world.schema, layout, cases, effects)
        except Exception as error:
            error.add_note(f"seed {seed}")
            raise
        finally:
            table.close()
        tally["cases"] += len(cases)
        tally["on SQLite too"] += len(cases) if table.twin is not None else 0
        tally["failing"] += sum(effect.failure is not None for effect in effects)
        tally["selecting some rows"] += sum(0 < len(effect.rows) < ROWS for effect in effects)
        tally["selecting none"] += sum(effect.n_matched == 0 for effect in effects)
    print(f"on kernels of {kernels_in_turn}: {dict(tally)}")
    assert tally["selecting some rows"] >= 0.35 * tally["cases"]
    assert tally["failing"] >= 0.01 * tally["cases"]


@full_only
def test_errors_in_the_order_of_the_plan_are_found(monkeypatch: pytest.MonkeyPatch) -> None:
    def first_met(left: Any, right: Any) -> Any:
        if left is None or right is None:
            return right if left is None else left
        return np.where(left != 0, left, right)

    for module in (terms, reader):
        monkeypatch.setattr(module, "merge_errors", first_met)

    # Two errors of one row are rare: the search begins near some.
    for seed in range(300_011, 300_051, 2):
        table = Table(seed, plain=False, n_rows=ROWS)
        layout = one_engine(table.world.schema, BLOCK_ROWS)
        check_batch(table.world.schema, layout, [table.load], [table.load_effect])
        cases = [table.case() for _ in range(CASES_PER_SEED)]
        try:
            check_batch(table.world.schema, layout, cases, [table.judged(case) for case in cases])
        except AssertionError:
            return
    pytest.fail("the checker found nothing")


SEEDS = scaled(1, 8)
BATCHES = 2
BESIDE = 64


@quick_cases("numba-*")
@pytest.mark.parametrize("first", range(0, SEEDS, 4))
def test_neighbours_block_sizes_and_copies_change_no_answer(first: int, kernel_set: str) -> None:
    """Nine operations give the same alone, beside 64 reads, beside 64 others, and on two copies."""
    for seed in range(310_000 + first, 310_000 + min(first + 4, SEEDS)):
        table = Table(seed, plain=False, n_rows=120)
        schema, random = table.world.schema, Random(seed)
        alone = one_engine(schema, 32, alone=True)
        crowded, elsewhere = one_engine(schema, 16), one_engine(schema, 4096)
        copies = split(schema, random, 2, 2, 32)
        layouts = [alone, crowded, elsewhere, copies]
        for layout in layouts:
            check_batch(schema, layout, [table.load], [table.load_effect])
        for _ in range(BATCHES):
            step(table, layouts, random, f"seed {seed}, {kernel_set}")


def step(table: Table, layouts: list[Layout], random: Random, note: str) -> None:
    """Execute one batch, each time among other reads, and compare answers and digests."""
    schema = table.world.schema
    tagged = [(0, statement) for statement in table.world.batch(9)]
    for number in range(2 * BESIDE):
        case = table.case()
        tagged.insert(random.randrange(len(tagged) + 1), (1 + number % 2, (case.shape, case.parameters)))
    operations = [(tag, table.operation(*statement)) for tag, statement in tagged]
    effects = [table.oracle.execute(operation) for _, operation in operations]
    digests = set()
    for layout, beside in zip(layouts, ((), (1,), (2,), (1, 2)), strict=True):
        some = [place for place, (tag, _) in enumerate(operations) if tag in (0, *beside)]
        try:
            check_batch(schema, layout, [operations[p][1] for p in some], [effects[p] for p in some])
            digests.add(whole(layout, schema.id))
        except Exception as error:
            error.add_note(f"{note}, {layout.name}, reads beside: {len(some) - 9}")
            raise
    assert len(digests) == 1, note


def whole(layout: Layout, table: int) -> bytes:
    """Give the digest of all rows, having compared the copies of every arc."""
    digests = []
    for arc, owners in zip(layout.key_ranges, layout.owners, strict=True):
        copies = {layout.engines[owner].digest(table, arc) for owner in owners}
        assert len(copies) == 1, f"the copies of {arc} differ"
        digests.append(copies.pop())
    return combine(digests)
