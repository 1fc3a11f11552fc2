"""The global state of a scope's processes and links, and the actions that change it.

Invariants:

- Each process has its own clock, which only its timers advance, so every order of timeouts is covered.
- Connections are FIFO. A reset discards all messages in flight, and each end is notified independently.
  Partial delivery needs no separate action: it is the schedule that delivers that part before the reset.
"""

from collections.abc import Hashable, Mapping, Sequence
from typing import Any, NamedTuple

from crescando.types import ProcessId
from tests.testing.modelcheck.checker.scope import ActionBudget, Key, ModelScope
from tests.testing.modelcheck.checker.turns import ABSENT, DOWN, TurnCache, TurnEffect

Action = tuple[str | int, ...]
"""A kind and its indexes: ``(deliver | lose, sender, receiver)``, ``(reset, process, peer)``,
``(ask, process, request)`` or ``(wake | pause | crash | restart | start, process)``.
"""

SETTLE: Action = ("settle",)
"""In a script only: deliver messages until all queues are empty."""

END, BEGIN, REFUSED = -1, -2, -3
"""Queue entries other than message numbers: a connection closes, opens or is refused."""

Queues = Sequence[tuple[int, ...]]


class GlobalState(NamedTuple):
    """A global state, made of integers so that it is cheap to hash and compare.

    Attributes
    ----------
    local_states : tuple of int
        The number of each process's local state; negative if it is not running.
    queues : tuple of tuple of int
        The messages in flight on each directed link.
    connected : int
        One bit per directed link, set while its receiver considers the connection open.
    n_requests : tuple of int
        How often each external request has been made.
    facts : int
        The number of the set of established facts.
    """

    local_states: tuple[int, ...]
    queues: tuple[tuple[int, ...], ...]
    connected: int
    budget: ActionBudget
    n_requests: tuple[int, ...]
    facts: int


