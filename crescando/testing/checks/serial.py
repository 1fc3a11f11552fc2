"""Check transactions and change feeds against a serial replay on a dictionary.

The checker sees only what applications saw, and log positions; it knows nothing of digests, votes or
cuts. A write with an unknown outcome forks the replay, and later observations eliminate branches.
"""

from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from typing import NamedTuple

from crescando.testing.checks.checkers import Violations
from crescando.testing.checks.workload import Row

State = dict[tuple[str, int], Row]
"""Rows ``(k, v, g)`` by table and key."""

Point = tuple[int, int]
"""The number of restarts so far and a log position; positions can repeat after a restart."""

READS = ("select", "count", "sum", "top", "page")
DUPLICATE, OVERFLOW = "duplicate key", "overflow"
UNSEEN = "no result"


class ModelStatement(NamedTuple):
    """A statement on the rows where `column` equals `equals`; an insert has that key.

    The verb ``page`` reads the rows where the column differs. ``savepoint`` and ``rollback`` have no rows.
    """

    verb: str
    table: str
    column: str
    equals: int
    v: int = 0
    g: int = 0


@dataclass(slots=True)
class Attempt:
    """One run of a transaction's function, or one ordinary statement."""

    name: str
    results: list[tuple[ModelStatement, object]] = field(default_factory=list)
    applied: str = "no"
    """The reported effect: ``yes``, ``no`` or ``unknown``."""
    point: Point | None = None
    """None if it is not in the log."""
    read_points: list[Point] = field(default_factory=list)
    """Set if it ended without a write in the log. It must then be serializable at one of these points."""
    follows: Attempt | None = None
    """An attempt that had completed before this one began, and that it must therefore see."""
    is_atomic: bool = False
    """Whether the failure of one statement undoes the others."""
    is_rejected: bool | None = None
    """Whether that has happened, if it is known."""

    @property
    def is_read_only(self) -> bool:
        """Whether it has no write statement."""
        return all(statement.verb in READS for statement, _ in self.results)


@dataclass(frozen=True, slots=True)
class TableView:
    """The sorted rows of a mirror or a replica, which must be the table's rows that satisfy `where`."""

    name: str
    point: Point
    table: str
    where: Callable[[Row], bool]
    rows: list[Row]


def execute(state: State, statement: ModelStatement) -> object:
    """Apply a statement and return its result."""
    verb, table, column, equals, v, g = statement
    rows = _rows(state, table, lambda row: row["kvg".index(column)] == equals)
    match verb:
        case "select":
            return rows
        case "sum":
            return [(sum(row[1] for row in rows) if rows else None,)]
        case "top":
            return sorted(rows, key=lambda row: (row[1], row[0]))[:1]
        case "page":
            others = _rows(state, table, lambda row: row["kvg".index(column)] != equals)
            return sorted(others, key=lambda row: (-row[1], row[0]))[:2]
        case "insert" if rows:
            return DUPLICATE
        case "insert" | "upsert":
            state[table, equals] = (equals, v, g)
            return 1
    new_values: dict[str, Callable[[int], int]] = {"add": v.__add__, "scale": v.__mul__}
    if verb in new_values and any(new_values[verb](row[1]) >= 1 << 63 for row in rows):
        return OVERFLOW
    for key, old_v, old_g in rows:
        if verb == "delete":
            del state[table, key]
        elif verb != "count":
            new_v = new_values[verb](old_v) if verb in new_values else v if verb == "set" else old_v
            state[table, key] = (key, new_v, g if verb == "move" else old_g)
    return len(rows)


def check_serial(attempts: Iterable[Attempt], views: Iterable[TableView]) -> Violations:
    """Replay attempts in log order from empty tables, comparing every committed result and every view."""
    violations: Violations = []
    events: list[tuple[Point, bool, Attempt | TableView]] = [(view.point, True, view) for view in views]
    unplaced: dict[int, str] = {}
    for each in attempts:
        if each.read_points and each.applied == "yes":
            floor = (each.follows and each.follows.point) or (0, 0)
            events += [(point, True, each) for point in set(each.read_points) if point >= floor]
            unplaced[id(each)] = f"serial: {each.name} read at {each.read_points}, before {floor}"
        elif each.read_points:
            continue
        elif each.point is not None and each.applied != "no":
            events.append((each.point, each.is_read_only, each))
        elif each.applied == "yes":
            violations.append(f"outcome: {each.name} was reported as committed, but is not in the log")
    states: list[State] = [{}]
    for point, _, event in sorted(events, key=lambda each: each[:2]):
        if isinstance(event, TableView):
            matching = [state for state in states if _rows(state, event.table, event.where) == event.rows]
            if not matching:
                expected = _rows(states[0], event.table, event.where)
                violations.append(f"{event.name} holds {event.rows} at {point}, not {expected}")
            states = matching or states
            continue
        runs = [_replay(dict(state), event) for state in states]
        if event.read_points:
            if any(not problem and new == old for (new, problem), old in zip(runs, states, strict=True)):
                unplaced.pop(id(event), None)
            elif id(event) in unplaced:
                unplaced[id(event)] = (
                    f"serial: {event.name} holds at none of its points; at {point}, {runs[0][1]}"
                )
            continue
        after = [state for state, difference in runs if not difference]
        if event.applied == "unknown":
            after += states
        if not after:
            # Later differences would only be consequences.
            return [*violations, f"serial: {event.name} committed at {point}, but {runs[0][1]}"]
        states = list({frozenset(state.items()): state for state in after}.values())
    return [*violations, *unplaced.values()]


def _replay(state: State, attempt: Attempt) -> tuple[State, str]:
    saved, before = state, dict(state)
    for statement, result in attempt.results:
        if statement.verb in ("savepoint", "rollback"):
            state, saved = dict(state if statement.verb == "savepoint" else saved), state
            continue
        expected = execute(state, statement)
        if attempt.is_atomic and expected in (DUPLICATE, OVERFLOW):
            return before, f"{statement} should fail: {expected}" if attempt.is_rejected is False else ""
        if result not in (expected, UNSEEN):
            return state, f"{statement} returned {result}, not {expected}"
    return state, "it failed without a cause" if attempt.is_rejected else ""


def _rows(state: State, table: str, where: Callable[[Row], bool]) -> list[Row]:
    return sorted(row for (name, _), row in state.items() if name == table and where(row))
