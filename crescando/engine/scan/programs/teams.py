"""Share the work of the executions of one shape that begin together, after CJOIN (Candea et al., 2009).

A scan that depends only on parameters in which members agree runs once for them. A long scan waits for the
other members, and they get a *sieve*: for each joined column, one table from its keys to the members that
have a partner. The kernel then decodes and looks up the column once, and each member reads only its own rows.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Sequence
from typing import Any, NamedTuple

import numpy as np

from crescando.engine.columns.sort_keys import I64
from crescando.engine.kernels import program_format as ops
from crescando.engine.scan.programs.binding import Binding
from crescando.engine.scan.programs.scans import Code, Scan, Steps

SIFTED_MIN = 3
"""A sieve costs about as much as the first lookups of this many scans."""

SIFTED_ROWS_MIN = 1 << 17
"""A smaller table is scanned without waiting for a sieve."""

_SPAN_MAX = 1 << 23

_SHARE_MAX = 0.6
"""A column is left out if the members accept more of its keys on average."""


class KeySet(NamedTuple):
    """A scan needs only the rows whose column has one of some keys, which may repeat."""

    column: int
    keys: Callable[[Binding], I64]


class Team:
    """Executions on the same states, with their parameters. Only one thread at a time may let any proceed."""

    def __init__(self, parameters: Sequence[tuple[Any, ...]]) -> None:
        self._parameters, self._n_sharing = parameters, dict[tuple[int, ...], float]()
        self.n_members = self._n_waiting = 0
        self.is_disbanded = False
        """If set, no member waits for another any longer."""
        self._products: dict[Hashable, dict[Hashable, Any] | None] = {}
        """What each shared scan has produced; None while it runs."""
        self._gathered: dict[Code, list[Scan]] = {}

    def n_sharing(self, indexes: tuple[int, ...]) -> float:
        """Return the average number of members that agree in some parameters."""
        if indexes not in self._n_sharing:
            variants = {tuple([each[index] for index in indexes]) for each in self._parameters}
            self._n_sharing[indexes] = len(self._parameters) / len(variants)
        return self._n_sharing[indexes]

    def shared(self, name: Hashable, binding: Binding, steps: Steps[None]) -> Steps[None]:
        """Run some steps, unless another member runs those of the same name; then adopt its products."""
        while self._products.get(name, ()) is None:
            if self.is_disbanded:
                yield from steps
                return
            yield from self._wait()
        if (products := self._products.get(name)) is not None:
            binding.products |= products
            return
        self._products[name], before = None, set(binding.products)
        try:
            yield from steps
        except BaseException:
            del self._products[name]
            raise
        self._products[name] = {key: each for key, each in binding.products.items() if key not in before}

    def gather(self, scan: Scan, key_sets: Sequence[KeySet]) -> Steps[None]:
        """Wait until no other member can arrive with the same code, and give the scans a sieve."""
        scans = self._gathered.setdefault(scan.code, [])
        scans.append(scan)
        try:
            while self._gathered.get(scan.code) is scans:
                if self._n_waiting + 1 < self.n_members and not self.is_disbanded:
                    yield from self._wait()
                    continue
                del self._gathered[scan.code]
                n_sieves = -(-len(scans) // ops.TEAM_MAX)
                for number in range(n_sieves if len(scans) >= SIFTED_MIN else 0):
                    _sift(
                        scans[len(scans) * number // n_sieves : len(scans) * (number + 1) // n_sieves],
                        key_sets,
                    )
        finally:
            scans.remove(scan)

    def _wait(self) -> Steps[None]:
        self._n_waiting += 1
        try:
            yield None
        finally:
            self._n_waiting -= 1


def _sift(scans: Sequence[Scan], key_sets: Sequence[KeySet]) -> None:
    """Give some scans a sieve, unless it would keep most rows."""
    words, tables = [0], []
    for column, keys_of in key_sets:
        keys = [keys_of(each.binding) for each in scans]
        ends = [int(end) for each in keys if len(each) for end in (each.min(), each.max())] or [0]
        low, span = min(ends), max(ends) - min(ends) + 1
        if span > _SPAN_MAX or sum(map(len, keys)) > _SHARE_MAX * span * len(scans):
            continue
        tables.append(np.zeros(span + 1, np.uint32))
        for bit, own in enumerate(keys):
            tables[-1][own - low] |= np.uint32(1 << bit)
        words += column, low, span, tables[-1].ctypes.data
    if tables:
        sieve = np.array([len(tables), *words[1:]], np.int64)
        for bit, scan in enumerate(scans):
            scan.binding.held += sieve, *tables
            scan.frame[ops.SIEVE], scan.frame[ops.SIEVE_BIT] = sieve.ctypes.data, bit
