"""Track a client's operations in flight, one batch per submission.

To keep the cost per operation low, an operation is normally just a state byte in its batch, and events are
reported for many at once. It gets an `InFlight` record only when it is looked up individually, for example
because one result does not complete it. From then on the client core handles it through that record.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Container, Iterator, Sequence

from crescando.engine.base import Partials, Rows
from crescando.engine.write_results import Report, Written
from crescando.process import earliest
from crescando.protocol.requests import Request, WriteOutcome
from crescando.roles.client.tracking.in_flight import InFlight, coverage
from crescando.roles.client.tracking.reassembly import Answer, contents_of
from crescando.roles.client.tracking.records import Executed, Stable, Waiting
from crescando.types import FULL_RING, Scope

CLOSED, READ, WRITE, COUNTED, ALONE = range(5)
"""Operation states: completed or removed; a read or a write without a result; a write that has its counts but
is not yet stable; tracked by an `InFlight` record.
"""

_UNTOUCHED = (READ, WRITE, COUNTED)

_CLOSED = bytes((CLOSED,))

_EVERYWHERE = (FULL_RING,)


class Run:
    """The operations of one submission, as parallel sequences; operation i has number ``first + i``.

    Each state starts as `READ` or `WRITE`. `stable_s` is when `stable_upto` last advanced.
    """

    __slots__ = (
        "first",
        "is_stable_upto",
        "last",
        "n_open",
        "outcomes",
        "ranges",
        "requests",
        "stable_s",
        "states",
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
        self.first, self.last = first, first + len(states) - 1
        self.tokens = tokens
        self.requests = requests
        self.states = states
        self.ranges = ranges
        self.n_open = len(states)
        self.is_stable_upto = first - 1
        self.stable_s = 0.0
        self.outcomes: dict[int, WriteOutcome] = {}
        """The outcomes of the `COUNTED` writes, by index."""


class Runs:
    """Operations without an outcome, by ascending number. Looking one up creates its `InFlight` record."""

    def __init__(self) -> None:
        self._runs: list[Run] = []
        self._firsts: list[int] = []
        self._records: dict[int, InFlight] = {}
        self._n = 0

    def __len__(self) -> int:
        return self._n

    def __iter__(self) -> Iterator[int]:
        for run in list(self._runs):
            for place, state in enumerate(run.states):
                if state != CLOSED:
                    yield run.first + place

    def add(self, run: Run) -> None:
        """Add a batch whose numbers follow all earlier ones."""
        self._runs.append(run)
        self._firsts.append(run.first)
        self._n += len(run.states)

    def lowest(self, default: int) -> int:
        """Return the lowest number in flight, or `default` if there is none."""
        for run in self._runs:
            return run.first + len(run.states) - len(run.states.lstrip(_CLOSED))
        return default

    # Single operations.

    def get(self, number: int) -> InFlight | None:
        """Return an operation's record, creating it if necessary; None if it is not in flight."""
        known = self._records.get(number)
        if known is not None:
            return known
        run = self._run_of(number)
        if run is None or run.states[number - run.first] == CLOSED:
            return None
        return self._record(run, number - run.first)

    def is_open(self, number: int) -> bool:
        """Return whether an operation is in flight."""
        run = self._run_of(number)
        return run is not None and run.states[number - run.first] != CLOSED

    def known(self, number: int) -> InFlight | None:
        """Return an operation's record only if it already has one."""
        return self._records.get(number)

    def take(self, numbers: Sequence[int]) -> list[Waiting]:
        """Remove those of the operations that are in flight; return their tokens and requests."""
        taken: list[Waiting] = []
        for number in numbers:
            run = self._run_of(number)
            if run is not None and run.states[number - run.first] != CLOSED:
                place = number - run.first
                taken.append((run.tokens[place], run.requests[place]))
                del self[number]
        return taken

    def __getitem__(self, number: int) -> InFlight:
        record = self.get(number)
        if record is None:
            raise KeyError(number)
        return record

    def __delitem__(self, number: int) -> None:
        run = self._run_of(number)
        if run is None or run.states[number - run.first] == CLOSED:
            raise KeyError(number)
        self._records.pop(number, None)
        run.outcomes.pop(number - run.first, None)
        run.states[number - run.first] = CLOSED
        self._closed(run, 1)

    def values(self) -> list[InFlight]:
        """Return a record for every operation."""
        return [self[number] for number in list(self)]

    def tokens(self) -> Iterator[tuple[int, int]]:
        """Yield the token and number of every operation."""
        for run in list(self._runs):
            for place, (token, state) in enumerate(zip(run.tokens, run.states, strict=True)):
                if state != CLOSED:
                    yield token, run.first + place

    def called(self, tokens: Container[int]) -> list[InFlight]:
        """Return the records of the operations that have one of the tokens."""
        return [self[number] for token, number in list(self.tokens()) if token in tokens]

    def stable_for(self, patience_s: float, now_s: float, n_max: int | None = None) -> list[InFlight]:
        """Create records for the operations that have been stable for `min_age_s`; return all records.

        At most `n_max` are created, oldest first. The other operations count as stable from now.
        """
        n_left = len(self) if n_max is None else n_max
        for run in self._runs:
            if now_s >= run.stable_s + patience_s:
                n_stable = run.is_stable_upto + 1 - run.first
                places = [place for place, state in enumerate(run.states[:n_stable]) if state in _UNTOUCHED]
                for place in places[:n_left]:
                    self._record(run, place)
                if len(places) > n_left:
                    run.stable_s = now_s
                n_left = max(0, n_left - len(places))
        return [self._records[number] for number in sorted(self._records)]

    def next_stable_s(self) -> float | None:
        """Return the earliest `stable_s` of the stable operations without a record."""
        times_s = (
            run.stable_s
            for run in self._runs
            if run.states[: run.is_stable_upto + 1 - run.first].strip(bytes((CLOSED, ALONE)))
        )
        return earliest(*times_s)

    def _run_of(self, number: int) -> Run | None:
        at = bisect_right(self._firsts, number) - 1
        if at < 0 or number > self._runs[at].last:
            return None
        return self._runs[at]

    def _record(self, run: Run, place: int) -> InFlight:
        number = run.first + place
        if run.states[place] == ALONE:
            return self._records[number]
        token, request = run.tokens[place], run.requests[place]
        record = InFlight(token, number, request, request.ranges)
        record.is_stable = number <= run.is_stable_upto
        record.stable_s = run.stable_s
        outcome = run.outcomes.pop(place, None)
        if outcome is not None:
            record.missing, record.position, record.counts = (), outcome.position, outcome.counts
        run.states[place] = ALONE
        self._records[number] = record
        return record

    def _closed(self, run: Run, n: int) -> None:
        self._n -= n
        run.n_open -= n
        if not run.n_open:
            at = bisect_left(self._firsts, run.first)
            del self._runs[at], self._firsts[at]

    # Batched events.

    def on_stable(self, upto: int, now_s: float) -> tuple[list[Stable | Executed], list[InFlight]]:
        """Mark the operations up to number `upto` as stable.

        Return the events of those without a record, and the records of the others, which the caller must
        update.
        """
        told: list[Stable | Executed] = []
        records: list[InFlight] = []
        for run in self._runs[: bisect_right(self._firsts, upto)]:
            start, stop = run.is_stable_upto + 1 - run.first, min(upto, run.last) + 1 - run.first
            if start >= stop:
                continue
            states = run.states[start:stop]
            run.is_stable_upto = run.first + stop - 1
            run.stable_s = now_s
            if ALONE in states:
                records += [
                    self._records[run.first + place]
                    for place, state in enumerate(states, start)
                    if state == ALONE
                ]
            tokens = run.tokens[start:stop]
            if CLOSED in states or ALONE in states:
                tokens = [token for token, state in zip(tokens, states, strict=True) if state in _UNTOUCHED]
            if tokens:
                told.append(Stable(tokens))
            if COUNTED in states:
                counted = [place for place, state in enumerate(states, start) if state == COUNTED]
                outcomes = list(map(run.outcomes.pop, counted))
                told.append(Executed([run.tokens[place] for place in counted], outcomes))
                run.states[start:stop] = states.replace(bytes((COUNTED,)), _CLOSED)
                self._closed(run, len(counted))
        return told, records

    def _by_run(self, numbers: list[int]) -> Iterator[tuple[Run | None, int, int]]:
        """Split numbers into slices that belong to one batch each, or to none."""
        start, is_sorted = 0, numbers == sorted(numbers)
        while start < len(numbers):
            run = self._run_of(numbers[start])
            stop = bisect_right(numbers, run.last, start) if run and is_sorted else start + 1
            yield run, start, stop
            start = stop

    def on_rows(self, rows: Rows | Partials) -> tuple[list[Stable | Executed], list[Answer]]:
        """Complete reads from single-page results; return their events and the results left to the caller."""
        numbers, contents = rows.number.tolist(), contents_of(rows)
        is_everywhere = rows.scopes == (_EVERYWHERE,)
        others: list[int] = []
        tokens: list[int] = []
        unstable: list[int] = []
        for run, start, stop in self._by_run(numbers):
            if run is None:
                others.append(start)
                continue
            first, states, n_before = run.first, run.states, len(tokens)
            low, n = numbers[start] - first, stop - start
            if (
                is_everywhere
                and states.count(READ, low, low + n) == n
                and numbers[start:stop] == list(range(first + low, first + low + n))
            ):
                states[low : low + n] = _CLOSED * n
                tokens += run.tokens[low : low + n]
                unstable += run.tokens[max(low, run.is_stable_upto + 1 - first) : low + n]
            else:
                for index in range(start, stop):
                    place = numbers[index] - first
                    if states[place] == READ and (
                        is_everywhere or not coverage(run.ranges[place], contents[index].scope)[0]
                    ):
                        states[place] = CLOSED
                        tokens.append(run.tokens[place])
                        if numbers[index] > run.is_stable_upto:
                            unstable.append(tokens[-1])
                    else:
                        others.append(index)
            self._closed(run, len(tokens) - n_before)
        # A read's result proves that a majority has ordered its message.
        told: list[Stable | Executed] = [Stable(unstable)] if unstable else []
        if not others:
            return [*told, Executed(tokens, contents)] if tokens else [], []
        if tokens:
            excluded = set(others)
            told.append(Executed(tokens, [each for at, each in enumerate(contents) if at not in excluded]))
        return told, [Answer(numbers[at], contents[at].position, contents[at]) for at in others]

    def on_written(self, written: Written) -> tuple[list[Executed], list[Report]]:
        """Record the results of writes; return the events of completed ones and the reports left to the
        caller.
        """
        reports, arcs = list(written.reports()), written.arcs
        others: list[Report] = []
        tokens: list[int] = []
        outcomes: list[WriteOutcome] = []
        ranges: Scope | None = None
        left: Scope = ()
        fresh, is_everywhere = arcs, arcs == _EVERYWHERE
        for run, start, stop in self._by_run([report.number for report in reports]):
            if run is None:
                others.append(reports[start])
                continue
            states, n_before = run.states, len(tokens)
            for report in reports[start:stop]:
                place, counts = report.number - run.first, report.counts
                if not is_everywhere and run.ranges[place] is not ranges:
                    ranges = run.ranges[place]
                    left, fresh = coverage(ranges, arcs)
                if left or not fresh or states[place] != WRITE:
                    others.append(report)
                    continue
                if fresh is not arcs and len(fresh) < len(arcs):
                    counts = tuple([count for count in counts if count.key_range in fresh])
                outcome = WriteOutcome(report.position, counts)  # type: ignore[arg-type]
                if report.number > run.is_stable_upto:
                    states[place], run.outcomes[place] = COUNTED, outcome
                else:
                    states[place] = CLOSED
                    tokens.append(run.tokens[place])
                    outcomes.append(outcome)
            self._closed(run, len(tokens) - n_before)
        return [Executed(tokens, outcomes)] if tokens else [], others
