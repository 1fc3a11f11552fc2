"""Match rows with all operations of one shape: probe a predicate index, then test the other conjuncts.

`BatchMatcher` uses a `Matcher` for shapes that need their own index or have no access path, and pinned reads
use one directly. The output is every (row, operation) pair whose predicate is TRUE or an ERROR.

The access path is chosen on a sample of the rows, and affects only speed. Without one, the predicate is
evaluated on the whole block per operation or, for few rows, on the cross product.

Benchmarks for the thresholds: ``bench-engine``, ``bench-shared`` and ``bench-application``.
"""

from collections.abc import Iterator, Sequence
from copy import copy
from itertools import pairwise
from typing import TYPE_CHECKING

import msgspec
import numpy as np
from msgspec.structs import replace

from crescando.common.lazy import lazy_import
from crescando.compute import kernels
from crescando.compute.columns.sort_keys import I64, Mask
from crescando.compute.expressions.constants import Constants
from crescando.compute.expressions.evaluate import satisfied
from crescando.compute.expressions.frame import RowFrame, RowSource, Selection
from crescando.compute.expressions.fused import Evaluator
from crescando.compute.expressions.values import Errors
from crescando.compute.kernels.grouping import group_order
from crescando.compute.statement.shape import Term
from crescando.engine.plan import ColumnPath, CompositePath, ComputedPath, ShapePlan, n_nodes
from crescando.engine.scan.match.computed import ComputedJoin, is_shared
from crescando.engine.scan.match.index import CHUNK_PAIRS
from crescando.engine.scan.match.join import Bounds, ColumnJoin
from crescando.engine.scan.match.sampling import TableSample
from crescando.engine.storage.table import ScanTable

if TYPE_CHECKING:
    from crescando.compute.expressions.strings import literal_prefixes
else:
    lazy_import(globals(), "crescando.compute.expressions.strings", "literal_prefixes")

BLOCK_ROWS = 1 << 16
"""The default block size, at which a few columns stay in the L2 cache (measured)."""

WIDE_BLOCK_ROWS = 1 << 18
"""The block size if an index discards most rows. Little then needs to stay in the cache, and each shape costs
about 40 µs per block (measured).
"""

POINT_BLOCK_ROWS = 1 << 20
"""The block size for equalities, which also match few rows. It bounds the delay of a cancellation."""

_CROSS_ROWS_MAX = 512
"""Up to this many rows, one evaluation over the cross product is faster than one per operation."""

_RUN_PAIRS_MIN = 1_024
"""Runs of this many pairs of one operation are evaluated separately, which avoids gathering constants."""

_UNRANKED_OPERATIONS_MAX = 16
"""The comparisons of so many operations with every string cost about as much as sorting those."""

_SAMPLE_OPERATIONS = 64
"""About this many operations are sampled to estimate a path."""

_POINT_COST, _INTERVAL_COST, _PAIR_COST = 1.0, 3.0, 30.0
"""The costs of probing a point index and an interval index per row, and of checking a candidate pair. The
unit is a point probe, about a nanosecond (measured); the other two are guesses.
"""

_NODE_COST = 5.0
"""The cost per row of one expression node: a guess between an addition and a checked multiplication."""

_MARGIN = 1.25
"""A path is not estimated if the best so far costs at most this multiple of its probes alone, since it could
save at most a fifth.
"""

Path = ColumnPath | CompositePath | ComputedPath


