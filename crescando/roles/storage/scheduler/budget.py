"""Estimate the cost of operations, and decide how many fit into a scan cycle.

`Admission` fills a `CycleBudget` per cycle. A cycle costs its scans plus a time per operation. An operation's
*weight* is 1, or more if it is large. All shapes that compare a column with a constant share one scan per
table; any other shape has its own. Only whole cycles are timed, so an error is attributed proportionally, and
cycles of different sizes separate the scan from the operations. Times are CPU times: counting the wait for a
core would shrink cycles and make everything slower still.

Batches of reads grow by doubling, which bounds the time and memory of unselective ones. Small cycles cannot
refute an overestimate, so larger ones are tried periodically (`Trials`). The first operation is always
admitted. Estimates affect when an operation runs, never its result.
"""

from collections import OrderedDict
from collections.abc import Sequence
from weakref import WeakValueDictionary

import msgspec

from crescando.common.heavy_entries import HEAVY_ENTRIES, shape_bytes
from crescando.compute.statement.operations import Operations
from crescando.compute.statement.shape import Apply, ColumnRef, Kind, Parameter, Shape
from crescando.roles.limits import CYCLE_S
from crescando.roles.storage.scheduler.batches import OperationBatch

SCAN_S, EACH_S = 1e-3, 5e-6
"""Initial estimates for a new shape's scan and for each operation, assuming a few hundred thousand rows."""

SCAN_S_MIN, EACH_S_MIN, COST_S_MAX = 1e-5, 1e-7, 1e3

UNTRIED_WEIGHT, GROWTH = 16.0, 2.0
"""The weight of a new shape that one cycle admits, and the factor by which a tried weight may grow."""


SLOPE_RATIO_MIN, SLOPE_WEIGHT_MIN = 1.5, 8.0
"""The ratio of work, and the weight of either, at which two cycles separate scan and operation costs."""

LONG_CYCLE = 2.0
"""Two cycles are compared only if one took this many times the target; otherwise the estimates suffice."""

DOMINANT_SHARE = 0.9
"""The estimated share of a cycle from which one scan dominates it."""

LEARNING_RATE = 0.5
"""The fraction of an estimation error, on a logarithmic scale, that one cycle corrects."""

SLOPE_LEARNING_RATE = 0.75
"""The same when two cycles have separated the scan and operation costs."""

ERROR_RATIO_MAX = 8.0
"""Limit on the ratio of measured to estimated time, since a cycle may have stalled for another reason."""

SMOOTHING = 0.1
"""The weight of the latest cycle in the moving averages."""

TRIAL_PAUSE, TRIAL_PAUSE_MAX = 16, 256
"""The number of full cycles between two trials; it doubles while trials fail."""

TRIAL_SUCCESS = 0.8
"""A trial that takes at most this fraction of its estimate is followed at once by a larger one."""

STALL_RATIO = 2.0
"""A cycle that takes this many times its estimate may have distorted the estimates."""

SHAPES_MAX = 8_192

UNTRIED_SHAPES = 16
"""All new shapes of a cycle together get the allowance of this many."""

OWN_SHARE_MIN = 0.25
"""The least share of an error attributed to the shapes of a shared scan, so that a slow one stands out."""

TARGET_FACTOR_MAX = 8
"""Each further shape in a scan extends an uncontended cycle by its target time, up to this factor:
every cut repeats the set-up of all shapes."""

_COMPARISONS = frozenset({"=", "<", "<=", ">", ">=", "in"})


def _shares_scan(shape: Shape) -> bool:
    """Whether a conjunct compares a column with a constant, so that the shape shares its table's scan."""
    pending = [shape.where]
    while pending:
        if isinstance(expression := pending.pop(), Apply):
            if expression.op == "and":
                pending += expression.args
            elif expression.op in _COMPARISONS and set(map(type, expression.args)) == {ColumnRef, Parameter}:
                return True
    return False


