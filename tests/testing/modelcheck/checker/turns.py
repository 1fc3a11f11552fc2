"""Memoise the turns of single processes and the facts that they establish.

A core is deterministic, so a turn depends only on one process's state and one input, and is computed once for
all global states. Local states, messages and sets of facts are interned as integers. An interned process is
never modified: each turn works on a copy.
"""

from __future__ import annotations

from collections.abc import Hashable, Iterable
from dataclasses import dataclass
from typing import Any, NamedTuple

from crescando.types import ProcessId
from tests.testing.modelcheck.checker.clone import duplicate, identity
from tests.testing.modelcheck.checker.scope import Fact, Key, Scope, Seen

DOWN, ABSENT = -1, -2
"""In place of a local state's number: the process has stopped, or has not started yet."""

Cause = tuple[Any, ...]
"""The input of a turn: its kind, and the index of its peer, message or request."""


@dataclass(slots=True)
class Life:
    """A process between two turns, with its own clock."""

    subject: Any
    now_s: float
    wake_at_s: float | None


class Turn(NamedTuple):
    """The effect of one input on a process.

    Attributes
    ----------
    local : int
        The number of its next state.
    send : tuple of (int, int)
        The receiver's index and the number of each message, in order.
    stops : bool
        Whether the process stops.
    """

    life: int
    send: tuple[tuple[int, int], ...]
    connect: tuple[int, ...]
    reset: tuple[int, ...]
    is_over: bool
    seen: Seen


class Turns:
    """The interned states and memoised turns of a scope's processes."""

    def __init__(self, scope: Scope) -> None:
        self.scope = scope
        self.lives: list[Life] = []
        self.messages: list[Any] = []
        self.fact_sets: list[dict[Key, Hashable]] = [{}]
        self._index = {process: i for i, process in enumerate(scope.processes)}
        self._life_numbers: dict[Hashable, int] = {}
        self._message_numbers: dict[Hashable, int] = {}
        self._fact_numbers: dict[Hashable, int] = {frozenset(): 0}
        self._turns: dict[Hashable, Turn] = {}
        self._folds: dict[tuple[int, Seen], tuple[int, tuple[str, ...]]] = {}

    def __len__(self) -> int:
        return len(self._turns)

    def turn(self, life: int, index: int, cause: Cause) -> Turn:
        """Return the effect of an input on the process at `index`, whose state has the number `local`.

        `cause` is ``("message", peer, message)``, ``("connected" | "disconnected" | "refused", peer)``,
        ``("wake",)``, ``("pause",)``, ``("ask", request, count)``, ``("start",)`` or ``("restart",)``.
        """
        key = (life, index, cause) if life < 0 else (life, cause)
        turn = self._turns.get(key)
        if turn is None:
            turn = self._turns[key] = self._compute(life, index, cause)
        return turn

    def _compute(self, life: int, index: int, cause: Cause) -> Turn:
        before: Any = None
        if life < 0:
            subject, now_s = self.scope.make(self.scope.processes[index]), 0.0
        else:
            known = self.lives[life]
            before, now_s = known.subject, known.now_s
            subject = duplicate(before)
            if cause[0] in ("wake", "pause"):
                now_s = max(now_s, known.wake_at_s or 0.0)
                now_s += self.scope.pause_s if cause[0] == "pause" else 0.0
        try:
            message = self._tell(subject, cause, now_s)
            output = subject.flush(now_s)
            seen = self.scope.observe(before, subject, message, output)
        except (AssertionError, LookupError, TypeError, ValueError) as error:
            # A core that violates one of its own assertions stops, which is reported too.
            return Turn(DOWN, (), (), (), True, Seen(faults=(f"broke down: {error!r} of {cause}",)))
        send = tuple(
            (self._index[peer], self._number_of(message))
            for peer, message in output.send
            if peer in self._index
        )
        connect, reset = self._known(output.connect), self._known(output.reset)
        number = self._life_of(Life(subject, now_s, output.wake_at_s))
        return Turn(number, send, connect, reset, bool(output.stop), seen)

    def _tell(self, subject: Any, cause: Cause, now_s: float) -> Any:
        """Pass an input to a process; return the message if the input is one."""
        match cause:
            case ("start" | "restart",):
                subject.on_start(now_s)
            case ("message", peer, number):
                subject.on_message(self.scope.processes[peer], self.messages[number], now_s)
                return self.messages[number]
            case ("connected", peer):
                subject.on_connected(self.scope.processes[peer], now_s)
            case ("disconnected", peer):
                subject.on_disconnected(self.scope.processes[peer], now_s)
            case ("refused", peer):
                subject.on_refused(self.scope.processes[peer], now_s)
            case ("ask", number, count):
                self.scope.asks[number].do(subject, count, now_s)
        return None

    def _known(self, peers: Iterable[ProcessId]) -> tuple[int, ...]:
        return tuple(self._index[peer] for peer in peers if peer in self._index)

    def _life_of(self, life: Life) -> int:
        key = (identity(life.subject), life.now_s, life.wake_at_s)
        number = self._life_numbers.setdefault(key, len(self.lives))
        if number == len(self.lives):
            self.lives.append(life)
        return number

    def _number_of(self, message: Any) -> int:
        number = self._message_numbers.setdefault(identity(message), len(self.messages))
        if number == len(self.messages):
            self.messages.append(message)
        return number

    def fold(self, facts: int, seen: Seen) -> tuple[int, tuple[str, ...]]:
        """Add an observation to a set of facts; return the new set's number and any violations."""
        if seen == _NOTHING:
            return facts, ()
        known = self._folds.get((facts, seen))
        if known is None:
            known = self._folds[facts, seen] = self._compute_fold(facts, seen)
        return known

    def _compute_fold(self, facts: int, seen: Seen) -> tuple[int, tuple[str, ...]]:
        faults = list(seen.faults)
        after = dict(self.fact_sets[facts])

        def note(new: Iterable[Fact]) -> None:
            for key, value in new:
                if after.setdefault(key, value) != value:
                    faults.append(f"{key[0]}: {key[1:]} is {after[key]}, and then {value}")

        note(seen.facts)
        note(list(self.scope.derive(after)))
        for key, value in seen.demands:
            if after.get(key) != value:
                faults.append(f"{key[0]}: {key[1:]} is not {value}")
        number = self._fact_numbers.setdefault(frozenset(after.items()), len(self.fact_sets))
        if number == len(self.fact_sets):
            self.fact_sets.append(after)
        return number, tuple(faults)


_NOTHING = Seen()
