"""The application process of the multicast tests, which records and checks its endpoint's events."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any

from crescando.process import Output
from crescando.routing.base import ExpelledEvent, Multicast, ReadsEvent, StableEvent
from crescando.routing.batch import Delivery, Message, Submission, submission
from crescando.testing.conformance.rules import ConformanceError
from crescando.types import ProcessId, Scope


@dataclass(frozen=True, slots=True)
class DeliveredMessage:
    """One delivered message, with the encoded Config that accompanies a join."""

    position: int
    sender: ProcessId
    number: int
    scope: Scope
    config: bytes = b""


@dataclass(frozen=True, slots=True)
class ScheduledRead:
    """One destination's part of a snapshot read, scheduled after it had delivered `n_delivered` messages."""

    position: int
    sender: ProcessId
    number: int
    scope: Scope
    n_delivered: int


@dataclass(frozen=True, slots=True)
class ReadWords:
    """The messages with which snapshot reads are requested from the leader and refused.

    Attributes
    ----------
    ask : callable
        Returns the request, given the reads, the highest position that their client has seen, and the number
        of the client's last message that they must observe.
    refused : callable
        Returns the numbers of the reads that a message refuses; none for any other message.
    """

    ask: Callable[[Submission, int, int], object]
    refused: Callable[[object], Sequence[int]]


class EndpointProcess:
    """A `ProcessCore` that records what its multicast endpoint delivers.

    `words` is required for snapshot reads.

    Attributes
    ----------
    verdicts : dict of int to str
        The outcome of each of its own messages: ``stable`` or a verdict.
    refused_reads : set of (ProcessId, int)
        The reads whose refusal this process saw, as their client or as a destination.
    """

    def __init__(self, me: ProcessId, multicast: Multicast, words: ReadWords | None = None) -> None:
        self.me = me
        self.multicast = multicast
        self.submitted: dict[int, Message] = {}
        self.delivered: list[DeliveredMessage] = []
        self.verdicts: dict[int, str] = {}
        self.expelled: ExpelledEvent | None = None
        self.reads: list[ScheduledRead] = []
        self.refused_reads: set[tuple[ProcessId, int]] = set()
        self._words = words
        self._read_requests: list[tuple[Submission, object]] = []
        self._upto = 0  # The highest message number that a `StableEvent` has covered.

    def submit(self, messages: Sequence[Message]) -> None:
        """Submit messages that are numbered from `next_number`."""
        batch = submission(messages, acknowledged=self.multicast.acknowledged)
        self.multicast.submit(batch)
        self.submitted |= {message.number: message for message in messages}
        if self.multicast.next_number != batch.last + 1:
            raise self._violation(
                "numbers", f"the next number after {batch.last} is {self.multicast.next_number}"
            )

    def request_reads(self, reads: Submission, seen: int, written: int) -> None:
        """Request snapshot reads from the leader in the next turn."""
        assert self._words is not None
        self._read_requests.append((reads, self._words.ask(reads, seen, written)))

    def on_start(self, now_s: float) -> None:
        self.multicast.on_start(now_s)

    def on_connected(self, peer: ProcessId, now_s: float) -> None:
        self.multicast.on_connected(peer, now_s)

    def on_disconnected(self, peer: ProcessId, now_s: float) -> None:
        self.multicast.on_disconnected(peer, now_s)

    def on_refused(self, peer: ProcessId, now_s: float) -> None:
        self.multicast.on_refused(peer, now_s)

    def on_message(self, peer: ProcessId, message: Any, now_s: float) -> None:
        if self._words is not None:
            self.refused_reads |= {(self.me, number) for number in self._words.refused(message)}
        self.multicast.on_message(peer, message, now_s)

    def on_executed(self, result: Any, now_s: float) -> None:
        """Unused: this process has no engine."""

    def flush(self, now_s: float) -> Output:
        for event in self.multicast.take_events():
            if isinstance(event, Delivery):
                self._deliver(event)
            elif isinstance(event, StableEvent):
                self._take_verdicts(event)
            elif isinstance(event, ExpelledEvent):
                self.expelled = event
            elif isinstance(event, ReadsEvent):
                self._record_reads(event)
        out = self.multicast.flush(now_s)
        for reads, message in self._read_requests:
            if self.multicast.lead is None:
                self.refused_reads |= {(self.me, n) for n in range(reads.first, reads.last + 1)}
            else:
                out.send.append((self.multicast.lead, message))
        self._read_requests.clear()
        return out

    def _record_reads(self, event: ReadsEvent) -> None:
        last = max(
            self.delivered[-1].position if self.delivered else -1,
            self.reads[-1].position if self.reads else -1,
        )
        for part in event.parts:
            numbers = part.number.tolist()
            if event.refusal:
                self.refused_reads |= {(part.sender, number) for number in numbers}
                continue
            if event.position < last or set(part.position.tolist()) != {event.position}:
                raise self._violation(
                    "reads", f"reads {numbers} are scheduled at {event.position}, after {last} was delivered"
                )
            if self.expelled is not None:
                raise self._violation("expulsion", f"reads {numbers} are scheduled after the expulsion")
            n = len(self.delivered)
            self.reads += [
                ScheduledRead(event.position, part.sender, number, part.scope_of(index), n)
                for index, number in enumerate(numbers)
            ]

    def _deliver(self, part: Delivery) -> None:
        for index, (position, number) in enumerate(
            zip(part.position.tolist(), part.number.tolist(), strict=True)
        ):
            if self.expelled is not None and position > self.expelled.position:
                raise self._violation("expulsion", f"{position} was delivered after the expulsion")
            if self.delivered and position <= self.delivered[-1].position:
                raise self._violation(
                    "delivery order", f"{position} was delivered after {self.delivered[-1].position}"
                )
            if self.reads and position <= self.reads[-1].position:
                raise self._violation(
                    "reads", f"{position} was delivered after a read at {self.reads[-1].position}"
                )
            scope = part.scope_of(index)
            self.delivered.append(DeliveredMessage(position, part.sender, number, scope, part.config))

    def _take_verdicts(self, event: StableEvent) -> None:
        if event.upto < self._upto:
            raise self._violation("stability", f"stable up to {event.upto} after {self._upto}")
        verdicts = {exception.number: exception.verdict for exception in event.exceptions}
        # A refusal may be reported early, and again later.
        verdicts |= {
            n: "stable" for n in range(self._upto + 1, event.upto + 1) if n not in self.verdicts | verdicts
        }
        self._upto = event.upto
        for number, verdict in sorted(verdicts.items()):
            if self.verdicts.setdefault(number, verdict) != verdict:
                raise self._violation(
                    "stability", f"message {number} is {verdict}, but was {self.verdicts[number]} before"
                )
            if number not in self.submitted:
                raise self._violation("stability", f"message {number} is {verdict}, but was never submitted")

    def _violation(self, rule: str, text: str) -> ConformanceError:
        return ConformanceError(rule, f"{self.me}: {text}")
