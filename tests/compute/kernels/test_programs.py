"""Programs give the same rows in the same order with either kernel, and if the two alternate in one scan."""

from contextlib import ExitStack
from functools import partial
from random import Random
from unittest.mock import patch

import numpy as np
import pytest

import crescando
from crescando.compute import kernels
from crescando.compute.kernels import program_columns, program_groups, programs, rows
from crescando.compute.kernels import program_format as ops
from crescando.engine.scan.programs import assembler, compiler
from tests.compute.compiled import compiled_module, using
from tests.engine.scan.programs import test_against_cycles as large
from tests.engine.scan.programs.harness import Recorded, routed
from tests.scale import scaled
from tests.sql import joins as small

pytestmark = pytest.mark.differential

KERNELS = {
    programs: ("start", "advance", "remaining"),
    program_columns: ("complete_layout", "estimate"),
    program_groups: ("count_distinct",),
}
SMALL_FRAMES = [
    (assembler, "TILE_ROWS", 8),
    (assembler, "CALLING_TILE_ROWS", 16),
    (assembler, "_REGION_WORDS", 2),
    (compiler, "_MAP_SIZE", -(10**9)),
]

HASHED = "SELECT s.buyer, s.good > 9, sum(s.rate), min(s.total) FROM sales s WHERE s.id < 30000 GROUP BY 1, 2"

# The generators rarely or never reach what these do.
QUERIES = (
    "SELECT s.id, s.sold FROM sales s WHERE s.units > 2 ORDER BY s.id DESC LIMIT 7",
    "SELECT s.id, s.rate FROM sales s WHERE s.good IN (1, 5, 9, 2000) ORDER BY s.rate, s.id LIMIT 30",
    HASHED,
    "SELECT g.id FROM goods g WHERE g.id NOT IN (SELECT good FROM tags WHERE good > 10)",
    "SELECT s.id / 1000, count(DISTINCT s.good), count(DISTINCT s.buyer) FROM sales s GROUP BY 1",
    "SELECT g.id FROM goods g WHERE EXISTS (SELECT 1 FROM tags t WHERE t.good = g.line AND t.good < g.id)",
    "SELECT count(*), sum(s.units * t.good + 3) FROM sales s JOIN tags t ON t.good = s.good",
)

# The steps of the first are listed by key, and those of the second are searched.
TEAMS = (
    "SELECT g.line, sum(s.units) FROM sales s JOIN goods g ON g.id = s.good WHERE g.id < {}0 GROUP BY 1",
    "SELECT count(*) FROM sales s JOIN tags t ON t.good = s.good WHERE s.id IN ({0}, {0}00, {0}0000)",
    "SELECT s.id FROM sales s JOIN goods g ON g.id = s.good WHERE s.id < {} OR g.id = 7 AND s.id < 900",
)


@pytest.fixture(scope="module")
def store():
    with using("numba"), crescando.open(timeout_s=120) as store:
        for statement in large.TABLES:
            store.sql(statement)
        store.sql("DELETE FROM sales WHERE id % 1000 = 3")
        for table, (columns, _) in small.TABLES.items():
            store.sql(f"CREATE TABLE {table} ({columns})")
        yield store


def alternating(random, *versions):
    """Return a kernel that calls any of some versions. `advance` chooses again after each tile."""

    def advance(frames, budget):
        for _ in range(4):
            random.choice(versions)(frames, 1)

    return advance if versions[0] is programs.advance else lambda *given: random.choice(versions)(*given)


def chosen(choose):
    """Return a patch that uses the kernels that `choose` returns, given their NumPy and compiled versions."""
    pairs = [
        (getattr(module, name), getattr(compiled_module(module), name))
        for module, names in KERNELS.items()
        for name in names
    ]
    return patch.dict(kernels._compiled, {pair[0]: choose(*pair) for pair in pairs})


def outcome(store, query, choose, is_ordered=True):
    with chosen(choose):
        return small.outcome(lambda: store.sql(query), is_ordered)


def compare(store, query, random):
    # A first run may change the program, and with it the order of the rows.
    first = outcome(store, query, partial(alternating, random), is_ordered=False)
    assert first == outcome(store, query, lambda _, compiled: compiled, is_ordered=False), query
    expected = outcome(store, query, lambda _, compiled: compiled)
    assert outcome(store, query, lambda numpy, _: numpy) == expected, query
    assert outcome(store, query, partial(alternating, random)) == expected, query


