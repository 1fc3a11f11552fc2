"""Check the results and freshness of snapshot and basic reads, which bypass the log.

The checker does not rely on the read path. When a read is submitted, the simulation records the positions
that clients have seen. Afterwards each part of the result is compared with the model at the position that it
reports, and that position with the recorded ones.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field

from crescando.errors import CountUnknownError
from crescando.protocol.requests import Isolation, ReadInParts, ReadOutcome, WriteOutcome
from crescando.testing.checks.checkers import Violations, interpret
from crescando.testing.checks.judge import Judgement
from crescando.testing.checks.workload import Model, Row, Step, Workload, rows_of
from crescando.types import ProcessId, Scope

Key = tuple[ProcessId, int]
"""A client and its token."""

Outcome = ReadOutcome | WriteOutcome | Exception


@dataclass(frozen=True, slots=True)
class Asked:
    """Lower bounds on a read's position, recorded when it was submitted.

    Attributes
    ----------
    seen : int
        The highest position that its own session had seen.
    seen_by_any : int
        The highest position that any client had seen: at that time for a snapshot read, and one lease earlier
        for a basic read.
    """

    isolation: Isolation
    seen: int
    told: int


@dataclass(slots=True)
class Told:
    """The highest position that any client has seen, as a function of time."""

    highest: int = -1
    _times_s: list[float] = field(default_factory=list)
    _positions: list[int] = field(default_factory=list)

    def tell(self, position: int, now_s: float) -> None:
        """Record that a client has seen a position."""
        if position > self.highest:
            self.highest = position
            self._times_s.append(now_s)
            self._positions.append(position)

    def by(self, when_s: float) -> int:
        """Return the highest position seen by a time, or -1."""
        at = bisect_right(self._times_s, when_s) - 1
        return self._positions[at] if at >= 0 else -1


@dataclass(frozen=True, slots=True)
class _Shown:
    """The part of a result that was read at one position. A `scope` of None means the whole result."""

    key: Key
    at: int
    scope: Scope | None
    rows: list[Row]


def check_direct_reads(
    q: Judgement,
    workload: Workload,
    *,
    outcomes: Mapping[Key, Outcome],
    steps: Mapping[Key, Step],
    asked: Mapping[Key, Asked],
    numbers: Mapping[Key, int],
) -> Violations:
    """Check that each part of each read equals the model at its position, and is fresh enough.

    A read must include everything that its session has seen or written (monotonic reads, read your writes).
    It must also include everything that any client had seen before it was submitted, or for a basic read, one
    lease before.

    `numbers` maps each logged operation to its message number.
    """
    found: Violations = []
    shown = [
        part
        for key in asked
        if isinstance(outcome := outcomes.get(key), ReadOutcome)
        for part in _parts_of(key, outcome)
    ]
    found += _check_rows(q, workload, shown, steps, asked)
    written = _written(q, steps, numbers)
    for part in shown:
        key, at, known = part.key, part.at, asked[part.key]
        if at < known.seen:
            found.append(f"{known.isolation}: {key} reads at {at}, but its session had seen {known.seen}")
        elif at < known.told:
            found.append(
                f"{known.isolation}: {key} reads at {at}, but a client had already seen {known.told}"
            )
        missed = [
            token
            for token, position in written.get(key[0], ())
            if token < key[1]
            and position > at
            and not (known.isolation == "basic" and _is_unknown(outcomes.get((key[0], token))))
        ]
        if missed:
            found.append(f"{known.isolation}: {key} reads at {at}, before its session's writes {missed}")
    return found


def _parts_of(key: Key, outcome: ReadOutcome) -> Iterator[_Shown]:
    if not outcome.places:
        yield _Shown(key, outcome.position, None, rows_of(outcome))
    for scope, at in outcome.places:
        pieces = tuple(piece for piece in outcome.pieces if piece.scope == scope)
        yield _Shown(key, at, scope, rows_of(ReadInParts(at, pieces)))


def _is_unknown(outcome: Outcome | None) -> bool:
    """Return whether a write failed without confirmation that it was applied; it may be logged later."""
    return isinstance(outcome, Exception) and not isinstance(outcome, CountUnknownError)


def _check_rows(
    q: Judgement,
    workload: Workload,
    shown: list[_Shown],
    steps: Mapping[Key, Step],
    asked: Mapping[Key, Asked],
) -> Violations:
    found: Violations = []
    model = Model()
    waiting = sorted(shown, key=lambda part: (part.at, part.key, part.scope or ()), reverse=True)

    def judge(before: int | None) -> None:
        while waiting and (before is None or waiting[-1].at < before):
            part = waiting.pop()
            key, step = part.key, steps[part.key]
            expected = [row for row in model.matching(step) if _lies_in(workload, row, part.scope)]
            if part.rows != expected:
                told = f"{key} {step} at {part.at} returns {part.rows} in {part.scope}, not {expected}"
                found.append(f"{asked[key].isolation}: {told}")

    for appended in q.appended:
        judge(before=appended.position)
        step = interpret(workload, appended)
        if step is not None and not step.is_read:
            model.write(step)
    judge(before=None)
    return found


def _lies_in(workload: Workload, row: Row, scope: Scope | None) -> bool:
    if scope is None:
        return True
    at = workload.ring_position(row[0])
    return any(low <= at <= high for low, high in scope)


def _written(
    q: Judgement, steps: Mapping[Key, Step], numbers: Mapping[Key, int]
) -> dict[ProcessId, list[tuple[int, int]]]:
    """Return the token and position of each client's routed writes."""
    positions = {
        (appended.message.sender, appended.message.number): appended.position
        for appended in q.appended
        if appended.destinations is not None
    }
    written: dict[ProcessId, list[tuple[int, int]]] = {}
    for key, step in steps.items():
        position = positions.get((key[0], numbers.get(key, 0)))
        if not step.is_read and position is not None:
            written.setdefault(key[0], []).append((key[1], position))
    return written
