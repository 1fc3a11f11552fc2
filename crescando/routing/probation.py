"""The growing time for which a node that was too slow must stay away."""

from typing import NamedTuple

from crescando.types import ProcessId

GROWTH_MAX = 32
"""The longest probation, relative to the first. A node that is not slow for that long starts afresh."""


class _Probation(NamedTuple):
    process: ProcessId
    duration_s: float
    ends_s: float


class Probations:
    """The probations that one observer has timed, by node."""

    def __init__(self, first_s: float) -> None:
        self._first_s = first_s
        self._latest: dict[str, _Probation] = {}

    def has_begun(self, process: ProcessId) -> bool:
        return process.node in self._latest and self._latest[process.node].process == process

    def begin(self, process: ProcessId, now_s: float) -> None:
        last, longest_s = self._latest.get(process.node), GROWTH_MAX * self._first_s
        duration_s = self._first_s
        if last is not None and now_s < last.ends_s + longest_s:
            duration_s = min(2 * last.duration_s, longest_s)
        self._latest[process.node] = _Probation(process, duration_s, now_s + duration_s)

    def remaining_s(self, node: str, now_s: float) -> float:
        return max(self._latest[node].ends_s - now_s, 0.0) if node in self._latest else 0.0