class TransitionSystem:
    """The initial state and the transitions of a scope."""

    def __init__(self, scope: ModelScope) -> None:
        self.scope = scope
        self.processes = scope.processes
        self.turns = TurnCache(scope)
        n = range(len(self.processes))
        self.links = [
            (i, j) for i in n for j in n if i != j and scope.are_linked(self.processes[i], self.processes[j])
        ]
        self._index = {process: i for i, process in enumerate(self.processes)}
        self._link = {pair: k for k, pair in enumerate(self.links)}
        self._requests = scope.requests
        self._interned: dict[Any, Any] = {}

    # The initial state.

    def first(self, budget: ActionBudget, script: Sequence[Action] = (SETTLE,)) -> GlobalState:
        """Start all processes that are not late, run `script`, and return the state with the given budget.

        Raises `AssertionError` if the script itself causes a violation.
        """
        unlimited = ActionBudget(*[1 << 20] * len(ActionBudget._fields))
        absent = (ABSENT,) * len(self.processes)
        state = GlobalState(absent, ((),) * len(self.links), 0, unlimited, (0,) * len(self._requests), 0)
        for i, process in enumerate(self.processes):
            if process not in self.scope.late:
                state = self._follow(state, ("start", i))
        for action in script:
            if action != SETTLE:
                state = self._follow(state, action)
                continue
            while waiting := [k for k, queue in enumerate(state.queues) if queue]:
                state = self._follow(state, ("deliver", *self.links[waiting[0]]))
        return state._replace(budget=budget)

    def _follow(self, state: GlobalState, action: Action) -> GlobalState:
        after, faults = self.act(state, action)
        assert not faults, f"the script itself shows a violation at {self.describe(state, action)}: {faults}"
        return after

    # Transitions.

    def actions(self, state: GlobalState) -> list[Action]:
        """Return all enabled actions."""
        found: list[Action] = []
        local_states, budget = state.local_states, state.budget
        for k, queue in enumerate(state.queues):
            if queue and local_states[self.links[k][1]] >= 0:
                found.append(("deliver", *self.links[k]))
                if budget.lose and self._may_be_lost(queue[0]):
                    found.append(("lose", *self.links[k]))
        for i, local in enumerate(local_states):
            if local < 0:
                if budget.restart and local == DOWN:
                    found.append(("restart", i))
                elif budget.start and local == ABSENT:
                    found.append(("start", i))
                continue
            process = self.processes[i]
            if self.turns.states[local].wake_at_s is not None and self.scope.may_wake(process):
                found += [(kind, i) for kind in ("wake", "pause") if getattr(budget, kind)]
            if budget.crash and self.scope.may_crash(process):
                found.append(("crash", i))
        for number, request in enumerate(self._requests):
            if state.n_requests[number] < request.times:
                for process in request.targets:
                    i = self._index[process]
                    if local_states[i] >= 0 and request.is_enabled(
                        self.turns.states[local_states[i]].subject
                    ):
                        found.append(("ask", i, number))
        if budget.reset:
            found += [("reset", i, j) for i, j in self.links if i < j and self._is_connected(state, i, j)]
        return found

    def _may_be_lost(self, head: int) -> bool:
        return head >= 0 and isinstance(self.turns.messages[head], self.scope.lossy)

    def act(self, state: GlobalState, action: Action) -> tuple[GlobalState, tuple[str, ...]]:
        """Apply an action; return the next state and any violations."""
        kind, i = str(action[0]), int(action[1])
        queues = list(state.queues)
        if kind == "deliver":
            j = int(action[2])
            link = self._link[i, j]
            head, *waiting = queues[link]
            queues[link] = self._intern(tuple(waiting))
            connected = state.connected
            if head == BEGIN:
                return self._take_turn(state, queues, connected | 1 << link, j, ("connected", i))
            if head == END:
                return self._take_turn(state, queues, connected & ~(1 << link), j, ("disconnected", i))
            cause = ("refused", i) if head == REFUSED else ("message", i, head)
            return self._take_turn(state, queues, connected, j, cause)
        if kind == "ask":
            index = int(action[2])
            count = state.n_requests[index]
            n_requests = (*state.n_requests[:index], count + 1, *state.n_requests[index + 1 :])
            state = state._replace(n_requests=self._intern(n_requests))
            return self._take_turn(state, queues, state.connected, i, ("ask", index, count))
        budget = state.budget._replace(**{kind: getattr(state.budget, kind) - 1})
        state = state._replace(budget=self._intern(budget))
        if kind == "lose":
            link = self._link[i, int(action[2])]
            head, *waiting = queues[link]
            queues[link] = self._intern(tuple(waiting))
            facts, faults = self.turns.fold(state.facts, self.scope.on_lost(self.turns.messages[head]))
            return state._replace(queues=tuple(queues), facts=facts), faults
        if kind == "reset":
            self._reset(queues, state.connected, i, int(action[2]))
            return state._replace(queues=tuple(queues)), ()
        if kind == "crash":
            return self._stop(state._replace(queues=tuple(queues)), i), ()
        return self._take_turn(state, queues, state.connected, i, (kind,))

    def _take_turn(
        self,
        state: GlobalState,
        queues: list[tuple[int, ...]],
        connected: int,
        i: int,
        cause: tuple[Any, ...],
    ) -> tuple[GlobalState, tuple[str, ...]]:
        turn = self.turns.turn(state.local_states[i], i, cause)
        if state.local_states[i] < 0:
            self._connect(queues, state.local_states, i)
        local_states = self._intern((*state.local_states[:i], turn.local, *state.local_states[i + 1 :]))
        self._apply_output(turn, queues, local_states, connected, i)
        facts, faults = self.turns.fold(state.facts, turn.seen)
        after = GlobalState(local_states, tuple(queues), connected, state.budget, state.n_requests, facts)
        return self._stop(after, i) if turn.stops else after, faults

    def _apply_output(
        self,
        turn: TurnEffect,
        queues: list[tuple[int, ...]],
        local_states: Sequence[int],
        connected: int,
        i: int,
    ) -> None:
        for j in turn.reset:
            if connected >> self._link[i, j] & 1 or connected >> self._link[j, i] & 1:
                self._reset(queues, connected, i, j)
        for j in turn.connect:
            back = self._link[j, i]
            if local_states[j] == DOWN and REFUSED not in queues[back]:
                queues[back] = self._intern((*queues[back], REFUSED))
        for j, message in turn.send:
            back = self._link[j, i]
            if connected >> back & 1 and self._is_open(queues, back):
                out = self._link[i, j]
                queues[out] = self._intern((*queues[out], message))

    def _intern(self, value: Any) -> Any:
        return self._interned.setdefault(value, value)

    # Connections.

    def _is_connected(self, state: GlobalState, i: int, j: int) -> bool:
        links = self._link[i, j], self._link[j, i]
        return all(state.connected >> link & 1 and self._is_open(state.queues, link) for link in links)

    def _is_open(self, queues: Queues, link: int) -> bool:
        """Return whether no close notification is pending on a link."""
        return not queues[link] or queues[link][0] != END

    def _reset(self, queues: list[tuple[int, ...]], connected: int, i: int, j: int) -> None:
        for link in (self._link[i, j], self._link[j, i]):
            queues[link] = (END, BEGIN) if connected >> link & 1 else (BEGIN,)

    def _stop(self, state: GlobalState, i: int) -> GlobalState:
        queues, connected = list(state.queues), state.connected
        for j in range(len(self.processes)):
            if (i, j) in self._link:
                there, here = self._link[i, j], self._link[j, i]
                queues[there] = (END,) if connected >> there & 1 else ()
                queues[here] = ()
                connected &= ~(1 << here)
        local_states = self._intern((*state.local_states[:i], DOWN, *state.local_states[i + 1 :]))
        return state._replace(local_states=local_states, queues=tuple(queues), connected=connected)

    def _connect(self, queues: list[tuple[int, ...]], local_states: Sequence[int], i: int) -> None:
        for j, local in enumerate(local_states):
            if (i, j) in self._link and local >= 0:
                queues[self._link[i, j]] += (BEGIN,)
                queues[self._link[j, i]] = (BEGIN,)

    # Inspection.

    def facts(self, state: GlobalState) -> Mapping[Key, Hashable]:
        """Return the facts established so far."""
        return self.turns.fact_sets[state.facts]

    def n_leaders(self, state: GlobalState) -> int:
        """Return the number of ballots that have had a leader."""
        return sum(1 for key in self.facts(state) if key[0] == "leader")

    def live(self, state: GlobalState) -> dict[ProcessId, Any]:
        """Return the running processes, which are shared and must not be modified."""
        local_states = zip(self.processes, state.local_states, strict=True)
        return {process: self.turns.states[local].subject for process, local in local_states if local >= 0}

    def is_at_rest(self, state: GlobalState) -> bool:
        """Return whether all queues are empty and all linked, running processes are connected."""
        local_states = state.local_states
        return not any(state.queues) and all(
            state.connected >> k & 1
            for k, (i, j) in enumerate(self.links)
            if local_states[i] >= 0 and local_states[j] >= 0
        )

    def describe(self, state: GlobalState, action: Action) -> str:
        """Describe an action for a violation report."""
        kind, names = action[0], [self.processes[int(i)].node for i in action[1:]]
        if kind == "ask":
            return f"{names[0]} is asked to {self._requests[int(action[2])].name}"
        if kind not in ("deliver", "lose"):
            return " ".join([str(kind), *names])
        head = state.queues[self._link[int(action[1]), int(action[2])]][0]
        events = {
            END: "the connection closes",
            BEGIN: "a connection opens",
            REFUSED: "the connection is refused",
        }
        return f"{kind} {names[0]}→{names[1]}: {events.get(head) or self.turns.messages[head]}"
