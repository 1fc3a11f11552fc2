"""Random batches with every threshold turned down: what large tables meet, small ones meet here.

Buffers that fill, windows that close, indices that change their form and parts
of a pass depend on sizes that no small test reaches. Each seed draws other
values for all of them, one engine of the layout scans in several threads, and
the answers are the oracle's.
"""

import sys
from collections.abc import Iterator
from random import Random
from typing import Any

import pytest

from crescando.composition.runtime.scan_threads import HelperPool
from crescando.compute.columns import dictionary
from crescando.compute.expressions import aggregate, grouping, predicates
from crescando.compute.expressions import evaluate as terms
from crescando.compute.expressions import fused as evaluator
from crescando.compute.kernels import comparing
from crescando.engine import paging as cutting
from crescando.engine import parallel
from crescando.engine.parallel import Workers
from crescando.engine.scan import cycle, executors, shapes, task
from crescando.engine.scan.engine import ScanEngine
from crescando.engine.scan.match import (
    batch,
    comparisons,
    computed,
    domains,
    extents,
    index,
    join,
    query_sets,
    sampling,
)
from crescando.engine.scan.match import matcher as match
from crescando.engine.scan.programs import assembler, lookups, rows
from crescando.engine.scan.read import (
    collector,
    families,
    leading,
    rowset,
    totals,
)
from crescando.engine.scan.write import coalescing as streaks
from crescando.engine.scan.write import replay as order
from crescando.engine.scan.write import splitting
from crescando.engine.storage import dictionary_upkeep, string_cleanup, table, zones
from crescando.engine.storage import segment_set as holding
from tests.engine import differential
from tests.engine.differential import Play, Shares
from tests.scale import quick_cases, scaled

pytestmark = pytest.mark.differential

SEEDS = 24
BATCHES = 6

THRESHOLDS: tuple[tuple[Any, str, tuple[Any, ...]], ...] = (
    (cycle, "TASK_COST_MIN", (1,)),
    (index, "CHUNK_PAIRS", (1, 7, 1 << 18)),
    (match, "CHUNK_PAIRS", (1, 7, 1 << 18)),
    (computed, "CHUNK_PAIRS", (1, 7, 1 << 18)),
    (index, "FEW", (0, 1, 4)),
    (join, "_ROWS_PER_KEY", (0, 256)),
    (index, "_COVER_MAX", (1, 8)),
    (index, "_COVER_MIN", (1, 4, 1 << 16)),
    (index, "_SPREAD_MAX", (1, 64, 1 << 21)),
    (match, "_CROSS_ROWS_MAX", (0, 3, 512)),
    (match, "_RUN_PAIRS_MIN", (1, 1_024)),
    (match, "_SAMPLE_OPERATIONS", (1, 64)),
    (order, "WINDOW_PAIRS", (1, 9, 1 << 18)),
    (order, "WINDOW_OPERATIONS", (1, 3, 2048)),
    (order, "PAIRS_MAX", (1, 20, 1 << 22)),
    (rowset, "_PENDING_MIN", (0, 3, 1 << 14)),
    (parallel, "VALUES_MIN", (1, 50, 1 << 16)),
    (cutting, "PAGE_BYTES", (1, 2_000, 8 << 20)),
    (grouping, "_PENDING_MIN", (0, 3, 1 << 16)),
    (aggregate, "_PENDING_MIN", (0, 3, 1 << 16)),
    (aggregate, "_ROWS_EXACT", (1, 5, 1 << 20)),
    (holding, "SEGMENT_ROWS_MIN", (1, 16, 256)),
    (table, "GC_STRINGS_MIN", (1, 4, 4096)),
    (streaks, "_RUN_MIN", (1, 2, 4)),
    (evaluator, "ROWS_MIN", (1, 1 << 15)),
    (terms, "ROWS_MIN", (1, 1 << 15)),
    (evaluator, "OPERATORS_MIN", (1, 3)),
    (dictionary, "DECODED_MAX", (0, 3, 4096)),
    (sampling, "SAMPLE_ROWS", (1, 1024)),
    (computed, "VARIANTS_MAX", (0, 1, 16)),
    (shapes, "SHAPES_MAX", (1, 4096)),
    (task, "CHUNK_PAIRS", (1, 7, 1 << 18)),
    (comparisons, "CHUNK_PAIRS", (1, 7, 1 << 18)),
    (comparisons, "SWEEPS_PER_PROBE", (1, 48)),
    (comparisons, "INDEX_TESTS_MIN", (0,)),
    (comparisons, "INDEX_SHARE_MAX", (0, 1)),
    (comparing, "_BROADCAST_ROWS_MAX", (0, 2048)),
    (batch, "LARGE_GROUP", (1, 3, 512)),
    (batch, "COMPOSITE_GROUP", (1, 128)),
    (predicates, "ROWS_MIN", (1, 1 << 15)),
    (query_sets, "ROWS_MIN", (1, 1 << 15)),
    (query_sets, "PAIR_COST", (0, 1 << 30)),
    (query_sets, "SAMPLING_NS", (0, 200_000)),
    (batch, "PATH_COST_MIN", (1, 1 << 60)),
    (comparisons, "BITMAP_ROWS_MIN", (0,)),
    (domains, "ROWS_PER_VALUE", (1,)),
    (collector, "PAIRS_MIN", (1, 1 << 10)),
    (collector, "SHARED_MATCHES_MIN", ((0, 0), (9, 9))),
    (leading, "ROWS_PER_STRIPE", (0.01,)),
    (executors, "PROGRAM_ROWS_MIN", (0, 0, 1 << 15)),
    (lookups, "ENTRIES_MAX", (1, 1 << 18)),
    (assembler, "_REGION_WORDS", (2, 1 << 13)),
    (zones, "ZONE_ROWS", (1, 4, 8)),
    (families, "SCATTERED_PAIRS_MAX", (9, 1 << 15)),
    (zones, "STRAYS_MAX", (2, 3)),
    (extents, "STRADDLING_MAX", (0, 48)),
    (sampling, "ZONED_ROWS_MIN", (1, 1, 1 << 15)),
    (extents, "GAP_ROWS", (0, 8)),
    (sampling, "CLUSTERING_MIN", (0,)),
    (totals, "SLOTS_MAX", (2, 1 << 19)),
    (assembler, "TILE_ROWS", (8, 1 << 10)),
    (rows, "_RANKED_ROWS_MIN", (0, 1 << 10)),
    (splitting, "LARGE_ROWS_MIN", (1, 30, 1 << 14)),
    (string_cleanup, "STEP_ROWS", (16, 1 << 17)),
    (string_cleanup, "LARGE_BYTES", (0, 1 << 22)),
    (dictionary_upkeep, "INTERVAL_STRINGS", (1,)),
    (dictionary_upkeep, "INTERVAL_WORK", (32, 1 << 20)),
    (dictionary, "_COPIED_SLOTS", (0, 1 << 21)),
)


