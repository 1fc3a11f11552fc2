"""Performs the reads of a distributed join on one snapshot.

If a copy would exceed `COPY_BYTES`, the join runs in passes. Each keeps one range of the hashes of a join
key, in every step that has that key, and the results of the passes are merged like those of partitions.
"""

from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from itertools import chain, groupby, pairwise
from math import ceil
from typing import Any

from msgspec.structs import replace

from crescando.client.execution.merge import count_answer, merged_groups, rows_answer
from crescando.client.futures.pending import Pending
from crescando.compute.columns.sort_keys import KEY_MAX, KEY_MIN
from crescando.compute.statement.relations import JoinRefusedError, Lack, encode_copy, narrowed
from crescando.compute.statement.row_errors import LargeResultError
from crescando.compute.statement.shape import Column, Term
from crescando.engine import paging
from crescando.expressions.binder.sizes import bytes_of_all
from crescando.query.execute.group_passes import merged_page
from crescando.query.execute.joins.binding import JoinRead
from crescando.query.execute.joins.copies import Copy
from crescando.query.execute.joins.distributed import trees
from crescando.query.execute.joins.distributed.arrangements import CONSTANTS
from crescando.query.execute.joins.distributed.planner import Planner
from crescando.query.execute.joins.distributed.schedule import Schedule
from crescando.query.execute.joins.distributed.shapes import ResultCopy, StepRead
from crescando.query.execute.joins.distributed.steps import Step
from crescando.query.execute.joins.fallback import UnshareableError
from crescando.query.execute.joins.reader import Reader, Reading
from crescando.query.execute.moves import Move
from crescando.query.execute.transfer import is_surprise
from crescando.roles.protocol.requests import MultiPartRead, ReadOutcome, Request

COPY_BYTES = 16 << 20
"""The size of a copy at which a pass aims."""

ATTEMPTS = 4
"""How often a read is sent to processes that lack a kept copy. Each attempt may reach other replicas."""

_HASHES_MIN = 1 << 52
"""A narrower range is not divided, since its rows probably have one key."""

_Ranges = Mapping[Term, tuple[int, int]]
"""A pass: the first and the last hash that it keeps of some of `Edges.slicings`."""


class _TooLargeError(Exception):  # A signal, not an error.
    """The result of a step must be divided among several passes."""

    def __init__(self, slicing: Term, n_parts: int) -> None:
        super().__init__()
        self.slicing, self.n_parts = slicing, n_parts


@dataclass(slots=True)
class _Result:
    columns: Sequence[Column]
    share: float

    def encoded(self, indexes: Sequence[int]) -> bytes:
        return encode_copy(range(len(indexes)), [narrowed(self.columns[each]) for each in indexes])


