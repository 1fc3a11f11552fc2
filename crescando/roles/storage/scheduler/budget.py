"""How long operations take, learned from the cycles they shared.

Rules of the file: a shape costs one scan, and each of its operations something more. Times are
of a processor at work: a cycle that waited for a core, or for the interpreter, would else look
dear, so that fewer shared the next one, which needs more cycles and makes all wait longer. Only
the time of whole cycles is known, so what a cycle took beyond what was expected, or below it,
is put down to everything in it, in proportion; a shape that comes in other company is soon
known by itself. What is a scan's and what an operation's is seen where more or fewer operations
share a cycle than before. How many of a shape may do so is tried out: a thousand reads that
find everything would else be one cycle of a minute, and its answers all there is of memory.
Nor may an estimate prove itself right: a host that stands still for a second makes operations
look slow, so that few share a cycle, and few can never show that more would have cost nothing.
While operations are left waiting, twice as many are tried every now and then (`Trials`).
An estimate decides when something is executed and never what comes of it.

What one cycle takes on, and how much more it may.

Rules of the file: a cycle is bounded in operations and in the time that it is expected to
take. Whatever comes first in it enters in any case, and so do as many as are tried (`Trials`).
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from itertools import pairwise

import numpy as np
from numpy.typing import NDArray

from crescando.engine.statement.shape import Kind, Shape
from crescando.roles.limits import CYCLE_S
from crescando.roles.storage.scheduler.batches import Mixture

SCAN_S, EACH_S = 1e-3, 5e-6
"""What a shape that nobody has seen is expected to cost: a guess for some hundred thousand rows."""

SCAN_S_MIN, EACH_S_MIN, COST_S_MAX = 1e-5, 1e-7, 1e3

UNTRIED, TRIED_TIMES = 16.0, 2.0
"""Weight of a shape that nobody has seen that may share one cycle; and of another, in terms of what did."""


TOLD_APART, TOLD_APART_MIN = 1.5, 8.0
"""Two cycles tell scan and operations apart if one had so many times the other's, and at least so many."""

LONG = 2.0
"""They are asked if one was so many times as long as a cycle should be: others are well as they are."""

ALONE = 0.9
"""Expected share of a cycle from which what it took is one shape's."""

LEARNED = 0.5
"""How much of a surprise is believed at once."""

TOLD_APART_LEARNED = 0.75
"""How much of what two cycles say that tell scan and operations apart."""

SURPRISE_MAX = 8.0
"""A cycle may have been held up by something else; so much of that is believed at most."""

MEAN_OF = 0.1
"""Share of the last cycle in the mean."""

TRIAL_PAUSE, TRIAL_PAUSE_MAX = 16, 256
"""So many cycles that left something waiting lie between two trials; doubled while trials show nothing."""

CHEAPER = 0.8
"""A trial that took no more of what was expected says that more is worth trying at once."""

HELD_UP = 2.0
"""A cycle that took so many times what was expected may have spoilt the estimates."""

SHAPES_MAX = 8_192


@dataclass(slots=True, eq=False)
class Cost:
    """What one shape costs."""

    shape: Shape
    """Kept, so that no other takes its identity."""
    scan_s: float = SCAN_S
    each_s: float = EACH_S
    _most: tuple[float, float] = (0.0, 0.0)
    _last: tuple[float, float] = (0.0, 0.0)
    """Weights that shared a cycle, and what of its time was theirs: the largest, and the last alone."""

    @property
    def weight_max(self) -> float:
        """How much may share a cycle: twice what did, or what is known to take no longer than a cycle."""
        weight, took_s = self._most
        return max(UNTRIED, weight * max(TRIED_TIMES, CYCLE_S / took_s)) if weight else UNTRIED

    def learn(self, weight: float, took_s: float, surprise: float, *, is_alone: bool) -> None:
        """Learn that operations of some weight took so long, the scan included; others hardly anything."""
        if weight > self._most[0]:
            self._most = weight, took_s
        before, before_s = self._last
        low, high = sorted((weight, before))
        is_long = max(took_s, before_s) > LONG * CYCLE_S
        if is_alone:
            self._last = weight, took_s
        if is_alone and is_long and before and high >= max(TOLD_APART * low, TOLD_APART_MIN):
            slope_s = min(max((took_s - before_s) / (weight - before), EACH_S_MIN), took_s / weight)
            self._move(took_s - slope_s * weight, slope_s, TOLD_APART_LEARNED)
        else:
            self._move_by(surprise, weight)

    def _move_by(self, surprise: float, weight: float) -> None:
        # Of few operations it is the scan that was misjudged, of many they themselves.
        share = self.scan_s / (self.scan_s + self.each_s * weight)
        self._move(self.scan_s * surprise**share, self.each_s * surprise ** (1.0 - share), LEARNED)

    def _move(self, scan_s: float, each_s: float, learned: float) -> None:
        """Come nearer to what one cycle says."""
        scan_s = self.scan_s ** (1.0 - learned) * max(scan_s, SCAN_S_MIN) ** learned
        each_s = self.each_s ** (1.0 - learned) * max(each_s, EACH_S_MIN) ** learned
        self.scan_s = min(max(scan_s, SCAN_S_MIN), COST_S_MAX)
        self.each_s = min(max(each_s, EACH_S_MIN), COST_S_MAX)


