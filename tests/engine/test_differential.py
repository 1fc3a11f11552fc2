"""Random batches on every layout of engines equal the oracle and SQLite, after every batch.

Each seed is one table. All seeds run on the oracle and on one engine with blocks
of 64 rows; half of them on a second layout as well: alone, one operation per
batch, on two engines, or on four, in turn. Every other one also runs on SQLite.
What the second layouts cost is more than all the rest of it; `make
soak-differential` runs each of them on every batch.
"""

from collections.abc import Callable, Sequence
from typing import Any

import numpy as np
import pytest

from crescando.compute.columns import sort_keys as keys
from crescando.compute.columns.dictionary import Dictionary
from crescando.compute.expressions import aggregate, decimals, grouping
from crescando.compute.expressions import evaluate as terms
from crescando.compute.expressions.frame import RowFrame
from crescando.compute.expressions.values import Value
from crescando.compute.kernels.limits import within_limits
from crescando.compute.statement.operations import singles
from crescando.compute.statement.shape import Apply, Kind
from crescando.engine import returning
from crescando.engine.scan import engine as scan
from crescando.engine.scan.match import comparisons, join
from crescando.engine.scan.match.group import Coverage
from crescando.engine.scan.read import collector, leading, rowset
from crescando.engine.scan.read.rowset import TopRows
from crescando.engine.scan.write import inserts as incoming
from crescando.engine.scan.write import matches as events
from crescando.engine.scan.write import replay as order
from crescando.engine.scan.write import write_set as images
from crescando.engine.scan.write import writer
from crescando.engine.storage.segment import Block
from tests.engine.differential import Play, Shares
from tests.scale import full_only, quick_cases, scaled

pytestmark = pytest.mark.differential

CHUNKS = scaled(2, 40)
SEEDS_PER_CHUNK = scaled(12, 20)
BATCHES_PER_SEED = scaled(10, 25)
"""A full run has 40 x 20 x 25 = 20,000 batches."""

BATCH_SIZE = 9