class ScanCost:
    """The estimated time of one pass over a table."""

    def __init__(self, *, is_shared: bool) -> None:
        self.seconds = SCAN_S
        self.is_shared = is_shared
        self._last: tuple[Weights, float] = {}, 0.0
        """The last cycle that this scan dominated, and its time."""

    def learn(self, weights: Weights, took_s: float, error_ratio: float, *, is_dominant: bool) -> None:
        """Adjust the scan and its shapes to the time that they took together."""
        work_s = _work_s(weights)
        expected_s = self.seconds + work_s
        slope = self._slope(weights, work_s, took_s) if is_dominant else None
        if slope is None:
            # With few operations the scan was misjudged; with many, the operations.
            own = max(work_s / expected_s, OWN_SHARE_MIN * self.is_shared)
            scan_s, slope, rate = self.seconds * error_ratio ** (1.0 - own), error_ratio**own, LEARNING_RATE
        else:
            scan_s, rate = took_s - slope * work_s, SLOPE_LEARNING_RATE
        factor = slope**rate
        for cost, weight in weights.items():
            if weight > cost.tried:
                own_s = took_s * (self.seconds + cost.each_s * weight) / expected_s
                cost.tried, cost.weight_max = (
                    weight,
                    max(UNTRIED_WEIGHT, weight * max(GROWTH, CYCLE_S / own_s)),
                )
            cost.each_s = min(max(cost.each_s * factor, EACH_S_MIN), COST_S_MAX)
        self.seconds = min(self.seconds ** (1.0 - rate) * max(scan_s, SCAN_S_MIN) ** rate, COST_S_MAX)

    def forget_cycle(self) -> None:
        """Drop the references to its shapes, so that an evicted one is freed without a garbage collection."""
        self._last = {}, 0.0

    def _slope(self, weights: Weights, work_s: float, took_s: float) -> float | None:
        """Return the true over the estimated time of operations, if this cycle and the last reveal it."""
        (before, before_s), self._last = self._last, (weights, took_s)
        if not before or max(took_s, before_s) <= LONG_CYCLE * CYCLE_S:
            return None
        (low, low_s), (high, high_s) = sorted(((work_s, took_s), (_work_s(before), before_s)))
        weight = sum(weights.values())
        if high < SLOPE_RATIO_MIN * low or max(weight, sum(before.values())) < SLOPE_WEIGHT_MIN:
            return None
        if self.is_shared and low_s > STALL_RATIO * high_s:
            return None  # The smaller cycle had a slower shape.
        return min(max((high_s - low_s) / (high - low), EACH_S_MIN * weight / work_s), took_s / work_s)


class ShapeCost(msgspec.Struct, eq=False):
    """The estimates for one shape."""

    shape: Shape
    """Kept, so that its id is not reused."""
    scan: ScanCost
    is_read: bool
    weight_max: float
    """The weight of reads allowed in a cycle: twice `tried`, or what is known to fit the target time."""
    tried: float = 0.0
    """The largest weight that a measured cycle has had."""
    each_s: float = EACH_S

    @property
    def scan_s(self) -> float:
        """The time of its scan."""
        return self.scan.seconds

    @scan_s.setter
    def scan_s(self, seconds: float) -> None:
        self.scan.seconds = seconds


Weights = dict[ShapeCost, float]
"""The total weight of some operations, by shape."""


def _work_s(weights: Weights) -> float:
    work_s = 0.0
    for cost, weight in weights.items():
        work_s += cost.each_s * weight
    return work_s


class CycleStats:
    """Moving averages of the wall time, CPU time and number of operations of recent cycles."""

    def __init__(self) -> None:
        self.cycle_s = self.operations = self._cpu_s = 0.0

    @property
    def wall_ratio(self) -> float:
        """The ratio of wall time to CPU time, at least 1."""
        return max(1.0, self.cycle_s / self._cpu_s) if self._cpu_s > 0.0 else 1.0

    def add(self, took_s: float, n: int, cpu_s: float) -> None:
        """Add a cycle of `n` operations."""
        weight = SMOOTHING if self.operations else 1.0
        self.cycle_s += weight * (took_s - self.cycle_s)
        self._cpu_s += weight * (cpu_s - self._cpu_s)
        self.operations += weight * (n - self.operations)


class Trials:
    """Schedules cycles that are larger than the estimates allow, to correct overestimates.

    The next cycle may have `at_least` operations whatever their estimated time.
    """

    def __init__(self) -> None:
        self.at_least = 1
        self._pause = self._due_in = TRIAL_PAUSE

    @property
    def is_trial(self) -> bool:
        """Whether the next cycle is a trial."""
        return self.at_least > 1

    def learn(self, n: int, took_s: float, expected_s: float, *, is_full: bool) -> None:
        """Record a cycle of `n` operations; `is_full` if it left others queued."""
        if took_s > STALL_RATIO * expected_s:
            self._pause = TRIAL_PAUSE
            self._due_in = min(self._due_in, TRIAL_PAUSE)
        if self.is_trial:
            is_cheap = took_s <= TRIAL_SUCCESS * expected_s
            self._pause = TRIAL_PAUSE if is_cheap else min(2 * self._pause, TRIAL_PAUSE_MAX)
            self._due_in = 0 if is_cheap else self._pause
        elif is_full:
            self._due_in -= 1
        self.at_least = int(GROWTH * n) if is_full and self._due_in <= 0 else 1


