"""Case conversion by the tables of Unicode 14, whatever the interpreter's version of Unicode.

Replicas and log replay must compute the same strings, and a stored CHECK constraint or unique index must keep
its meaning when Python is upgraded. The results are those of `str.upper`, `str.lower` and `re.IGNORECASE` in
Python 3.11. ASCII strings need no table, so the tables are decoded on first use.
"""

import re
from collections.abc import Iterator
from functools import cache

from crescando.compute.expressions.case_tables import CASED, IGNORABLE, LOWER, UPPER

_CAPITAL_SIGMA, _FINAL_SIGMA = "\u03a3", "\u03c2"


def upper(string: str) -> str:
    """Return a string in upper case, which may be longer."""
    return string.upper() if string.isascii() else string.translate(_mapping(UPPER))


def lower(string: str) -> str:
    """Return a string in lower case, with the final form of a sigma that ends a word."""
    if string.isascii():
        return string.lower()
    if _CAPITAL_SIGMA in string:
        string = _word_ending().sub(lambda found: found[1] + _FINAL_SIGMA, string)
    return string.translate(_mapping(LOWER))


def capitalized(string: str) -> str:
    """Capitalize each run of cased letters and ASCII digits."""
    word = "[0-9A-Za-z]+" if string.isascii() else f"[0-9{_members(CASED)}]+"
    return re.sub(word, lambda found: upper(found[0][0]) + lower(found[0][1:]), string)


def fold(string: str) -> str:
    """Replace each character by one that stands for all its cases. The length does not change."""
    return string.lower() if string.isascii() else string.translate(_folding())


@cache
def equivalents() -> dict[int, list[int]]:
    """Return for each cased code point, in ascending order, all that `fold` maps to the same character."""
    groups: dict[str, list[int]] = {}
    for point, folded in _folding().items():
        groups.setdefault(folded, []).append(point)
    return dict(sorted((point, each) for each in groups.values() if each[1:] for point in each))


def _entries(table: str) -> Iterator[tuple[range, list[int]]]:
    """Yield the code points of each entry, and what the first of them is mapped to."""
    for entry in table.split():
        points, _, target = entry.partition(">")
        ends = [int(each, 16) for each in points.removesuffix("/2").split("-")]
        step = 2 if points.endswith("/2") else 1
        yield range(ends[0], ends[-1] + 1, step), [int(each, 16) for each in target.split(",") if each]


@cache
def _mapping(table: str) -> dict[int, str]:
    # `str.translate` is slow on a missing key, so ASCII characters map to themselves.
    return {point: chr(point) for point in range(0x80)} | {
        point: "".join(chr(each + point - points.start) for each in target)
        for points, target in _entries(table)
        for point in points
    }


@cache
def _folding() -> dict[int, str]:
    """Map the letters whose lower cases have the same upper case to the first of those lower cases."""
    lowered = {point: lower(chr(point))[0] for point in _mapping(UPPER) | _mapping(LOWER)}
    first = {upper(each): each for each in sorted(lowered.values(), reverse=True)}
    return {point: first[upper(each)] for point, each in lowered.items()}


@cache
def _members(table: str) -> str:
    return "".join(rf"\U{points[0]:08x}-\U{points[-1]:08x}" for points, _ in _entries(table))


@cache
def _word_ending() -> re.Pattern[str]:
    """Return Unicode's condition Final_Sigma. Letters that are also case-ignorable are not in `CASED`."""
    cased, ignorable = _members(CASED), _members(IGNORABLE)
    return re.compile(f"(?<=[{cased}])([{ignorable}]*+){_CAPITAL_SIGMA}(?![{ignorable}]*+[{cased}])")