class Mean:
    """What recent cycles took, what they computed of it, and how many operations shared one."""

    def __init__(self) -> None:
        self.cycle_s = self.operations = self._worked_s = 0.0

    @property
    def stretch(self) -> float:
        """How many times its processor time a cycle takes."""
        return max(1.0, self.cycle_s / self._worked_s) if self._worked_s > 0.0 else 1.0

    def add(self, took_s: float, n: int, worked_s: float) -> None:
        """Take one more into account; the last few count most."""
        weight = MEAN_OF if self.operations else 1.0
        self.cycle_s += weight * (took_s - self.cycle_s)
        self._worked_s += weight * (worked_s - self._worked_s)
        self.operations += weight * (n - self.operations)


class Trials:
    """How many operations share the next cycle whatever they are expected to take.

    Attributes
    ----------
    at_least : int
    """

    def __init__(self) -> None:
        self.at_least = 1
        self._pause = self._due_in = TRIAL_PAUSE

    @property
    def is_one(self) -> bool:
        """Whether the next cycle tries more than the estimates allow."""
        return self.at_least > 1

    def learn(self, n: int, took_s: float, expected_s: float, *, is_full: bool) -> None:
        """Learn of a cycle of `n` operations, which left some waiting or not."""
        if took_s > HELD_UP * expected_s:
            self._pause = TRIAL_PAUSE
            self._due_in = min(self._due_in, TRIAL_PAUSE)
        if self.is_one:
            is_cheap = took_s <= CHEAPER * expected_s
            self._pause = TRIAL_PAUSE if is_cheap else min(2 * self._pause, TRIAL_PAUSE_MAX)
            self._due_in = 0 if is_cheap else self._pause
        elif is_full:
            self._due_in -= 1
        self.at_least = int(TRIED_TIMES * n) if is_full and self._due_in <= 0 else 1


class Costs:
    """The costs of shapes, which are told apart by identity.

    Attributes
    ----------
    trials : Trials
    """

    def __init__(self) -> None:
        self.trials = Trials()
        self._of: dict[int, Cost] = {}

    def of(self, shape: Shape) -> Cost:
        """Give what a shape is expected to cost."""
        found = self._of.get(id(shape))
        if found is None:
            if len(self._of) >= SHAPES_MAX:
                del self._of[next(iter(self._of))]
            found = self._of[id(shape)] = Cost(shape)
        return found

    def learn(self, weights: Mapping[int, float], took_s: float) -> None:
        """Learn what a cycle took.

        Parameters
        ----------
        weights : mapping
            The weight of each shape's operations together, by the shape's identity.
        took_s : float
        """
        present = [(self._of[key], weight) for key, weight in weights.items() if key in self._of]
        expected_s = sum(cost.scan_s + cost.each_s * weight for cost, weight in present)
        if not present or took_s <= 0.0:
            return
        surprise = min(max(took_s / expected_s, 1 / SURPRISE_MAX), SURPRISE_MAX)
        for cost, weight in present:
            share = (cost.scan_s + cost.each_s * weight) / expected_s
            cost.learn(weight, took_s * share, surprise, is_alone=share >= ALONE)


WORTH_SCANS = 2.0
"""Operations may take as many times as long as the largest scan: on large tables two thirds of a cycle."""


