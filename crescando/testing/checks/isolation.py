"""Check the results and freshness of snapshot and basic reads, which bypass the log.

The checker does not rely on the read path. When a read is submitted, the simulation records the positions
that clients have seen. Afterwards each part of the result is compared with the model at the position that it
reports, and that position with the recorded ones.
"""

from bisect import bisect_right
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field

from crescando.errors import CountUnknownError
from crescando.roles.protocol.requests import Isolation, MultiPartRead, ReadOutcome, WriteOutcome
from crescando.testing.checks.checkers import Violations, step_of
from crescando.testing.checks.judge import ReferenceLog
from crescando.testing.checks.workload import ModelStep, Row, TableModel, Workload, rows_of
from crescando.types import ProcessId, Scope

Key = tuple[ProcessId, int]
"""A client and the token (client-local number) of one of its operations."""

Outcome = ReadOutcome | WriteOutcome | Exception


@dataclass(frozen=True, slots=True)
class ReadBounds:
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
    seen_by_any: int


@dataclass(slots=True)
class SeenPositions:
    """The highest position that any client has seen, as a function of time."""

    highest: int = -1
    _times_s: list[float] = field(default_factory=list)
    _positions: list[int] = field(default_factory=list)

    def record(self, position: int, now_s: float) -> None:
        """Record that a client has seen a position."""
        if position > self.highest:
            self.highest = position
            self._times_s.append(now_s)
            self._positions.append(position)

    def highest_at(self, when_s: float) -> int:
        """Return the highest position seen by a time, or -1."""
        at = bisect_right(self._times_s, when_s) - 1
        return self._positions[at] if at >= 0 else -1


@dataclass(frozen=True, slots=True)
class _ResultPart:
    """The part of a result that was read at one position. A `scope` of None means the whole result."""

    key: Key
    at: int
    scope: Scope | None
    rows: list[Row]


def check_direct_reads(
    log: ReferenceLog,
    workload: Workload,
    *,
    outcomes: Mapping[Key, Outcome],
    steps: Mapping[Key, ModelStep],
    bounds: Mapping[Key, ReadBounds],
    numbers: Mapping[Key, int],
) -> Violations:
    """Check that each part of each read equals the model at its position, and is fresh enough.

    A read must include everything that its session has seen or written (monotonic reads, read your writes);
    only a basic read may miss a write whose outcome is unknown. A read must also include everything that any
    client had seen before it was submitted, or for a basic read, one lease before.

    `numbers` maps each logged operation to its message number.
    """
    violations: Violations = []
    parts = [
        part
        for key in bounds
        if isinstance(outcome := outcomes.get(key), ReadOutcome)
        for part in _parts_of(key, outcome)
    ]
    violations += _check_rows(log, workload, parts, steps, bounds)
    written = _written(log, steps, numbers)
    for part in parts:
        key, at, bound = part.key, part.at, bounds[part.key]
        if at < bound.seen:
            violations.append(
                f"{bound.isolation}: {key} reads at {at}, but its session had seen {bound.seen}"
            )
        elif at < bound.seen_by_any:
            violations.append(
                f"{bound.isolation}: {key} reads at {at}, but a client had already seen {bound.seen_by_any}"
            )
        missed = [
            token
            for token, position in written.get(key[0], ())
            if token < key[1]
            and position > at
            and not (bound.isolation == "basic" and _is_unknown(outcomes.get((key[0], token))))
        ]
        if missed:
            violations.append(f"{bound.isolation}: {key} reads at {at}, before its session's writes {missed}")
    return violations


def _parts_of(key: Key, outcome: ReadOutcome) -> Iterator[_ResultPart]:
    if not outcome.positions:
        yield _ResultPart(key, outcome.position, None, rows_of(outcome))
    for scope, at in outcome.positions:
        pages = tuple(page for page in outcome.pages if page.scope == scope)
        yield _ResultPart(key, at, scope, rows_of(MultiPartRead(at, pages)))


def _is_unknown(outcome: Outcome | None) -> bool:
    """Return whether a write failed without confirmation that it was applied; it may be logged later."""
    return isinstance(outcome, Exception) and not isinstance(outcome, CountUnknownError)


def _check_rows(
    log: ReferenceLog,
    workload: Workload,
    parts: list[_ResultPart],
    steps: Mapping[Key, ModelStep],
    bounds: Mapping[Key, ReadBounds],
) -> Violations:
    violations: Violations = []
    model = TableModel()
    waiting = sorted(parts, key=lambda part: (part.at, part.key, part.scope or ()), reverse=True)

    def check_parts(before: int | None) -> None:
        while waiting and (before is None or waiting[-1].at < before):
            part = waiting.pop()
            key, step = part.key, steps[part.key]
            expected = [row for row in model.matching(step) if _lies_in(workload, row, part.scope)]
            if part.rows != expected:
                mismatch = f"{key} {step} at {part.at} returns {part.rows} in {part.scope}, not {expected}"
                violations.append(f"{bounds[key].isolation}: {mismatch}")

    for entry in log.entries:
        check_parts(before=entry.position)
        step = step_of(workload, entry)
        if step is not None and not step.is_read:
            model.write(step)
    check_parts(before=None)
    return violations


def _lies_in(workload: Workload, row: Row, scope: Scope | None) -> bool:
    if scope is None:
        return True
    at = workload.ring_position(row[0])
    return any(low <= at <= high for low, high in scope)


def _written(
    log: ReferenceLog, steps: Mapping[Key, ModelStep], numbers: Mapping[Key, int]
) -> dict[ProcessId, list[tuple[int, int]]]:
    """Return the token and position of each client's routed writes."""
    positions = {
        (entry.message.sender, entry.message.number): entry.position
        for entry in log.entries
        if entry.destinations is not None
    }
    written: dict[ProcessId, list[tuple[int, int]]] = {}
    for key, step in steps.items():
        position = positions.get((key[0], numbers.get(key, 0)))
        if not step.is_read and position is not None:
            written.setdefault(key[0], []).append((key[1], position))
    return written
