"""Memoise the turns of single processes and the facts that they establish.

A core is deterministic, so a turn depends only on one process's state and one input, and is computed once for
all global states. Local states, messages and sets of facts are interned as integers. An interned process is
never modified: each turn works on a copy.
"""

from collections.abc import Hashable, Iterable
from dataclasses import dataclass
from typing import Any, NamedTuple

from crescando.types import ProcessId
from tests.testing.modelcheck.checker.clone import clone, state_key
from tests.testing.modelcheck.checker.scope import Fact, Key, ModelScope, Observation

DOWN, ABSENT = -1, -2
"""In place of a local state's number: the process has stopped, or has not started yet."""

Cause = tuple[Any, ...]
"""The input of a turn: its kind, and the index of its peer, message or request."""


@dataclass(slots=True)
class LocalState:
    """A process between two turns, with its own clock."""

    subject: Any
    now_s: float
    wake_at_s: float | None


class TurnEffect(NamedTuple):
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

    local: int
    send: tuple[tuple[int, int], ...]
    connect: tuple[int, ...]
    reset: tuple[int, ...]
    stops: bool
    seen: Observation


class TurnCache:
    """The interned states and memoised turns of a scope's processes."""

    def __init__(self, scope: ModelScope) -> None:
        self.scope = scope
        self.states: list[LocalState] = []
        self.messages: list[Any] = []
        self.fact_sets: list[dict[Key, Hashable]] = [{}]
        self._index = {process: i for i, process in enumerate(scope.processes)}
        self._state_numbers: dict[Hashable, int] = {}
        self._message_numbers: dict[Hashable, int] = {}
        self._fact_numbers: dict[Hashable, int] = {frozenset(): 0}
        self._turns: dict[Hashable, TurnEffect] = {}
        self._folds: dict[tuple[int, Observation], tuple[int, tuple[str, ...]]] = {}

    def __len__(self) -> int:
        return len(self._turns)

    def turn(self, local: int, index: int, cause: Cause) -> TurnEffect:
        """Return the effect of an input on the process at `index`, whose state has the number `local`.

        `cause` is ``("message", peer, message)``, ``("connected" | "disconnected" | "refused", peer)``,
        ``("wake",)``, ``("pause",)``, ``("ask", request, count)``, ``("start",)`` or ``("restart",)``.
        """
        key = (local, index, cause) if local < 0 else (local, cause)
        turn = self._turns.get(key)
        if turn is None:
            turn = self._turns[key] = self._compute(local, index, cause)
        return turn

    def _compute(self, local: int, index: int, cause: Cause) -> TurnEffect:
        before: Any = None
        if local < 0:
            subject, now_s = self.scope.make(self.scope.processes[index]), 0.0
        else:
            known = self.states[local]
            before, now_s = known.subject, known.now_s
            subject = clone(before)
            if cause[0] in ("wake", "pause"):
                now_s = max(now_s, known.wake_at_s or 0.0)
                now_s += self.scope.pause_s if cause[0] == "pause" else 0.0
        try:
            message = self._feed(subject, cause, now_s)
            output = subject.flush(now_s)
            seen = self.scope.observe(before, subject, message, output)
        except (AssertionError, LookupError, TypeError, ValueError) as error:
            # A core that violates one of its own assertions stops, which is reported too.
            return TurnEffect(
                DOWN, (), (), (), True, Observation(faults=(f"broke down: {error!r} of {cause}",))
            )
        send = tuple(
            (self._index[peer], self._intern_message(message))
            for peer, message in output.send
            if peer in self._index
        )
        connect, reset = self._indexes(output.connect), self._indexes(output.reset)
        number = self._intern_state(LocalState(subject, now_s, output.wake_at_s))
        return TurnEffect(number, send, connect, reset, bool(output.stop), seen)

    def _feed(self, subject: Any, cause: Cause, now_s: float) -> Any:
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
                self.scope.requests[number].apply(subject, count, now_s)
        return None

    def _indexes(self, peers: Iterable[ProcessId]) -> tuple[int, ...]:
        return tuple(self._index[peer] for peer in peers if peer in self._index)

    def _intern_state(self, local: LocalState) -> int:
        key = (state_key(local.subject), local.now_s, local.wake_at_s)
        number = self._state_numbers.setdefault(key, len(self.states))
        if number == len(self.states):
            self.states.append(local)
        return number

    def _intern_message(self, message: Any) -> int:
        number = self._message_numbers.setdefault(state_key(message), len(self.messages))
        if number == len(self.messages):
            self.messages.append(message)
        return number

    def fold(self, facts: int, seen: Observation) -> tuple[int, tuple[str, ...]]:
        """Add an observation to a set of facts; return the new set's number and any violations."""
        if seen == _NOTHING:
            return facts, ()
        known = self._folds.get((facts, seen))
        if known is None:
            known = self._folds[facts, seen] = self._compute_fold(facts, seen)
        return known

    def _compute_fold(self, facts: int, seen: Observation) -> tuple[int, tuple[str, ...]]:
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


_NOTHING = Observation()
