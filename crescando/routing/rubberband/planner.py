"""Plan the range transfers of a ring change so as to minimise the risk from a further failure (RB13 §6.5).

A *solution* is a graph with an edge from each sender to each of its receivers. Only minimal solutions are
considered, because every extra edge is another way to fail.

To score a solution, each possible single failure is propagated along the edges, as if a receiver failed with
its sender. Over all these failures, the best solution leaves the fewest replica groups with all f members
failed, then with f - 1 failed, and so on. Ties go to the solution whose busiest sender has least to send.

The search is limited by steps, not time, so the result is deterministic. At the limit, the best solution so
far is returned. `healing` and the administration commands call `make_plan`.
"""

from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass
from functools import reduce
from itertools import islice
from operator import or_

from crescando.errors import SpecError
from crescando.routing.rubberband.keyspace import Copy, RingDiff, Transformation, transformed
from crescando.routing.rubberband.ring import Ring
from crescando.types import KeyRange, ProcessId, Scope

STEPS_MAX = 50_000
"""Number of partial solutions examined before the best so far is taken; two seconds on a small ring."""

COVERS_MAX = 128
"""The most sets of senders that are considered for one receiver. Their number can grow exponentially."""

Risk = tuple[int, ...]
"""The number of replica groups with f, f - 1, ..., 1 failed members, summed over all single failures."""


@dataclass(frozen=True, slots=True)
class TransferPlan:
    """The transfers and deletions that carry out a transformation.

    Attributes
    ----------
    copies : tuple of Copy
        The transfers, by receiver and then sender. Each receiver gets each range once.
    deletes : tuple of (ProcessId, Scope)
        The ranges that each process gives up afterwards.
    is_complete : bool
        Whether the search finished. If not, this is the best solution found.
    """

    before: Ring
    after: Ring
    copies: tuple[Copy, ...]
    deletes: tuple[tuple[ProcessId, Scope], ...]
    risk: Risk
    is_complete: bool


def make_plan(
    ring: Ring,
    transformation: Transformation,
    *,
    failed: frozenset[ProcessId] = frozenset(),
    unresponsive: frozenset[ProcessId] = frozenset(),
    load: Mapping[ProcessId, int] | None = None,
    weight: Callable[[KeyRange], int] | None = None,
    steps_max: int = STEPS_MAX,
) -> TransferPlan:
    """Return the best plan for a transformation. RB13 Fig. 7 shows an expansion next to a failed process.

    Parameters
    ----------
    failed : frozenset of ProcessId, optional
        Failed ring members, which are skipped.
    unresponsive : frozenset of ProcessId, optional
        Members that can neither send nor receive. Their replicas count as lost.
    load : mapping, optional
        How much each process already has to send, in the unit of `weight`.
    weight : callable, optional
        The cost of sending a range, such as its row count; by default, its width.

    Raises
    ------
    SpecError
        If the resulting ring is invalid, a needed range has no responding owner, or an unresponsive process
        would have to receive data.
    """
    diff = RingDiff(ring, transformed(ring, transformation))
    receivers = _receivers(diff, failed, unresponsive)
    search = _PlanSearch(diff, failed | unresponsive, receivers, load or {}, weight or _width, steps_max)
    chosen = search.run()
    copies = tuple(
        Copy(sender, receiver, diff.scope(subranges))
        for (receiver, _), senders in zip(receivers, chosen, strict=True)
        for sender, subranges in sorted(senders.items())
    )
    deletes = tuple(
        (process, diff.scope(lost))
        for process in sorted(ring.processes)
        if process not in failed and (lost := diff.lost(process))
    )
    return TransferPlan(ring, diff.after, copies, deletes, search.risk, search.is_complete)


