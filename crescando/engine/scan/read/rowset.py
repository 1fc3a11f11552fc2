"""Hold the result rows of a collector's reads: all matches (`AllRows`) or the first few (`TopRows`).

Plain columns of stored rows are materialised late: only row numbers are kept, and the values are copied once,
directly to their position in the result. This is safe because such rows are clean: no write of the batch
changes them.

`TopRows` uses a total order: the ORDER BY columns, then all other output columns, with NULL lowest and NaN
highest. Rows that still tie are indistinguishable, so the result depends on neither the storage layout nor
the arrival order.

Benchmarks for the thresholds: ``bench-shared`` and ``bench-engine``.
"""

from collections.abc import Iterable, Iterator, Sequence
from functools import partial
from itertools import groupby, pairwise

import msgspec
import numpy as np

from crescando.compute import kernels
from crescando.compute.columns import radix
from crescando.compute.columns.dtypes import PHYSICAL
from crescando.compute.columns.encoded import EncodedColumn
from crescando.compute.columns.frame_of_reference import FrameOfReference
from crescando.compute.columns.sort_keys import I64, Mask
from crescando.compute.expressions.string_order import is_coded, leading_strings, shrunk
from crescando.compute.expressions.values import Value, as_integers, concatenate, sort_keys
from crescando.compute.kernels import reducing
from crescando.compute.kernels.grouping import group_ranks, scatter
from crescando.compute.kernels.limits import within_limits
from crescando.compute.statement.shape import ColumnRef, Sort, Term
from crescando.engine import paging
from crescando.engine.parallel import SERIAL, Workers, workers_for
from crescando.engine.scan.read.leading import first_key
from crescando.engine.storage.segment import Block

_PENDING_MIN = 1 << 14
"""Fewer pending rows are not worth trimming."""

_HEAP_ROWS_MAX = 256
"""For a larger limit, NumPy's partition is faster than the compiled kernel's heap."""

_SORTED_ROWS_MAX = 256
"""Of more rows, only those whose strings can be within the limit are sorted."""

_KERNEL_ROWS = 128
"""NumPy indexing copies fewer rows than this faster than a kernel call."""


class _RowChunk(msgspec.Struct):
    """Some result rows, as parallel arrays.

    Attributes
    ----------
    operations : ndarray of int64, shape (n,)
        The read to which each row belongs.
    values : sequence of Value or None
        The outputs; None for a column that is still in the table.
    block, rows : Block and ndarray of int64, or None
        Where those columns are. Rows are numbered from the start of the block's segment.
    """

    operations: I64
    values: Sequence[Value | None]
    block: Block | None = None
    rows: I64 | None = None

    def keep(self, kept: Mask) -> _RowChunk:
        """Return a subset of the rows."""
        return _RowChunk(
            self.operations[kept],
            [None if value is None else value.take(kept) for value in self.values],
            self.block,
            None if self.rows is None else self.rows[kept],
        )


