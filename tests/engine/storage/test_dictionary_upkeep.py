"""A table's dictionaries grow and lose their unused strings in bounded steps, while it is in use."""

import gc
import weakref
from random import Random
from unittest.mock import Mock

import pytest

from crescando.compute.columns import dictionary, pages
from crescando.compute.columns.dictionary import Dictionary
from crescando.compute.statement.shape import Kind, Shape
from crescando.engine.preparing import Statement
from crescando.engine.storage import dictionary_upkeep, segment_set, string_cleanup
from crescando.engine.storage import table as tables
from crescando.engine.storage.stale_rows import StaleRows
from crescando.engine.storage.string_cleanup import StringCleanup
from crescando.schema import DataType
from crescando.types import FULL_RING, KeyRange
from tests.engine.workbench import Bench, apply, par, table

INT64, STRING = DataType.INT64, DataType.STRING
STEP = 64
HALVES = [KeyRange(0, (1 << 63) - 1), KeyRange(1 << 63, (1 << 64) - 1)]


@pytest.fixture(autouse=True)
def short_steps(monkeypatch):
    monkeypatch.setattr(tables, "GC_STRINGS_MIN", 16)
    monkeypatch.setattr(segment_set, "SEGMENT_ROWS_MAX", 256)
    monkeypatch.setattr(segment_set, "SMALL_ROWS", 64)
    monkeypatch.setattr(string_cleanup, "STEP_ROWS", STEP)
    monkeypatch.setattr(string_cleanup, "STEP_BYTES", 400)
    monkeypatch.setattr(string_cleanup, "LARGE_BYTES", 5_000)
    monkeypatch.setattr(dictionary_upkeep, "INTERVAL_STRINGS", 4)
    monkeypatch.setattr(dictionary_upkeep, "INTERVAL_WORK", STEP)
    monkeypatch.setattr(dictionary, "_HASHED_STRINGS", STEP)
    monkeypatch.setattr(dictionary, "DECODED_MAX", 64)
    monkeypatch.setattr(pages, "STEP_BYTES", 4_096)
    monkeypatch.setattr(pages, "_SPARE_BYTES", 0)


@pytest.fixture
def work(monkeypatch):
    """A list that receives the numbers of rows read, and of strings copied or hashed."""
    counts = []

    def count(owner, name, size):
        original = getattr(owner, name)

        def counted(*arguments):
            result = original(*arguments)
            counts.append(size(result, arguments[-1]))
            return result

        monkeypatch.setattr(owner, name, counted)

    count(StringCleanup, "_read", lambda result, _: len(result[0]))
    count(StringCleanup, "_copy", lambda _, codes: len(codes))
    count(Dictionary, "_hash_into", lambda stop, first: stop - first)
    return counts


class Notes(Bench):
    """A table of unique strings, and a model of it."""

    def __init__(self, n_rows, **options):
        super().__init__(table(("s", STRING, not options), **options), 1_024)
        self.model = {key: f"note {key}" for key in range(n_rows)}
        self.load(*self.model.items())
        self.stored = self.engine._tables[1]
        self.finish()

    @property
    def strings(self):
        return self.stored.dictionaries[self.col("s").column]

    def litter(self):
        self.strings.intern(f"unused {n}" for n in range(2 * len(self.strings)))
        self.stored.request_upkeep()

    def step(self):
        return not next(self.engine.upkeep(), True)

    def finish(self):
        self.stored.request_upkeep()
        list(self.engine.upkeep())

    def put(self, key, value):
        if key in self.model:
            shape = self.update_shape(apply("=", self.col("k"), par(0, INT64)), s=par(1, STRING))
            self.run(self.operation(shape, key, value))
        else:
            self.run(self.insert((key, value)))
        self.model[key] = value

    def delete(self, keys):
        where = apply("in", self.col("k"), par(0, INT64, many=True))
        self.run(self.operation(Shape(Kind.DELETE, 1, 1, where), tuple(keys)))
        self.model = {key: value for key, value in self.model.items() if key not in keys}

    def append_on_branch(self, suffix, between):
        shape = self.update_shape(None, s=apply("concat", self.col("s"), par(0, STRING)))
        branch = self.engine.use_branches().open(Statement(shape, (suffix,)), None)
        while not branch.step():
            between()
        between()
        self.run(self.operation(shape, suffix))
        assert not branch.is_open
        branch.close()
        self.model = {key: None if value is None else value + suffix for key, value in self.model.items()}

    def rows_of(self, source):
        (results,) = source.execute([self.operation(self.read_shape(None))])
        return dict(zip(*(column.to_list() for column in results.rows[0].columns), strict=True))

    def check(self):
        assert self.rows_of(self.engine) == self.model
        assert len(set(self.strings.strings)) == len(self.strings)


def play(seed):
    """Interleave cleanups with other changes; return the number of new dictionaries."""
    chance, notes, pins = Random(seed), Notes(600 if seed % 2 else 300), []
    for turn in range(400):
        if not notes.step():
            notes.check()
            notes.litter()
        notes.step()
        key, event = chance.randrange(700), chance.randrange(120)
        notes.put(key, chance.choice((None, "", f"new {turn}", f"unused {turn}", f"note {turn}")))
        if event < 2:
            notes.delete(range(key, key + 80))
        elif event < 4:
            pins.append((notes.engine.pin([1]), dict(notes.model)))
        elif event == 4:
            notes.engine.set_ranges_lazily(chance.choice((HALVES, [FULL_RING])))
        elif event < 10:
            next(notes.engine.tidy(), None)
        elif event == 10:
            notes.engine.reclaim()
        elif event == 11:
            notes.append_on_branch("+", notes.step)
    notes.finish()
    notes.check()
    for pin, expected in pins:
        assert notes.rows_of(pin) == expected
    assert not any(each.watchers for each in notes.stored.all_segments())
    return notes.stored.n_collections


