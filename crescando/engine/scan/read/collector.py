"""Collect the results of reads with the same output clauses: all rows, the first rows, or aggregates.

The reads' predicates may differ. The scan adds matches on stored rows, and `write.replay` adds matches on the
versions of changed rows. Matches arrive as (row, read) *pairs*, as one bitmap per read, or as a whole block
of rows. `Collector.results` then builds the result pages for each *sender*, the client that sent a read.

Invariants:

- The result does not depend on the order in which matches arrive.
- A read fails as a whole if any row in its scope has an error, or if it exceeds a size limit. Other reads are
  unaffected.

Benchmark for the thresholds: ``bench-shared``.
"""

from collections.abc import Collection, Iterator, Sequence
from functools import cached_property, partial

import numpy as np
from msgspec.structs import replace

from crescando.compute.columns.sort_keys import I64, Mask
from crescando.compute.expressions.batches import bounded_batches
from crescando.compute.expressions.evaluate import evaluate
from crescando.compute.expressions.frame import RowFrame, RowSource, gather
from crescando.compute.expressions.fused import Evaluator
from crescando.compute.expressions.grouping import Grouping
from crescando.compute.expressions.string_work import chunks
from crescando.compute.expressions.values import Errors, Value, empty, merge_errors, to_column
from crescando.compute.functions.plugins import has_call
from crescando.compute.statement.operations import OperationArrays
from crescando.compute.statement.plugin_failures import PLUGIN_CODES
from crescando.compute.statement.row_errors import LARGE_RESULT
from crescando.compute.statement.shape import Apply, Column, ColumnRef, Parameter, Scalar
from crescando.engine import paging
from crescando.engine.base import Failed, Partials, Rows
from crescando.engine.fallible import fallible_parts
from crescando.engine.paging import (
    PageSpan,
    beyond_page,
    fit_one_page,
    paginate,
    row_sizes,
    string_sizes,
)
from crescando.engine.parallel import SERIAL, Workers, workers_for
from crescando.engine.scan.match.bitmaps import Bitmaps, packed, slices
from crescando.engine.scan.match.computed import variants
from crescando.engine.scan.match.group import ShapeGroup
from crescando.engine.scan.match.row_errors import RowFailures
from crescando.engine.scan.read import leading
from crescando.engine.scan.read.filtering import filter_reads
from crescando.engine.scan.read.rowset import AllRows, ConstantRows, TopRows
from crescando.engine.scan.read.totals import Totals
from crescando.engine.storage.segment import Block
from crescando.engine.validate import parameters_in
from crescando.types import ProcessId, Scope

VALUES_MAX = 1 << 21
"""The most output values computed at a time, so that very wide outputs are computed for few rows."""

PAIRS_MIN = 1_024
"""With fewer pairs, `Totals` and LIMIT pruning cost more than they save."""

SHARED_MATCHES_MIN = (1.0, 1 / 96)
"""(a, b): outputs are computed per row, not per pair, from an average of a + b * reads matches per row."""

_CACHED_PAIRS = 1 << 16
"""Pairs are aggregated in chunks whose intermediate arrays stay in the cache."""

_NONE: frozenset[int] = frozenset()


