"""Decide speculative commits: writes that take effect together, unless one of them rejects a row.

The engine decides a single write whose replicas own all its key ranges. Any other is *tried* on copies of its
rows at its log position, together with the speculative commits that follow it. These form a *run*, which
shares one scan. If the rows are on several partitions, the run also shares one round of votes.

A commit is *dependent* if it writes a range that an earlier one of its run writes. Its trial then assumes
that all earlier ones commit, and its vote counts only if they do. For example, A, B and C update rows on s1
and s2, and B overflows on s2::

    s1 votes   A succeeds; B succeeds if A commits; C succeeds if A and B commit
    s2 votes   A succeeds; B fails if A commits

A commits and B aborts. No vote on C counts, so both processes try it again when they reach it.

Invariants:

- Every process that writes a dependent commit also writes the earlier ones of its run. So all know the
  outcomes that a vote assumes, and count it at the same log position.
- No vote depends on a write outside its run that is not yet executed. A process logs what it has executed
  before it votes, so a restart cannot recover a commit without the writes that let it succeed. The ordinary
  writes between the commits are tried too, and the run ends where one shares a row with another write.
"""

from collections import deque
from collections.abc import Iterable, Iterator, Sequence
from typing import NamedTuple

import msgspec
import numpy as np

from crescando.common.scopes import covers
from crescando.compute.statement.operations import Entry, Operations, singles
from crescando.compute.statement.shape import Operation, reads_other_table
from crescando.engine.atomic_writes import Trial, can_speculate
from crescando.engine.base import Engine
from crescando.engine.write_results import Written
from crescando.roles.storage.pending_commits import PendingCommit, WrittenRanges, is_read
from crescando.routing.control import RunVote
from crescando.types import KeyRange, ProcessId, Scope

REJECTED = "a write has rejected a row"
"""The `PendingCommit.refusal` of a commit that is reported with its rejected rows."""

RUN_MAX, RUN_MIN = 1_024, 8
"""The most commits in a run, and the least to which failures reduce that."""

_ENTRIES_PER_COMMIT = 16
"""A run is sought among this many entries of its cycle for each commit that it may have."""


class SpeculativeCommit(PendingCommit, eq=False):
    """A delivered speculative commit.

    Attributes
    ----------
    owned : Scope
        The ranges of this process at its position.
    writers : frozenset
        The processes that own or receive one of its ranges, if the ring is divided.
    trial : Trial or None
        Its latest one, which holds if the commits that it has `assumed` take effect.
    run_max : int
        The length of a run that begins with it. Each failure wastes the rest of a run, so this is
        proportional to the distance from the previous one.
    """

    owned: Scope = ()
    writers: frozenset[ProcessId] = frozenset()
    trial: Trial | None = None
    assumed: Sequence[SpeculativeCommit] = ()
    run_max: int = RUN_MAX

    @property
    def is_tried(self) -> bool:
        """Once all earlier commits are decided, whether its `trial` holds."""
        return self.trial is not None and not any(each.refusal for each in self.assumed)

    @property
    def needs_trial(self) -> bool:
        """When execution reaches it, whether its outcome or its rejected rows are unknown."""
        return self.refusal is None or (self.refusal == REJECTED and not self.is_tried)

    def report(self) -> Written:
        """Return its result after a rejection anywhere: no affected rows, and those rejected here."""
        assert self.trial is not None
        n, ranges = len(self.writes), self.trial.ranges
        return Written(
            np.full(n, self.number),
            np.full(n, self.position),
            np.arange(n),
            ranges,
            np.zeros(n * len(ranges), np.int64),
            tuple(self.trial.rejections.get(self.position, ())),
        )


class _Member(NamedTuple):
    commit: SpeculativeCommit
    is_dependent: bool


class _Run(NamedTuple):
    """Commits, their `writes` with the ordinary ones between them, and the positions of the latter."""

    members: list[_Member]
    writes: list[Operation]
    uncertain: set[int]


def decide_run(entries: Sequence[Entry | PendingCommit], start: int, engine: Engine) -> None:
    """Try the commit at an index of a cycle's entries, and decide it and its run if they need no votes."""
    for commit, _, is_rejected in _try(_run_at(entries, start), engine):
        commit.assumed = ()
        if commit.refusal is None:
            commit.refusal = REJECTED if is_rejected else ""


def vote_on_run(entries: Sequence[Entry | PendingCommit], engine: Engine) -> RunVote:
    """Try the run that begins with the first entry, at which execution has paused."""
    run = _run_at(entries, 0)
    voted: list[SpeculativeCommit] = []
    rejected: list[int] = []
    dependent: list[int] = []
    for commit, is_dependent, is_rejected in _try(run, engine):
        if is_dependent and rejected:  # Its vote could not count.
            commit.trial = None
            break
        commit.assumed = voted.copy() if is_dependent else ()
        voted.append(commit)
        rejected += [commit.position] * is_rejected
        dependent += [commit.position] * is_dependent
    positions = tuple(each.position for each in voted)
    return RunVote(run.members[0].commit.owned, positions, tuple(rejected), tuple(dependent))


