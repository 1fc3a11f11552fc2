"""The m-seq (message sequence, or log): the state that every router computes from the learned batches.

Sources: RB13 Alg. 2, lines 13–14, and §5.6; EC11 §4. INV-n refers to docs/developers/internals/invariants.md.

Invariants:

- Only a sender's next sequence number is appended. A lower one is a duplicate; a higher one follows a gap and
  must be sent again.
- Positions depend only on the learned batches, never on leadership, confirmations or stability (INV-5).
- Each message is evaluated under the Config produced by all earlier messages (INV-6). A batch is therefore
  split into *runs* at every configuration message.
- The cluster's level rises only under the roster whose processes support it.

A finalization and a change of the roster compete for the roster's next version. Suppose that all processes of
roster 7 run the new release, and a host is rolled back while `Finalize` is sent for that roster. If roster 8,
which admits the old process, is learned first, `Finalize` is refused. Otherwise `Finalize` takes version 8
itself, so the proposed roster is ignored, and the leader refuses the old process when it applies again.
"""

from collections.abc import Iterable

import msgspec
import numpy as np
from msgspec.structs import replace

from crescando.levels import level_of
from crescando.routing.base import Config, Refusal, Route, Routes, destset, route, transition
from crescando.routing.batch import CONFIG, Message, Submission
from crescando.routing.control import Finalize, decode_control
from crescando.routing.ecast.messages import InstanceBatch
from crescando.routing.roster import Roster
from crescando.types import NO_POSITION, Position, ProcessId, position

DEPARTED_MAX = 4096
"""Number of former members whose last sequence number is retained, to answer late resubmissions."""

ROSTER_CHANGED = "a node has restarted since the versions were checked; repeat the command"


class MessageRun[C: Config](msgspec.Struct, eq=False):
    """The appended messages ``start:stop`` of one submission, all routed by the same Config.

    A configuration message forms a run of its own. `base` is the index, within the instance, of the
    submission's first message.
    """

    base: int
    submission: Submission
    start: int
    stop: int
    config: C
    _routes: Routes | None = None

    @property
    def routes(self) -> Routes:
        """The destinations of the messages, computed on first use."""
        routes = self._routes
        if routes is None:
            routes = self._routes = route(self.config, self.submission, self.start, self.stop)
        return routes

    @property
    def is_config(self) -> bool:
        return self.submission.kind.item(self.start) == CONFIG

    @property
    def joined(self) -> C | None:
        """The Config after this run if it is its sender's successful join, otherwise None.

        It is recomputed on demand, so it need not be stored or included in snapshots.
        """
        if self.submission.first + self.start != 1 or not self.is_config:
            return None
        sender, target = self.submission.sender, self.routes.routes[0]
        if isinstance(target, Refusal) or sender not in target or self.config.is_member(sender):
            return None
        outcome = transition(self.config, self.submission.message(self.start))
        return None if isinstance(outcome, Refusal) else outcome[0]


class Departure(msgspec.Struct, frozen=True):
    """The position at which a process ceased to be a member, and its last appended number."""

    position: int
    learned: int


class LearnedBatch[C: Config](msgspec.Struct, eq=False):
    """The result of learning one batch.

    Attributes
    ----------
    runs : list of MessageRun
        The appended messages.
    suspected : set of ProcessId
        The processes that the batch declared failed.
    gaps, void : set of ProcessId
        The senders whose messages were skipped because a number is missing, or because they are not members.
    """

    runs: list[MessageRun[C]] = []
    suspected: set[ProcessId] = set()
    gaps: set[ProcessId] = set()
    void: set[ProcessId] = set()


