"""Automata match exactly the strings that the regular expressions for LIKE match."""

import re
from random import Random

import numpy as np
import pytest

from crescando.compute.columns.dictionary import Dictionary
from crescando.compute.expressions.patterns import LikeAutomata, like_matcher
from tests.scale import quick_cover


@quick_cover
@pytest.mark.parametrize("ignore_case", [False, True])
@pytest.mark.parametrize("n_patterns", [1, 9, 200])
def test_automata_equal_the_matcher(kernel_set, n_patterns, ignore_case):
    rng = Random(n_patterns)
    letters = "aAkKsi@`\0é€𝄞\u212a\u017f\u0130\u0131"
    strings = ["".join(rng.choices(letters, k=rng.randrange(5))) for _ in range(300)] + ["a" * 31, "a" * 32]
    pool = Dictionary()
    codes = pool.intern(strings)
    for _ in range(200 // n_patterns):
        drawn = ("".join(rng.choices(letters[:12] + "%%%%%___", k=rng.randrange(5))) for _ in range(10**4))
        patterns = ["_" * 31] * (n_patterns > 1)
        while len(patterns) < n_patterns:
            patterns += [each for each in [next(drawn)] if LikeAutomata.fit(each, ignore_case=ignore_case)]
        automata = LikeAutomata(patterns, ignore_case=ignore_case)
        finals = automata.run(pool, codes)
        for index, pattern in enumerate(patterns):
            expected = np.fromiter(map(like_matcher(pattern, ignore_case=ignore_case), strings), np.bool_)
            assert np.array_equal(automata.matches(finals, index), expected), pattern


def test_only_four_other_letters_equal_ascii_ones_if_case_is_ignored():
    others = "".join(map(chr, range(0x80, 0x110000)))
    assert re.findall("[\0-\x7f]", others, re.IGNORECASE) == [*"\u0130\u0131\u017f\u212a"]
