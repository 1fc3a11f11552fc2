"""Sets of characters, as sorted and disjoint closed ranges of code points."""

from bisect import bisect_right
from collections.abc import Iterable

from crescando.compute.expressions import case

Ranges = tuple[tuple[int, int], ...]

LAST = 0x10FFFF
ANY: Ranges = ((0, LAST),)
NEWLINE: Ranges = ((10, 10),)

# fmt: off
_ENDS = {
    "alnum": "09AZaz", "alpha": "AZaz", "ascii": "\0\x7f", "blank": "\t\t  ", "cntrl": "\0\x1f\x7f\x9f",
    "digit": "09", "graph": "!~", "lower": "az", "print": " ~", "punct": "!/:@[`{~", "space": "\t\r  ",
    "upper": "AZ", "word": "09AZ__az", "xdigit": "09AFaf",
}
# fmt: on
NAMED = {name: tuple(zip(map(ord, x[::2]), map(ord, x[1::2]), strict=True)) for name, x in _ENDS.items()}
"""The classes of the locale C."""


def union(ranges: Iterable[tuple[int, int]]) -> Ranges:
    """Sort and merge ranges, and drop what lies beyond Unicode."""
    merged: list[tuple[int, int]] = []
    for low, high in sorted(ranges):
        if merged and low <= merged[-1][1] + 1:
            merged[-1] = merged[-1][0], max(high, merged[-1][1])
        else:
            merged.append((low, high))
    return tuple((low, min(high, LAST)) for low, high in merged if low <= LAST)


def complement(ranges: Ranges) -> Ranges:
    """Return the characters that are in none of the ranges, which may overlap."""
    ranges = union(ranges)
    gaps = zip((0, *(x + 1 for _, x in ranges)), (*(x - 1 for x, _ in ranges), LAST), strict=True)
    return tuple((low, high) for low, high in gaps if low <= high)


def without(ranges: Ranges, others: Ranges) -> Ranges:
    """Return the difference of two sets."""
    return complement(complement(ranges) + others)


def contains(ranges: Ranges, point: int) -> bool:
    """Return whether a set has a code point."""
    at = bisect_right(ranges, (point, LAST))
    return at > 0 and point <= ranges[at - 1][1]


def in_any_case(ranges: Ranges) -> Ranges:
    """Add the other cases of each letter. An ASCII letter equals only ASCII letters."""
    points: list[int] = []
    for low, high in union(ranges):
        points += [x ^ 0x20 for x in range(low, min(high + 1, 0x80)) if chr(x).isalpha()]
        if high >= 0x80 and (low > 0x80 or high < LAST):
            table, span = case.equivalents(), range(max(low, 0x80), high + 1)
            letters = span if len(span) < len(table) else [x for x in table if x in span]
            points += [x for each in letters for x in table.get(each, ()) if x >= 0x80 and x not in span]
    return union((*ranges, *((x, x) for x in points)))