def spread_copies(
    plan: TransferPlan, excluded: frozenset[ProcessId], load: Mapping[ProcessId, int]
) -> tuple[Copy, ...]:
    """Divide a plan's transfers evenly among all owners that are not `excluded`.

    A repair does so, since the time that it takes is a greater risk than the failure of another sender.
    """
    diff, sent = RingDiff(plan.before, plan.after), Counter(load)
    senders = [process for process in sorted(plan.before.processes) if process not in excluded]
    widest_first = sorted(enumerate(diff.subranges), key=lambda each: -_width(each[1]))
    assigned: Counter[tuple[ProcessId, ProcessId]] = Counter()
    for copy in plan.copies:
        wanted = diff.subranges_of(copy.scope)
        for index, subrange in widest_first:
            if wanted >> index & 1:
                owners = [each for each in senders if diff.owned_before(each) >> index & 1]
                sender = min(owners, key=lambda each: (sent[each], each != copy.sender))
                sent[sender] += _width(subrange)
                assigned[copy.receiver, sender] |= 1 << index
    return tuple(
        Copy(sender, receiver, diff.scope(mask)) for (receiver, sender), mask in sorted(assigned.items())
    )


def _width(key_range: KeyRange) -> int:
    return key_range.high - key_range.low + 1


def _receivers(
    diff: RingDiff, failed: frozenset[ProcessId], unresponsive: frozenset[ProcessId]
) -> list[tuple[ProcessId, list[frozenset[ProcessId]]]]:
    """Return each process that gains data, with its minimal sets of senders."""
    receivers = []
    live = [process for process in sorted(diff.before.processes) if process not in failed | unresponsive]
    for process in sorted(diff.after.processes):
        gained = diff.gained(process)
        if process in failed or not gained:
            continue
        if process in unresponsive:
            raise SpecError(
                f"{process} would have to receive rows but is not responding; wait until it responds, "
                "or choose another change"
            )
        held = {sender: diff.owned_before(sender) & gained for sender in live if sender != process}
        held = {sender: subranges for sender, subranges in held.items() if subranges}
        missing = gained
        for subranges in held.values():
            missing &= ~subranges
        if missing:
            low, high = diff.scope(missing)[0]
            raise SpecError(
                f"{process} needs ring range [{low}, {high}], which has no live replica; wait until "
                "one of its owners responds"
            )
        receivers.append((process, list(islice(minimal_covers(gained, held), COVERS_MAX))))
    return receivers


def minimal_covers(wanted: int, held: Mapping[ProcessId, int]) -> Iterator[frozenset[ProcessId]]:
    """Yield each minimal set of processes whose masks in `held` together cover `wanted`.

    A partial set grows by an owner of the first sub-range that it lacks, and loses any redundant member.
    """

    def missing(senders: frozenset[ProcessId]) -> int:
        return wanted & ~reduce(or_, map(held.__getitem__, senders), 0)

    pending, seen = [frozenset[ProcessId]()], set[frozenset[ProcessId]]()
    while pending:
        chosen = pending.pop()
        if not (lacking := missing(chosen)):
            yield chosen
            continue
        first = lacking & -lacking
        owners = [each for each in sorted(held) if held[each] & first]
        # The owner that adds most is pushed last, and so tried first.
        for owner in sorted(owners, key=lambda each: (held[each] & lacking).bit_count()):
            grown = chosen | {owner}
            for each in sorted(chosen):
                if missing(grown - {each}) == lacking & ~held[owner]:
                    grown -= {each}
            if grown not in seen:
                seen.add(grown)
                pending.append(grown)


class _FailureModel:
    """Computes the `Risk` of a solution. Sets of processes are bit masks, as assigned by `bit`."""

    def __init__(self, diff: RingDiff, failed: frozenset[ProcessId]) -> None:
        before, after = diff.before, diff.after
        processes = sorted({*before.processes, *after.processes})
        self.bit = {process: 1 << index for index, process in enumerate(processes)}
        self._failed = self.mask(failed & self.bit.keys())
        self._live = [bit for bit in self.bit.values() if not bit & self._failed]
        self._f = max(circle.replication for circle in after.circles)
        groups = {
            after.primary(range_id): after.owners(range_id) for range_id in range(len(after.key_ranges))
        }
        self._groups = list(map(self.mask, groups.values()))

    def mask(self, processes: Iterable[ProcessId]) -> int:
        mask = 0
        for process in processes:
            mask |= self.bit[process]
        return mask

    def risk(self, receivers_of: Mapping[int, int]) -> Risk:
        """Score a solution, given as a mapping from each sender's bit to the mask of its receivers."""
        counts = [0] * (self._f + 1)
        for victim in self._live:
            intact = ~(self._failed | self._cascade(victim, receivers_of))
            for group in self._groups:
                counts[self._f - (intact & group).bit_count()] += 1
        return tuple(reversed(counts[1:]))

    @staticmethod
    def _cascade(victim: int, receivers_of: Mapping[int, int]) -> int:
        """Return the mask of the victim and all processes that receive from it, transitively."""
        failed = fresh = victim
        while fresh:
            bit = fresh & -fresh
            fresh &= fresh - 1
            new = receivers_of.get(bit, 0) & ~failed
            failed |= new
            fresh |= new
        return failed


