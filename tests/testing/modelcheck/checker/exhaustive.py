"""Explore every interleaving of a scope breadth-first, up to a depth.

The actions are message deliveries, timers, requests, crashes, connection resets and message losses. Each
state is expanded once; schedules are counted as paths in the state graph.

Inputs at different processes commute, since each process takes from its own queues and appends to others'.
Both orders reach the same state, so merging equal states has the effect of a partial-order reduction. In
addition, each distinct turn of a process is computed only once.
"""

from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field

from tests.testing.modelcheck.checker.scope import ActionBudget, ModelScope
from tests.testing.modelcheck.checker.state import SETTLE, Action, GlobalState, TransitionSystem


@dataclass(frozen=True, slots=True)
class Violation:
    """A violation, and the shortest schedule that leads to it."""

    text: str
    schedule: tuple[str, ...]

    def __str__(self) -> str:
        return "\n  ".join([self.text, *self.schedule])


@dataclass(slots=True)
class Exploration:
    """The result of an exploration.

    Attributes
    ----------
    depth : int
        All schedules of up to this many actions were explored.
    is_complete : bool
        Whether no schedule is longer than `depth`.
    states, transitions, turns : int
        The numbers of global states, edges between them, and distinct turns of single processes.
    schedules, with_leader_change : int
        The number of distinct schedules, and of those that elect a new leader.
    at_rest : int
        The number of quiescent states.
    violations : dict of str to Violation
        By kind, which is the message up to its first colon.
    """

    depth: int = 0
    is_complete: bool = False
    states: int = 0
    transitions: int = 0
    turns: int = 0
    schedules: int = 0
    with_leader_change: int = 0
    at_rest: int = 0
    violations: dict[str, Violation] = field(default_factory=dict)

    def __str__(self) -> str:
        reach = "run to completion" if self.is_complete else f"of {self.depth} actions"
        return (
            f"{self.schedules:,} schedules {reach}, {self.with_leader_change:,} with a leader change; "
            f"{self.states:,} states, {self.transitions:,} transitions, {self.turns:,} turns, "
            f"{self.at_rest:,} quiescent states, {len(self.violations)} kinds of violation"
        )


class Explorer:
    """Explores one scope within a fault budget, starting from the state that `script` reaches."""

    def __init__(self, scope: ModelScope, budget: ActionBudget, script: Sequence[Action] = (SETTLE,)) -> None:
        self.scope = scope
        self.system = TransitionSystem(scope)
        self.first = self.system.first(budget, script)
        self._states = [self.first]
        self._origin: list[tuple[int, Action]] = [(-1, ())]
        self._after: list[tuple[int, ...]] = []

    def explore(
        self, depth: int, *, states_max: int = 1 << 30, until: frozenset[str] = frozenset()
    ) -> Exploration:
        """Explore every schedule of `depth` actions. Call this only once.

        Parameters
        ----------
        states_max : int
            Beyond this number of states, stop and report the last completed depth.
        until : frozenset of str
            Continue after a violation until one of these kinds is found.
        """
        result = Exploration()
        numbers = {self.first: 0}
        while result.depth < depth and not result.is_complete:
            end = len(self._states)
            for number in range(len(self._after), end):
                self._expand(number, numbers, result)
                is_found = result.violations and (not until or until & result.violations.keys())
                if is_found or len(self._states) > states_max:
                    self._count(result)
                    return result
            result.depth += 1
            result.is_complete = len(self._states) == end
        self._count(result)
        return result

    def _expand(self, number: int, numbers: dict[GlobalState, int], result: Exploration) -> None:
        system, states = self.system, self._states
        state = states[number]
        following: list[int] = []
        for action in system.actions(state):
            after, faults = system.act(state, action)
            reached = numbers.setdefault(after, len(states))
            if reached == len(states):
                states.append(after)
                self._origin.append((number, action))
                if system.is_at_rest(after):
                    result.at_rest += 1
                    faults += tuple(self.scope.at_rest(system.live(after), system.facts(after)))
            following.append(reached)
            for fault in faults:
                kind = fault.partition(":")[0]
                if kind not in result.violations:
                    result.violations[kind] = Violation(fault, self._schedule(number, action))
        result.transitions += len(following)
        self._after.append(tuple(following))

    def quiescent_states(self) -> Iterator[tuple[GlobalState, tuple[str, ...]]]:
        """Yield every quiescent state found, with a shortest schedule to it."""
        for number, state in enumerate(self._states):
            if number and self.system.is_at_rest(state):
                yield state, self._schedule(*self._origin[number])

    def _schedule(self, number: int, action: Action) -> tuple[str, ...]:
        steps = [self.system.describe(self._states[number], action)]
        while number:
            number, action = self._origin[number]
            steps.append(self.system.describe(self._states[number], action))
        return tuple(reversed(steps))

    def _count(self, result: Exploration) -> None:
        """Count the paths level by level, including those that end early.

        A complete graph is followed to its ends, beyond `depth`, because schedules of different lengths can
        reach the same state.
        """
        result.states, result.turns = len(self._states), len(self.system.turns)
        level: Counter[int] = Counter({0: 1})
        ended: Counter[int] = Counter()
        longest = result.states if result.is_complete else result.depth
        for length in range(longest):
            following: Counter[int] = Counter()
            for number, n in level.items():
                if not self._after[number]:
                    ended[number] += n
                for reached in self._after[number]:
                    following[reached] += n
            level = following
            if not level:
                result.depth = length
                break
        leaders = self.system.n_leaders(self.first)
        for number, n in (level + ended).items():
            result.schedules += n
            result.with_leader_change += n if self.system.n_leaders(self._states[number]) > leaders else 0

    def run_naively(self, depth: int) -> tuple[int, list[str]]:
        """Run every schedule of `depth` actions without merging states, as a cross-check of `explore`.

        Returns the number of schedules and their violations.
        """
        return self._run_naively(self.first, depth)

    def _run_naively(self, state: GlobalState, depth: int) -> tuple[int, list[str]]:
        actions = self.system.actions(state) if depth else []
        if not actions:
            return 1, []
        schedules, faults = 0, list[str]()
        for action in actions:
            after, wrong = self.system.act(state, action)
            faults.extend(wrong)
            n, more = self._run_naively(after, depth - 1)
            schedules += n
            faults.extend(more)
        return schedules, faults