@pytest.fixture
def team() -> Iterator[HelperPool]:
    """Three threads that give way to each other all the time."""
    interval_s = sys.getswitchinterval()
    sys.setswitchinterval(1e-5)
    helpers = HelperPool(3)
    yield helpers
    helpers.close(10.0)
    sys.setswitchinterval(interval_s)


def turn_down(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    """Draw a value for each threshold; the same name has one value in all modules."""
    drawn: dict[str, int] = {}
    random = Random(f"thresholds {seed}")
    for module, name, values in THRESHOLDS:
        value = drawn.setdefault(name + module.__name__ * name.startswith("_"), random.choice(values))
        monkeypatch.setattr(module, name, value)


@quick_cases("2", "3")
@pytest.mark.parametrize("seed", range(scaled(4, SEEDS)))
def test_batches_equal_the_oracle_whatever_the_thresholds(
    seed: int, monkeypatch: pytest.MonkeyPatch, team: HelperPool
) -> None:
    class Threaded(ScanEngine):
        def __init__(self, block_rows: int | None = None, workers: Workers = team) -> None:
            super().__init__(block_rows, team)

    monkeypatch.setattr(differential, "ScanEngine", Threaded)
    turn_down(seed, monkeypatch)
    game = Play(seed, plain=seed % 3 == 0, others=(1 + seed % 3,))
    for _ in range(BATCHES):
        game.next_batch(Shares(), 9 if seed % 4 else 40)
    game.close()


def test_a_window_that_forgets_what_it_closed_over_is_found(
    monkeypatch: pytest.MonkeyPatch, team: HelperPool
) -> None:
    """Planted: what the checker is for. Without small thresholds no batch of these tests meets it."""
    cut = rowset.TopRows._trim

    def forgetful(self: rowset.TopRows) -> None:
        cut(self)
        if self._n_pending > 1 and rowset._PENDING_MIN < 3:
            self._chunks = [self._chunks[0].keep(self._chunks[0].operations >= 0)]
            self._limits = self._limits - 1

    monkeypatch.setattr(rowset.TopRows, "_trim", forgetful)
    n_found = 0
    # Seed 6 is known to find it.
    for seed in (6, *range(SEEDS)):
        with monkeypatch.context() as patch:
            try:
                test_batches_equal_the_oracle_whatever_the_thresholds(seed, patch, team)
            except AssertionError:
                n_found += 1
                break
    assert n_found