class Matched(msgspec.Struct):
    """A chunk of matching (row, operation) pairs, as parallel arrays.

    Attributes
    ----------
    rows, operations : ndarray of int64, shape (n,)
        The row in the source, and the operation's local index or batch index.
    errors : ndarray of uint8 or None
        The cause where the predicate is an ERROR, 0 where it is TRUE.
    """

    rows: I64
    operations: I64
    errors: Errors | None

    def pick(self, pairs: I64 | Mask | slice) -> Matched:
        """Return a subset of the pairs."""
        errors = None if self.errors is None else self.errors[pairs]
        return Matched(self.rows[pairs], self.operations[pairs], errors)

    def split(self, owner_of: I64, n_owners: int, local_of: I64) -> Iterator[tuple[int, Matched]]:
        """Yield the pairs by the owner of their operation, which is renumbered by `local_of`."""
        if len(self.rows) == 0:
            return
        if n_owners == 1 and local_of[-1] == len(local_of) - 1:
            yield 0, self  # The owner has the whole batch.
            return
        local = Matched(self.rows, local_of[self.operations], self.errors)
        if n_owners == 1:
            yield 0, local
            return
        owners = owner_of[self.operations]
        if not np.count_nonzero(owners != owners[0]):
            yield int(owners[0]), local
            return
        order, offsets = kernels.selected(group_order)(owners, n_owners)
        bounds = offsets.tolist()
        for owner in (offsets[1:] > offsets[:-1]).nonzero()[0].tolist():
            yield owner, local.pick(order[bounds[owner] : bounds[owner + 1]])

    @staticmethod
    def join(chunks: Sequence[Matched]) -> Matched:
        """Concatenate one or more chunks."""
        if len(chunks) == 1:
            return chunks[0]
        errors = None
        if any(each.errors is not None for each in chunks):
            errors = np.concatenate(
                [
                    np.zeros(len(each.rows), np.uint8) if each.errors is None else each.errors
                    for each in chunks
                ]
            )
        rows = np.concatenate([each.rows for each in chunks])
        return Matched(rows, np.concatenate([each.operations for each in chunks]), errors)


def filter_pairs(
    source: RowSource,
    rows: I64,
    operations: I64,
    terms: tuple[Term, ...],
    constants: Constants,
    evaluator: Evaluator,
) -> Iterator[Matched]:
    """Evaluate conjuncts on pairs and keep those where none is FALSE or UNKNOWN."""
    if len(rows) == 0:
        return
    if not terms:
        yield Matched(rows, operations, None)
        return
    runs: list[tuple[slice, I64 | int]] = [(slice(None), operations)]
    if len(rows) >= _RUN_PAIRS_MIN:
        changes = operations[1:] != operations[:-1]
        if (np.count_nonzero(changes) + 1) * _RUN_PAIRS_MIN <= len(rows):
            bounds = [0, *(changes.nonzero()[0] + 1).tolist(), len(rows)]
            runs = [(slice(start, stop), int(operations[start])) for start, stop in pairwise(bounds)]
    for run, chosen in runs:
        subset = Matched(rows[run], operations[run], None)
        frame = RowFrame(source, constants, subset.rows, chosen, evaluator)
        mask, subset.errors = satisfied(terms, frame)
        kept = (mask if subset.errors is None else mask | (subset.errors != 0)).nonzero()[0]
        if len(kept):
            yield subset.pick(kept)