def play(seed: int, shares: Shares, others: Sequence[int], n_batches: int = BATCHES_PER_SEED) -> None:
    game = Play(seed, plain=seed // 3 % 2 == 0, others=others)
    for _ in range(n_batches):
        game.next_batch(shares, BATCH_SIZE)
    game.close()


@quick_cases("1")
@pytest.mark.parametrize("chunk", range(CHUNKS))
def test_random_batches_equal_the_oracle_and_sqlite(chunk: int, kernels_in_turn: str) -> None:
    shares = Shares()
    for seed in range(chunk * SEEDS_PER_CHUNK, (chunk + 1) * SEEDS_PER_CHUNK):
        # Six seeds in a row are each layout with and without SQLite.
        play(seed, shares, (1 + seed % 3,) if seed // 6 % 2 == 0 else ())
    print(f"on kernels of {kernels_in_turn}", shares, sep="\n")
    shares.check()


@full_only
def test_all_layouts_give_the_same_answers_to_the_same_batches() -> None:
    shares = Shares()
    for seed in range(100_000, scaled(100_001, 100_012)):
        play(seed, shares, (1, 2, 3))


Plant = Callable[[pytest.MonkeyPatch], None]


def writes_before_reads(patch: pytest.MonkeyPatch) -> None:
    execute = scan.ScanEngine.execute

    def planted(self: Any, operations: Any) -> Any:
        return execute(self, sorted(singles(operations), key=lambda o: o.shape.kind is Kind.READ))

    patch.setattr(scan.ScanEngine, "execute", planted)


def null_equals_null(patch: pytest.MonkeyPatch) -> None:
    compare = terms._STRICT["="]

    def planted(term: Apply, values: list[Value]) -> Value:
        result = compare(term, values)
        if values[0].valid is not None and values[1].valid is not None:
            both = ~values[0].valid & ~values[1].valid
            valid = np.ones(1, np.bool_) if result.valid is None else result.valid
            return Value(result.type, result.data | both, valid | both, result.error)
        return result

    patch.setitem(terms._STRICT, "=", planted)


def trailing_nul_ignored(patch: pytest.MonkeyPatch) -> None:
    intern = Dictionary.intern
    zeros: dict[type, Any] = {str: "\0", bytes: b"\0"}
    patch.setattr(
        Dictionary, "intern", lambda self, texts: intern(self, (t.rstrip(zeros[type(t)]) for t in texts))
    )


def duplicate_keys_born_twice(patch: pytest.MonkeyPatch) -> None:
    def planted(self: Any) -> Any:
        return np.arange(len(self.range_index)), np.arange(len(self.range_index))

    patch.setattr(incoming.KeySlots, "_number", planted)


def errors_are_false(patch: pytest.MonkeyPatch) -> None:
    split = terms.matches
    patch.setattr(terms, "matches", lambda value, n_rows: (split(value, n_rows)[0], None))


def nan_is_lowest(patch: pytest.MonkeyPatch) -> None:
    original = keys.float_keys

    def planted(values: Any) -> Any:
        found = original(values)
        found[np.isnan(values)] = keys.KEY_MIN + 1
        return found

    patch.setattr(keys, "float_keys", planted)


def integers_compared_as_floats(patch: pytest.MonkeyPatch) -> None:
    def planted(whole: Any, real: Any, scale: int) -> Any:
        return np.sign(whole / 10.0**scale - real).astype(np.int8)

    patch.setattr(keys, "compare_floats", planted)


def matches_never_looked_up_again(patch: pytest.MonkeyPatch) -> None:
    nothing = events.NO_EVENTS
    patch.setattr(order.WriteReplay, "_match_dynamic", lambda self, *arguments: (nothing, nothing))


def text_ranks_stale(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(join.ColumnJoin, "_count_strings", lambda self: [])
    patch.setattr(comparisons.ComparisonTable, "is_stale", False)


def tombstones_seen(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(Block, "live", lambda self: None)


def scopes_ignored(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(Coverage, "visible", lambda self, *arguments: None)
    patch.setattr(Coverage, "skipped", lambda self, arc: None)


def upper_bounds_excluded(patch: pytest.MonkeyPatch) -> None:
    bounds = join.key_intervals

    def planted(is_float: bool, op: str, *constants: Any) -> Any:
        return bounds(is_float, "<" if op == "<=" else op, *constants)

    patch.setattr(join, "key_intervals", planted)


def unknown_is_false(patch: pytest.MonkeyPatch) -> None:
    junction = terms._junction

    def planted(arguments: Any, frame: RowFrame, *, dominant: bool) -> Value:
        value = junction(arguments, frame, dominant=dominant)
        return Value(value.type, value.data, None, value.error)

    patch.setattr(terms, "_junction", planted)


def scales_ignored(patch: pytest.MonkeyPatch) -> None:
    def located(units: Any, scale: int, target: int) -> Any:
        none = np.zeros(units.shape, np.bool_)
        return units.astype(np.int64), none, none

    def compared(left: Any, right: Any, left_scale: int, right_scale: int) -> Any:
        return np.sign(left.astype(np.int64) - right).astype(np.int8)

    patch.setattr(keys, "scale_up", located)
    patch.setattr(keys, "compare_units", compared)


def decimals_overflow_unnoticed(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(decimals, "exceeds_precision", lambda units, target: np.zeros(units.shape, np.bool_))
    checked = writer.domain_errors
    patch.setattr(
        writer, "domain_errors", lambda kind, data: None if kind.is_decimal else checked(kind, data)
    )


def null_group_lost(patch: pytest.MonkeyPatch) -> None:
    words = grouping.equality_keys

    def planted(value: Value) -> Any:
        return words(Value(value.type, value.data, None, value.error, value.dictionary))

    patch.setattr(grouping, "equality_keys", planted)


def ties_cut_anyhow(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(
        rowset.TopRows, "within_limits", lambda self, operations, key: np.arange(len(operations))[::2]
    )


def nulls_last_ascending(patch: pytest.MonkeyPatch) -> None:
    sort_keys = rowset.sort_keys

    def planted(value: Value, *, is_descending: bool) -> Any:
        found = sort_keys(value, is_descending=is_descending)
        return [~found[0], *found[1:]] if len(found) > 1 else found

    patch.setattr(rowset, "sort_keys", planted)


def first_rows_pruned_too_early(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(collector, "PAIRS_MIN", 1)
    patch.setattr(leading, "ROWS_PER_STRIPE", 0.01)
    patch.setattr(leading, "_bounds", lambda minima, limits: minima.min(axis=1))
    patch.setattr(
        TopRows, "within_limits", lambda self, reads, keys: within_limits(reads, keys, self.limits.clip(0, 1))
    )


def after_image_told_as_before(patch: pytest.MonkeyPatch) -> None:
    look = returning.ReturnedRows.outputs_from

    def planted(self: Any, source: Any, rows: Any, exists: Any, *, is_before: bool) -> Any:
        if is_before:
            self._late = exists
            return {}
        return look(self, source, rows, self._late, is_before=True) | look(
            self, source, rows, exists, is_before=False
        )

    patch.setattr(returning.ReturnedRows, "outputs_from", planted)


def distinct_values_counted_per_piece(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(aggregate, "factorise", lambda columns: (np.arange(len(columns[0])),) * 2)


def pruned_by_a_column_updated_earlier(patch: pytest.MonkeyPatch) -> None:
    begin = order.WriteReplay.__init__

    def planted(self: Any, *arguments: Any) -> None:
        begin(self, *arguments)
        groups = self._groups
        updated = {c for group in groups if not group.plan.is_insert for c in group.plan.assigned}
        for place, group in enumerate(groups):
            # What the stored value of an indexed column excludes is never looked at again.
            if any(access.column in updated for access in group.plan.column_paths):
                self._is_dynamic[place] = False

    patch.setattr(order.WriteReplay, "__init__", planted)


def tombstone_reused_under_an_older_read(patch: pytest.MonkeyPatch) -> None:
    def add(self: Any, n_rows: int, column: Any) -> int:
        first = self.n_rows
        self._late = [*getattr(self, "_late", []), column]
        self.n_rows += n_rows
        return int(first)

    patch.setattr(images.RowVersions, "add", add)
    # Read when the batch is over: whatever has taken the row's place by then.
    patch.setattr(
        images.RowVersions, "column", lambda self, column_id: self._join([c(column_id) for c in self._late])
    )


# Each search starts at a seed known to expose the bug, and continues in case the generator changes.
PLANTS: list[tuple[Plant, int, tuple[int, ...]]] = [
    (writes_before_reads, 0, ()),
    (null_equals_null, 1, ()),
    (trailing_nul_ignored, 1, ()),
    (duplicate_keys_born_twice, 0, ()),
    (errors_are_false, 1, ()),
    (nan_is_lowest, 14, ()),
    (integers_compared_as_floats, 80, ()),
    (matches_never_looked_up_again, 0, ()),
    (pruned_by_a_column_updated_earlier, 1, ()),
    (tombstone_reused_under_an_older_read, 1, ()),
    (text_ranks_stale, 87, ()),
    (tombstones_seen, 0, ()),
    (scopes_ignored, 0, (2,)),
    (upper_bounds_excluded, 1, ()),
    (unknown_is_false, 1, ()),
    (scales_ignored, 13, ()),
    (decimals_overflow_unnoticed, 32, ()),
    (null_group_lost, 1, ()),
    (ties_cut_anyhow, 6, ()),
    (nulls_last_ascending, 111, ()),
    (first_rows_pruned_too_early, 7, ()),
    (after_image_told_as_before, 2, ()),
    (distinct_values_counted_per_piece, 9, ()),
]


@quick_cases(every=3)
@pytest.mark.parametrize(("plant", "first", "others"), PLANTS, ids=[plant.__name__ for plant, _, _ in PLANTS])
def test_a_planted_bug_is_found(
    plant: Plant, first: int, others: tuple[int, ...], monkeypatch: pytest.MonkeyPatch
) -> None:
    plant(monkeypatch)
    for seed in range(200_000 + first, 200_040 + first):
        try:
            play(seed, Shares(), others, 8)
        except AssertionError:  # Anything else is a plant that no longer fits what it is planted in.
            return
    pytest.fail("the checker found nothing")