class AllRows:
    """All matching rows of some reads, whose output expressions are `terms`."""

    def __init__(self, terms: Sequence[Term]) -> None:
        self._terms = terms
        self._chunks: list[_RowChunk] = []
        self._n_pending = 0
        self._n_checked = 0

    def add(
        self,
        operations: I64,
        values: Sequence[Value | None],
        block: Block | None = None,
        rows: I64 | None = None,
    ) -> None:
        """Add rows, given the read and the error-free outputs of each.

        An output of None is a plain column, to be copied later from `rows` of `block`.
        """
        if block is not None and rows is not None and block.start:
            rows = rows + block.start
        self._chunks.append(_RowChunk(operations, values, block, rows))
        self._n_pending += len(operations)

    @property
    def n_entries(self) -> int:
        """The number of rows that are held."""
        return self._n_pending

    def merge(self, other: AllRows) -> None:
        """Append the rows of another scan task."""
        self._chunks.extend(other._chunks)
        self._n_pending += other._n_pending

    def beyond_page(self) -> list[int]:
        """Return the reads that already have more rows than a page.

        The reads are counted again only after the total number of rows has doubled.
        """
        if self._n_pending <= max(2 * self._n_checked, paging.PAGE_ROWS):
            return []
        self._n_checked = self._n_pending
        found: list[int] = (np.bincount(self._operations()) > paging.PAGE_ROWS).nonzero()[0].tolist()
        return found

    def drop(self, operations: Sequence[int]) -> None:
        """Discard the rows of some reads."""
        self._chunks = [chunk.keep(~np.isin(chunk.operations, operations)) for chunk in self._chunks]
        self._n_pending = sum(len(chunk.operations) for chunk in self._chunks)

    def lay_out(self, positions: I64, n_reads: int, workers: Workers = SERIAL) -> tuple[I64, list[Value]]:
        """Return (offsets, columns) with the rows grouped by read; there are no columns if nothing was added.

        `positions` gives each read's position among the `n_reads` results, or -1 to omit its rows.
        """
        if not self._chunks:
            return np.zeros(n_reads + 1, np.int64), []
        if len(self._chunks) > 1:
            self._merge_chunks()
        at, offsets = kernels.selected(group_ranks)(positions[self._operations()], n_reads)
        return offsets, self._gather(range(len(self._terms)), at, int(offsets[-1]), workers)

    def _gather(self, outputs: Sequence[int], at: I64, n_rows: int, workers: Workers = SERIAL) -> list[Value]:
        """Return some outputs with pending row i at ``at[i]``; rows placed at `n_rows` are omitted."""
        buffers = [
            (output, term.column, self._allocate(output, term, n_rows))
            for output in outputs
            if isinstance(term := self._terms[output], ColumnRef)
        ]
        workers = workers_for(workers, n_rows * len(outputs))
        if workers.width == 1:
            self._copy(buffers, at, 0, len(at))
        elif buffers:
            # Divide the work by rows, since columns differ in cost.
            bounds = [len(at) * share // workers.width for share in range(workers.width + 1)]
            workers.run([partial(self._copy, buffers, at, start, stop) for start, stop in pairwise(bounds)])
        columns = {output: buffer.slice(0, n_rows) for output, _, buffer in buffers}
        if len(columns) < len(outputs):
            computed = [output for output in outputs if output not in columns]
            order = np.empty(n_rows + 1, np.int64)
            order[at] = np.arange(len(at))
            values = workers.run([partial(self._computed, output, order[:n_rows]) for output in computed])
            columns.update(zip(computed, values, strict=True))
        return [columns[output] for output in outputs]

    def _operations(self) -> I64:
        operations = [chunk.operations for chunk in self._chunks]
        return operations[0] if len(operations) == 1 else np.concatenate(operations)

    def _merge_chunks(self) -> None:
        """Merge consecutive chunks that hold only row numbers of the same segment."""
        merged: list[_RowChunk] = []
        for _, subset in groupby(self._chunks, _segment_id):
            chunks = list(subset)
            first = chunks[0]
            if len(chunks) > 1 and first.rows is not None and not any(map(_is_materialized, first.values)):
                operations = np.concatenate([chunk.operations for chunk in chunks])
                rows = np.concatenate([chunk.rows for chunk in chunks if chunk.rows is not None])
                chunks = [_RowChunk(operations, first.values, first.block, rows)]
            merged.extend(chunks)
        self._chunks = merged

    def _allocate(self, output: int, term: ColumnRef, n_rows: int) -> Value:
        """Allocate an output column, with one extra element that receives all omitted rows."""
        has_mask, dictionary = False, None
        for chunk in self._chunks:
            if chunk.block is not None:
                has_mask |= term.column in chunk.block.segment.valid
                dictionary = chunk.block.dictionaries.get(term.column)
            elif (value := chunk.values[output]) is not None:
                has_mask |= value.valid is not None
                dictionary = value.dictionary
        valid = np.empty(n_rows + 1, np.bool_) if has_mask else None
        if valid is not None:
            valid.fill(True)
        return Value(term.type, np.empty(n_rows + 1, PHYSICAL[term.type]), valid, None, dictionary)

    def _copy(self, buffers: Sequence[tuple[int, int, Value]], at: I64, start: int, stop: int) -> None:
        """Copy the plain columns of pending rows ``start:stop`` to their positions in the output."""
        copy_widened, copy_bits = (
            kernels.selected(reducing.copy_widened),
            kernels.selected(reducing.copy_bits),
        )
        end = 0
        for chunk in self._chunks:
            begin, end = end, end + len(chunk.operations)
            subset = slice(max(start - begin, 0), max(min(stop, end) - begin, 0))
            if subset.start >= subset.stop:
                continue
            targets = at[begin:end][subset]
            if chunk.block is None or chunk.rows is None:
                for output, _, buffer in buffers:
                    value = chunk.values[output]
                    assert value is not None
                    buffer.data[targets] = value.data[subset]
                    if buffer.valid is not None and value.valid is not None:
                        buffer.valid[targets] = value.valid[subset]
                continue
            rows, segment = np.ascontiguousarray(chunk.rows[subset], np.int64), chunk.block.segment
            for _, column, buffer in buffers:
                lane = segment.data[column]
                if type(lane) is FrameOfReference and lane.scale > 0:
                    copy_widened(buffer.data, targets, lane.numbers, rows, lane.base, lane.scale)
                elif len(rows) < _KERNEL_ROWS or isinstance(lane, EncodedColumn):
                    buffer.data[targets] = lane[rows]
                else:
                    kernels.selected(scatter)(as_integers(buffer.data), targets, as_integers(lane), rows)
                if buffer.valid is not None and column in segment.valid:
                    copy_bits(buffer.valid, targets, segment.valid[column].packed, rows)

    def _computed(self, output: int, order: I64) -> Value:
        """Return a computed output, with its rows in the given order."""
        values = [value for chunk in self._chunks if (value := chunk.values[output]) is not None]
        return concatenate(values, [len(chunk.operations) for chunk in self._chunks]).take(order)


def _segment_id(chunk: _RowChunk) -> int:
    return 0 if chunk.block is None else id(chunk.block.segment)


def _is_materialized(value: Value | None) -> bool:
    return value is not None


class TopRows(AllRows):
    """The first rows of some reads, each with its own limit. Excess rows are trimmed as they accumulate."""

    def __init__(self, terms: Sequence[Term], order: Sequence[Sort], limits: I64) -> None:
        super().__init__(terms)
        self._is_descending: dict[int, bool] = {}
        for sort in order:
            self._is_descending.setdefault(sort.output, sort.is_descending)
        for output in range(len(terms)):
            self._is_descending.setdefault(output, False)
        self._limits = np.ascontiguousarray(limits, np.int64)
        self.n_wanted: int = sum(limits.tolist())
        """The sum of the limits."""
        self._n_trimmed = 0

    @property
    def order(self) -> Iterable[tuple[int, bool]]:
        """The total order as (output, is descending)."""
        return self._is_descending.items()

    @property
    def limits(self) -> I64:
        """The limit of each read."""
        return self._limits

    def within_limits(self, operations: I64, keys: I64) -> I64:
        """Return the pairs that have the least keys of their reads, with ties."""
        reads = np.ascontiguousarray(operations, np.int64)
        kernel = (
            within_limits
            if self.n_wanted > _HEAP_ROWS_MAX * len(self._limits)
            else kernels.selected(within_limits)
        )
        return kernel(reads, np.ascontiguousarray(keys), self._limits)

    def add(
        self,
        operations: I64,
        values: Sequence[Value | None],
        block: Block | None = None,
        rows: I64 | None = None,
    ) -> None:
        """Add rows; see `AllRows.add`."""
        kept = [
            value if value is None or isinstance(term, ColumnRef) else shrunk(value)
            for term, value in zip(self._terms, values, strict=True)
        ]
        super().add(operations, kept, block, rows)
        self._trim_if_many()

    def merge(self, other: AllRows) -> None:
        """Append the rows of another scan task."""
        super().merge(other)
        self._trim_if_many()

    def _trim_if_many(self) -> None:
        if self._n_pending > max(_PENDING_MIN, 2 * self._n_trimmed):
            self._trim()

    def lay_out(self, positions: I64, n_reads: int, workers: Workers = SERIAL) -> tuple[I64, list[Value]]:
        """Return the first rows of each read, in sort order; see `AllRows.lay_out`."""
        if not self._chunks:
            return super().lay_out(positions, n_reads, workers)
        operations = self._operations()
        kept = self._first(operations)
        targets, offsets = kernels.selected(group_ranks)(positions[operations[kept]], n_reads)
        return offsets, self._outputs(range(len(self._terms)), kept, targets, int(offsets[-1]))

    def _outputs(self, outputs: Sequence[int], kept: I64, targets: I64, n_rows: int) -> list[Value]:
        if self._is_one_copied_chunk:
            order = np.empty(n_rows + 1, np.int64)
            order[targets] = kept
            return [self._pending(output).take(order[:n_rows]) for output in outputs]
        at = np.full(self._n_pending, n_rows)
        at[kept] = targets
        return self._gather(outputs, at, n_rows)

    @property
    def _is_one_copied_chunk(self) -> bool:
        return len(self._chunks) == 1 and self._chunks[0].block is None

    def _pending(self, output: int) -> Value:
        """Return one output of all pending rows."""
        if self._is_one_copied_chunk and (value := self._chunks[0].values[output]) is not None:
            return value
        return self._gather((output,), np.arange(self._n_pending), self._n_pending)[0]

    def _trim(self) -> None:
        """Keep only the first rows of each read, in any order."""
        operations = self._operations()
        kept = self._first(operations, needs_order=False)
        values = self._outputs(range(len(self._terms)), kept, np.arange(len(kept)), len(kept))
        self._chunks = [_RowChunk(operations[kept], values)]
        self._n_pending = self._n_trimmed = len(kept)

    def _first(self, operations: I64, *, needs_order: bool = True) -> I64:
        """Return the first pending rows of each read, in order; columns are read only while ties remain."""
        if len(self._limits) == 1 and (limit := self.n_wanted) >= radix.ROWS_MIN:
            start = 0 if needs_order else limit - 1
            return radix.radix_order(self._sort_keys(), len(operations), start, limit)
        kept = every = np.arange(len(operations))
        runs = operations
        for output, is_descending in self._is_descending.items():
            value = self._pending(output)
            if is_coded(value) and len(kept) > _SORTED_ROWS_MAX:
                limits = self._limits if kept is every else self._limits_of_runs(operations[kept], runs)
                chosen = leading_strings(runs, limits, value.take(kept), is_descending=is_descending)
                kept, runs = kept[chosen], runs[chosen]
            elif kept is every:
                kept = self.within_limits(operations, first_key(value, is_descending))
                runs = operations[kept]
            keys = np.array([*reversed(sort_keys(value.take(kept), is_descending=is_descending)), runs])
            order = np.lexsort(keys)
            kept, keys = kept[order], keys.take(order, axis=1)
            differs = np.logical_or.reduce(keys[:, 1:] != keys[:, :-1])
            if np.count_nonzero(differs) == len(differs):
                break
            runs = np.append(0, differs.cumsum())
        ordered = operations[kept]
        first: I64 = kept[_ranks(ordered) < self._limits[ordered]]
        return first

    def _limits_of_runs(self, operations: I64, runs: I64) -> I64:
        """Return how many rows of each run of ties are within the limit, given the rows in their order."""
        firsts = runs.searchsorted(np.arange(runs[-1] + 1))
        limits: I64 = np.maximum(self._limits[operations[firsts]] - _ranks(operations)[firsts], 0)
        return limits

    def _sort_keys(self) -> Iterator[radix.SortKey]:
        for output, is_descending in self._is_descending.items():
            value = self._pending(output)
            strings = value.get_dictionary() if value.type.is_textual else None
            yield radix.SortKey(value.data, value.valid, strings, is_descending)


class ConstantRows(AllRows):
    """The first rows of reads whose outputs are constants, as in ``EXISTS``. Only their number matters.

    `values` has the outputs of each read, and the collector adds the matches to `counts`.
    """

    def __init__(self, terms: Sequence[Term], values: Sequence[Value], limits: I64) -> None:
        super().__init__(terms)
        self._values, self._limits = values, limits.astype(np.int64)
        self.counts = np.zeros(len(limits), np.int64)

    def merge(self, other: AllRows) -> None:
        """Add the matches of another scan task."""
        assert isinstance(other, ConstantRows)
        self.counts += other.counts

    def drop(self, operations: Sequence[int]) -> None:
        """Discard the rows of some reads."""
        self._limits[list(operations)] = 0

    def lay_out(self, positions: I64, n_reads: int, workers: Workers = SERIAL) -> tuple[I64, list[Value]]:
        """See `AllRows.lay_out`."""
        reads = positions.argsort()[len(positions) - n_reads :]
        counts = np.minimum(self.counts, self._limits)[reads]
        owners = reads.repeat(counts)
        return np.append(0, counts.cumsum()), [each.take(owners) for each in self._values]


def _ranks(operations: I64) -> I64:
    """Return each row's index within its read; `operations` is ascending."""
    return np.arange(len(operations)) - operations.searchsorted(operations)
