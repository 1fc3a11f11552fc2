"""A dictionary that grows in steps while it is in use."""

import random

import pytest

from crescando.compute.columns import dictionary, pages
from crescando.compute.columns.dictionary import Dictionary
from crescando.compute.columns.dictionary_view import DictionaryView


@pytest.fixture(autouse=True)
def short_steps(monkeypatch):
    monkeypatch.setattr(pages, "STEP_BYTES", 256)
    monkeypatch.setattr(pages, "_SPARE_BYTES", 0)
    monkeypatch.setattr(dictionary, "_HASHED_STRINGS", 100)
    monkeypatch.setattr(dictionary, "DECODED_MAX", 64)


def test_interning_replaces_no_array_after_making_room(kernel_set):
    strings = Dictionary(map(str, range(2_000)))
    strings.intern(["grouped"])
    assert len(list(strings.make_room(9_000, 50_000))) > 40
    assert not list(strings.make_room(9_000, 50_000))
    table, heap, offsets = strings._table, strings._heap, strings._offsets
    assert strings.intern(map(str, range(2_000, 11_000))).tolist() == list(range(2_001, 11_001))
    assert strings._table is table
    assert strings._heap is heap
    assert strings._offsets is offsets


def test_a_large_hash_table_is_copied_for_only_one_view(monkeypatch, kernel_set):
    monkeypatch.setattr(dictionary, "_COPIED_SLOTS", 100)
    expected = list(map(str, range(3_000)))
    strings, views, tables = Dictionary(expected[:1_000]), [], []
    strings.reserve(2_000)
    for start in range(1_000, 3_000, 200):
        views.append(DictionaryView(strings))
        strings.intern(expected[start : start + 200])
        tables.append(strings._table)
    assert all(each is tables[0] for each in tables)
    for number, view in enumerate(views):
        n = len(view)
        assert view.find_all(expected[n - 20 : n + 20]) == [*range(n - 20, n), *[-1] * 20]
        assert (view._table is strings._table) == (number > 0)
        if number % 2:
            assert view.intern(["private"]).tolist() == [n]
        assert view.find_all(expected) == [*range(n), *[-1] * (3_000 - n)]
    assert strings.find_all([*expected, "private"]) == [*range(3_000), -1]


@pytest.mark.parametrize("seed", range(6))
def test_a_dictionary_can_be_used_between_the_steps(seed, kernel_set):
    chance, expected = random.Random(seed), [""]
    strings, jobs, views = Dictionary(), [iter(()), iter(())], []
    for turn in range(400):
        job = chance.randrange(2)
        for _ in range(chance.randrange(8)):
            if next(jobs[job], True) or chance.random() < 0.005:
                jobs[job] = strings.make_room(chance.randrange(len(expected)), 3 * len(expected))
        padding = "x" * 300 * (seed % 2 and turn == 250)
        n_new = len(expected) if turn == 50 * seed else chance.randrange(9)
        new = [f"{len(expected) + index}{padding}" for index in range(n_new)]
        assert strings.intern(new).tolist() == list(range(len(expected), len(expected) + n_new))
        expected += new
        if turn % 60 == 0:
            views.append(DictionaryView(strings))
    for each in (strings, *views):
        assert each.strings.to_list() == expected[: len(each)]
        assert each.find_all(expected) == [*range(len(each)), *[-1] * (len(expected) - len(each))]
