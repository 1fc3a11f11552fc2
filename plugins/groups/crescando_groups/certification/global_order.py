"""Certification protocols in which a log among all members orders the transactions (SC09 chapter 6)."""

from collections import deque
from collections.abc import Collection
from itertools import islice
from typing import ClassVar

from crescando.errors import SpecError
from crescando_groups.certification.direct_log import DirectLog
from crescando_groups.certification.placement import Prefixes, Submission
from crescando_groups.certification.replica import Replica
from crescando_groups.context import Channel, Context
from crescando_groups.contract import Message, MessageId
from crescando_groups.log import BATCH_BYTES, Log
from crescando_groups.topology import Topology

Proposal = tuple[str, list[Message]]
"""The proposer and the transactions of one step."""

Votes = tuple[int, list[tuple[MessageId, bool]]]
"""A step, and whether each transaction's reads are current at its start."""


class FullCertification(Replica):
    """Every member holds all items and certifies alone, in the order of a log (SC09 section 6.3)."""

    name = "certify-full"

    def __init__(self, context: Context, placement: Prefixes | None = None) -> None:
        super().__init__(context, placement)
        if not self.placement.is_full:
            raise SpecError(
                f"protocol {self.name!r} replicates every item in all groups; omit placement=, or use "
                "protocol 'certify-batched'"
            )
        self._log: Log[Message] = DirectLog(
            context, "certify-log", context.topology.members, Message, self._decide
        )

    @classmethod
    def survives(cls, topology: Topology, alive: Collection[str]) -> bool:
        """Return whether a majority of all members is alive."""
        return 2 * len(alive) > len(topology.members)

    def _submit(self, message: Message) -> None:
        self._log.submit(message)

    def _decide(self, messages: list[Message]) -> None:
        for message in messages:
            submission = Submission(message, self.placement)
            self._finish(submission, self._certify(submission))


class BatchedCertification(Replica):
    """Certifies a batch of transactions per consensus step (SC09 section 6.4.1).

    Members vote on a request when it arrives, so that voting overlaps consensus. A vote refers to the state
    at the start of a step; conflicts within the step are resolved in the decided order.
    """

    name = "certify-batched"
    step_size: ClassVar[int] = 1024

    def __init__(self, context: Context, placement: Prefixes | None = None) -> None:
        super().__init__(context, placement)
        members = context.topology.members
        self._requests: Channel[Message] = context.channel("certify-request", Message, self._on_request)
        self._vote_channel: Channel[Votes] = context.channel("certify-vote", Votes, self._on_votes)
        self._log: Log[Proposal] = DirectLog(context, "certify-log", members, Proposal, self._on_decided)
        self._undecided: dict[MessageId, Submission] = {}
        self._last_decided = dict.fromkeys(members, 0)
        self._is_proposing = False
        self._decided: deque[list[Submission]] = deque()
        self._step = 0
        # By step, transaction and voting group.
        self._votes: dict[int, dict[MessageId, dict[str, bool]]] = {}
        self._voted: dict[MessageId, set[str]] = {}  # The groups that were sent each vote in this step.
        self._open: deque[Submission] = deque()  # The unfinished transactions of the current step.
        self._written: set[str] = set()  # The items that the current step has written.
        context.steps.append(self._advance)

    @classmethod
    def survives(cls, topology: Topology, alive: Collection[str]) -> bool:
        """Return whether a majority of all members is alive, with a voter in every group."""
        has_voters = {topology.group_of[member] for member in alive} == topology.groups.keys()
        return has_voters and FullCertification.survives(topology, alive)

    def _submit(self, message: Message) -> None:
        self._requests.send(self.context.topology.members, message)

    def _on_request(self, sender: str, message: Message) -> None:
        if message.number > self._last_decided[sender]:
            self._undecided[message.id] = Submission(message, self.placement)

    def _on_votes(self, voter: str, packet: Votes) -> None:
        step, verdicts = packet
        if step >= self._step:
            votes = self._votes.setdefault(step, {})
            for key, is_current in verdicts:
                votes.setdefault(key, {})[self.context.topology.group_of[voter]] = is_current

    def _on_decided(self, proposals: list[Proposal]) -> None:
        for proposer, messages in proposals:
            self._is_proposing &= proposer != self.context.me
            # Requests arrive and are proposed in their sender's order, so a watermark identifies repeats.
            new = [each for each in messages if each.number > self._last_decided[each.sender]]
            for message in new:
                self._last_decided[message.sender] = message.number
                self._count(message.sender, 1)
            if new:
                known = [self._undecided.pop(x.id, None) for x in new]
                self._decided.append(
                    [
                        submission or Submission(x, self.placement)
                        for submission, x in zip(known, new, strict=True)
                    ]
                )

    def _advance(self) -> None:
        while self._open or self._decided:
            if not self._open:
                self._open.extend(self._decided.popleft())
                self._vote(self._open)
            if not self._terminate():
                return
            self._votes.pop(self._step, None)
            self._step, self._voted, self._written = self._step + 1, {}, set()
        if self._undecided:
            self._vote(list(islice(self._undecided.values(), self.step_size)))
            self._propose()

    def _vote(self, batch: Collection[Submission]) -> None:
        """Send the missing votes. Deciding one transaction of a batch requires the outcomes of all."""
        own, deciders = self.context.group, {group for each in batch for group in each.deciders}
        votes = self._votes.setdefault(self._step, {})
        packets: dict[str, list[tuple[MessageId, bool]]] = {}
        for submission in batch:
            key = submission.message.id
            if key not in self._voted:
                self._voted[key] = set()
                votes.setdefault(key, {})[own] = self._certify(submission)
            for group in deciders - self._voted[key]:
                self._voted[key].add(group)
                if own in submission.voters(group):
                    packets.setdefault(group, []).append((key, votes[key][own]))
        for group in sorted(packets):
            self._vote_channel.send(self.context.topology.groups[group], (self._step, packets[group]))

    def _terminate(self) -> bool:
        """Finish the step's transactions in order; return False if a vote is missing."""
        while self._open:
            submission = self._open[0]
            if any(self.context.group in each.deciders for each in self._open):
                is_current = submission.tally(self._votes[self._step][submission.message.id])
                if is_current is None:
                    return False
                is_committed = is_current and self._written.isdisjoint(submission.reads)
                self._written.update(submission.writes if is_committed else ())
                self._finish(submission, is_committed)
            self._count(self._open.popleft().message.sender, -1)
        return True

    def _propose(self) -> None:
        """Propose as the leader, or for a suspected origin whose request the leader may have missed."""
        if self._is_proposing:
            return
        context, messages, n_bytes = self.context, list[Message](), 0
        is_leader = self._log.leader == context.me
        for submission in self._undecided.values():
            if is_leader or not context.is_trusted(submission.message.sender):
                messages.append(submission.message)
                n_bytes += len(submission.message.payload)
                if len(messages) == self.step_size or n_bytes >= BATCH_BYTES:
                    break
        if messages:
            self._is_proposing = True
            self._log.submit((context.me, messages))


class SerialCertification(BatchedCertification):
    """Certifies one transaction per consensus step (SC09 section 6.4.1).

    Members vote on their oldest request, and vote again if consensus selects another.
    """

    name = "certify-serial"
    step_size = 1