class CostModel:
    """The cost estimates of all shapes, keyed by object identity."""

    def __init__(self) -> None:
        self.trials = Trials()
        self._by_shape: OrderedDict[int, ShapeCost] = OrderedDict()
        self._shared: WeakValueDictionary[int, ScanCost] = WeakValueDictionary()

    def of(self, shape: Shape) -> ShapeCost:
        """Return the estimates for a shape, creating them if necessary."""
        found = self._by_shape.get(id(shape))
        if found is None:
            if len(self._by_shape) >= SHAPES_MAX:
                self._by_shape.popitem(last=False)[1].scan.forget_cycle()
            is_shared = _shares_scan(shape)
            scan = ScanCost(is_shared=is_shared)
            if is_shared:
                scan = self._shared.setdefault(shape.table, scan)
            found = self._by_shape[id(shape)] = ShapeCost(
                shape, scan, shape.kind is Kind.READ, UNTRIED_WEIGHT
            )
            HEAVY_ENTRIES.add(self._by_shape, id(shape), shape_bytes(shape.encode()))
        return found

    def add_weights(self, batch: OperationBatch, start: int, stop: int, weights: Weights) -> Weights:
        """Add operations ``start:stop`` of a batch to `weights`, and return it."""
        work, weight, known = batch.work, batch.weight, self._by_shape
        if isinstance(work, Operations):
            cost = self.of(work.shape)
            weights[cost] = weights.get(cost, 0.0) + weight * (stop - start)
            return weights
        for each in work[start:stop]:
            cost = known.get(id(each.shape)) or self.of(each.shape)
            weights[cost] = weights.get(cost, 0.0) + weight
        return weights

    def each_s(self, batch: OperationBatch) -> float:
        """Return the mean estimated time of a batch's operations, excluding scans."""
        n = batch.n
        if n == 1:
            return self.of(batch.shape).each_s * batch.weight
        return _work_s(self.add_weights(batch, 0, n, {})) / n

    def learn(self, weights: Weights, took_s: float) -> None:
        """Learn from the time of a cycle."""
        if not weights or took_s <= 0.0:
            return
        by_scan: dict[ScanCost, Weights] = {}
        expected_s = _work_s(weights)
        for cost, weight in weights.items():
            if cost.scan not in by_scan:
                by_scan[cost.scan] = {}
                expected_s += cost.scan.seconds
            by_scan[cost.scan][cost] = weight
        error_ratio = min(max(took_s / expected_s, 1 / ERROR_RATIO_MAX), ERROR_RATIO_MAX)
        for scan, own in by_scan.items():
            share = (scan.seconds + _work_s(own)) / expected_s
            scan.learn(own, took_s * share, error_ratio, is_dominant=share >= DOMINANT_SHARE)


NEGLIGIBLE_S = 5e-4
"""A single operation whose measured and estimated times are below this is not worth learning from."""

WORK_PER_SCAN = 2.0
"""Operations may take this many times as long as the largest scan: on large tables, two thirds of a cycle."""

SHARING_OPERATIONS, SHARING_S_MAX = 64, 0.25
"""A cycle with writes that share a scan admits this many operations, within this estimated time.

A few such writes may scan different key ranges, so small cycles suggest that they share nothing. Cutting them
short would gain little anyway, since nothing in the queue can overtake a write.
"""