class Collector:
    """Accumulates the results of the reads in `group`; a read's *local index* is its index there.

    `key_ids` are the primary or hidden key columns, by which a failed row is reported.
    """

    def __init__(self, group: ShapeGroup, key_ids: tuple[int, ...], evaluator: Evaluator) -> None:
        self._group = group
        self._key_ids = key_ids
        self._evaluator = evaluator
        self._failures = RowFailures()
        self._oversized: dict[int, str] = {}
        """The error message of each read that exceeded a size limit."""
        self.string_bytes = 0
        """The estimated size of the strings in the rows of reads without a limit, and of their copies."""
        self.cancelled: Mask | None = None
        """Which reads are cancelled, or None if none is."""
        self.abandoned: set[int] = set()
        """The reads that need no further rows: they exceed their cap, or a function plug-in has failed."""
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
        self._late = {index for index, term in enumerate(self._terms) if isinstance(term, ColumnRef)}
        self._n_computed = len(self._terms) - len(self._late)
        outputs = [projection.term for projection in shape.projections]
        self._rows = AllRows(outputs)
        self._computed_bytes: I64 | None = None
        """For capped reads of all rows, the size of the strings that each has computed."""
        computes_strings = any(isinstance(term, Apply) and term.type.is_textual for term in outputs)
        if shape.is_capped and shape.limit is None and computes_strings and not shape.is_grouped:
            self._computed_bytes = np.zeros(len(group.members), np.int64)
        given = [term for term in outputs if isinstance(term, Parameter)]
        if shape.limit is not None and len(given) == len(outputs):
            values = list(map(group.constants.scalar, given))
            self._rows = ConstantRows(outputs, values, group.constants.scalar(shape.limit).data)
        elif shape.limit is not None:
            limits = group.constants.scalar(shape.limit).data
            self._rows = self._top = TopRows(outputs, shape.order, limits)
            # Outputs that cannot fail wait for the pruning.
            self._late = {index for index, term in enumerate(outputs) if not any(fallible_parts(term))}

    @property
    def members(self) -> OperationArrays:
        return self._group.members

    @property
    def usage(self) -> tuple[int, int]:
        """For memory accounting: the rows, groups and partial states collected so far, and the values in
        each.
        """
        sinks = (self._rows, self._grouping, self._totals)
        return sum(each.n_entries for each in sinks if each is not None), len(self._terms)

    @property
    def _counts(self) -> I64 | None:
        """The matches of each read, if the result needs nothing else."""
        if self._grouping is not None:
            return self._grouping.counts
        return self._rows.counts if isinstance(self._rows, ConstantRows) else None

    def cancel(self, names: Collection[tuple[ProcessId, int]]) -> None:
        """Cancel reads by (sender, number). They get no result, not even a failure."""
        members = self.members
        named = enumerate(zip(members.sender.tolist(), members.number.tolist(), strict=True))
        found = [local for local, (sender, number) in named if (members.senders[sender], number) in names]
        newly = [local for local in found if self.cancelled is None or not self.cancelled[local]]
        if newly:
            if self.cancelled is None:
                self.cancelled = np.zeros(len(members), np.bool_)
            self.cancelled[newly] = True
            (self._rows if self._grouping is None else self._grouping).drop(newly)

    def add(self, source: RowSource, rows: I64, operations: I64, errors: Errors | None) -> None:
        """Add pairs that are in scope and whose predicate is TRUE or an ERROR."""
        step = max(VALUES_MAX // max(self._n_computed, 1), 1)
        step = step if self._grouping is None else min(step, _CACHED_PAIRS)

        def add_range(start: int, stop: int) -> None:
            subset: slice | I64 = slice(start, stop)
            if self._oversized:
                subset = start + np.isin(operations[subset], list(self._oversized), invert=True).nonzero()[0]
            self._add(source, rows[subset], operations[subset], None if errors is None else errors[subset])

        if self._computed_bytes is None:
            for start in range(0, len(rows), step):
                add_range(start, start + step)
            return
        for _ in bounded_batches(add_range, 0, len(rows), min(step, paging.PAGE_ROWS)):
            if len(self._oversized) == len(self.members):
                break

    def add_block(self, block: Block, operations: I64, visible: Mask | None) -> None:
        """Add a block whose rows in `visible` (all if None) match all these aggregate or LIMIT reads."""
        if self._counts is not None:
            self._counts[operations] += block.n_rows if visible is None else np.count_nonzero(visible)
            return
        words = packed(np.ones(block.n_rows, np.bool_) if visible is None else visible)
        for subset in slices(operations):
            counts = np.full(len(subset), np.bitwise_count(words).sum(), np.int64)
            self.add_bitmaps(block, Bitmaps(subset, words.repeat(len(subset), axis=0), counts))

    def add_bitmaps(self, block: Block, found: Bitmaps) -> None:
        """Add the matches of aggregate or LIMIT reads, given as one bitmap per read."""
        if self._counts is not None:
            self._counts[found.operations] += found.counts
            return
        is_shared = self._pays_to_share(block, found)
        n_rows = min(VALUES_MAX // len(self._terms), 2 * _CACHED_PAIRS) if is_shared else block.n_rows + 63
        for sub_block, subset in found.split(block, n_rows):
            for pairs in (self._add_shared(sub_block, subset) if is_shared else subset).pairs():
                self.add(sub_block, pairs.rows, pairs.operations, None)
        self._drop_oversized()

    def _pays_to_share(self, block: Block, found: Bitmaps) -> bool:
        """Return whether `_add_shared` is cheaper than listing the pairs."""
        shape, (fixed, per_read) = self._group.plan.shape, SHARED_MATCHES_MIN
        n_matches_min = (fixed + per_read * len(found.counts)) * block.n_rows
        has_distinct = any(each.function == "count_distinct" for each in shape.aggregates)
        if not (shape.group_by or has_distinct or self._top):  # Plain totals cost much less.
            n_matches_min /= 4
        if has_call(self._terms):  # Sharing must not pass a function plug-in more rows than the pairs would.
            n_matches_min = max(n_matches_min, block.n_rows)
        return bool(found.counts.sum() >= max(n_matches_min, 1)) and self._has_shared_outputs

    def _add_shared(self, block: Block, found: Bitmaps) -> Bitmaps:
        """Compute the outputs once per row and aggregate or prune the bitmaps; return the matches left to
        add.
        """
        frame = RowFrame(block, self._group.constants, None, 0, self._evaluator)
        if chunks([term for term in self._terms if term is not None], frame) is not None:
            return found  # Rows that no read matches might yield huge strings.
        shape = self._group.plan.shape
        n_keys, values = len(shape.group_by), list[Value | None]()
        for index, term in enumerate(self._terms):
            if term is None or (self._top and index in self._late):
                values.append(None)
            else:
                values.append(evaluate(term, frame).broadcast(block.n_rows))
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
        """Whether the outputs are the same for all reads."""
        terms = tuple(term for term in self._terms if isinstance(term, Apply | Parameter))
        if any(each.many for each in parameters_in(terms)):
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

    def _drop_oversized(self) -> None:
        if self._grouping is None and self._group.plan.shape.is_capped:
            self._drop(self._rows, self._rows.beyond_page(), LARGE_RESULT)
        if self._computed_bytes is not None:
            oversized = (self._computed_bytes > paging.PAGE_BYTES).nonzero()[0]
            self._computed_bytes[oversized] = 0
            self._drop(self._rows, oversized.tolist(), LARGE_RESULT)

    def _add(self, source: RowSource, rows: I64, operations: I64, errors: Errors | None) -> None:
        if errors is not None and errors.any():
            self._fail(source, rows, operations, errors)
            kept = (errors == 0).nonzero()[0]
            rows, operations = rows[kept], operations[kept]
        if len(rows) == 0:
            return
        if isinstance(self._rows, ConstantRows):
            self._rows.counts += np.bincount(operations, minlength=len(self.members))
            return
        frame = self._frame(source, rows, operations)
        block = source if isinstance(source, Block) and self._top is None and self._grouping is None else None
        late = self._late if block is not None or self._top is not None else _NONE
        values = [
            None if term is None or index in late else evaluate(term, frame).broadcast(len(rows))
            for index, term in enumerate(self._terms)
        ]
        found: Errors | None = None
        for value in values:
            found = merge_errors(found, None if value is None else value.error)
        if found is not None and found.any():
            self._fail(source, rows, operations, found)
            kept = (found == 0).nonzero()[0]
            rows, operations = rows[kept], operations[kept]
            values = [None if value is None else value.take(kept) for value in values]
        if self._grouping is not None:
            self._group_rows(self._grouping, operations, values)
        elif self._top is not None:
            self._top.add(*self._prune_and_fetch(self._top, source, rows, operations, values))
        elif len(operations):
            self._rows.add(operations, values, block, None if block is None else rows)
            self.string_bytes += len(rows) * self._row_string_bytes(values, block)
            if self._computed_bytes is not None:
                sizes = string_sizes([value for value in values if value is not None], len(rows))
                np.add.at(self._computed_bytes, operations, sizes)
        self._drop_oversized()

    def _row_string_bytes(self, values: Sequence[Value | None], block: Block | None) -> int:
        """Estimate the strings of a row. A page copies each; a computed one is also held and merged first."""
        n_bytes = 0
        for term, value in zip(self._terms, values, strict=True):
            if value is not None:
                dictionary, n_copies = value.dictionary, 1 if isinstance(term, ColumnRef) else 3
            else:
                assert block is not None
                assert isinstance(term, ColumnRef)
                dictionary, n_copies = block.dictionaries.get(term.column), 1
            if dictionary is not None:
                n_bytes += n_copies * dictionary.string_bytes // max(len(dictionary), 1)
        return n_bytes

    def merge(self, other: Collector) -> None:
        """Merge another scan task's collector for the same group, consuming it."""
        self._failures.merge(other._failures)
        self._oversized |= other._oversized
        if other.cancelled is not None:
            known = self.cancelled
            self.cancelled = other.cancelled if known is None else known | other.cancelled
        if self._grouping is not None:
            assert other._grouping is not None
            other._flush()
            self._grouping.join(other._grouping)
        else:
            self._rows.merge(other._rows)
            self.string_bytes += other.string_bytes
            if self._computed_bytes is not None and other._computed_bytes is not None:
                self._computed_bytes += other._computed_bytes
        self._drop_oversized()

    def _drop(self, sink: Grouping | AllRows, oversized: list[int], text: str) -> None:
        """Fail reads that exceed a size limit, and free their rows or groups."""
        if oversized:
            self._oversized |= dict.fromkeys(oversized, text)
            self.abandoned.update(oversized)
            sink.drop(oversized)

    def _frame(self, source: RowSource, rows: I64, operations: I64) -> RowFrame:
        is_shared = len(self.members) == 1 or (len(rows) >= PAIRS_MIN and self._has_shared_outputs)
        return RowFrame(source, self._group.constants, rows, 0 if is_shared else operations, self._evaluator)

    def _group_rows(self, grouping: Grouping, operations: I64, values: list[Value | None]) -> None:
        """Aggregate many pairs through the `Totals` buffer, and few directly."""
        n_keys = len(self._group.plan.shape.group_by)
        keys = [value for value in values[:n_keys] if value is not None]
        if len(operations) >= PAIRS_MIN and grouping.counts is None:
            self._open_totals().add(operations, keys, values[n_keys:])
        elif len(operations):
            grouping.add(operations, keys, values[n_keys:])

    def _prune_and_fetch(
        self, top: TopRows, source: RowSource, rows: I64, operations: I64, values: list[Value | None]
    ) -> tuple[I64, list[Value]]:
        """Drop the rows that cannot be within the limit, and fetch the late columns of the rest."""
        # The first sort column usually decides, and the others are read only if it leaves many ties.
        for n_columns in (1, leading.COLUMNS_MAX):
            if len(rows) < PAIRS_MIN or len(rows) < leading.SURPLUS_MIN * top.n_wanted:
                break
            keys = self._sort_key(top, self._frame(source, rows, operations), values, n_columns)
            kept = top.within_limits(operations, keys)
            rows, operations = rows[kept], operations[kept]
            values = [None if value is None else value.take(kept) for value in values]
        frame = self._frame(source, rows, operations)
        for index in self._late:
            term = self._terms[index]
            assert term is not None
            values[index] = evaluate(term, frame).broadcast(len(rows))
        return operations, [value for value in values if value is not None]

    def _sort_key(
        self, top: TopRows, frame: RowFrame, values: list[Value | None], n_columns: int = leading.COLUMNS_MAX
    ) -> I64:
        terms = self._group.plan.shape.projections
        columns = (
            (values[output] or evaluate(terms[output].term, frame).broadcast(frame.n_rows), is_descending)
            for output, is_descending in top.order
        )
        return leading.first_key(*next(columns)) if n_columns == 1 else leading.sort_key(columns)

    def _fail(self, source: RowSource, rows: I64, operations: I64, errors: Errors) -> None:
        bad = errors.nonzero()[0]
        keys = [gather(source, key, rows[bad]) for key in self._key_ids]
        self._failures.add(operations[bad], keys, errors[bad])
        self.abandoned.update(operations[bad][errors[bad] >= PLUGIN_CODES.start].tolist())

    def results(
        self, workers: Workers = SERIAL
    ) -> tuple[list[tuple[ProcessId, Rows | Partials]], dict[int, Failed]]:
        """Return the result pages in order, each with its sender, and the failures by local index."""
        pages = self._group_pages() if self._grouping is not None else self._row_pages(workers)
        errors: dict[int, tuple[tuple[Scalar, ...], str]] = {
            local: ((), text) for local, text in self._oversized.items()
        }
        errors |= {
            local: (failure.key, failure.cause.message) for local, failure in self._failures.smallest.items()
        }
        members = self._group.members
        number, position = members.number, members.position
        failed = {
            local: Failed(
                int(number[local]), int(position[local]), members.scope_of(local), "read", key, text
            )
            for local, (key, text) in sorted(errors.items())
            if self.cancelled is None or not self.cancelled[local]
        }
        return pages, failed

    def _group_pages(self) -> list[tuple[ProcessId, Rows | Partials]]:
        grouping = self._grouping
        assert grouping is not None
        self._flush()
        senders, positions = self._layout()
        offsets, keys, states = grouping.finish(positions, sum(len(subset) for _, subset in senders))
        if self._group.plan.shape.group_filter is not None:
            offsets, keys, states = filter_reads(
                self._group, self._evaluator, positions, offsets, keys, states
            )
        n_groups = int(offsets[-1])
        keys = keys or [empty(term.type) for term in self._group.plan.shape.group_by]
        sizes = row_sizes(keys, n_groups)
        if sizes.any() or 2 * sum(each.n_bytes for each in states) > paging.PAGE_BYTES:
            for each in states:
                sizes += each.weights(n_groups)
        pages: list[tuple[ProcessId, Rows | Partials]] = []
        for sender, locals_, page, inner in _pages_by_sender(senders, offsets, sizes):
            partials = Partials(
                *self._header(locals_),
                offsets=inner,
                keys=tuple(_column(key, page) for key in keys),
                states=tuple(each.of_groups(page.start, page.stop).compacted() for each in states),
                part=page.part,
                has_more=page.has_more,
            )
            pages.append((sender, partials))
        return pages

    def _row_pages(self, workers: Workers) -> list[tuple[ProcessId, Rows | Partials]]:
        projections = self._group.plan.shape.projections
        self._drop_oversized()
        while True:
            senders, positions = self._layout()
            offsets, columns = self._rows.lay_out(
                positions, sum(len(subset) for _, subset in senders), workers
            )
            n_rows = int(offsets[-1])
            sizes = None if fit_one_page(columns, n_rows) else row_sizes(columns, n_rows)
            if not self._group.plan.shape.is_capped or (sizes is None and n_rows <= paging.PAGE_ROWS):
                break
            too_large = beyond_page(sizes, offsets)
            if len(too_large) == 0:
                break
            # Fail the oversized reads, and lay out the others again.
            by_position = np.argsort(positions, kind="stable")[int(np.count_nonzero(positions < 0)) :]
            self._oversized |= dict.fromkeys(by_position[too_large].tolist(), LARGE_RESULT)
        columns = columns or [empty(projection.term.type) for projection in projections]
        pages: list[tuple[ProcessId, Rows | Partials]] = []
        for sender, locals_, page, inner in _pages_by_sender(senders, offsets, sizes):
            cuts = [partial(_column, value, page) for value in columns]
            rows = Rows(
                *self._header(locals_),
                offsets=inner,
                names=tuple(projection.name for projection in projections),
                columns=tuple(workers_for(workers, (page.stop - page.start) * len(cuts)).run(cuts)),
                part=page.part,
                has_more=page.has_more,
            )
            pages.append((sender, rows))
        return pages

    def _layout(self) -> tuple[list[tuple[ProcessId, I64]], I64]:
        """Return the successful reads by sender, and each read's position in that order, or -1.

        Results are laid out in this order, so each sender's rows are one slice.
        """
        members = self._group.members
        if (
            len(members.senders) == 1
            and self.cancelled is None
            and not (self._failures.smallest or self._oversized)
        ):
            return [(members.senders[0], self._group.every)], self._group.every
        answered = np.ones(len(members), np.bool_)
        answered[[*self._failures.smallest, *self._oversized]] = False
        if self.cancelled is not None:
            answered &= ~self.cancelled
        senders = members.by_sender(answered.nonzero()[0])
        positions = np.full(len(members), -1, np.int64)
        start = 0
        for _, locals_ in senders:
            positions[locals_] = np.arange(start, start + len(locals_))
            start += len(locals_)
        return senders, positions

    def _header(self, locals_: I64) -> tuple[I64, I64, I64, tuple[Scope, ...]]:
        """Return the header fields of some reads: numbers, log positions, scope indices and scopes."""
        members = self._group.members
        named = members.scopes
        scopes = members.scope[locals_]
        if len(named) > 1:
            numbers = np.bincount(scopes).nonzero()[0]
            scopes = numbers.searchsorted(scopes)
            named = [named[number] for number in numbers.tolist()]
        return members.number[locals_], members.position[locals_], scopes.astype(np.int64), tuple(named)


def _column(value: Value, page: PageSpan) -> Column:
    """Return one page's slice of a column."""
    if page.stop - page.start < len(value.data):
        value = value.slice(page.start, page.stop)
    return to_column(value)


def _pages_by_sender(
    senders: list[tuple[ProcessId, I64]], offsets: I64, sizes: I64 | None
) -> Iterator[tuple[ProcessId, I64, PageSpan, I64]]:
    """Yield each page as (sender, its reads, its span in the whole layout, its reads' offsets in the page).

    If `sizes` is None, each sender gets one page.
    """
    first = 0
    for sender, locals_ in senders:
        bounds = offsets[first : first + len(locals_) + 1]
        start, stop = int(bounds[0]), int(bounds[-1])
        first += len(locals_)
        if sizes is None:
            yield sender, locals_, PageSpan(start, stop, 0, len(locals_), 0, False), bounds - start
            continue
        for page in paginate(sizes[start:stop], bounds - start):
            inner = np.clip(bounds[page.first : page.last + 1] - start, page.start, page.stop)
            placed = replace(page, start=page.start + start, stop=page.stop + start)
            yield sender, locals_[page.first : page.last], placed, inner - page.start