class Execution:
    """One execution of a schedule. `copies` has the tables that it copies whole.

    Attributes
    ----------
    moves : dict
        What each step has moved so far.
    n_copied : Counter
        The rows of each step's results, without those that were discarded for their size.
    """

    def __init__(
        self,
        reader: Reader,
        planner: Planner,
        schedule: Schedule,
        parameters: tuple[Any, ...],
        copies: Mapping[int, Copy],
    ) -> None:
        self._reader, self.planner, self.schedule = reader, planner, schedule
        self._parameters, self._copies, self._final = parameters, copies, schedule.division.final
        self._results: dict[Step, _Result] = {}
        schemas = planner.schemas
        self.moves = {each: Move(schemas[each.root.table].name) for each in schedule.estimates}
        self.n_passes, self.n_copied = 0, Counter[Step]()
        # A process that has all rows finishes its aggregates, which then cannot be merged.
        self._may_have_passes = reader.backend.is_partitioned or not self._final.is_grouped

    @property
    def planned_bytes(self) -> float:
        """The bytes that it is expected to move, with the whole copies that have not been sent yet."""
        unsent = [each for each in self._copies.values() if each.sent_with is None]
        return self.schedule.moved_bytes + sum(len(each.data) for each in unsent)

    @property
    def is_rearranged(self) -> bool:
        """Whether it may evaluate an expression on rows that the join as it is written would have dropped."""
        division = self.schedule.division
        return division.root is not self.planner.written.root or len(self.schedule.estimates) > len(
            division.steps
        )

    def outcome(self) -> Reading[ReadOutcome]:
        """Return the outcome of the join's read."""
        passes: list[_Ranges] = [{}]
        outcome: ReadOutcome | None = None
        while passes:
            ranges = passes.pop()
            try:
                yield from self._read_inputs(ranges)
                (sent,) = yield from self._send({self._final: self._read(self._final, ranges).plain}, ranges)
            except _TooLargeError as error:
                passes += _divided(ranges, error.slicing, error.n_parts)
            else:
                self.moves[self._final].add_received(sent.result())
                outcome = sent.result() if outcome is None else _combined(outcome, sent.result())
                self.n_passes += 1
            self._forget_sliced([*ranges, *chain.from_iterable(passes)])
        assert outcome is not None
        self._results.clear()
        return outcome

    def final_request(self) -> Reading[Request | None]:
        """Return the join's read with all its copies, for the caller to send; None if they do not fit."""
        self._may_have_passes = False
        try:
            yield from self._read_inputs({})
            return self._request(self._final, self._read(self._final, {}).plain, {}, has_all_copies=True)
        except UnshareableError:
            return None
        finally:
            self._results.clear()

    def _read(self, step: Step, ranges: _Ranges) -> StepRead:
        return self.planner.read(self.schedule, step, list(ranges))

    def _forget_sliced(self, slicings: Sequence[Term]) -> None:
        """Drop the results that differ between passes."""
        changing = {step for each in slicings for step in self.schedule.slicings[each]}
        for step, estimate in self.schedule.estimates.items():
            if changing.intersection([step, *step.inputs, *(each.source for each in estimate.edges)]):
                changing.add(step)
                self._results.pop(step, None)

    def _read_inputs(self, ranges: _Ranges) -> Reading[None]:
        """Read all steps but the final one. Unless a result must be small, its read is first sent capped."""
        estimates = self.schedule.estimates
        unread = [each for each in estimates if each not in self._results and each is not self._final]
        for _, wave in groupby(sorted(unread, key=lambda x: estimates[x].wave), lambda x: estimates[x].wave):
            steps = list(wave)
            large = [each for each in steps if not self._is_small(each) and self._seems_large(each)]
            reads = {x: self._read(x, ranges) for x in steps if x not in large}
            first = {x: read.plain if self._is_small(x) else read.capped for x, read in reads.items()}
            for step, sent in zip(first, (yield from self._send(first, ranges)), strict=True):
                if isinstance(sent.exception(), LargeResultError):
                    large.append(step)
                else:
                    self._keep(step, sent.result(), ranges)
            for step in large:
                yield from self._check_size(step, ranges)
                (sent,) = yield from self._send({step: self._read(step, ranges).plain}, ranges)
                self._keep(step, sent.result(), ranges)

    def _is_small(self, step: Step) -> bool:
        """Return whether even all rows of a step's table are certain to fit into a copy."""
        n_bytes = self.schedule.estimator.table_rows(step.root) * self.schedule.estimates[step].width
        is_bounded = not any(trees.may_expand(x.joins, self.planner.schemas) for x in step.root.walk())
        is_bounded &= not any(each.type.is_textual for each in step.columns)
        return step.needs_one_row or not step.outputs or (is_bounded and n_bytes <= COPY_BYTES)

    def _seems_large(self, step: Step) -> bool:
        """Return whether a step's rows should be counted at once. Groups cannot be counted in advance."""
        estimate = self.schedule.estimates[step]
        rows_max = min(paging.PAGE_ROWS * self.schedule.n_processes(step), COPY_BYTES / estimate.width)
        return not step.is_grouped and estimate.n_rows > rows_max

    def _check_size(self, step: Step, ranges: _Ranges) -> Reading[None]:
        """Raise an error if a step's result is too large. Groups only get here after exceeding their cap."""
        if step.is_grouped:
            self._ask_for_passes(step, ranges, 4)
            return
        (sent,) = yield from self._send({step: self._read(step, ranges).count}, ranges)
        n_bytes = count_answer(sent.result()) * self.schedule.estimates[step].width
        if n_bytes > COPY_BYTES:
            self._ask_for_passes(step, ranges, ceil(1.05 * n_bytes / COPY_BYTES))
        if n_bytes > self._reader.backend.request_bytes_max:
            raise UnshareableError(_TOO_LARGE)

    def _ask_for_passes(self, step: Step, ranges: _Ranges, n_parts: int) -> None:
        """Raise `_TooLargeError`, unless no passes can divide the result of a step."""
        if not self._may_have_passes:
            return
        slicings, estimator = self.schedule.slicings, self.schedule.estimator
        found = [each for each, terms in slicings.items() if step in terms]
        if slicing := max(found, key=lambda x: estimator.values([slicings[x][step]]), default=None):
            low, high = ranges.get(slicing, (int(KEY_MIN), int(KEY_MAX)))
            if high - low >= _HASHES_MIN:
                raise _TooLargeError(slicing, n_parts)

    def _keep(self, step: Step, outcome: ReadOutcome, ranges: _Ranges) -> None:
        """Keep the result of a step, unless it is so large that merging its parts must wait for passes."""
        self.moves[step].add_received(outcome)
        parts = [each.columns for each in outcome.pages]
        parts += (each.block.partials.of_read(each.index)[1] for each in outcome.groups)
        if (n_bytes := sum(map(bytes_of_all, parts))) > 2 * COPY_BYTES:
            self._ask_for_passes(step, ranges, ceil(n_bytes / COPY_BYTES))
        columns = merged_groups(outcome) if step.is_grouped else rows_answer()(outcome)._columns
        estimator, n_rows = self.schedule.estimator, len(columns[0])
        n_all = estimator.values(step.outputs) if step.is_grouped else estimator.table_rows(step.root)
        self._results[step] = _Result(columns, min(n_rows / n_all, 1.0))
        self.n_copied[step] += n_rows
        if is_surprise(n_rows, self.schedule.estimates[step].n_rows):
            self.planner.expire()

    def _send(self, reads: Mapping[Step, JoinRead], ranges: _Ranges) -> Reading[list[Pending]]:
        """Send some reads together, and again with their kept copies if a process lacks those."""
        sent: dict[Step, Pending] = {}
        for attempt in range(ATTEMPTS):
            if not (steps := [each for each in reads if each not in sent or _lacks_copy(sent[each])]):
                break
            requests = [self._request(x, reads[x], ranges, is_repeated=attempt > 0) for x in steps]
            sent.update(zip(steps, (yield requests), strict=True))
        return [sent[each] for each in reads]

    def _request(
        self,
        step: Step,
        read: JoinRead,
        ranges: _Ranges,
        *,
        is_repeated: bool = False,
        has_all_copies: bool = False,
    ) -> Request:
        parameters = (*self._parameters, *CONSTANTS, *chain.from_iterable(ranges.values()))
        request, sent = read.request(self._reader.backend, parameters), list[Any]()
        sizes: dict[Step, int] = {}
        for source in self._read(step, ranges).copies.values():
            if isinstance(source, ResultCopy):
                result = self._results[source.step]
                sent += result.share, result.encoded(source.indexes)
                sizes[source.step] = len(sent[-1])
            else:
                copy, batch = self._copies[source], (self._reader.batch_id, request.ranges)
                is_needed = (
                    has_all_copies or copy.sent_with is None or (is_repeated and copy.sent_with != batch)
                )
                sent += copy.token, copy.data if is_needed else None
                copy.sent_with = batch if is_needed else copy.sent_with
        if bytes_of_all([*parameters, *sent]) > self._reader.backend.request_bytes_max:
            for each in sorted(sizes, key=sizes.__getitem__, reverse=True):
                self._ask_for_passes(each, ranges, max(ceil(sizes[each] / COPY_BYTES), 2))
            raise UnshareableError(_TOO_LARGE)
        is_one_process = len(request.ranges) == 1 and request.ranges[0].low == request.ranges[0].high
        n_processes = 1 if is_one_process else self.schedule.n_processes(step)
        self.moves[step].sent_bytes += n_processes * bytes_of_all(sent)
        return replace(request, parameters=(*parameters, *sent))


_TOO_LARGE = "it needs a large copy that passes cannot divide"


def _lacks_copy(sent: Pending) -> bool:
    error = sent.exception()
    return isinstance(error, JoinRefusedError) and error.lack is Lack.COPY_MISSING


def _divided(ranges: _Ranges, slicing: Term, n_parts: int) -> list[_Ranges]:
    low, high = ranges.get(slicing, (int(KEY_MIN), int(KEY_MAX)))
    borders = [low + (high + 1 - low) * each // n_parts for each in range(n_parts + 1)]
    return [{**ranges, slicing: (first, end - 1)} for first, end in pairwise(borders)]


def _combined(first: ReadOutcome, second: ReadOutcome) -> ReadOutcome:
    """Return the outcome of two passes. Their groups are merged at once, so that they do not accumulate."""
    if first.groups:
        return MultiPartRead(first.position, (), (merged_page([*first.groups, *second.groups]),))
    return MultiPartRead(first.position, (*first.pages, *second.pages))