class Matcher:
    """Matches the operations of one shape with stored rows or row images of one table.

    `constants` covers the whole group; `operations` selects the members to match, in ascending order. `path`
    is the chosen access path, or None if the shape has none.
    """

    def __init__(
        self,
        plan: ShapePlan,
        constants: Constants,
        operations: I64,
        table: ScanTable,
        evaluator: Evaluator,
        sample: TableSample | None = None,
    ) -> None:
        self._plan = plan
        self.constants = self._constants = constants
        self._operations = operations
        self._evaluator = evaluator
        self._table = table
        self._sample = TableSample(table) if sample is None else sample
        self.bounds = Bounds(table, constants)
        self.path = self._choose()
        self._prefix_only = _prefix_only(self.path, constants)
        self._index: ColumnJoin | ComputedJoin | None = None
        self._window: tuple[int, int, Matcher] | None = None

    def window(self, start: int, stop: int) -> Matcher:
        """Return a matcher of operations ``start:stop``, and possibly earlier ones, by the same path."""
        if self._window is None or start < self._window[0] or stop != self._window[1]:
            matcher = copy(self)
            matcher._window = None
            if stop - start < len(self._operations):
                matcher._operations, matcher._index = self._operations[start:stop], None
            self._window = start, stop, matcher
        return self._window[2]

    @property
    def probe_cost(self) -> int:
        """The estimated cost per row, counting each pass over it as one index probe."""
        plan = self._plan
        is_once = self.path is not None or (plan.conjuncts and not plan.has_where_parameters)
        return 1 if is_once else len(self._operations)

    @property
    def block_rows(self) -> int:
        """The block size that suits the access path."""
        if not isinstance(self.path, ColumnPath | CompositePath):
            return BLOCK_ROWS
        are_points = all(part.is_point for part in self.path.parts)
        return POINT_BLOCK_ROWS if are_points else WIDE_BLOCK_ROWS

    def build_indexes(self) -> None:
        """Build the index now, instead of on first use."""
        self._get_index()

    def match(
        self, source: RowSource, rows: I64 | None, skipped: Mask | None = None, live: Mask | None = None
    ) -> Iterator[Matched]:
        """Yield the matching pairs in chunks.

        Parameters
        ----------
        rows : ndarray of int64 or None
            The rows to match; None for all.
        skipped : ndarray of bool, shape (n_operations,), or None
            The members of the group to omit.
        live : ndarray of bool, shape (source.n_rows,), or None
            The rows that are not deleted; cheaper than `rows` if few are.
        """
        join = self._get_index()
        if join is None and live is not None and rows is None:
            rows = live.nonzero()[0]
        if source.n_rows == 0 or (rows is not None and len(rows) == 0):
            return
        if join is None:
            subset = source if rows is None else Selection(source, rows)
            for matched in self._match_all(subset, skipped):
                yield matched if rows is None else replace(matched, rows=rows[matched.rows])
            return
        for at, operations, rest in self._candidates(join, source, rows):
            yield from self._check(source, at, operations, rest, skipped, live)

    def _check(
        self,
        source: RowSource,
        rows: I64,
        operations: I64,
        rest: tuple[Term, ...],
        skipped: Mask | None,
        live: Mask | None,
    ) -> Iterator[Matched]:
        kept = None if skipped is None else ~skipped[operations]
        if live is not None:
            kept = live[rows] if kept is None else kept & live[rows]
        if kept is not None:
            rows, operations = rows[kept], operations[kept]
        yield from filter_pairs(source, rows, operations, rest, self._constants, self._evaluator)

    def _get_index(self) -> ColumnJoin | ComputedJoin | None:
        """Return the predicate index, building it on first use."""
        if self._index is None and self.path is not None:
            self._index = self._build_index(self.path, self._operations)
        return self._index

    def _candidates(
        self, join: ColumnJoin | ComputedJoin, source: RowSource, rows: I64 | None
    ) -> Iterator[tuple[I64, I64, tuple[Term, ...]]]:
        if isinstance(join, ComputedJoin):
            yield from join.candidates(source, rows)
            return
        for at, operations in join.probe(source, rows):
            yield from self._with_rest(at, operations)

    def _with_rest(self, rows: I64, operations: I64) -> Iterator[tuple[I64, I64, tuple[Term, ...]]]:
        """Yield the candidates of `path` with the conjuncts that they must still pass."""
        assert isinstance(self.path, ColumnPath | CompositePath)
        if self._prefix_only is None:
            yield rows, operations, self.path.rest
            return
        assert isinstance(self.path, ColumnPath)
        prefix_only = self._prefix_only[operations]
        for kept, rest in ((prefix_only, self.path.others), (~prefix_only, self.path.rest)):
            if kept.all():
                yield rows, operations, rest
            elif kept.any():
                yield rows[kept], operations[kept], rest

    def _build_index(self, path: Path, operations: I64) -> ColumnJoin | ComputedJoin:
        if isinstance(path, ComputedPath):
            return ComputedJoin(path, self._constants, operations, self._evaluator)
        return ColumnJoin(path, self.bounds, operations)

    def costs(self) -> list[tuple[Path, float]]:
        """Return every access path with its estimated cost per row, in index probes."""
        return [(path, self._cost(path)) for path in self._paths()]

    def _paths(self) -> list[Path]:
        plan = self._plan
        paths: list[Path] = [
            each
            for each in plan.column_paths
            if not (_lacks_prefixes(each, self._constants) or self._needs_costly_ranks(each))
        ]
        paths += plan.composites
        paths.extend(
            path for path in plan.computed if is_shared(path.term, self._constants, self._operations)
        )
        return paths

    def _needs_costly_ranks(self, path: ColumnPath) -> bool:
        """Return whether a few operations should compare strings instead of sorting a large dictionary."""
        dictionary = None if path.is_point else self._table.dictionaries.get(path.column)
        are_few = len(self._operations) <= _UNRANKED_OPERATIONS_MAX
        return are_few and dictionary is not None and dictionary.is_costly_to_rank

    def _choose(self) -> Path | None:
        """Return the access path that is cheapest on the sample, within `_MARGIN`."""
        paths = self._paths()
        if len(paths) <= 1:
            return paths[0] if paths else None
        best, least = None, np.inf
        for path in paths:
            # With many shapes, estimating takes much of a batch's time.
            if least > _MARGIN * _probe_cost(path):
                cost = self._cost(path)
                if cost < least:
                    best, least = path, cost
        return best

    def _cost(self, path: Path) -> float:
        """Estimate a path's cost per row, in index probes."""
        n_operations = self._constants.n
        step = max(n_operations // _SAMPLE_OPERATIONS, 1)
        n_rows = self._sample.n_rows
        if n_rows == 0:
            n_pairs = 0
        elif isinstance(path, ColumnPath) and (path.is_point or path.column not in self._table.dictionaries):
            # Count without building an index. String ranges are excluded, since they need all ranks.
            low, high, owners = self.bounds.of(path)
            if step > 1:
                chosen = owners % step == 0
                low, high = low[chosen], high[chosen]
            n_pairs = sum(self._sample.counts(path, low.tolist(), high.tolist()))
        else:
            join = self._build_index(path, np.arange(0, n_operations, step))
            n_pairs = sum(len(found) for found, _ in join.probe(self._sample, None))
        share = n_pairs / max(n_rows * -(-n_operations // step), 1)
        return _probe_cost(path) + _PAIR_COST * share * n_operations

    def _match_all(self, source: RowSource, skipped: Mask | None) -> Iterator[Matched]:
        """Match every row of a source without an index."""
        operations = self._operations
        if skipped is not None:
            operations = operations[~skipped[operations]]
        if len(operations) == 0:
            return
        if self._plan.conjuncts and not self._plan.has_where_parameters:
            yield from self._match_shared(source, operations)
        elif self._plan.conjuncts and source.n_rows > _CROSS_ROWS_MAX:
            for operation in operations.tolist():
                yield from self._match_one(source, operation)
        else:
            every = np.arange(source.n_rows)
            step = max(CHUNK_PAIRS // source.n_rows, 1)
            for start in range(0, len(operations), step):
                subset = operations[start : start + step]
                rows, items = np.tile(every, len(subset)), np.repeat(subset, source.n_rows)
                yield from filter_pairs(
                    source, rows, items, self._plan.conjuncts, self._constants, self._evaluator
                )

    def _match_one(self, source: RowSource, operation: int) -> Iterator[Matched]:
        """Evaluate the whole predicate of one operation on every row."""
        frame = RowFrame(source, self._constants, None, operation, self._evaluator)
        mask, errors = satisfied(self._plan.conjuncts, frame)
        if errors is not None:
            mask = mask | (errors != 0)
        kept = mask.nonzero()[0]
        if len(kept):
            found = np.full(len(kept), operation)
            yield Matched(kept, found, None if errors is None else errors[kept])

    def _match_shared(self, source: RowSource, operations: I64) -> Iterator[Matched]:
        """Evaluate a predicate without constants once for all operations."""
        for found in self._match_one(source, int(operations[0])):
            step = max(CHUNK_PAIRS // len(found.rows), 1)
            for start in range(0, len(operations), step):
                subset = operations[start : start + step]
                rows, items = np.tile(found.rows, len(subset)), np.repeat(subset, len(found.rows))
                yield Matched(
                    rows, items, None if found.errors is None else np.tile(found.errors, len(subset))
                )


def _lacks_prefixes(path: ColumnPath, constants: Constants) -> bool:
    """Return whether all LIKE patterns begin with a wildcard. Their index would sort the strings in vain."""
    if len(path.comparisons) > 1 or path.comparisons[0][0] != "like":
        return False
    patterns = constants.scalar(path.comparisons[0][1])
    n_bytes, is_literal, _ = literal_prefixes(patterns.get_dictionary())
    return not ((n_bytes > 0) | is_literal)[patterns.data].any()


def _prefix_only(path: Path | None, constants: Constants) -> Mask | None:
    """Return which operations' LIKE patterns test only a prefix, so that the index alone decides them."""
    if not isinstance(path, ColumnPath) or path.comparisons[0][0] != "like":
        return None
    patterns = constants.scalar(path.comparisons[0][1])
    _, _, is_prefix = literal_prefixes(patterns.get_dictionary())
    prefix_only: Mask = is_prefix[patterns.data]
    return prefix_only


def _probe_cost(path: Path) -> float:
    """Return a path's cost per row when it finds no candidates."""
    if isinstance(path, ComputedPath):
        return _NODE_COST * n_nodes(path.term) + (_POINT_COST if path.is_point else _INTERVAL_COST)
    return sum(_POINT_COST if part.is_point else _INTERVAL_COST for part in path.parts)