@pytest.mark.parametrize("seed", range(4))
def test_rows_and_pins_equal_a_model(seed, kernel_set):
    assert play(seed) > 3


def test_a_cleanup_that_misses_updates_is_found(monkeypatch):
    monkeypatch.setattr(StaleRows, "_on_update", lambda *_: None)
    with pytest.raises(AssertionError):
        play(1)


@pytest.mark.parametrize("n_rows", [1_000, 4_000])
def test_no_step_grows_with_the_table(n_rows, work, kernel_set):
    notes, chance = Notes(n_rows), Random(0)
    notes.litter()
    while notes.engine.untidy:
        work.clear()
        notes.step()
        if chance.random() < 0.3:
            notes.put(chance.randrange(n_rows), str(chance.random()))
        assert sum(work) <= 4 * STEP
    assert len(notes.strings) < 1.2 * n_rows
    assert not notes.strings.n_unhashed
    notes.check()


def test_small_writes_keep_pace_without_maintenance(monkeypatch, work, kernel_set):
    monkeypatch.setattr(dictionary_upkeep, "INTERVAL_WORK", 6 * STEP)
    notes = Notes(1_000)
    for turn in range(2_500):
        work.clear()
        notes.put(turn * 7 % 1_000, f"new {turn}")
        assert sum(work) <= 10 * STEP
        assert len(notes.strings) < 3_200
    assert notes.stored.n_collections
    notes.check()


@pytest.mark.parametrize("has_branch", [False, True])
def test_successive_large_updates_do_not_prevent_the_cleanup(has_branch):
    notes = Notes(1_000)
    shape = notes.update_shape(None, s=apply("concat", notes.col("s"), par(0, STRING)))
    for _ in range(12):
        if has_branch:
            notes.append_on_branch("+", bool)
        else:
            notes.run(notes.operation(shape, "+"))
        assert len(notes.strings) <= (4_001 if has_branch else 7_001)
    assert notes.rows_of(notes.engine) == {key: f"note {key}" + 12 * "+" for key in range(1_000)}


def test_string_keys_are_found_throughout(kernel_set):
    notes = Notes(600, primary_key=("k", "s"))
    notes.delete(range(400))
    notes.litter()
    where = apply(
        "and", apply("=", notes.col("k"), par(0, INT64)), apply("=", notes.col("s"), par(1, STRING))
    )
    while notes.step():
        assert notes.read(where, 500, "note 500") == [(500, "note 500")]
    assert len(notes.strings) == 200


@pytest.mark.parametrize("has_memory", [True, False])
def test_maintenance_hashes_a_dictionary_if_there_is_memory(has_memory, monkeypatch):
    notes = Notes(600)
    notes.delete(range(100))
    notes.engine.reclaim()
    if not has_memory:
        monkeypatch.setattr(dictionary, "zeros_in_steps", Mock(side_effect=MemoryError))
    notes.finish()
    assert notes.strings.n_unhashed == (0 if has_memory else 500)
    notes.check()


def recoding():
    notes = Notes(600)
    notes.litter()
    while not any(each.watchers for each in notes.stored.all_segments()):
        assert notes.step()
    return notes


def test_a_shadow_engine_cancels_a_cleanup_and_frees_its_memory():
    notes = recoding()
    strings, n_bytes = notes.strings, notes.stored.n_bytes
    shadow = notes.engine.shadow([])
    notes.finish()
    assert notes.strings is strings
    assert notes.stored.n_bytes < n_bytes
    notes.engine.adopt(shadow)
    notes.finish()
    assert len(notes.strings) == 600


def test_a_dropped_table_is_freed_during_a_cleanup():
    notes = recoding()
    segment, engine = weakref.ref(next(notes.stored.all_segments())), notes.engine
    gc.collect()
    del notes
    engine.drop_table(1)
    assert segment() is None
    list(engine.upkeep())
    assert not engine.untidy


def rewrite_under_pin():
    """Return a table whose strings are half unused, and a pin that retains its dictionary."""
    notes = Notes(300)
    pin, expected = notes.engine.pin([1]), dict(notes.model)
    notes.append_on_branch("+", lambda: None)
    notes.strings.intern(f"unused {n}" for n in range(10))
    return notes, pin, expected


def test_a_pinned_dictionary_is_not_doubled():
    notes, pin, _ = rewrite_under_pin()
    strings = notes.strings
    notes.finish()
    notes.engine.reclaim()
    assert notes.strings is strings
    assert notes.engine.statistics()["pinned_bytes"] < strings.n_bytes / 4
    pin.close()


@pytest.mark.parametrize("free", [lambda notes: notes.engine.reclaim(), Notes.finish])
def test_the_cleanup_resumes_when_the_pin_ends(free):
    notes, pin, _ = rewrite_under_pin()
    notes.engine.reclaim()
    pin.close()
    free(notes)
    assert len(notes.strings) == len(notes.model)
    notes.check()


def test_the_last_resort_rebuilds_a_pinned_dictionary():
    notes, pin, expected = rewrite_under_pin()
    notes.engine.reclaim()
    notes.engine.reclaim(is_last_resort=True)
    assert len(notes.strings) == len(notes.model)
    assert notes.rows_of(pin) == expected
    notes.check()


def test_one_changed_row_with_a_long_string_causes_a_search(monkeypatch):
    monkeypatch.setattr(tables, "SEARCH_ROWS", 1)
    notes = Notes(3_000)
    notes.put(0, "long" * 1_000)
    notes.engine.reclaim()
    notes.put(0, "short")
    notes.engine.reclaim()
    assert notes.strings.longest < 100
