"""Match LIKE patterns without backtracking, in time bounded by string length times pattern length.

`LikeAutomata` matches short patterns against many encoded strings in a kernel. `like_matcher` handles any
pattern, one Python string at a time, and is the fallback.
"""

import re
from collections.abc import Callable, Sequence
from typing import Any

import numpy as np
from numpy.typing import NDArray

from crescando.compute import kernels
from crescando.compute.columns.dictionary import Dictionary
from crescando.compute.expressions import case
from crescando.compute.kernels.base import I64, U8, U32
from crescando.compute.kernels.query_sets import run_automata

STRING_BYTES_MAX = 1_024
"""The longest string for automata, since the NumPy kernel makes a pass per byte; see `like_matcher`."""

STEPS_MAX = 32

Chain = list[tuple[int, int]]
"""Steps, as the bit sets of the bytes that enter each and that stay in it. The first is the initial state."""

ANY_BYTE = (1 << 256) - 1
_CONTINUATION = (1 << 0xC0) - (1 << 0x80)
ANY_CHARACTER = ANY_BYTE ^ _CONTINUATION, _CONTINUATION

_FOLDING_BYTES = 1 << 0xC4 | 1 << 0xC5 | 1 << 0xE2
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
    """Chains of up to `STEPS_MAX` steps, matched together in one pass over UTF-8 bytes (Shift-And).

    Each step has one bit. A string matches chain i if bit ``bits[i]`` of word ``words[i]`` is set at its end.
    """

    def __init__(self, chains: Sequence[Chain]) -> None:
        self.words: list[int] = []
        self.bits: list[int] = []
        steps, initial = list[tuple[int, int]](), list[int]()
        for chain in chains:
            if len(steps) + len(chain) > STEPS_MAX * len(initial):
                steps += [(0, 0)] * (-len(steps) % STEPS_MAX)
                initial.append(0)
            initial[-1] |= 1 << len(steps) % STEPS_MAX
            steps += chain
            self.words.append(len(initial) - 1)
            self.bits.append((len(steps) - 1) % STEPS_MAX)
        steps += [(0, 0)] * (-len(steps) % STEPS_MAX)
        sets = np.frombuffer(b"".join([(x | y << 256).to_bytes(64, "little") for x, y in steps]), np.uint8)
        by_byte = np.unpackbits(sets, bitorder="little").reshape(-1, 2, 256).T.copy()
        self._moves = np.packbits(by_byte, axis=2, bitorder="little").view(np.uint32)
        self._initial = np.array(initial, np.uint32)

    def run(self, dictionary: Dictionary, codes: NDArray[Any]) -> U32:
        """Return the final state words for the given strings; shape (n_words, len(codes))."""
        if len(dictionary) < len(codes) // 2:
            return self.run(dictionary, np.arange(len(dictionary))).take(codes, axis=1)
        finals = self.on_slices(*dictionary.slices(codes))
        self._correct(finals, dictionary, codes)
        return finals

    def on_slices(self, heap: U8, starts: I64, lengths: I64) -> U32:
        """Like `run`, if the chains alone decide every string."""
        return kernels.selected(run_automata)(heap, starts, lengths, self._moves, self._initial)

    def _correct(self, finals: U32, dictionary: Dictionary, codes: NDArray[Any]) -> None:
        """Decide, in place, the strings that the chains cannot."""

    def matches(self, finals: U32, index: int) -> NDArray[np.bool_]:
        """Return which strings match one pattern, given the result of `run`."""
        found: NDArray[np.bool_] = finals[self.words[index]] & np.uint32(1 << self.bits[index]) != 0
        return found


class LikeAutomata(Automata):
    """The automata of LIKE patterns that `fit`."""

    def __init__(self, patterns: Sequence[str], escape: str = "", *, ignore_case: bool = False) -> None:
        self._patterns, self._escape, self._ignore_case = patterns, escape, ignore_case
        # With case ignored, a first chain detects the strings that need Unicode's rules.
        detectors = [[(0, ANY_BYTE), (_FOLDING_BYTES, ANY_BYTE)]] * ignore_case
        super().__init__([*detectors, *map(self._chain, patterns)])
        del self.words[:ignore_case], self.bits[:ignore_case]

    def _chain(self, pattern: str) -> Chain:
        chain, remaining = [(0, 0)], iter(pattern.encode())
        for byte in remaining:
            if byte == ord("%"):
                chain[-1] = chain[-1][0], ANY_BYTE
            elif byte == ord("_"):
                chain.append(ANY_CHARACTER)
            else:
                own = next(remaining) if chr(byte) == self._escape else byte
                other = own ^ 0x20 if self._ignore_case and chr(own).isalpha() else own
                chain.append((1 << own | 1 << other, 0))
        return chain

    @staticmethod
    def fit(pattern: str, escape: str = "", *, ignore_case: bool = False) -> bool:
        """Return whether a pattern is simple and short enough for an automaton."""
        if len(pattern) > 2 * STEPS_MAX or (ignore_case and not pattern.isascii()):
            return False
        if escape and (escape != "\\" or pattern.endswith(escape)):
            return False
        return len(pattern.encode()) - pattern.count("%") < STEPS_MAX

    def _correct(self, finals: U32, dictionary: Dictionary, codes: NDArray[Any]) -> None:
        if self._ignore_case and len(special := (finals[0] & 2).nonzero()[0]):
            strings, finals[:, special] = dictionary.decode(codes[special]), 0
            for pattern, word, bit in zip(self._patterns, self.words, self.bits, strict=True):
                matches = like_matcher(pattern, self._escape, ignore_case=True)
                found = np.fromiter(map(matches, strings), np.uint32)
                finals[word, special] |= found << np.uint32(bit)
