"""Collect the results of reads with the same output: all rows, the first rows, or aggregates.

The scan adds matches on stored rows, and the replay adds matches on the versions of changed rows.
`Collector.results` then builds the result pages for each sender.

Invariants:

- The result does not depend on the order in which matches arrive.
- A read fails as a whole if any row in its scope has an error, or if it exceeds a size limit. Other reads are
  unaffected.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator
from dataclasses import replace
from functools import cached_property, partial

import numpy as np

from crescando.engine.base import Failed, Partials, Rows
from crescando.engine.columns.sort_keys import I64, Mask
from crescando.engine.expressions import string_cost
from crescando.engine.expressions.evaluate import evaluate
from crescando.engine.expressions.frame import Frame, Source, taken
from crescando.engine.expressions.fused import Evaluator
from crescando.engine.expressions.grouping import GROUPS_MAX, Grouping
from crescando.engine.expressions.values import Errors, Value, empty, first_cause, to_column
from crescando.engine.parallel import IN_TURN, Workers, worth
from crescando.engine.scan.match.bitmaps import Bitmaps, packed, slices
from crescando.engine.scan.match.computed import variants
from crescando.engine.scan.match.group import Group
from crescando.engine.scan.match.row_errors import Failures
from crescando.engine.scan.read import leading, whole_blocks
from crescando.engine.scan.read.paging import ANSWER_BYTES_MAX, Cut, are_light, cut, sums, weights
from crescando.engine.scan.read.rowset import AllRows, TopRows
from crescando.engine.scan.read.totals import Totals
from crescando.engine.statement.operations import Members
from crescando.engine.statement.shape import Apply, Column, ColumnRef, Parameter, Scalar
from crescando.engine.storage.segment import Block
from crescando.engine.validate import parameters_in
from crescando.types import ProcessId, Scope

_CROWDED = (
    f"more than {GROUPS_MAX} groups or distinct values on one storage process; "
    "narrow the predicate, or group by fewer or coarser expressions"
)

_TOO_LONG = (
    f"the result exceeds {ANSWER_BYTES_MAX >> 20} MiB on one storage process; "
    "narrow the predicate, select fewer columns, set a limit, or read by key range"
)

VALUES_MAX = 1 << 21
"""The most output values computed at a time, so that very wide outputs are computed for few rows."""

PAIRS_MIN = 1_024
"""With fewer pairs, `Totals` and LIMIT pruning cost more than they save."""

SHARED_MATCHES_MIN = (1.0, 1 / 96)
"""(a, b): outputs are computed once for a whole block if its rows average a + b * reads matches."""

DENSE_SHARE_MIN = 1 / 8
"""A read that matches this share of a block may aggregate it in place."""

_FEW_READS = 4

_CACHED_PAIRS = 1 << 16
"""Pairs are aggregated in chunks whose intermediate arrays stay in the cache."""

_NONE: frozenset[int] = frozenset()


class Reader:
    """Accumulates the results of a group of reads, which are identified by their local index.

    `key_ids` are the primary or hidden key columns, by which a failed row is reported.
    """

    def __init__(self, group: Group, key_ids: tuple[int, ...], evaluator: Evaluator) -> None:
        self._group = group
        self._key_ids = key_ids
        self._evaluator = evaluator
        self._failures = Failures()
        self._crowded: dict[int, str] = {}
        self.cancelled: Mask | None = None
        """Which reads are cancelled, or None if none is."""
        shape = group.plan.shape
        self._grouping: Grouping | None = None
        self._totals: Totals | None = None
        self._top: TopRows | None = None
        if shape.is_grouped:
            self._grouping = Grouping(shape.aggregates, len(shape.group_by), len(group.members))
            self._terms = [*shape.group_by, *(aggregate.term for aggregate in shape.aggregates)]
        else:
            self._terms = [projection.term for projection in shape.projections]
        # Plain columns cannot fail, so they are copied late, once the result rows are known.
        self._late = {place for place, term in enumerate(self._terms) if isinstance(term, ColumnRef)}
        outputs = [projection.term for projection in shape.projections]
        self._rows = AllRows(outputs)
        if shape.limit is not None:
            limits = group.constants.scalar(shape.limit).data
            self._rows = self._top = TopRows(outputs, shape.order, limits)

    @property
    def members(self) -> Members:
        return self._group.members

    @property
    def held(self) -> tuple[int, int]:
        """The number of rows, groups and partial states collected so far, and the values per entry."""
        sinks = (self._rows, self._grouping, self._totals)
        return sum(each.n_entries for each in sinks if each is not None), len(self._terms)

    def cancel(self, wanted: Collection[tuple[ProcessId, int]]) -> None:
        """Cancel reads by (sender, number). They get no result, not even a failure."""
        members = self.members
        named = enumerate(zip(members.sender.tolist(), members.number.tolist(), strict=True))
        found = [local for local, (sender, number) in named if (members.senders[sender], number) in wanted]
        fresh = [local for local in found if self.cancelled is None or not self.cancelled[local]]
        if fresh:
            if self.cancelled is None:
                self.cancelled = np.zeros(len(members), np.bool_)
            self.cancelled[fresh] = True
            (self._rows if self._grouping is None else self._grouping).drop(fresh)

    def add(self, source: Source, rows: I64, operations: I64, errors: Errors | None) -> None:
        """Add pairs that are in scope and whose predicate is TRUE or an ERROR."""
        step = max(VALUES_MAX // max(len(self._terms) - len(self._late), 1), 1)
        step = step if self._grouping is None else min(step, _CACHED_PAIRS)
        for start in range(0, len(rows), step):
            some = slice(start, start + step)
            self._add(source, rows[some], operations[some], None if errors is None else errors[some])

    def add_block(self, block: Block, operations: I64, visible: Mask | None) -> None:
        """Add the visible rows of a block, all of which match each of some grouped or limited reads."""
        sink = self._grouping or self._top
        assert sink is not None
        if whole_blocks.add_block(sink, self._group.plan.shape, block, operations, visible):
            self._drop_crowded()
            return
        words = packed(np.ones(block.n_rows, np.bool_) if visible is None else visible)
        for some in slices(operations):
            counts = np.full(len(some), np.bitwise_count(words).sum(), np.int64)
            self.add_bitmaps(block, Bitmaps(some, words.repeat(len(some), axis=0), counts))

    def add_bitmaps(self, block: Block, found: Bitmaps) -> None:
        """Add the matches of some grouped or limited reads."""
        sink, n_reads = self._grouping or self._top, len(found.counts)
        assert sink is not None
        if isinstance(sink, Grouping) and sink.counts is not None:
            sink.counts[found.operations] += found.counts
            return
        dense = found.counts >= DENSE_SHARE_MIN * block.n_rows
        shape = self._group.plan.shape
        # Without groups, aggregates and thresholds stay in registers, which costs much less.
        has_cells = bool(shape.group_by) or any(
            each.function == "count_distinct" for each in shape.aggregates
        )
        if n_reads <= _FEW_READS and (shape.group_by or self._top) and dense.any():
            for index in dense.nonzero()[0].tolist():
                one, mask = found.operations[index : index + 1], found.mask(index, block.n_rows)
                dense[index] = whole_blocks.add_block(sink, shape, block, one, mask)
            found = found.pick((~dense).nonzero()[0])
        fixed, each = (x if has_cells else x / 4 for x in SHARED_MATCHES_MIN)
        is_shared = found.counts.sum() >= max((fixed + each * len(found.counts)) * block.n_rows, 1)
        is_shared = is_shared and self._has_shared_outputs
        n_rows = min(VALUES_MAX // len(self._terms), 2 * _CACHED_PAIRS) if is_shared else block.n_rows + 63
        for piece, some in found.pieces(block, n_rows):
            for pairs in (self._add_shared(piece, some) if is_shared else some).pairs():
                self.add(piece, pairs.rows, pairs.operations, None)
        self._drop_crowded()

    def _add_shared(self, block: Block, found: Bitmaps) -> Bitmaps:
        """Compute the outputs once for every row, and consume matches together; return those that remain."""
        frame = Frame(block, self._group.constants, None, 0, self._evaluator)
        shape = self._group.plan.shape
        n_keys, values = len(shape.group_by), list[Value | None]()
        for place, term in enumerate(self._terms):
            if term is None or (self._top and place in self._late):
                values.append(None)
            elif (
                isinstance(term, ColumnRef)
                and place >= n_keys
                and shape.aggregates[place - n_keys].function != "count_distinct"
            ):
                values.append(whole_blocks.narrow_values(block, term.column))
            else:
                values.append(evaluate(term, frame).spread(block.n_rows))
        if any(each is not None and each.error is not None and each.error.any() for each in values):
            return found
        if self._top is not None:
            limits = self._top.limits[found.operations]
            if stripes := leading.n_stripes(limits, int(found.counts.sum())):
                found = leading.leading_rows(found, self._sort_key(self._top, frame, values), limits, stripes)
            return found
        keys = [value for value in values[:n_keys] if value is not None]
        is_added = self._open_totals().add_bitmaps(found, block.n_rows, keys, values[n_keys:])
        return found.pick(np.zeros(0, np.int64)) if is_added else found

    @cached_property
    def _has_shared_outputs(self) -> bool:
        """Whether the outputs are the same for all reads, and safe to compute on rows that none matches."""
        terms = tuple(term for term in self._terms if isinstance(term, Apply | Parameter))
        if string_cost.calls(terms, string_cost.GROWING) or any(each.many for each in parameters_in(terms)):
            return False
        return all(len(variants(term, self._group.constants, self._group.every)) == 1 for term in terms)

    def _open_totals(self) -> Totals:
        if self._totals is None:
            assert self._grouping is not None
            self._totals = Totals(self._grouping, self._group.plan.shape.aggregates, len(self.members))
        return self._totals

    def _flush(self) -> None:
        if self._totals is not None:
            self._totals.flush()

    def _drop_crowded(self) -> None:
        if self._grouping is not None:
            self._drop(self._grouping, self._grouping.crowded(), _CROWDED)
        else:
            self._drop(self._rows, self._rows.crowded(), _TOO_LONG)

    def _add(self, source: Source, rows: I64, operations: I64, errors: Errors | None) -> None:
        if errors is not None and errors.any():
            self._fail(source, rows, operations, errors)
            kept = (errors == 0).nonzero()[0]
            rows, operations = rows[kept], operations[kept]
        if len(rows) == 0:
            return
        frame = self._frame(source, rows, operations)
        block = source if isinstance(source, Block) and self._top is None and self._grouping is None else None
        late = self._late if block is not None or self._top is not None else _NONE
        values = [
            None if term is None or place in late else evaluate(term, frame).spread(len(rows))
            for place, term in enumerate(self._terms)
        ]
        found: Errors | None = None
        for value in values:
            found = first_cause(found, None if value is None else value.error)
        if found is not None and found.any():
            self._fail(source, rows, operations, found)
            kept = (found == 0).nonzero()[0]
            rows, operations = rows[kept], operations[kept]
            values = [None if value is None else value.take(kept) for value in values]
        if self._grouping is not None:
            self._group_rows(self._grouping, operations, values)
        elif self._top is not None:
            self._top.add(*self._gathered(self._top, source, rows, operations, values))
        elif len(operations):
            self._rows.add(operations, values, block, None if block is None else rows)
        self._drop_crowded()

    def join(self, other: Reader) -> None:
        """Merge another scan task's collector for the same group, consuming it."""
        self._failures.join(other._failures)
        self._crowded |= other._crowded
        if other.cancelled is not None:
            known = self.cancelled
            self.cancelled = other.cancelled if known is None else known | other.cancelled
        if self._grouping is not None:
            assert other._grouping is not None
            other._flush()
            self._grouping.join(other._grouping)
        else:
            self._rows.join(other._rows)
        self._drop_crowded()

    def _drop(self, answers: Grouping | AllRows, crowded: list[int], text: str) -> None:
        """Fail reads that exceed a size limit, and free their rows or groups."""
        if crowded:
            self._crowded |= dict.fromkeys(crowded, text)
            answers.drop(crowded)

    def _frame(self, source: Source, rows: I64, operations: I64) -> Frame:
        is_shared = len(rows) >= PAIRS_MIN and self._has_shared_outputs
        return Frame(source, self._group.constants, rows, 0 if is_shared else operations, self._evaluator)

    def _group_rows(self, grouping: Grouping, operations: I64, values: list[Value | None]) -> None:
        n_keys = len(self._group.plan.shape.group_by)
        keys = [value for value in values[:n_keys] if value is not None]
        if len(operations) >= PAIRS_MIN and grouping.counts is None:
            self._open_totals().add(operations, keys, values[n_keys:])
        elif len(operations):
            grouping.add(operations, keys, values[n_keys:])

    def _gathered(
        self, top: TopRows, source: Source, rows: I64, operations: I64, values: list[Value | None]
    ) -> tuple[I64, list[Value]]:
        """Drop the rows that cannot be within the limit, and fetch the late columns of the rest."""
        first = int(operations.min()) if len(operations) >= PAIRS_MIN else None
        limits = top.limits[:0] if first is None else top.limits[first : int(operations.max()) + 1]
        if first is not None and (stripes := leading.n_stripes(limits, len(operations))):
            keys = self._sort_key(top, self._frame(source, rows, operations), values)
            kept = leading.leading_pairs(operations - first, keys, limits, stripes)
            rows, operations = rows[kept], operations[kept]
            values = [None if value is None else value.take(kept) for value in values]
        frame = self._frame(source, rows, operations)
        for place in self._late:
            term = self._terms[place]
            assert term is not None
            values[place] = evaluate(term, frame).spread(len(rows))
        return operations, [value for value in values if value is not None]

    def _sort_key(self, top: TopRows, frame: Frame, values: list[Value | None]) -> I64:
        terms = self._group.plan.shape.projections
        return leading.sort_key(
            (values[output] or evaluate(terms[output].term, frame), is_descending)
            for output, is_descending in top.order
        )

    def _fail(self, source: Source, rows: I64, operations: I64, errors: Errors) -> None:
        bad = errors.nonzero()[0]
        keys = [taken(source, key, rows[bad]) for key in self._key_ids]
        self._failures.add(operations[bad], keys, errors[bad])

    def answers(
        self, workers: Workers = IN_TURN
    ) -> tuple[list[tuple[ProcessId, Rows | Partials]], dict[int, Failed]]:
        """Return the result pages in order, each with its sender, and the failures by local index."""
        pieces = self._groups_of_all() if self._grouping is not None else self._rows_of_all(workers)
        told: dict[int, tuple[tuple[Scalar, ...], str]] = {
            local: ((), text) for local, text in self._crowded.items()
        }
        told |= {
            local: (failure.key, failure.cause.text) for local, failure in self._failures.smallest.items()
        }
        members = self._group.members
        number, position = members.number, members.position
        failed = {
            local: Failed(
                int(number[local]), int(position[local]), members.scope_of(local), "read", key, text
            )
            for local, (key, text) in sorted(told.items())
            if self.cancelled is None or not self.cancelled[local]
        }
        return pieces, failed

    def _groups_of_all(self) -> list[tuple[ProcessId, Rows | Partials]]:
        grouping = self._grouping
        assert grouping is not None
        self._flush()
        self._drop(grouping, grouping.crowded(is_last=True), _CROWDED)
        senders, place = self._layout()
        offsets, keys, states = grouping.lay_out(place, sum(len(some) for _, some in senders))
        n_groups = int(offsets[-1])
        keys = keys or [empty(term.type) for term in self._group.plan.shape.group_by]
        weight = weights(keys, n_groups)
        for each in states:
            weight += each.weights(n_groups)
        answers: list[tuple[ProcessId, Rows | Partials]] = []
        for sender, locals_, piece, inner in _cut_by_sender(senders, offsets, weight):
            partials = Partials(
                *self._names_of(locals_),
                offsets=inner,
                keys=tuple(_column(key, piece) for key in keys),
                states=tuple(each.of_groups(piece.start, piece.stop).compacted() for each in states),
                part=piece.part,
                has_more=piece.has_more,
            )
            answers.append((sender, partials))
        return answers

    def _rows_of_all(self, workers: Workers) -> list[tuple[ProcessId, Rows | Partials]]:
        projections = self._group.plan.shape.projections
        while True:
            senders, place = self._layout()
            offsets, columns = self._rows.lay_out(place, sum(len(some) for _, some in senders), workers)
            n_rows = int(offsets[-1])
            weight = None if are_light(columns, n_rows) else weights(columns, n_rows)
            if weight is None:
                break
            heavy = (sums(weight, offsets) > ANSWER_BYTES_MAX).nonzero()[0]
            if len(heavy) == 0:
                break
            # Fail the oversized reads, and lay out the others again.
            by_place = np.argsort(place, kind="stable")[int(np.count_nonzero(place < 0)) :]
            self._crowded |= dict.fromkeys(by_place[heavy].tolist(), _TOO_LONG)
        columns = columns or [empty(projection.term.type) for projection in projections]
        answers: list[tuple[ProcessId, Rows | Partials]] = []
        for sender, locals_, piece, inner in _cut_by_sender(senders, offsets, weight):
            cuts = [partial(_column, value, piece) for value in columns]
            rows = Rows(
                *self._names_of(locals_),
                offsets=inner,
                names=tuple(projection.name for projection in projections),
                columns=tuple(worth(workers, (piece.stop - piece.start) * len(cuts)).run(cuts)),
                part=piece.part,
                has_more=piece.has_more,
            )
            answers.append((sender, rows))
        return answers

    def _layout(self) -> tuple[list[tuple[ProcessId, I64]], I64]:
        """Return the successful reads by sender, and each read's position in that order, or -1.

        Results are laid out in this order, so each sender's rows are one slice.
        """
        members = self._group.members
        if (
            len(members.senders) == 1
            and self.cancelled is None
            and not (self._failures.smallest or self._crowded)
        ):
            return [(members.senders[0], self._group.every)], self._group.every
        answered = np.ones(len(members), np.bool_)
        answered[[*self._failures.smallest, *self._crowded]] = False
        if self.cancelled is not None:
            answered &= ~self.cancelled
        senders = members.by_sender(answered.nonzero()[0])
        place = np.full(len(members), -1, np.int64)
        start = 0
        for _, locals_ in senders:
            place[locals_] = np.arange(start, start + len(locals_))
            start += len(locals_)
        return senders, place

    def _names_of(self, locals_: I64) -> tuple[I64, I64, I64, tuple[Scope, ...]]:
        """Return the header fields of some reads: numbers, log positions, scope indices and scopes."""
        members = self._group.members
        named = members.scopes
        scopes = members.scope[locals_]
        if len(named) > 1:
            numbers = np.bincount(scopes).nonzero()[0]
            scopes = numbers.searchsorted(scopes)
            named = [named[number] for number in numbers.tolist()]
        return members.number[locals_], members.position[locals_], scopes.astype(np.int64), tuple(named)


def _column(value: Value, piece: Cut) -> Column:
    """Return one page's slice of a column."""
    if piece.stop - piece.start < len(value.data):
        value = value.slice(piece.start, piece.stop)
    return to_column(value)


def _cut_by_sender(
    senders: list[tuple[ProcessId, I64]], offsets: I64, weight: I64 | None
) -> Iterator[tuple[ProcessId, I64, Cut, I64]]:
    """Yield each page as (sender, its reads, its span in the whole layout, its reads' offsets in the page).

    If `sizes` is None, each sender gets one page.
    """
    first = 0
    for sender, locals_ in senders:
        bounds = offsets[first : first + len(locals_) + 1]
        start, stop = int(bounds[0]), int(bounds[-1])
        first += len(locals_)
        if weight is None:
            yield sender, locals_, Cut(start, stop, 0, len(locals_), 0, False), bounds - start
            continue
        for piece in cut(weight[start:stop], bounds - start):
            inner = np.clip(bounds[piece.first : piece.last + 1] - start, piece.start, piece.stop)
            placed = replace(piece, start=piece.start + start, stop=piece.stop + start)
            yield sender, locals_[piece.first : piece.last], placed, inner - piece.start
