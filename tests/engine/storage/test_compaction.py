"""Large segments are compacted in bounded steps, while they are in use."""

from random import Random

import pytest

from crescando.engine.storage import compaction, segment_set
from crescando.engine.storage.segment import Segment
from crescando.engine.storage.stale_rows import StaleRows
from crescando.types import FULL_RING
from tests.engine.storage.test_dictionary_upkeep import HALVES, Notes, short_steps  # noqa: F401

STEP_ROWS = 16


@pytest.fixture(autouse=True)
def large_segments(monkeypatch):
    monkeypatch.setattr(segment_set, "COMPACTED_ROWS", 20)
    monkeypatch.setattr(segment_set, "SEGMENT_ROWS_MIN", 16)
    monkeypatch.setattr(compaction, "STEP_VALUES", 2 * STEP_ROWS)


def play(seed):
    """Interleave compactions with other changes; return their number."""
    chance, notes, pins = Random(seed), Notes(700), []
    for turn in range(500):
        if not notes.step():
            notes.check()
            notes.delete(chance.sample(sorted(notes.model), len(notes.model) // 3))
            for key in chance.sample(range(900), 100):
                notes.put(key, f"again {turn}")
        key, event = chance.randrange(900), chance.randrange(150)
        notes.put(key, chance.choice((None, "", f"new {turn}")))
        if event < 30:
            notes.delete(range(key, key + 3))
        elif event < 33:
            pins.append((notes.engine.pin([1]), dict(notes.model)))
        elif event == 33:
            notes.engine.set_ranges_lazily(chance.choice((HALVES, [FULL_RING])))
        elif event < 40:
            next(notes.engine.tidy(), None)
        elif event == 40:
            notes.litter()
        elif event == 41:
            notes.append_on_branch("+", notes.step)
    notes.finish()
    notes.check()
    for pin, expected in pins:
        assert notes.rows_of(pin) == expected
    assert not any(each.watchers or each.is_sparse for each in notes.stored.all_segments())
    return notes.stored.n_compactions


@pytest.mark.parametrize("seed", range(4))
def test_rows_and_pins_equal_a_model(seed, kernel_set):
    assert play(seed) > 3


def test_a_compaction_that_misses_writes_is_found(monkeypatch):
    monkeypatch.setattr(StaleRows, "_on_update", lambda *_: None)
    with pytest.raises(AssertionError):
        play(1)


def test_no_step_and_no_operation_moves_a_whole_segment(monkeypatch):
    notes = Notes(1_024)
    notes.put(0, "indexed")
    moved, copy_rows = [], Segment.copy_rows
    monkeypatch.setattr(Segment, "copy_rows", lambda *x: moved.append(len(x[2])) or copy_rows(*x))
    monkeypatch.setattr(Segment, "compact", None)
    notes.delete(range(1, 1_024, 2))
    notes.check()
    assert not moved
    while notes.step():
        assert sum(moved) <= STEP_ROWS
        moved.clear()
    assert notes.stored.n_stored == 512
    notes.check()
