"""Sort keys that have the order of glibc's ``strcoll``, by which PostgreSQL compares strings.

Those of ``strxfrm`` differ at the second level. Most locales read the runs of digits, marks and punctuation
backward there. If a letter follows a run, ``strcoll`` skips the run's last element but one, so it sorts
``Q1 Sales`` before ``Q1 - Sales``. The keys here therefore take that level from a string without those.
"""

import re
from collections.abc import Callable
from itertools import compress

Key = Callable[[str], bytes]

_LEVEL_END = b"\x01"
_ACUTE, _GRAVE = "\u0301", "\u0300"

_FORWARD, _WEIGHTED, _IGNORED = "fwi"
_SKIPPED = re.compile(f"{_WEIGHTED}(?=[{_WEIGHTED}{_IGNORED}]{_FORWARD})")


class _Directions(dict[int, str]):
    """How the second level reads each code point; `str.translate` fills it."""

    def __init__(self, transform: Key) -> None:
        self._transform = transform
        self._first, self._last = map(self._second_level, (_ACUTE, _GRAVE))

    def _second_level(self, string: str) -> bytes:
        return b"".join(self._transform(string).split(_LEVEL_END, 2)[1:2])

    def __missing__(self, point: int) -> str:
        # Two marks exchange their places only if the character between them belongs to their run.
        own = self._second_level(chr(point))
        is_backward = self._second_level(_ACUTE + chr(point) + _GRAVE) == self._last + own + self._first
        self[point] = (_WEIGHTED if own else _IGNORED) if is_backward else _FORWARD
        return self[point]


def comparison_key(transform: Key, compare: Callable[[str, str], int]) -> Key:
    """Return the key function for a locale's ``strxfrm`` and ``strcoll``."""
    first, second = "Q1 Sales", "Q1 - Sales"
    if (compare(first, second) < 0) == (transform(first) < transform(second)):
        return transform
    directions = _Directions(transform)

    def key(string: str) -> bytes:
        marks = _SKIPPED.sub("\0", string.translate(directions))
        if "\0" not in marks:
            return transform(string)
        rest = "".join(compress(string, marks.encode()))
        levels = transform(string).split(_LEVEL_END, 2)
        levels[1:2] = transform(rest).split(_LEVEL_END, 2)[1:2] or [b""]
        return _LEVEL_END.join(levels)

    return key