class Load:
    """What a cycle has taken on.

    Parameters
    ----------
    costs : Costs
    operations_max : int
    target_s : float

    Attributes
    ----------
    n : int
        Operations taken on.
    is_full : bool
        Whether something was left waiting for want of room.
    is_brief : bool
        Whether it is for those who wait for few reads, while the others wait.
    weights : dict of int to float
        By shape: the weight of its operations together.
    """

    def __init__(self, costs: Costs, operations_max: int, target_s: float) -> None:
        self._costs = costs
        self._operations_max = operations_max
        self._target_s = target_s
        self._scans_s = 0.0
        self._largest_s = 0.0
        self._each_s = 0.0
        self._has_writes = False
        self._scanned: set[int] = set()
        self.n = 0
        self.is_full = False
        self.is_brief = False
        self.weights: dict[int, float] = {}

    @property
    def expected_s(self) -> float:
        """How long it is expected to take."""
        return self._scans_s + self._each_s

    def room(self, shape: Shape, weight: float) -> int:
        """Give how many operations of a shape may enter, each of some weight.

        Operations may take what the scans leave of the target's time, or as long as
        the scans that they share, or twice as long as the largest of them, whatever
        is most: a cycle on a large table is worth its scans. Reads alone lose nothing
        if some of their shapes are scanned for in the next cycle; behind writes the
        order would make them wait for ever more cycles.
        """
        cost = self._costs.of(shape)
        scans_s, largest_s = self._scans_s, self._largest_s
        if id(shape) not in self._scanned:
            scans_s += cost.scan_s
            largest_s = max(largest_s, cost.scan_s)
            is_alone = shape.kind is Kind.READ and not self._has_writes
            if is_alone and self.n and scans_s + self._each_s > self._target_s:
                return 0
        room = min(
            self._operations_max - self.n, int(self._left_s(scans_s, largest_s) / (cost.each_s * weight))
        )
        room = max(room, self._n_tried)
        return max(min(room, self._untried(cost, weight)), int(self.n == 0))

    @property
    def _n_tried(self) -> int:
        """How many more are tried, whatever they are expected to take."""
        return min(self._costs.trials.at_least, self._operations_max) - self.n

    def learn(self, took_s: float) -> None:
        """Learn how long it took; nothing of a time that nobody has measured."""
        if took_s > 0.0 and self.n:
            self._costs.learn(self.weights, took_s)
            if self.is_brief:
                # What is tried is tried on those who were left waiting.
                return
            self._costs.trials.learn(self.n, took_s, self.expected_s, is_full=self.is_full)

    def _untried(self, cost: Cost, weight: float) -> int:
        """Give how many more reads of a shape may enter, since never so many did before."""
        if cost.shape.kind is not Kind.READ:
            return self._operations_max
        taken = self.weights.get(id(cost.shape), 0.0)
        untried = int((cost.weight_max - taken) / weight)
        return untried if taken else max(untried, 1)

    def room_in_order(self, mixture: Mixture) -> int:
        """Give how many operations of a mixture may enter, the first ones of it."""
        costs = [self._costs.of(bunch.shape) for bunch in mixture.bunches]
        weighted = zip(costs, mixture.bunches, strict=True)
        codes = mixture.codes[: max(self._operations_max - self.n, 1)]
        each_s = np.array([cost.each_s * bunch.weight for cost, bunch in weighted])[codes]
        # Where a shape comes first, its scan is added to what the operations may take.
        firsts = np.searchsorted(mixture.places, [bunch.places[0] for bunch in mixture.bunches])
        scans: dict[int, float] = {}
        for first, cost in sorted(zip(firsts.tolist(), costs, strict=True), key=lambda each: each[0]):
            is_new = id(cost.shape) not in self._scanned
            if first < len(codes):
                scans[first] = cost.scan_s if is_new else 0.0
        fitting = max(self._fitting(each_s, scans), self._n_tried)
        for bunch, cost in zip(mixture.bunches, costs, strict=True):
            untried = self._untried(cost, bunch.weight)
            if untried < len(bunch.places):
                fitting = min(fitting, int(np.searchsorted(mixture.places, bunch.places[untried])))
        return max(min(fitting, self._operations_max - self.n), int(self.n == 0))

    def _fitting(self, each_s: NDArray[np.float64], scans: dict[int, float]) -> int:
        scans_s, largest_s, spent_s = self._scans_s, self._largest_s, 0.0
        for start, stop in pairwise((*scans, len(each_s))):
            scans_s += scans[start]
            largest_s = max(largest_s, scans[start])
            spent = np.cumsum(each_s[start:stop]) + spent_s
            n = int(np.searchsorted(spent, self._left_s(scans_s, largest_s), side="right"))
            if n < stop - start:
                return start + n
            spent_s = float(spent[-1])
        return len(each_s)

    def _left_s(self, scans_s: float, largest_s: float) -> float:
        return max(self._target_s - scans_s, scans_s, WORTH_SCANS * largest_s) - self._each_s

    def add(self, shape: Shape, weight: float, n: int = 1) -> None:
        """Take on operations of a shape that weigh so much together."""
        cost, key = self._costs.of(shape), id(shape)
        if key not in self._scanned:
            self._scanned.add(key)
            self._scans_s += cost.scan_s
            self._largest_s = max(self._largest_s, cost.scan_s)
        self._each_s += cost.each_s * weight
        self._has_writes = self._has_writes or shape.kind is not Kind.READ
        self.weights[key] = self.weights.get(key, 0.0) + weight
        self.n += n

    @property
    def n_scans(self) -> int:
        """How many shapes are scanned for."""
        return len(self._scanned)

    def has_scan(self, shape: int) -> bool:
        """Whether a shape's scan is taken on already."""
        return shape in self._scanned

    def begin_batch(self) -> None:
        """A table changes: what follows is scanned for apart."""
        self._scanned.clear()
