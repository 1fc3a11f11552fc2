"""The character classes and cases that a pattern is read with: the store's own, or those of a collation."""

from collections.abc import Callable
from functools import lru_cache
from itertools import pairwise

import numpy as np

from crescando.catalog.datatypes.collations import Characters, collation_named
from crescando.catalog.datatypes.registry import DataError
from crescando.compute.kernels.base import Mask
from crescando.compute.regex.classes import LAST, NAMED, Ranges, in_any_case, union

_CASED_END = 0x20000
"""Unicode reserves the later planes for ideographs, tags and private use, which have no case."""

_SPACES_END = 0x3001
"""The ideographic space is the last one."""

_PAGE, _PLANE = 0x400, 0x10000

_AREAS = (
    range(0x3400),
    range(0x3400, 0xA000, 16),  # Ideographs
    range(0xA000, 0xAC00),
    range(0xAC00, 0xD7A0, 16),  # Hangul syllables
    range(0xD7A0, 0xD800),
    range(0xD800, 0xF900, 256),  # Surrogates and private use
    range(0xF900, 0x17000),
    range(0x17000, 0x18800, 16),  # Tangut ideographs
    range(0x18800, 0x20000),
    range(0x20000, 0x40000, 16),  # Ideographs
    range(0x40000, 0xE0000, _PLANE),  # Unassigned
    range(0xE0000, 0xE0200),
    range(0xE0200, 0xF0000, 512),  # Unassigned
    range(0xF0000, LAST + 1, 4096),  # Private use
)
"""All code points, in steps within which a class begins or ends at most once.

Unicode aligns its blocks to 16 code points, and fills those of uniform characters from their start.
"""

_COLLATIONS_MAX = 64


class Alphabet:
    """The store's own rules, which are the same on every host."""

    def named(self, name: str) -> Ranges:
        """Return one of the classes in `NAMED`."""
        return NAMED[name]

    def in_any_case(self, ranges: Ranges) -> Ranges:
        """Return what some characters and ranges match if case is ignored."""
        return in_any_case(ranges)


OWN = Alphabet()


class _Collated(Alphabet):
    """The rules of a host's library, applied as PostgreSQL applies them."""

    def __init__(self, characters: Characters) -> None:
        self._characters = characters
        self._classes: dict[str, Ranges] = {}
        self._pages: dict[int, dict[int, tuple[int, int]]] = {}

    def named(self, name: str) -> Ranges:
        if name == "word":
            return union((*self.named("alnum"), (ord("_"), ord("_"))))
        if (test := self._characters.tests.get(name)) is None:
            return NAMED[name]
        if name not in self._classes:
            self._classes[name] = _members(test, _SPACES_END if name == "space" else LAST + 1)
        return self._classes[name]

    def _cases(self, page: int) -> dict[int, tuple[int, int]]:
        """Return the lower and upper case of the letters in a page of code points."""
        if page not in self._pages:
            lower, upper = self._characters.lower, self._characters.upper
            points = range(page * _PAGE, min((page + 1) * _PAGE, _CASED_END))
            cases = {point: (lower(point), upper(point)) for point in points}
            self._pages[page] = {point: each for point, each in cases.items() if each != (point, point)}
        return self._pages[page]

    def in_any_case(self, ranges: Ranges) -> Ranges:
        found: list[tuple[int, int]] = []
        for low, high in ranges:
            if low == high:
                found += ((x, x) for x in self._cases(min(low, _CASED_END) // _PAGE).get(low, (low,)))
                continue
            found.append((low, high))
            for page in range(low // _PAGE, min(high, _CASED_END) // _PAGE + 1):
                cases = self._cases(page).items()
                found += ((x, x) for point, each in cases if low <= point <= high for x in each)
        return union(found)


def _members(test: Callable[[int], object], end: int) -> Ranges:
    """Return the code points that pass a test, if none does from `end` on."""

    def tested(points: range) -> Mask:
        return np.fromiter(map(test, points), np.bool_, len(points))

    is_member = np.zeros(end, np.bool_)
    for area in _AREAS:
        start, stop, step = area.start, min(area.stop, end), area.step
        firsts = tested(range(start, stop, step))
        is_member[start:stop] = firsts.repeat(step)
        if step > 1:
            lasts = tested(range(start + step - 1, stop, step))
            for at in (start + step * np.flatnonzero(firsts != lasts)).tolist():
                is_member[at : at + step] = tested(range(at, at + step))
    edges = np.diff(is_member, prepend=False, append=False).nonzero()[0].tolist()
    return tuple((low, after - 1) for low, after in pairwise(edges))[::2]


@lru_cache(maxsize=_COLLATIONS_MAX)
def alphabet_of(collation: str) -> Alphabet:
    """Return the alphabet of a collation, or `OWN` for an empty name. Raises `DataError`."""
    if not collation:
        return OWN
    if (rules := collation_named(collation)) is None:
        raise DataError("42704", "a host lacks the library or the locale of a collation; install it there")
    return _Collated(rules.characters) if rules.characters else OWN