class MSeq[C: Config](msgspec.Struct):
    """The replicated state of the routers.

    Attributes
    ----------
    config : Config
        The Config after all learned messages.
    position : int
        The position of the last learned message, even if it was skipped.
    learned : dict of ProcessId to int
        The highest appended number of each member.
    departed : dict of ProcessId to Departure
        Former members, oldest first.
    refused : dict of ProcessId to dict of int to str
        For each sender, the refused numbers that it has not acknowledged, with the reasons.
    roster : Roster or None
        The nodes of a networked cluster; None in an embedded store.
    """

    config: C
    position: Position = NO_POSITION
    learned: dict[ProcessId, int] = msgspec.field(default_factory=dict)
    departed: dict[ProcessId, Departure] = msgspec.field(default_factory=dict)
    refused: dict[ProcessId, dict[int, str]] = msgspec.field(default_factory=dict)
    roster: Roster | None = None

    def learned_of(self, sender: ProcessId) -> int:
        """Return the highest appended number of a current or former member, or 0."""
        if sender in self.departed:
            return self.departed[sender].learned
        return self.learned.get(sender, 0)

    def learn(self, instance: int, batch: InstanceBatch, *, defers: bool = False) -> LearnedBatch[C]:
        """Append the messages of a decided batch that are next in sequence (RB13 Alg. 2, line 14).

        With `defers`, data messages are not routed, and the caller must call `record_refusals` later.
        """
        learned: LearnedBatch[C] = LearnedBatch()
        if batch.roster is not None and (self.roster is None or batch.roster.version > self.roster.version):
            self.roster = batch.roster
        base = 0
        for submission in batch.submissions:
            self._append(instance, base, submission, learned)
            base += len(submission.kind)
        if base:
            self.position = position(instance, base - 1)
        if not defers:
            self.record_refusals(learned.runs)
        return learned

    def record_refusals(self, runs: Iterable[MessageRun[C]]) -> bool:
        """Route the runs and record their refusals; return whether there were any.

        Runs must be passed in log order, because a later one can acknowledge an earlier refusal.
        """
        found = False
        for run in runs:
            sender, first = run.submission.sender, run.submission.first + run.start
            for group, target in enumerate(run.routes.routes):
                if not isinstance(target, Refusal):
                    continue
                found = True
                if run.is_config or not (sender in self.learned or sender in self.departed):
                    # Already recorded by `_append_config`, or the sender has been forgotten.
                    continue
                for index in np.flatnonzero(run.routes.group == group).tolist():
                    self._refuse(sender, first + index, target)
            if self.refused:
                self._forget_acknowledged(sender, run.submission.acknowledged)
        return found

    def _append(self, instance: int, base: int, submission: Submission, learned: LearnedBatch[C]) -> None:
        """Append a submission's new messages; skip duplicates, and record a gap or a non-member sender."""
        sender = submission.sender
        # Fast path: a member that has a watermark cannot have departed.
        watermark = self.learned.get(sender, 0)
        if not (watermark and self.config.is_member(sender)) and self._is_void(submission):
            learned.void.add(sender)
            if sender not in self.departed and submission.first > 1:
                # Its join may be in the gap, so it must be asked to resend.
                learned.gaps.add(sender)
            return
        index = watermark + 1 - submission.first
        if index < 0:
            learned.gaps.add(sender)
            return
        if self.refused:
            self._forget_acknowledged(sender, submission.acknowledged)
        n = len(submission.kind)
        if not submission.has_config:
            if index < n:
                self._append_data(base, submission, index, n, learned)
            return
        configs = np.flatnonzero(submission.kind == CONFIG)
        for boundary in (*configs[configs >= index].tolist(), n):
            if boundary > index:
                self._append_data(base, submission, index, boundary, learned)
            if boundary == n:
                return
            self._append_config(instance, base, submission, boundary, learned)
            if sender not in self.learned:
                # The message removed its own sender, or was an invalid join.
                learned.void.add(sender)
                return
            index = boundary + 1

    def _is_void(self, submission: Submission) -> bool:
        """Return whether the sender has departed, or is neither a member nor joining."""
        sender = submission.sender
        if sender in self.departed:
            return True
        joins = submission.first == 1 and submission.begins_with_config
        return not joins and not self.config.is_member(sender)

    def _append_data(
        self, base: int, submission: Submission, start: int, stop: int, learned: LearnedBatch[C]
    ) -> None:
        learned.runs.append(MessageRun(base, submission, start, stop, self.config))
        self.learned[submission.sender] = submission.first + stop - 1

    def _append_config(
        self, instance: int, base: int, submission: Submission, index: int, learned: LearnedBatch[C]
    ) -> None:
        """Apply one configuration message, or record its refusal; the processes that it suspects depart."""
        message = submission.message(index)
        sender = message.sender
        at = position(instance, base + index)
        before = self.config
        target: Route = destset(before, message)
        after, suspected = before, frozenset[ProcessId]()
        if not isinstance(target, Refusal):
            outcome = transition(before, message)
            if isinstance(outcome, Refusal):
                target = outcome
            elif level_of(outcome[0]) != level_of(before) and not self._claim_roster(message):
                target = Refusal(ROSTER_CHANGED)
            else:
                after, suspected = outcome
        if not before.is_member(sender) and not after.is_member(sender):
            return
        self.config = after
        self.learned[sender] = message.number
        if isinstance(target, Refusal):
            self._refuse(sender, message.number, target)
        routes = Routes(np.zeros(1, np.int64), (target,))
        learned.runs.append(MessageRun(base, submission, index, index + 1, before, routes))
        for process in sorted(suspected):
            learned.suspected.add(process)
            self._depart(process, at)

    def _claim_roster(self, message: Message) -> bool:
        """Take the roster's next version for a finalization; return False if it names another roster."""
        body, roster = decode_control(message.payload), self.roster
        if roster is None or not isinstance(body, Finalize):
            return True
        if (body.start, body.roster_version) != (roster.start, roster.version):
            return False
        self.roster = replace(roster, version=roster.version + 1)
        return True

    def _depart(self, process: ProcessId, at: int) -> None:
        # Keep its refusals, because the process may still ask for the outcome of its messages.
        self.departed[process] = Departure(at, self.learned.pop(process, 0))
        while len(self.departed) > DEPARTED_MAX:
            forgotten = next(iter(self.departed))
            del self.departed[forgotten]
            self.refused.pop(forgotten, None)

    def _refuse(self, sender: ProcessId, number: int, refusal: Refusal) -> None:
        self.refused.setdefault(sender, {})[number] = refusal.reason

    def _forget_acknowledged(self, sender: ProcessId, acknowledged: int) -> None:
        refused = self.refused.get(sender)
        if refused:
            for number in [known for known in refused if known <= acknowledged]:
                del refused[number]
            if not refused:
                del self.refused[sender]
