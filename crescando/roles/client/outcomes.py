"""Acknowledge the outcomes that a client has received, and inquire about those that are missing.

Replicas keep a write's outcome until `Acknowledger` releases it, so that `Inquiries` can recover it if the
reporting replica fails.
"""

from collections.abc import Collection, Iterable, Iterator
from dataclasses import dataclass, field
from typing import Any

import msgspec

from crescando.common.scopes import subtract
from crescando.process import earliest
from crescando.roles.client.queue import RequestQueue
from crescando.roles.client.reads.direct import DirectReads
from crescando.roles.client.suspicion import Suspicions
from crescando.roles.client.tracking.in_flight import InFlight
from crescando.roles.client.tracking.in_flight_batches import InFlightTable
from crescando.roles.limits import ClientLimits
from crescando.roles.protocol.messages import CancelReads, Inquire, InquiryReply, OutcomesAck
from crescando.types import KeyRange, ProcessId

ACK_STEP = 256
"""Outcomes are acknowledged after this many, or when the client becomes idle."""

ACK_INTERVAL_S = 0.05
"""Minimum interval between an idle client's acknowledgements, which would otherwise follow every call."""


class Acknowledger:
    """Report to the replicas what they may discard: outcomes that have arrived, and cancelled reads.

    A write that has been submitted always proceeds. These reports affect no other result. All outcomes
    up to number `acknowledged` have been acknowledged.
    """

    def __init__(self) -> None:
        self.acknowledged = 0
        self.wake_at_s: float | None = None
        self._next_s = 0.0
        self._tokens: set[int] = set()
        self._numbers: list[int] = []

    def cancel(self, tokens: Iterable[int]) -> None:
        """Mark tokens for cancellation at the next flush."""
        self._tokens.update(tokens)

    def abandon(self, number: int) -> None:
        """Report that an attempt at a read has been replaced by another."""
        self._numbers.append(number)

    @property
    def has_cancelled(self) -> bool:
        """Whether any cancellation is pending."""
        return bool(self._tokens)

    def take_cancelled(
        self,
        requests: RequestQueue,
        operations: InFlightTable,
        direct: DirectReads,
    ) -> tuple[list[int], list[InFlight]]:
        """Apply the cancellations; return the tokens of unsent operations, and the reads in flight."""
        tokens, self._tokens = self._tokens, set()
        unsent = requests.cancel(tokens)
        more, attempts = direct.cancel(tokens)
        sent = [each for each in operations.with_tokens(tokens) if each.is_read] + attempts
        self._numbers += [operation.number for operation in sent]
        return unsent + more, sent

    def take_messages(self, lowest: int, now_s: float, *, is_idle: bool) -> list[Any]:
        """Return the messages to send to every replica now.

        `lowest` is the number of the first operation without an outcome; `is_idle` means that there is none.
        """
        messages: list[Any] = []
        if self._numbers:
            messages.append(CancelReads(tuple(self._numbers)))
            self._numbers = []
        is_owed = is_idle and lowest - 1 > self.acknowledged
        self.wake_at_s = self._next_s if is_owed else None
        if lowest > self.acknowledged + ACK_STEP or (is_owed and now_s >= self._next_s):
            self.acknowledged, self._next_s, self.wake_at_s = lowest - 1, now_s + ACK_INTERVAL_S, None
            messages.append(OutcomesAck(self.acknowledged))
        return messages


PROMISE_BACKOFF = 7
"""Further multiples of `inquire_s` to wait before asking again about an outcome that a replica promised."""


INQUIRY_OPERATIONS_MAX = 256
"""Limit on the operations, oldest first, that are newly included in an inquiry while nothing indicates a
loss. If these are merely slow, so are all later ones.
"""


@dataclass(slots=True)
class _Inquiry:
    """One inquiry and its replies; `promised` holds, by operation, the ranges still to be reported."""

    waited_s: dict[int, float]
    """By operation: the time since it became stable or was last inquired about."""
    sent_s: float
    unanswered: set[ProcessId]
    asks_all: bool
    """Whether every replica was asked, and each has replied or still can."""
    is_confirmed: bool = False
    """Whether the leader has since listed the current replicas."""
    has_reply: bool = False
    """Whether any replica has replied."""
    promised: dict[int, list[KeyRange]] = field(default_factory=dict)
    recipients: frozenset[ProcessId] = field(init=False)

    def __post_init__(self) -> None:
        self.recipients = frozenset(self.unanswered)

    @property
    def is_finished(self) -> bool:
        """Whether no further reply is expected."""
        return not self.unanswered and (self.is_confirmed or not self.asks_all)