def _run_at(entries: Sequence[Entry | PendingCommit], start: int) -> _Run:
    """Return the commits that can share a trial with the one at an index."""
    head = entries[start]
    assert isinstance(head, SpeculativeCommit)
    run, writers = _Run([_Member(head, False)], [*head.writes], set()), head.writers
    inside, outside, between = WrittenRanges(), WrittenRanges(), list[Operation]()
    inside.add(head.written)
    n_max = head.run_max if head.refusal is None else 1
    for entry in entries[start + 1 : start + _ENTRIES_PER_COMMIT * n_max]:
        if len(run.members) == n_max or len(run.uncertain) + len(between) > _ENTRIES_PER_COMMIT * n_max:
            break
        if isinstance(entry, SpeculativeCommit) and _is_decided_alike(entry, head):
            is_dependent = inside.overlap(entry.written)
            is_countable = not (is_dependent and entry.is_voted) or entry.writers <= writers
            if is_countable and not outside.overlap(entry.written):
                run.members.append(_Member(entry, is_dependent))
                run.writes.extend([*between, *entry.writes])
                run.uncertain.update(each.position for each in between)
                writers, between = writers & entry.writers, []
                inside.add(entry.written)
                continue
        if isinstance(entry, PendingCommit):
            outside.add(entry.written if entry.writes and not entry.refusal else [])
        elif not isinstance(entry, Operation | Operations) or reads_other_table(entry.shape):
            break
        elif not is_read(entry):
            between += singles([entry])
    return run


def _is_decided_alike(commit: SpeculativeCommit, head: SpeculativeCommit) -> bool:
    return commit.refusal is None and commit.is_voted == head.is_voted and commit.owned == head.owned


def _try(run: _Run, engine: Engine) -> Iterator[tuple[SpeculativeCommit, bool, bool]]:
    """Yield the members whose trial no failure has spoiled, each with whether it has rejected a row."""
    assert can_speculate(engine)
    tables = {write.shape.table for commit, _ in run.members for write in commit.writes}
    trial = engine.try_writes([each for each in run.writes if each.shape.table in tables], run.uncertain)
    for index, (commit, _) in enumerate(run.members):
        commit.run_max = min(RUN_MIN + 4 * index, RUN_MAX)
    spoiled = WrittenRanges()
    for commit, is_dependent in run.members:
        if commit.position > trial.upto:
            return
        is_spoiled, is_rejected = spoiled.overlap(commit.written), commit.position in trial.rejections
        if is_spoiled or is_rejected:
            spoiled.add(commit.written)
        if not is_spoiled:
            commit.trial = trial
            yield commit, is_dependent, is_rejected


class _Count(msgspec.Struct):
    """The votes on one commit so far."""

    commit: SpeculativeCommit
    needed: Scope
    covered: frozenset[KeyRange] = frozenset()
    is_rejected: bool = False


class RunTally:
    """Counts the votes on speculative commits.

    Attributes
    ----------
    undecided : dict
        By ascending position, the commits that await votes.
    """

    def __init__(self) -> None:
        self.undecided: dict[int, _Count] = {}
        self._last_position = -1
        self._aborted: dict[int, int] = {}
        """For each aborted commit that a vote may assume, the last commit that had been delivered by then."""
        self._waiting: list[tuple[RunVote, deque[int]]] = []
        """The votes with dependent commits, each with its positions from the first undecided one."""

    def add(self, commit: SpeculativeCommit, needed: Scope) -> None:
        """Await the votes of the owners of some ranges on a delivered commit."""
        self.undecided[commit.position], self._last_position = _Count(commit, needed), commit.position

    def count(self, vote: RunVote) -> None:
        """Count a delivered vote."""
        dependent = set(vote.dependent)
        for position in vote.positions:
            if position not in dependent and position in self.undecided:
                self._count(position, vote)
        if dependent:
            self._waiting.append((vote, deque(vote.positions)))
        self._settle()

    def abort(self, positions: Iterable[int], reason: str) -> None:
        """Abort those of some commits that are undecided."""
        for position in positions:
            if position in self.undecided:
                self._decide(position, reason)
        self._settle()

    def _count(self, position: int, vote: RunVote) -> None:
        count = self.undecided[position]
        count.covered = count.covered.union(vote.ranges)
        count.is_rejected |= position in vote.rejected
        if covers(sorted(count.covered), count.needed):
            self._decide(position, REJECTED if count.is_rejected else "")

    def _decide(self, position: int, refusal: str) -> None:
        self.undecided.pop(position).commit.refusal = refusal
        if refusal:
            self._aborted[position] = self._last_position

    def _settle(self) -> None:
        """Count the dependent votes whose assumptions have come true, and drop those of the others."""
        while any([self._advance(vote, left) for vote, left in self._waiting]):  # noqa: C419
            self._waiting = [(vote, left) for vote, left in self._waiting if left]
        # A run has only commits that were undecided when its last one was delivered.
        oldest = next(iter(self.undecided), self._last_position + 1)
        while self._aborted and self._aborted[first := next(iter(self._aborted))] < oldest:
            del self._aborted[first]

    def _advance(self, vote: RunVote, left: deque[int]) -> bool:
        """Follow a vote up to its first undecided commit; return whether it has moved."""
        n_left = len(left)
        while left:
            if left[0] in self.undecided:
                self._count(left[0], vote)
            if left[0] in self.undecided:
                break
            if left.popleft() in self._aborted:
                left.clear()
        return len(left) < n_left