def compare_small(store, seeds):
    for seed in seeds:
        random = Random(seed)
        if seed % 10 == 0:
            small.load(store, random)
        with ExitStack() as limits:
            for limit in random.sample(SMALL_FRAMES, 3):
                limits.enter_context(patch.object(*limit))
            compare(store, small.statement(seed)[0], random)


def compare_large(store, seeds):
    for query in QUERIES:
        compare(store, query, Random(query))
    for random in map(Random, seeds):
        query = large.shape(random).format(n=random.randrange(1, 100), day=random.randrange(10, 29))
        compare(store, query, random)


def compare_teams(store, n_members):
    for query in TEAMS:
        recorded = Recorded(store, [query.format(1 + each % 40) for each in range(n_members)])
        with routed("scanned"):
            expected, sizes = recorded.in_teams()
            assert sizes == [n_members], query
            for choose in lambda numpy, _: numpy, partial(alternating, Random(query)):
                with chosen(choose):
                    assert recorded.in_teams() == (expected, sizes), query


def test_both_kernels_give_the_same_rows(store, monkeypatch):
    executed = set()
    for operation, step in list(programs._STEPS.items()):
        monkeypatch.setitem(
            programs._STEPS,
            operation,
            lambda frame, code, *inputs, step=step: (
                executed.add(code.operation) or step(frame, code, *inputs)
            ),
        )

    compare_small(store, range(scaled(20, 2_000)))
    compare_large(store, range(scaled(6, 500)))
    compare_teams(store, 5)
    compare_teams(store, 64)  # The last member has the sign bit.

    assert executed == set(range(ops.MATCH + 1))


@pytest.mark.parametrize(
    ("name", "planted"),
    [
        # Another hash is right in each version alone, so only the alternation finds it.
        ("_MIXER", 0x2545_F491_4F6C_DD1D),
        ("_first_occurrences", lambda keys: np.unique(keys, axis=1, return_index=True)[1]),
    ],
)
def test_a_planted_bug_is_found(store, monkeypatch, name, planted):
    monkeypatch.setattr(program_groups, name, planted)

    with pytest.raises(AssertionError):
        compare(store, HASHED, Random(0))


@pytest.mark.parametrize(
    ("encoding", "width", "base", "scale", "spare_bits"),
    [
        *[(rows.SIGNED, width, 0, 1, 0) for width in (1, 2, 4, 8)],
        *[(rows.SIGNED, width, -(10**12), 1_000, 0) for width in (1, 2, 3, 4)],
        (rows.SIGNED, 2, 2**31 - 9, 7, 32),
        (rows.UNSIGNED, 1, 0, 1, 0),
        (rows.FLOATING, 4, 0, 1, 0),
        (rows.FLOATING, 8, 0, 1, 0),
        *[(rows.DIVIDED, width, 0, -100, 0) for width in (1, 2, 3, 4)],
        (rows.SEQUENTIAL, 8, 0, 1, 0),
    ],
)
def test_both_kernels_decode_an_encoding_alike(encoding, width, base, scale, spare_bits):
    rng, n_rows = np.random.default_rng(width), 1_000
    data = rng.integers(0, 256, (2, n_rows * width), np.uint8)
    bases, exceptions, state = np.arange(16, dtype=np.int32) * 64, np.int32([5, 64, 700]), np.int64([0, 3])
    fields = [width, base, scale, spare_bits, 0]
    if encoding == rows.SEQUENTIAL:
        fields = [each.ctypes.data for each in (bases, state, exceptions, bases[3:])] + [3]
    segment = [1, n_rows] + [0] * (rows.COLUMNS - 2)
    segments = np.array([[*segment, 0, encoding, each.ctypes.data, *fields] for each in data])
    layout = np.append(segments.shape, segments)
    compiled, expected_layout = compiled_module(program_columns), layout.copy()
    places = rng.permutation(np.append(np.arange(n_rows), np.arange(n_rows) + (1 << ops.ROW_BITS)))
    expected, address = (
        np.empty(len(places) + ops.PADDING, np.int64),
        compiled.complete_layout(expected_layout),
    )
    compiled.load(expected.ctypes.data, len(places), address, 0, places.ctypes.data, 0)

    with np.errstate(invalid="ignore"):
        found = program_columns.Layout(program_columns.complete_layout(layout)).values(0, places)

    assert layout.tolist() == expected_layout.tolist()
    assert found.tolist() == expected[: len(places)].tolist()
