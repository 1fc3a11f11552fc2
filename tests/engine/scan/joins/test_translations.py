"""A translation looks up the smaller dictionary, and its inverse needs no lookups."""

from random import Random
from unittest.mock import patch

import numpy as np
import pytest

from crescando.compute.columns.dictionary import Dictionary
from crescando.compute.columns.dictionary_view import DictionaryView
from crescando.engine.scan.joins import translations


@pytest.fixture(autouse=True)
def keep_all(monkeypatch):
    monkeypatch.setattr(translations, "STRINGS_MIN", 0)


def test_both_directions_are_right_for_any_snapshots():
    for seed in range(40):
        random, known, sides = Random(seed), translations.Translations(), [[], []]
        for views in sides:
            dictionary = Dictionary()
            for _ in range(4):
                dictionary.intern(map(str, random.sample(range(60), random.randrange(20))))
                views.append(DictionaryView(dictionary))
        for _ in range(8):
            source, target = map(random.choice, random.sample(sides, 2))
            codes = known.codes(source, target)
            assert np.where(codes < len(target), codes, -1).tolist() == target.find_all(source.strings), seed


def test_only_the_smaller_dictionary_is_looked_up():
    large, small = Dictionary(map(str, range(100))), Dictionary(["7", "x"])
    known = translations.Translations()
    with patch.object(Dictionary, "find_from", autospec=True, side_effect=Dictionary.find_from) as lookups:
        assert known.codes(large, small)[6:9].tolist() == [-1, 0, -1]
        assert known.codes(small, large).tolist() == [7, -1]
    assert [len(each.args[2]) for each in lookups.call_args_list] == [2]
