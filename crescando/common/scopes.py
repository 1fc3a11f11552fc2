"""Set operations on key ranges.

Ranges are closed intervals. Within an argument or result they are disjoint and ascending, except in the
argument of `merged`.
"""

from bisect import bisect_right
from collections.abc import Iterable, Sequence

from crescando.types import KeyRange, Scope


def subtract(ranges: Sequence[KeyRange], scope: Scope) -> list[KeyRange]:
    """Return the parts of `ranges` outside `scope`."""
    left = list(ranges)
    for low, high in scope:
        if not left:
            break
        kept: list[KeyRange] = []
        for key_range in left:
            if high < key_range.low or low > key_range.high:
                kept.append(key_range)
                continue
            if key_range.low < low:
                kept.append(KeyRange(key_range.low, low - 1))
            if key_range.high > high:
                kept.append(KeyRange(high + 1, key_range.high))
        left = kept
    return left


def merged(ranges: Iterable[KeyRange]) -> Scope:
    """Return the union of arbitrary ranges as the fewest disjoint ones."""
    found: list[KeyRange] = []
    for low, high in sorted(ranges):
        if found and low <= found[-1].high + 1:
            found[-1] = KeyRange(found[-1].low, max(found[-1].high, high))
        else:
            found.append(KeyRange(low, high))
    return tuple(found)


def common(ranges: Sequence[KeyRange], scope: Sequence[KeyRange]) -> list[KeyRange]:
    """Return the intersection of `ranges` and `scope`."""
    return [
        KeyRange(max(a.low, b.low), min(a.high, b.high))
        for a in ranges
        for b in scope
        if a.low <= b.high and b.low <= a.high
    ]


def overlaps(ranges: Sequence[KeyRange], scope: Sequence[KeyRange]) -> bool:
    """Return whether `ranges` and `scope` have a position in common."""
    return any(a.low <= b.high and b.low <= a.high for a in ranges for b in scope)


def covers(scope: Sequence[KeyRange], ranges: Sequence[KeyRange]) -> bool:
    """Return whether `ranges` lie entirely within `scope`."""
    joined = merged(scope)
    lows = [each.low for each in joined]
    return all((at := bisect_right(lows, low)) and high <= joined[at - 1].high for low, high in ranges)


def cut(ranges: Sequence[KeyRange], borders: Sequence[int]) -> Scope:
    """Split ranges so that each of the ascending `borders` that lies in one starts a range."""
    parts: list[KeyRange] = []
    for low, high in ranges:
        for border in borders[bisect_right(borders, low) : bisect_right(borders, high)]:
            parts.append(KeyRange(low, border - 1))
            low = border
        parts.append(KeyRange(low, high))
    return tuple(parts)