class CycleBudget:
    """The estimated cost of the operations admitted to one cycle, and its limits.

    `target_factor_max` is explained at `TARGET_FACTOR_MAX`.

    Attributes
    ----------
    n : int
        The number of admitted operations.
    is_full : bool
        Whether operations were left queued for lack of room.
    is_brief : bool
        Whether the cycle serves only interactive clients (see `admission`).
    """

    def __init__(
        self, costs: CostModel, operations_max: int, target_s: float, target_factor_max: int
    ) -> None:
        self._costs = costs
        self._operations_max = operations_max
        self._target_s = target_s
        self._scans_s = 0.0
        self._largest_s = 0.0
        self._each_s = 0.0
        self._has_writes = self._has_sharing_writes = False
        self._target_factor_max = target_factor_max
        self._untried = UNTRIED_SHAPES * UNTRIED_WEIGHT
        self._n_sharing = 1
        self._scanned: set[ScanCost] = set()
        self.n = 0
        self.is_full = False
        self.is_brief = False
        self.weights: Weights = {}

    @property
    def expected_s(self) -> float:
        """The estimated time of the cycle."""
        return self._scans_s + self._each_s

    def admit(self, weights: Weights, n: int, *, is_atomic: bool) -> bool:
        """Admit `n` operations if all fit; an empty cycle accepts anything that cannot be split.

        Operations may use the rest of the target time, or the time of all scans, or twice the largest,
        whichever is most. Reads alone lose nothing if a further scan waits for the next cycle; among writes,
        the log order would spread them over ever more cycles.
        """
        scans_s, largest_s, each_s = self._scans_s, self._largest_s, self._each_s
        has_writes, untried, n_sharing = self._has_writes, self._untried, self._n_sharing
        taken, scanned, scans = self.weights, self._scanned, set()
        has_sharing_writes = self._has_sharing_writes
        fits = self.n + n <= self._operations_max
        for cost, weight in weights.items():
            each_s += cost.each_s * weight
            scan, before = cost.scan, taken.get(cost, 0.0)
            if scan not in scanned and scan not in scans:
                scans.add(scan)
                scans_s += scan.seconds
                largest_s = max(largest_s, scan.seconds)
            elif not before:
                n_sharing += 1
            if not cost.is_read:
                has_writes = True
                has_sharing_writes |= scan.is_shared
                continue
            if not cost.tried:
                fits = fits and (untried > 0 if is_atomic else untried >= weight)
                untried -= weight
            if before + weight > cost.weight_max and (before or not is_atomic):
                fits = False
        target_s = self._target_s * min(n_sharing, self._target_factor_max)
        if scans and not has_writes and len(scanned) + len(scans) > 1 and scans_s + self._each_s > target_s:
            fits = False
        if has_sharing_writes and self.n + n <= SHARING_OPERATIONS:
            target_s = max(target_s, SHARING_S_MAX)
        if each_s > max(target_s - scans_s, scans_s, WORK_PER_SCAN * largest_s):
            fits = fits and self.n + n <= self._costs.trials.at_least
        if not fits and (self.n or not is_atomic):
            return False
        self._scans_s, self._largest_s, self._each_s = scans_s, largest_s, each_s
        self._has_writes, self._untried, self._n_sharing = has_writes, untried, n_sharing
        self._has_sharing_writes = has_sharing_writes
        scanned |= scans
        for cost, weight in weights.items():
            taken[cost] = taken.get(cost, 0.0) + weight
        self.n += n
        return True

    def admit_only(self, shape: Shape, weight: float) -> None:
        """Admit the cycle's only operation, which always fits."""
        cost = self._costs.of(shape)
        self.weights[cost] = weight
        self._scanned.add(cost.scan)
        self.n, self._scans_s, self._each_s = 1, cost.scan.seconds, cost.each_s * weight

    def admit_some(self, batch: OperationBatch, n_max: int) -> int:
        """Advance ``batch.n_admitted`` by up to `n_max` operations that fit, and return their number."""
        start = at = batch.n_admitted
        stop = min(start + n_max, len(batch.work))
        size = stop - start
        while size:
            if self.admit(self._costs.add_weights(batch, at, at + size, {}), size, is_atomic=size == 1):
                at += size
                size = min(size, stop - at)
            else:
                size //= 2
        batch.n_admitted = at
        return at - start

    def admit_atomic(self, shapes: Sequence[Shape], weight: float) -> bool:
        """Admit a write batch, commit or load step if it fits."""
        weights: Weights = {}
        for cost in map(self._costs.of, shapes):
            weights[cost] = weights.get(cost, 0.0) + weight / len(shapes)
        return self.admit(weights, len(shapes), is_atomic=True)

    def learn(self, took_s: float) -> None:
        """Update the estimates from the cycle's CPU time; 0 means that it was not measured."""
        if took_s > 0.0 and self.n:
            expected_s = self._scans_s + self._each_s
            if self.n > 1 or took_s > NEGLIGIBLE_S or expected_s > NEGLIGIBLE_S:
                self._costs.learn(self.weights, took_s)
            if self.is_brief:
                # Trials concern the bulk clients, which a brief cycle excludes.
                return
            self._costs.trials.learn(self.n, took_s, expected_s, is_full=self.is_full)

    @property
    def n_scans(self) -> int:
        """The number of scans."""
        return len(self._scanned)

    def has_scan(self, shape: Shape) -> bool:
        """Return whether the cycle already includes a shape's scan."""
        return self._costs.of(shape).scan in self._scanned

    def on_barrier(self) -> None:
        """Note a step between operations; those after it cannot share the earlier scans."""
        self._scanned.clear()
