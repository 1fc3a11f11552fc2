"""Track a client's operations in flight, one batch per submission.

To keep the cost per operation low, an operation is normally just a state byte in its batch, and events are
reported for many at once. It gets an `InFlight` record only when it is looked up individually, for example
because one result does not complete it. From then on the client core handles it through that record.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Container, Iterator, Sequence

from crescando.engine.base import Partials, Rows
from crescando.engine.write_results import WriteReport, Written
from crescando.process import earliest
from crescando.roles.client.tracking.in_flight import InFlight, coverage
from crescando.roles.client.tracking.reassembly import ReadReply, contents_of
from crescando.roles.client.tracking.records import ExecutedBatch, StableBatch, TokenRequest
from crescando.roles.protocol.requests import Request, WriteOutcome
from crescando.routing.base import Routes
from crescando.routing.batch import Submission
from crescando.types import FULL_RING, Scope

CLOSED, READ, WRITE, COUNTED, HAS_RECORD = range(5)
"""Operation states: completed or removed; a read or a write without a result; a write that has its counts but
is not yet stable; tracked by an `InFlight` record.
"""

_BATCHED = (READ, WRITE, COUNTED)

_CLOSED = bytes((CLOSED,))

_FULL_SCOPE = (FULL_RING,)


class SentBatch:
    """The operations of one submission, as parallel sequences; operation i has number ``first + i``.

    Each state starts as `READ` or `WRITE`. `stable_s` is when `stable_upto` last advanced.
    """

    __slots__ = (
        "checked_config",
        "first",
        "last",
        "n_open",
        "outcomes",
        "ranges",
        "recheck_s",
        "requests",
        "routes",
        "sent_s",
        "stable_s",
        "stable_upto",
        "states",
        "submission",
        "tokens",
    )

    def __init__(
        self,
        first: int,
        tokens: Sequence[int],
        requests: Sequence[Request],
        states: bytearray,
        ranges: Sequence[Scope],
    ) -> None:
        self.n_open = len(states)
        self.first, self.last = first, first + self.n_open - 1
        self.tokens = tokens
        self.requests = requests
        self.states = states
        self.ranges = ranges
        self.stable_upto = first - 1
        self.stable_s = 0.0
        self.outcomes: dict[int, WriteOutcome] = {}
        """The outcomes of the `COUNTED` writes, by index."""
        self.submission: Submission | None = None

    def keep_route(self, submission: Submission, sent_s: float, routes: Routes | None = None) -> None:
        """Record for `Detours` how its reads were sent; `routes` is known if the client chose them."""
        self.submission, self.sent_s, self.routes = submission, sent_s, routes
        self.checked_config, self.recheck_s = 0, 0.0


class InFlightTable:
    """The `n` operations without an outcome, by number. Looking one up creates its `InFlight` record."""

    def __init__(self) -> None:
        self._batches: list[SentBatch] = []
        self._firsts: list[int] = []
        self._records: dict[int, InFlight] = {}
        self.n = 0

    def __len__(self) -> int:
        return self.n

    def __iter__(self) -> Iterator[int]:
        for batch in list(self._batches):
            for slot, state in enumerate(batch.states):
                if state != CLOSED:
                    yield batch.first + slot

    @property
    def batches(self) -> Sequence[SentBatch]:
        """The batches that have an operation in flight, in order."""
        return self._batches

    def add(self, batch: SentBatch) -> None:
        """Add a batch whose numbers follow all earlier ones."""
        self._batches.append(batch)
        self._firsts.append(batch.first)
        self.n += batch.n_open

    def lowest(self, default: int) -> int:
        """Return the lowest number in flight, or `default` if there is none."""
        for batch in self._batches:
            if batch.states[0] != CLOSED:
                return batch.first
            return batch.last + 1 - len(batch.states.lstrip(_CLOSED))
        return default

    # Single operations.

    def get(self, number: int) -> InFlight | None:
        """Return an operation's record, creating it if necessary; None if it is not in flight."""
        record = self._records.get(number)
        if record is not None:
            return record
        batch = self._batch_of(number)
        if batch is None or batch.states[number - batch.first] == CLOSED:
            return None
        return self._record(batch, number - batch.first)

    def is_open(self, number: int) -> bool:
        """Return whether an operation is in flight."""
        batch = self._batch_of(number)
        return batch is not None and batch.states[number - batch.first] != CLOSED

    def peek(self, number: int) -> InFlight | None:
        """Return an operation's record only if it already has one."""
        return self._records.get(number)

    def take(self, numbers: Sequence[int]) -> list[TokenRequest]:
        """Remove those of the operations that are in flight; return their tokens and requests."""
        taken: list[TokenRequest] = []
        for number in numbers:
            batch = self._batch_of(number)
            if batch is not None and batch.states[number - batch.first] != CLOSED:
                slot = number - batch.first
                taken.append((batch.tokens[slot], batch.requests[slot]))
                del self[number]
        return taken

    def __getitem__(self, number: int) -> InFlight:
        record = self.get(number)
        if record is None:
            raise KeyError(number)
        return record

    def __delitem__(self, number: int) -> None:
        batch = self._batch_of(number)
        if batch is None or batch.states[number - batch.first] == CLOSED:
            raise KeyError(number)
        self._records.pop(number, None)
        batch.outcomes.pop(number - batch.first, None)
        batch.states[number - batch.first] = CLOSED
        self._count_closed(batch, 1)

    def values(self) -> list[InFlight]:
        """Return a record for every operation."""
        return [self[number] for number in list(self)]

    def tokens(self) -> Iterator[tuple[int, int]]:
        """Yield the token and number of every operation."""
        for batch in list(self._batches):
            for slot, (token, state) in enumerate(zip(batch.tokens, batch.states, strict=True)):
                if state != CLOSED:
                    yield token, batch.first + slot

    def with_tokens(self, tokens: Container[int]) -> list[InFlight]:
        """Return the records of the operations that have one of the tokens."""
        return [self[number] for token, number in list(self.tokens()) if token in tokens]

    def stable_for(self, min_age_s: float, now_s: float, n_max: int | None = None) -> list[InFlight]:
        """Create records for the operations that have been stable for `min_age_s`; return all records.

        At most `n_max` are created, oldest first. The other operations count as stable from now.
        """
        n_left = len(self) if n_max is None else n_max
        for batch in self._batches:
            if now_s >= batch.stable_s + min_age_s:
                n_stable = batch.stable_upto + 1 - batch.first
                slots = [slot for slot, state in enumerate(batch.states[:n_stable]) if state in _BATCHED]
                for slot in slots[:n_left]:
                    self._record(batch, slot)
                if len(slots) > n_left:
                    batch.stable_s = now_s
                n_left = max(0, n_left - len(slots))
        return [self._records[number] for number in sorted(self._records)]

    def next_stable_s(self) -> float | None:
        """Return the earliest `stable_s` of the stable operations without a record."""
        times_s = (
            batch.stable_s
            for batch in self._batches
            if batch.states[: batch.stable_upto + 1 - batch.first].strip(bytes((CLOSED, HAS_RECORD)))
        )
        return earliest(*times_s)

    def _batch_of(self, number: int) -> SentBatch | None:
        index = bisect_right(self._firsts, number) - 1
        if index < 0 or number > self._batches[index].last:
            return None
        return self._batches[index]

    def _record(self, batch: SentBatch, slot: int) -> InFlight:
        number = batch.first + slot
        if batch.states[slot] == HAS_RECORD:
            return self._records[number]
        token, request = batch.tokens[slot], batch.requests[slot]
        record = InFlight(token, number, request, request.ranges)
        record.is_stable = number <= batch.stable_upto
        record.stable_s = batch.stable_s
        outcome = batch.outcomes.pop(slot, None)
        if outcome is not None:
            record.missing, record.position, record.counts = (), outcome.position, outcome.counts
        batch.states[slot] = HAS_RECORD
        self._records[number] = record
        return record

    def _count_closed(self, batch: SentBatch, n: int) -> None:
        self.n -= n
        batch.n_open -= n
        if not batch.n_open:
            index = bisect_left(self._firsts, batch.first)
            del self._batches[index], self._firsts[index]

    # Batched events.

    def on_stable(self, upto: int, now_s: float) -> tuple[list[StableBatch | ExecutedBatch], list[InFlight]]:
        """Mark the operations up to number `upto` as stable.

        Return the events of those without a record, and the other records, for the caller to update.
        """
        events: list[StableBatch | ExecutedBatch] = []
        records: list[InFlight] = []
        for batch in self._batches[: bisect_right(self._firsts, upto)]:
            if batch.last <= upto and len(batch.outcomes) == len(batch.states):
                # Only writes, all of which have their counts.
                batch.stable_upto, batch.stable_s = batch.last, now_s
                outcomes = list(map(batch.outcomes.pop, range(batch.n_open)))
                events += StableBatch(batch.tokens), ExecutedBatch(batch.tokens, outcomes)
                batch.states[:] = bytes(batch.n_open)
                self._count_closed(batch, batch.n_open)
                continue
            start, stop = batch.stable_upto + 1 - batch.first, min(upto, batch.last) + 1 - batch.first
            if start >= stop:
                continue
            states = batch.states[start:stop]
            batch.stable_upto = batch.first + stop - 1
            batch.stable_s = now_s
            if HAS_RECORD in states:
                records += [
                    self._records[batch.first + slot]
                    for slot, state in enumerate(states, start)
                    if state == HAS_RECORD
                ]
            tokens = batch.tokens[start:stop]
            if CLOSED in states or HAS_RECORD in states:
                tokens = [token for token, state in zip(tokens, states, strict=True) if state in _BATCHED]
            if tokens:
                events.append(StableBatch(tokens))
            if COUNTED in states:
                counted = [slot for slot, state in enumerate(states, start) if state == COUNTED]
                outcomes = list(map(batch.outcomes.pop, counted))
                events.append(ExecutedBatch([batch.tokens[slot] for slot in counted], outcomes))
                batch.states[start:stop] = states.replace(bytes((COUNTED,)), _CLOSED)
                self._count_closed(batch, len(counted))
        return events, records

    def _by_batch(self, numbers: list[int]) -> Iterator[tuple[SentBatch | None, int, int]]:
        """Split numbers into slices that belong to one batch each, or to none."""
        start, is_sorted = 0, numbers == sorted(numbers)
        while start < len(numbers):
            batch = self._batch_of(numbers[start])
            stop = bisect_right(numbers, batch.last, start) if batch and is_sorted else start + 1
            yield batch, start, stop
            start = stop

    def on_rows(self, rows: Rows | Partials) -> tuple[list[StableBatch | ExecutedBatch], list[ReadReply]]:
        """Complete reads from single-page results; return their events and the results left to the caller."""
        numbers, contents = rows.number.tolist(), contents_of(rows)
        is_full_scope = rows.scopes == (_FULL_SCOPE,)
        others: list[int] = []
        tokens: list[int] = []
        unstable: list[int] = []
        for batch, start, stop in self._by_batch(numbers):
            if batch is None:
                others.append(start)
                continue
            first, states, n_before = batch.first, batch.states, len(tokens)
            low, n = numbers[start] - first, stop - start
            if (
                is_full_scope
                and states.count(READ, low, low + n) == n
                and numbers[start:stop] == list(range(first + low, first + low + n))
            ):
                states[low : low + n] = _CLOSED * n
                tokens += batch.tokens[low : low + n]
                unstable += batch.tokens[max(low, batch.stable_upto + 1 - first) : low + n]
            else:
                for index in range(start, stop):
                    slot = numbers[index] - first
                    if states[slot] == READ and (
                        is_full_scope or not coverage(batch.ranges[slot], contents[index].scope)[0]
                    ):
                        states[slot] = CLOSED
                        tokens.append(batch.tokens[slot])
                        if numbers[index] > batch.stable_upto:
                            unstable.append(tokens[-1])
                    else:
                        others.append(index)
            self._count_closed(batch, len(tokens) - n_before)
        # A read's result proves that a majority has ordered its message.
        events: list[StableBatch | ExecutedBatch] = [StableBatch(unstable)] if unstable else []
        if not others:
            return [*events, ExecutedBatch(tokens, contents)] if tokens else [], []
        if tokens:
            excluded = set(others)
            events.append(
                ExecutedBatch(tokens, [each for index, each in enumerate(contents) if index not in excluded])
            )
        return events, [
            ReadReply(numbers[index], contents[index].position, contents[index]) for index in others
        ]

    def on_written(self, written: Written) -> tuple[list[ExecutedBatch], list[WriteReport]]:
        """Record the results of writes; return the completion events and the reports left to the caller."""
        reported = written.arcs
        others: list[WriteReport] = []
        tokens: list[int] = []
        outcomes: list[WriteOutcome] = []
        ranges: Scope | None = None
        left: Scope = ()
        fresh, is_full_scope = reported, reported == _FULL_SCOPE
        batch: SentBatch | None = None
        for report in written.reports():
            number, counts = report.number, report.counts
            if batch is None or not batch.first <= number <= batch.last:
                batch = self._batch_of(number)
            if batch is None:
                others.append(report)
                continue
            slot, states = number - batch.first, batch.states
            if not is_full_scope and batch.ranges[slot] is not ranges:
                ranges = batch.ranges[slot]
                left, fresh = coverage(ranges, reported)
            if left or not fresh or states[slot] != WRITE:
                others.append(report)
                continue
            if fresh is not reported and len(fresh) < len(reported):
                counts = tuple([count for count in counts if count.key_range in fresh])
            outcome = WriteOutcome(report.position, counts)  # type: ignore[arg-type]
            if number > batch.stable_upto:
                states[slot], batch.outcomes[slot] = COUNTED, outcome
                continue
            states[slot] = CLOSED
            tokens.append(batch.tokens[slot])
            outcomes.append(outcome)
            self.n -= 1
            batch.n_open -= 1
            if not batch.n_open:
                self._count_closed(batch, 0)
        return [ExecutedBatch(tokens, outcomes)] if tokens else [], others
