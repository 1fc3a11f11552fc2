"""Ranges move between engines, and no answer, count or digest tells."""

from collections.abc import Callable
from random import Random
from typing import Any

import numpy as np
import pytest

from crescando.compute.statement import owned_ranges
from crescando.compute.statement.encoded_rows import EncodedValues
from crescando.compute.statement.shape import column_of
from crescando.engine.kv import range_snapshot as kv_pieces
from crescando.engine.kv import table as kv_tables
from crescando.engine.scan.bulk import range_snapshot as pieces
from crescando.engine.storage import segment_data
from crescando.engine.storage import segment_set as holding
from crescando.engine.storage import table as tables
from crescando.engine.storage.segment import Segment, SegmentSnapshot
from crescando.engine.storage.table import ScanTable
from crescando.errors import InvariantError
from crescando.schema import DataType
from tests.engine.differential import Play, Shares
from tests.engine.evolving import KINDS, Evolving, fleet
from tests.engine.moves import Counted, Moving
from tests.scale import full_only, quick_cases, scaled

N_BATCHES = 30
N_ROUNDS = 45


@pytest.fixture
def small(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let what happens to many rows happen to few."""
    monkeypatch.setattr(pieces, "CHUNK_BYTES", 2_048)
    monkeypatch.setattr(kv_pieces, "CHUNK_BYTES", 16_384)
    monkeypatch.setattr(pieces, "CHUNK_ROWS", 32)
    monkeypatch.setattr(tables, "GC_STRINGS_MIN", 4)
    monkeypatch.setattr(holding, "SEGMENT_ROWS_MAX", 64)
    monkeypatch.setattr(holding, "SEGMENT_ROWS_MIN", 16)
    monkeypatch.setattr(holding, "DRAIN_VALUES", 64)


def play(seed: int, kind: str, n_batches: int = N_BATCHES) -> Counted:
    game = Play(seed, plain=False, others=())
    moving = Moving([game.world.schema], Random(seed), fleet(kind))
    game.layouts.append(moving)
    shares = Shares()
    for _ in range(n_batches):
        game.next_batch(shares, 7)
    game.close()
    return moving.counted


@full_only
@pytest.mark.parametrize(("chunk", "kind"), scaled([(0, "mixed")], [(0, "scan"), (1, "scan"), (0, "mixed")]))
@pytest.mark.usefixtures("small")
def test_batches_on_ranges_that_move_equal_the_oracle(chunk: int, kind: str, kernels_in_turn: str) -> None:
    counted = [vars(play(seed, kind)) for seed in range(700_000 + 4 * chunk, 700_004 + 4 * chunk)]
    total = {name: sum(each[name] for each in counted) for name in counted[0]}
    print(f"on kernels of {kernels_in_turn}: {total}")
    assert min(total.values()) >= 4, total


def evolve(seed: int, kind: str, n_rounds: int = N_ROUNDS) -> Evolving:
    world = Evolving(seed, kind)
    for _ in range(n_rounds):
        world.round()
    return world


@pytest.mark.parametrize(("chunk", "kind"), [(1, "scan"), *((0, kind) for kind in scaled([], KINDS))])
@pytest.mark.usefixtures("small")
def test_tables_that_change_while_they_move_equal_one_that_lies_still(
    chunk: int, kind: str, kernels_in_turn: str
) -> None:
    worlds = [evolve(seed, kind) for seed in range(800_000 + 4 * chunk, scaled(800_003, 800_004) + 4 * chunk)]
    moved = [vars(world.moving.counted) | world.counts for world in worlds]
    total = {name: sum(each[name] for each in moved) for name in moved[0]}
    print(f"on kernels of {kernels_in_turn}: {total}")
    assert min(total.values()) >= 4, total


Plant = Callable[[pytest.MonkeyPatch], None]


def kill_in_place(patch: pytest.MonkeyPatch) -> None:
    def planted(self: Segment, rows: Any) -> None:
        if self.alive is None:
            self.alive = np.ones(self.capacity, np.bool_)
        self.alive[rows] = False
        self.n_dead += len(rows)

    patch.setattr(Segment, "mark_deleted", planted)


def write_in_place(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(Segment, "_is_shared", lambda _self, _array: False)


def nulls_in_place(patch: pytest.MonkeyPatch) -> None:
    is_shared = Segment._is_shared

    def planted(self: Segment, array: Any) -> bool:
        return not any(array is bits.packed for bits in self.valid.values()) and is_shared(self, array)

    patch.setattr(Segment, "_is_shared", planted)


def compact_in_place(patch: pytest.MonkeyPatch) -> None:
    def planted(_self: Segment, array: Any, kept: Any, release: bool) -> Any:
        array[: len(kept)] = array[kept]
        return array

    patch.setattr(Segment, "_compact_array", planted)


def recode_in_place(patch: pytest.MonkeyPatch) -> None:
    def planted(self: Segment, column_id: int, codes: Any) -> None:
        array = self.data[column_id]
        array[: self.n_rows] = codes[: self.n_rows]

    patch.setattr(Segment, "recode", planted)


def no_still(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(Segment, "snapshot", lambda self: self)
    patch.setattr(Segment, "close", lambda _self: None, raising=False)
    patch.setattr(Segment, "array_bytes", lambda _self: {}, raising=False)


def hidden_key_forgotten(patch: pytest.MonkeyPatch) -> None:
    values_of = pieces.RowsSnapshot._values

    def planted(self: Any, snapshot: Any, column_id: int, kind: DataType, rows: Any) -> Any:
        if column_id != tables.HIDDEN_ORDINAL:
            return values_of(self, snapshot, column_id, kind, rows)
        n_rows = len(np.arange(snapshot.n_rows)[rows])
        return EncodedValues.of(column_of(kind, [0] * n_rows))

    patch.setattr(pieces.RowsSnapshot, "_values", planted)


def collection_beside(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(ScanTable, "shares_dictionaries", False)


def own_pools(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(tables, "_dictionary_for", lambda _id, kind, _kin: tables.new_dictionary(kind))


def stale_arc(patch: pytest.MonkeyPatch) -> None:
    def planted(self: ScanTable, segment: Segment, arc: int) -> None:
        self.segments[arc].append(segment)

    patch.setattr(ScanTable, "_add_segment", planted)


def border_twice(patch: pytest.MonkeyPatch) -> None:
    def planted(position: Any, scope: Any) -> Any:
        return owned_ranges.in_scope(
            position, tuple((low, min(high + 1, (1 << 64) - 1)) for low, high in scope)
        )

    patch.setattr(segment_data, "in_scope", planted)


def border_nowhere(patch: pytest.MonkeyPatch) -> None:
    def planted(position: Any, cuts: Any) -> Any:
        found = owned_ranges.range_index_of(position, cuts)
        highs = np.array([arc.high for arc in cuts], np.uint64)
        found[np.isin(position, highs) & (position < (1 << 64) - 1)] = -1
        return found

    patch.setattr(holding, "range_index_of", planted)


def dead_rows_live(patch: pytest.MonkeyPatch) -> None:
    init = SegmentSnapshot.__init__

    def planted(self: SegmentSnapshot, segment: Segment) -> None:
        init(self, segment)
        self.n_dead = 0

    patch.setattr(SegmentSnapshot, "__init__", planted)


def nulls_forgotten(patch: pytest.MonkeyPatch) -> None:
    take_over = Segment.copy_rows

    def planted(self: Segment, other: Segment, rows: Any) -> int:
        valid, other.valid = other.valid, {}
        count = take_over(self, other, rows)
        other.valid = valid
        return count

    patch.setattr(Segment, "copy_rows", planted)


def adopted_twice(patch: pytest.MonkeyPatch) -> None:
    adopt = ScanTable.adopt

    def planted(self: ScanTable, other: ScanTable) -> None:
        lists = [list(each) for each in other.segments]
        adopt(self, other)
        for each, more in zip(self.segments, [[]] * (len(self.segments) - 1) + lists[-1:], strict=False):
            each += more

    patch.setattr(ScanTable, "adopt", planted)


def values_changed_in_place(patch: pytest.MonkeyPatch) -> None:
    def planted(values: Any, new: Any) -> Any:
        for place, value in new:
            values[place] = value
        return values

    patch.setattr(kv_tables, "_replaced", planted)


def rows_stay(patch: pytest.MonkeyPatch) -> None:
    def planted(self: Any, cuts: Any) -> None:
        self._ranges, self._lows = cuts, [arc.low for arc in cuts]

    patch.setattr(kv_tables.KvTable, "set_ranges", planted)


PLANTS: tuple[tuple[Plant, str], ...] = (
    (kill_in_place, "scan"),
    (write_in_place, "scan"),
    (nulls_in_place, "scan"),
    (compact_in_place, "scan"),
    (recode_in_place, "scan"),
    (no_still, "scan"),
    (hidden_key_forgotten, "scan"),
    (collection_beside, "scan"),
    (own_pools, "scan"),
    (stale_arc, "scan"),
    (border_twice, "scan"),
    (border_nowhere, "scan"),
    (dead_rows_live, "scan"),
    (nulls_forgotten, "scan"),
    (adopted_twice, "scan"),
    (values_changed_in_place, "kv"),
    (rows_stay, "kv"),
)


@quick_cases(every=5)
@pytest.mark.parametrize(("plant", "kind"), PLANTS, ids=[f"{p.__name__}-{kind}" for p, kind in PLANTS])
@pytest.mark.usefixtures("small")
def test_a_planted_fault_is_found(plant: Plant, kind: str, monkeypatch: pytest.MonkeyPatch) -> None:
    plant(monkeypatch)
    with pytest.raises((AssertionError, InvariantError, IndexError, ValueError)) as found:
        evolve_some(kind, 900_008 if plant is hidden_key_forgotten else 900_004)
    print(f"{type(found.value).__name__}: {str(found.value)[:200]}", *found.value.__notes__)


def evolve_some(kind: str, first: int) -> None:
    for seed in range(first, 900_016):
        evolve(seed, kind, 40)
