"""Match LIKE patterns without backtracking, in time bounded by string length times pattern length.

`Automata` matches short patterns against many encoded strings in a kernel. `like_matcher` handles any
pattern, one Python string at a time, and is the fallback.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from typing import Any

import numpy as np
from numpy.typing import NDArray

from crescando.engine import kernels
from crescando.engine.columns.dictionary import Dictionary
from crescando.engine.expressions import case
from crescando.engine.kernels.base import U32
from crescando.engine.kernels.query_sets import run_automata

STRING_BYTES_MAX = 1_024
"""The longest string for automata, since the NumPy kernel makes a pass per byte; see `like_matcher`."""

_WORD_BITS = 32
_CONTINUATION = slice(0x80, 0xC0)

_FOLDING_BYTES = [0xC4, 0xC5, 0xE2]
"""The first bytes of the four non-ASCII letters that equal ASCII ones if case is ignored."""


def like_matcher(pattern: str, escape: str = "", *, ignore_case: bool = False) -> Callable[[str], bool]:
    """Compile a LIKE pattern to a matcher whose time is bounded by string length times pattern length.

    The segments between ``%`` signs are matched left to right. Taking the earliest match of each is correct,
    because it leaves the most room for the rest.

    Raise `ValueError` if `escape` is longer than one character, or if the pattern ends with it.
    """
    if len(escape) > 1:
        raise ValueError("the escape string must be empty or one character")
    segments: list[list[str]] = [[]]
    characters, fold = iter(pattern), case.fold if ignore_case else str
    for character in characters:
        if character == escape:
            literal = next(characters, None)
            if literal is None:
                raise ValueError("the pattern ends with the escape character")
            segments[-1].append(re.escape(fold(literal)))
        elif character == "%":
            segments.append([])
        else:
            segments[-1].append("." if character == "_" else re.escape(fold(character)))

    def compiled(segment: list[str]) -> re.Pattern[str]:
        # A segment has a fixed length, so a search is linear in the string's length.
        return re.compile("".join(segment), re.DOTALL)

    if len(segments) == 1:
        whole = compiled(segments[0])
        return lambda string: whole.fullmatch(fold(string)) is not None
    first, last = compiled(segments[0]), compiled(segments[-1])
    middle = [compiled(segment) for segment in segments[1:-1] if segment]
    n_first, n_last = len(segments[0]), len(segments[-1])

    def matches(string: str) -> bool:
        string, end = fold(string), len(string) - n_last
        if end < n_first or first.match(string) is None or last.match(string, end) is None:
            return False
        at = n_first
        for segment in middle:
            found = segment.search(string, at, end)
            if found is None:
                return False
            at = found.end()
        return True

    return matches


class Automata:
    """Patterns without escapes that `fit`, matched together in one pass over UTF-8 bytes (Shift-And).

    A pattern has one bit for its start and one for each literal byte or ``_``. A string matches pattern i if
    bit ``bits[i]`` of word ``words[i]`` is set at its end.
    """

    def __init__(self, patterns: Sequence[str], *, ignore_case: bool = False) -> None:
        self._patterns, self._ignore_case = patterns, ignore_case
        self.words: list[int] = []
        self.bits: list[int] = []
        # With case ignored, bits 0 and 1 of the first word detect strings that need Unicode's rules.
        word, bit = 0, 2 * ignore_case
        moves, initial = np.zeros((256, 2, len(patterns) + 1), np.uint32), [int(ignore_case)]
        if ignore_case:
            moves[_FOLDING_BYTES, 0, 0], moves[:, 1, 0] = 2, 3
        for pattern in patterns:
            encoded = pattern.encode()
            if bit + len(encoded) - encoded.count(b"%") >= _WORD_BITS:
                word, bit = word + 1, 0
                initial.append(0)
            initial[word] |= 1 << bit
            enters, stays = moves[:, 0, word], moves[:, 1, word]
            for byte in encoded:
                if byte == ord("%"):
                    stays |= 1 << bit
                    continue
                bit += 1
                if byte == ord("_"):
                    enters |= 1 << bit
                    enters[_CONTINUATION] ^= 1 << bit
                    stays[_CONTINUATION] |= 1 << bit
                else:
                    enters[byte] |= 1 << bit
                    if ignore_case and chr(byte).isalpha():
                        enters[byte ^ 0x20] |= 1 << bit
            self.words.append(word)
            self.bits.append(bit)
            bit += 1
        self._moves, self._initial = moves[:, :, : word + 1].copy(), np.array(initial, np.uint32)

    @staticmethod
    def fit(pattern: str, *, ignore_case: bool = False) -> bool:
        """Return whether a pattern is simple and short enough for an automaton."""
        if len(pattern) > 2 * _WORD_BITS or (ignore_case and not pattern.isascii()):
            return False
        return len(pattern.encode()) - pattern.count("%") < _WORD_BITS

    def run(self, dictionary: Dictionary, codes: NDArray[Any]) -> U32:
        """Return the final state words for the given strings; shape (n_words, len(codes))."""
        if len(dictionary) < len(codes) // 2:
            return self.run(dictionary, np.arange(len(dictionary))).take(codes, axis=1)
        heap, starts, lengths = dictionary.slices(codes)
        finals = kernels.selected(run_automata)(heap, starts, lengths, self._moves, self._initial)
        if self._ignore_case and len(special := (finals[0] & 2).nonzero()[0]):
            strings, finals[:, special] = dictionary.decode(codes[special]), 0
            for pattern, word, bit in zip(self._patterns, self.words, self.bits, strict=True):
                found = np.fromiter(map(like_matcher(pattern, ignore_case=True), strings), np.uint32)
                finals[word, special] |= found << np.uint32(bit)
        return finals

    def matches(self, finals: U32, index: int) -> NDArray[np.bool_]:
        """Return which strings match one pattern, given the result of `run`."""
        found: NDArray[np.bool_] = finals[self.words[index]] & np.uint32(1 << self.bits[index]) != 0
        return found