Senders = dict[ProcessId, int]
"""For one receiver, the mask of the sub-ranges that each sender provides."""


class _PlanSearch:
    """A depth-first branch-and-bound search that chooses the senders of one receiver per level."""

    def __init__(
        self,
        diff: RingDiff,
        failed: frozenset[ProcessId],
        receivers: list[tuple[ProcessId, list[frozenset[ProcessId]]]],
        load: Mapping[ProcessId, int],
        weight: Callable[[KeyRange], int],
        steps_max: int,
    ) -> None:
        self._model = _FailureModel(diff, failed)
        self._weights = [weight(subrange) for subrange in diff.subranges]
        self._load = load
        self._steps_left = steps_max
        self._best: tuple[Risk, tuple[int, ...]] | None = None
        self._best_choice: list[Senders] = []
        self._choices = [
            (self._model.bit[process], self._ranked(diff, process, covers)) for process, covers in receivers
        ]
        self.is_complete = all(len(covers) < COVERS_MAX for _, covers in receivers)

    @property
    def risk(self) -> Risk:
        """The risk of the best solution."""
        assert self._best is not None
        return self._best[0]

    def run(self) -> list[Senders]:
        """Return the best solution: the senders of each receiver."""
        self._descend(0, {}, dict(self._load), [])
        return self._best_choice

    def _ranked(
        self, diff: RingDiff, receiver: ProcessId, covers: list[frozenset[ProcessId]]
    ) -> list[Senders]:
        """Return a receiver's minimal sets of senders with their sub-ranges, lowest risk first."""
        gained = diff.gained(receiver)
        bit = self._model.bit
        options = []
        for cover in covers:
            senders = self._divided(gained, {sender: diff.owned_before(sender) for sender in cover})
            risk = self._model.risk(dict.fromkeys(map(bit.__getitem__, cover), bit[receiver]))
            options.append((risk, sorted(cover), senders))
        return [senders for _, _, senders in sorted(options, key=lambda option: option[:2])]

    def _divided(self, gained: int, held: Mapping[ProcessId, int]) -> Senders:
        """Assign each sub-range to the owner that has least to send so far."""
        senders = dict.fromkeys(sorted(held), 0)
        amount = {sender: self._load.get(sender, 0) for sender in senders}
        subranges = [index for index in range(len(self._weights)) if gained >> index & 1]
        # Assign the sub-ranges with the fewest possible senders first.
        subranges.sort(key=lambda index: sum(held[sender] >> index & 1 for sender in senders))
        for index in subranges:
            responding = [sender for sender in senders if held[sender] >> index & 1]
            sender = min(responding, key=lambda each: (amount[each], each))
            senders[sender] |= 1 << index
            amount[sender] += self._weights[index]
        return senders

    def _descend(
        self, depth: int, receivers_of: dict[int, int], amounts: dict[ProcessId, int], chosen: list[Senders]
    ) -> None:
        if self._best is not None and self._steps_left <= 0:
            self.is_complete = False
            return
        self._steps_left -= 1
        # Adding edges never lowers the score, so a partial solution that is no better can be pruned.
        score = self._model.risk(receivers_of), tuple(sorted(amounts.values(), reverse=True))
        if self._best is not None and score >= self._best:
            return
        if depth == len(self._choices):
            self._best, self._best_choice = score, list(chosen)
            return
        receiver, options = self._choices[depth]
        for senders in options:
            further, sums = dict(receivers_of), dict(amounts)
            for sender, subranges in senders.items():
                bit = self._model.bit[sender]
                further[bit] = further.get(bit, 0) | receiver
                sums[sender] = sums.get(sender, 0) + self._weight(subranges)
            self._descend(depth + 1, further, sums, [*chosen, senders])

    def _weight(self, subranges: int) -> int:
        return sum(weight for index, weight in enumerate(self._weights) if subranges >> index & 1)
