"""Applies one or many patterns to many encoded strings.

One pass of automata serves all patterns. Where they only approximate a pattern, RE2 checks the strings that
they accept. Arrow's build of it takes a whole array, and so runs without the interpreter's lock.
"""

import re
from collections.abc import Sequence
from itertools import count, islice
from typing import TYPE_CHECKING, Any

import numpy as np
from numpy.typing import NDArray

from crescando.compute.columns.dictionary import Dictionary
from crescando.compute.columns.sort_keys import I64, Mask
from crescando.compute.columns.string_heap import StringArray
from crescando.compute.expressions.arrow_strings import from_arrow, to_arrow
from crescando.compute.expressions.patterns import Automata
from crescando.compute.expressions.slices import Slices
from crescando.compute.kernels.base import U32

if TYPE_CHECKING:
    from crescando.compute.regex.program import CompiledPattern

ROWS_MIN = 16
"""Arrow compiles the pattern in every call, which fewer strings do not repay."""


def can_replace(program: CompiledPattern, *, is_global: bool) -> bool:
    """Return whether `replaced` is exact. For a first match, Arrow searches again without its context."""
    return program.is_unambiguous and (is_global or program.matches_once or not program.has_constraints)


def replaced(
    program: CompiledPattern, strings: StringArray, replacement: str, *, is_global: bool
) -> StringArray:
    """Replace all matches or the first, if `can_replace`. The replacement is in RE2's syntax."""
    import pyarrow.compute as pc

    n_max = None if is_global or program.matches_once else 1
    found = pc.replace_substring_regex(to_arrow(strings), program.source, replacement, max_replacements=n_max)
    return from_arrow(found)


def can_repeat(program: CompiledPattern) -> bool:
    """Return whether `counts` and `fields` are exact. Arrow continues a search without its context."""
    return program.is_unambiguous and not program.has_constraints and not program.test("")


def counts(program: CompiledPattern, strings: StringArray) -> I64:
    """Return the number of matches in each string."""
    import pyarrow.compute as pc

    found: I64 = pc.count_substring_regex(to_arrow(strings), program.source).to_numpy()
    return found


def fields(program: CompiledPattern, strings: StringArray) -> tuple[StringArray, I64]:
    """Return the parts between the matches, and their number in each string."""
    import pyarrow.compute as pc

    lists = pc.split_pattern_regex(to_arrow(strings), program.source)
    return from_arrow(lists.values), np.diff(lists.offsets.to_numpy()).astype(np.int64)


def first_matches(program: CompiledPattern, strings: StringArray) -> list[Slices]:
    """Return each string's first match and its groups, with negative lengths for those that are missing.

    The pattern must be `is_unambiguous`, and have its groups in their written order.
    """
    import pyarrow.compute as pc

    numbers = count(1)
    named = re.sub(r"\((?!\?)", lambda _: f"(?P<g{next(numbers)}>", program.source)
    found, starts = [], strings.starts
    for spans in pc.extract_regex_span(to_arrow(strings), f"(?P<g0>{named})").flatten():
        offsets, lengths = (pc.list_element(spans, n).fill_null(-1).to_numpy() for n in (0, 1))
        found.append(Slices(strings.heap, starts + offsets.clip(0), lengths))
    return found


def matching(program: CompiledPattern, dictionary: Dictionary, codes: NDArray[Any]) -> Mask:
    """Return which strings contain a match. The caller checks `CompiledPattern.bytes_max`."""
    if len(codes) < ROWS_MIN or not program.is_plain:
        return np.fromiter(map(program.test, dictionary.decode(codes)), np.bool_, len(codes))
    import pyarrow.compute as pc

    array = to_arrow(dictionary.take(codes))
    bits = np.frombuffer(pc.match_substring_regex(array, program.source).buffers()[1], np.uint8)
    return np.unpackbits(bits, count=len(codes), bitorder="little").view(np.bool_)


class RegexAutomata(Automata):
    """Automata whose final bits are corrected to be exact. A pattern's bit is that of its first chain."""

    def __init__(self, programs: Sequence[CompiledPattern]) -> None:
        distinct = dict.fromkeys(programs)
        super().__init__([chain for each in distinct for chain in each.approximation.chains])
        ends = zip(self.words, self.bits, strict=True)
        self._ends = {each: list(islice(ends, len(each.approximation.chains))) for each in distinct}
        self.words, self.bits = ([self._ends[each][0][n] for each in programs] for n in (0, 1))

    def _correct(self, finals: U32, dictionary: Dictionary, codes: NDArray[Any]) -> None:
        for program, ((word, bit), *others) in self._ends.items():
            for other_word, other_bit in others:
                finals[word] |= (finals[other_word] >> other_bit & 1) << bit
            if not program.approximation.is_exact:
                rows = (finals[word] & np.uint32(1 << bit) != 0).nonzero()[0]
                finals[word, rows[~matching(program, dictionary, codes[rows])]] ^= np.uint32(1 << bit)
