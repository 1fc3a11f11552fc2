"""Decide whether the history of one register is linearizable, using only what clients observed.

Every written value is unique, so each read identifies its write. A blind write begins a *chain*: its reads,
the swap that replaced its value, the reads of that, and so on. A linearization must run each chain in that
order and without interruption. It exists if real time contradicts no chain, and no two chains must each
precede the other.
"""

from collections import defaultdict
from math import inf
from typing import NamedTuple

INITIAL = 0


class Access(NamedTuple):
    """A read, a write, or a swap, which does both atomically. An unknown outcome has no end."""

    start_s: float
    end_s: float
    read: int | None = None
    written: int | None = None


def check_register(history):
    """Return the violations. The history omits operations that were reported as not applied."""
    accesses = _effective([Access(-inf, -inf, written=INITIAL), *history])
    readers = defaultdict(list)
    for access in accesses:
        readers[access.read].append(access)
    found, spans = [], []
    for write in readers.pop(None):
        chain = _take_chain(write, readers, found)
        latest = write
        for access in chain:
            if access.end_s < latest.start_s:
                found.append(f"{access} ended before {latest} began, but must follow it")
            latest = max(latest, access, key=lambda each: each.start_s)
        spans.append((min(chain, key=lambda each: each.end_s), latest))
    found += [f"{each[0]} read a value that no applied write explains" for each in readers.values()]
    spans.sort(key=lambda span: span[0].end_s)
    for index, (first, last) in enumerate(spans):
        for other_first, other_last in spans[index + 1 :]:
            if other_first.end_s >= last.start_s:
                break
            if first.end_s < other_last.start_s:
                found.append(f"{last} is stale after {other_first}, since {first} preceded {other_last}")
    return found


def _effective(history):
    """Drop the writes with an unknown outcome on which no completed operation depends."""
    unknown = {access.written: access for access in history if access.end_s == inf}
    effective = [access for access in history if access.end_s != inf]
    pending = list(effective)
    while pending:
        if source := unknown.pop(pending.pop().read, None):
            effective.append(source)
            pending.append(source)
    return effective


def _take_chain(write, readers, found):
    chain, swaps = [], [write]
    while swaps:
        if len(swaps) > 1:
            found.append(f"{swaps[0]} and {swaps[1]} replaced the same value")
        following = sorted(readers.pop(swaps[0].written, ()), key=lambda each: each.start_s)
        chain += [swaps[0], *(each for each in following if each.written is None)]
        swaps = [each for each in following if each.written is not None]
    return chain
