"""Certification ordered by a genuine multicast, which involves only its addressees (SC09 section 6.4)."""

from collections import Counter, deque

from crescando_groups.certification.payloads import Read, Value
from crescando_groups.certification.placement import Prefixes, Submission
from crescando_groups.certification.replica import Replica
from crescando_groups.context import Channel, Context
from crescando_groups.contract import Message
from crescando_groups.genuine import Timestamps

Fetch = tuple[int, Read]
Fetched = tuple[int, Value]


class GenuineCertification(Replica):
    """Involves only the groups that hold a transaction's items (SC09 section 6.4.2).

    Any two groups deliver their common transactions in the same order. A vote is therefore identified by
    its position among those from one group to another, and one counter per group recognizes late votes.
    """

    name = "certify-genuine"
    is_genuine = True

    def __init__(self, context: Context, placement: Prefixes | None = None) -> None:
        super().__init__(context, placement)
        self._order = Timestamps(context)
        self._vote_channel: Channel[bool] = context.channel("certify-vote", bool, self._on_vote)
        self._queue: deque[Submission] = deque()
        self._own_vote: bool | None = None
        self._votes: dict[tuple[str, int], bool] = {}
        self._n_received: Counter[str] = Counter()  # Votes received from each member.
        self._n_used: Counter[str] = Counter()  # Votes consumed from each group.
        context.steps.append(self._advance)

    def _submit(self, message: Message) -> None:
        self._order.send(message)

    def _on_vote(self, voter: str, is_current: bool) -> None:
        group, position = self.context.topology.group_of[voter], self._n_received[voter]
        self._n_received[voter] += 1
        if position >= self._n_used[group]:
            self._votes[group, position] = is_current

    def _advance(self) -> None:
        while isinstance(message := self._order.take(), Message):
            self._queue.append(Submission(message, self.placement))
            self._count(message.sender, 1)
        # Waiting for votes blocks the queue. It cannot deadlock, because the delivery order is acyclic.
        while self._queue and self._terminate(self._queue[0]):
            self._own_vote = None
            self._count(self._queue.popleft().message.sender, -1)

    def _terminate(self, submission: Submission) -> bool:
        """Vote on the first transaction and finish it; return False if a vote is missing."""
        own = self.context.group
        if self._own_vote is None:
            self._own_vote = self._certify(submission)
            waiting = sorted(group for group in submission.deciders if own in submission.voters(group))
            self._vote_channel.send(self.context.topology.members_of(waiting), self._own_vote)
        if own not in submission.deciders:
            return True
        keys = [(group, self._n_used[group]) for group in submission.voters(own)]
        votes = {key[0]: self._votes[key] for key in keys if key in self._votes}
        is_committed = submission.tally({own: self._own_vote, **votes})
        if is_committed is None:
            return False
        for key in keys:
            self._votes.pop(key, None)
            self._n_used[key[0]] += 1
        self._finish(submission, is_committed)
        return True


class RemoteCertification(GenuineCertification):
    """Also permits items that the origin does not hold (SC09 section 6.4.3).

    A remote read fetches the value and version from one trusted replica. A read-only transaction with such
    a read is certified like an update.
    """

    name = "certify-remote"
    allows_remote_items = True

    def __init__(self, context: Context, placement: Prefixes | None = None) -> None:
        super().__init__(context, placement)
        self._fetches: Channel[Fetch] = context.channel("certify-fetch", Fetch, self._on_fetch)
        self._values: Channel[Fetched] = context.channel("certify-value", Fetched, self._on_fetched)
        self._reads: dict[int, tuple[Message, Read, list[str]]] = {}
        context.steps.append(self._fetch)

    def _read(self, message: Message, read: Read) -> None:
        if self._holds(read.item):
            super()._read(message, read)
        else:
            self._reads[message.number] = message, read, []

    def _fetch(self) -> None:
        """Send each remote read to a new replica if no trusted one has been queried yet."""
        context = self.context
        for number, (_, read, queried) in self._reads.items():
            if not any(map(context.is_trusted, queried)):
                replicas = context.topology.members_of(sorted(self.placement.holders(read.item)))
                if trusted := list(filter(context.is_trusted, replicas)):
                    queried.append(context.rng.choice(trusted))
                    self._fetches.send(queried[-1:], (number, read))

    def _on_fetch(self, reader: str, packet: Fetch) -> None:
        number, read = packet
        self._values.send((reader,), (number, Value(read.token, *self._lookup(read.item))))

    def _on_fetched(self, replica: str, packet: Fetched) -> None:
        number, value = packet
        if number in self._reads:
            self._deliver(self._reads.pop(number)[0], value)
