"""Keeps the translations between the dictionaries of string keys, so that a join looks up only new strings.

Dictionaries only grow, so a code that has been found is right for every snapshot. Threads may therefore
extend one array at the same time.

Benchmark for the threshold: ``bench-tenants``.
"""

from typing import Any, NamedTuple
from weakref import ref

import numpy as np
from numpy.typing import NDArray

from crescando.compute.columns.dictionary import Dictionary, Lineage
from crescando.compute.kernels.base import I32

STRINGS_MIN = 1 << 10
"""A smaller dictionary is translated by every join."""


class _Known(NamedTuple):
    """`codes` has every string that the first `n_from` of one dictionary share with the other's `n_to`."""

    codes: I32
    n_from: int
    n_to: int


class Translations:
    """The translations of an engine."""

    def __init__(self) -> None:
        self._known: dict[tuple[ref[Lineage], ref[Lineage]], _Known] = {}

    @property
    def n_bytes(self) -> int:
        """Their memory."""
        return sum([each.codes.nbytes for each in list(self._known.values())])

    def clear(self) -> None:
        """Free them until joins need them again."""
        self._known = {}

    def codes(self, source: Dictionary, target: Dictionary) -> NDArray[Any]:
        """Like `Dictionary.codes_in`, but a string that `target` lacks may get a code beyond its end."""
        n_from, n_to, name = len(source), len(target), (ref(source.lineage), ref(target.lineage))
        if n_from < STRINGS_MIN:
            return source.codes_in(target)
        if (known := self._known.get(name)) is None:
            self._forget_unused()
            known = self._known[name] = _initial(self._known.get(name[::-1]), n_from, n_to)
        if n_from > known.n_from or n_to > known.n_to:
            known = self._known[name] = _Known(_extended(known, source, target), n_from, n_to)
        return known.codes[:n_from]

    def _forget_unused(self) -> None:
        for source, target in list(self._known):
            if source() is None or target() is None:
                self._known.pop((source, target), None)


def _initial(inverse: _Known | None, n_from: int, n_to: int) -> _Known:
    """Return what is known without lookups. Extending it looks up the strings of the smaller dictionary."""
    if inverse is None:
        codes = np.full(9 * n_from // 8, -1, np.int32)
        return _Known(codes, 0, n_to) if n_from <= n_to else _Known(codes, n_from, 0)
    forward = inverse.codes[: inverse.n_from].copy()  # Another thread may be adding later codes.
    shared = np.flatnonzero((forward >= 0) & (forward < inverse.n_to))
    codes = np.full(9 * inverse.n_to // 8, -1, np.int32)
    codes[forward[shared]] = shared
    return _Known(codes, inverse.n_to, inverse.n_from)


def _extended(known: _Known, source: Dictionary, target: Dictionary) -> I32:
    codes = known.codes
    if len(codes) < len(source):
        codes = np.concatenate((codes, np.full(9 * len(source) // 8 - len(codes), -1, np.int32)))
    if len(new := np.arange(known.n_from, len(source))):
        found = target.find_from(source, new)
        codes[new[found >= 0]] = found[found >= 0]
    if len(new := np.arange(known.n_to, len(target))):
        found = source.find_from(target, new)
        codes[found[found >= 0]] = new[found >= 0]
    return codes