class LostOutcome(msgspec.Struct, frozen=True):
    """An operation whose outcome no reachable replica will report, and the reason for that conclusion."""

    operation: InFlight
    reason: str


class Inquiries:
    """Ask the replicas about stable operations that lack an outcome, and decide when to give up.

    An inquiry goes to every connected replica, and ends when all have replied or disconnected, or after
    `answer_s`. The client also asks the leader for the current replicas, since it may not know them all.

    Invariants:

    - An operation that a replica promises to report is not given up. Nor is any while a replica that has not
      replied is alive, since its reply may be queued behind the result.
    - A read that no responding replica holds is given up at once, since it can be resubmitted.
    - A write is given up only if every replica denies knowing it, or after `give_up_s`, since an unreachable
      replica may know it. While none responds, the client is probably partitioned and waits for `alone_s`.
    - Each inquiry counts as at most `answer_s` of waiting, so a pause of this process hardly counts.
    """

    def __init__(self, limits: ClientLimits, suspicions: Suspicions) -> None:
        self.limits = limits
        self._suspicions = suspicions
        self._counts_requested = 0
        self.wake_at_s: float | None = None
        self.open: dict[int, _Inquiry] = {}
        self.is_active = False
        """Whether `poll` has anything to do."""
        self._last = 0
        self._is_urgent = False
        self._was_unpromised = False
        """Whether the last operation that was checked had no promise, which suggests more losses."""

    def expedite(self) -> None:
        """Inquire without delay, because results may have been lost with a connection."""
        self._is_urgent = self.is_active = True

    def expect(self, now_s: float) -> None:
        """Schedule an inquiry for operations that have just become stable."""
        self.is_active, due_s = True, now_s + self.limits.inquire_s
        if self.wake_at_s is None or due_s < self.wake_at_s:
            self.wake_at_s = due_s

    def request_counts(self, operations: InFlightTable, stable: int) -> Inquire | None:
        """Return a request for the counts that the newly stable writes lack, whose reporter may be a suspect.

        It is not tracked, so nothing is given up because of it.
        """
        numbers = range(max(self._counts_requested + 1, operations.lowest(stable + 1)), stable + 1)
        self._counts_requested = stable
        if self._is_urgent:
            return None  # `poll` is about to ask.
        writes = [each.number for each in map(operations.get, numbers) if each and not each.is_read]
        return Inquire(0, tuple(writes)) if writes else None

    def confirm(self, replicas: Collection[ProcessId]) -> None:
        """Record the leader's list of replicas, which shows whether an inquiry reached them all."""
        for inquiry in self.open.values():
            inquiry.asks_all = inquiry.asks_all and inquiry.recipients.issuperset(replicas)
            inquiry.is_confirmed = True

    def on_disconnected(self, replica: ProcessId) -> None:
        """Stop expecting replies from a replica."""
        for inquiry in self.open.values():
            if replica in inquiry.unanswered:
                inquiry.unanswered.discard(replica)
                inquiry.asks_all = False

    def on_inquired(self, replica: ProcessId, message: InquiryReply) -> None:
        """Record a reply and its promises."""
        inquiry = self.open.get(message.inquiry)
        if inquiry is not None:
            inquiry.unanswered.discard(replica)
            inquiry.has_reply = True
            for queued in message.queued:
                inquiry.promised.setdefault(queued.number, []).extend(queued.scope)

    def poll(
        self,
        operations: InFlightTable,
        connected: Collection[ProcessId],
        now_s: float,
        *,
        known: Collection[ProcessId],
    ) -> Inquire | None:
        """Return the inquiry to send now, if any, to the `connected` replicas among the `known` ones."""
        if not operations.n:
            self.wake_at_s, self._is_urgent, self.is_active = None, False, False
            self.open.clear()
            return None
        if not self._is_urgent and (self.wake_at_s is None or now_s < self.wake_at_s):
            return None
        min_age_s = 0.0 if self._is_urgent else self.limits.inquire_s
        n_max = None if self._is_urgent or self._was_unpromised else INQUIRY_OPERATIONS_MAX
        waiting = [
            operation
            for operation in operations.stable_for(min_age_s, now_s, n_max)
            if operation.is_stable and operation.missing and operation.inquiry not in self.open
        ]
        due = [o for o in waiting if self._is_urgent or now_s >= o.stable_s + self.limits.inquire_s]
        if self._suspicions.is_transferring(now_s) and not (self._is_urgent or self._suspicions.suspects):
            due = self._postpone_returning(due, now_s)
        message = self._start(due, connected, now_s, len({*connected, *known})) if due else None
        self._is_urgent = self._is_urgent and not due
        later = (o.stable_s + self.limits.inquire_s for o in waiting if o.inquiry not in self.open)
        deadlines = (
            now_s if inquiry.is_finished else inquiry.sent_s + self.limits.answer_s
            for inquiry in self.open.values()
        )
        others_s = operations.next_stable_s()
        self.wake_at_s = earliest(
            min(later, default=None),
            min(deadlines, default=None),
            None if others_s is None else others_s + self.limits.inquire_s,
        )
        return message

    def _postpone_returning(self, due: list[InFlight], now_s: float) -> list[InFlight]:
        """Leave out the writes whose returned rows may be arriving, since every replica would resend them."""
        others = []
        for operation in due:
            request = operation.request
            if request.shape.returning or any(step.shape.returning for step in request.steps):
                operation.stable_s = now_s
            else:
                others.append(operation)
        return others

    def _start(
        self, due: list[InFlight], connected: Collection[ProcessId], now_s: float, n_replicas: int
    ) -> Inquire:
        self._last += 1
        waited_s: dict[int, float] = {}
        for operation in due:
            waited_s[operation.number] = max(0.0, min(now_s - operation.stable_s, self.limits.answer_s))
            operation.inquiry = self._last
            operation.stable_s = now_s
        self.open[self._last] = _Inquiry(
            waited_s, now_s, set(connected), asks_all=len(connected) == n_replicas
        )
        return Inquire(self._last, tuple(waited_s))

    def conclude(self, operations: InFlightTable, now_s: float) -> Iterator[LostOutcome]:
        """Close finished inquiries, and yield the lost outcomes of each in descending order of number."""
        if not self.open:
            return
        finished = [
            key
            for key, inquiry in self.open.items()
            if inquiry.is_finished or now_s >= inquiry.sent_s + self.limits.answer_s
        ]
        for key in finished:
            inquiry = self.open.pop(key)
            # Make `poll` schedule the next inquiry.
            self.wake_at_s = now_s
            if any(self._suspicions.heard_s(each) > inquiry.sent_s for each in inquiry.unanswered):
                continue
            for number in sorted(inquiry.waited_s, reverse=True):
                operation = operations.get(number)
                if operation is not None and operation.missing:
                    reason = self._loss_reason(operation, inquiry)
                    if reason:
                        yield LostOutcome(operation, reason)

    def _loss_reason(self, operation: InFlight, inquiry: _Inquiry) -> str:
        """Return the reason to give up an operation after an inquiry, or an empty string to keep waiting."""
        promised = inquiry.promised.get(operation.number)
        is_promised = promised is not None and (
            # A replica reports a write for all its ranges, so one promise is enough.
            not operation.is_read or not subtract(operation.missing, tuple(sorted(promised)))
        )
        if is_promised:
            operation.waited_s = operation.alone_s = 0.0
            self._was_unpromised = False
            # The replica is only slow, so back off rather than ask about thousands of operations. The result
            # arrives unless the connection ends, which triggers an inquiry.
            operation.stable_s += PROMISE_BACKOFF * self.limits.inquire_s
            return ""
        self._was_unpromised = True
        if inquiry.asks_all and inquiry.is_finished:
            return "no replica has a record of it"
        if inquiry.has_reply:
            operation.alone_s = 0.0
            operation.waited_s += inquiry.waited_s[operation.number]
            if operation.is_read:
                return "no responding replica holds it"
        else:
            operation.alone_s += inquiry.waited_s[operation.number]
        if operation.waited_s >= self.limits.give_up_s:
            return f"a replica that may have the outcome could not be reached for {self.limits.give_up_s:g} s"
        if operation.alone_s >= self.limits.alone_s:
            return f"no replica could be reached for {self.limits.alone_s:g} s"
        return ""
