"""Evaluates a `terms.Callback` on a batch of rows from DuckDB."""

from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from typing import Any

from crescando.client.data.column_rows import ValueRows
from crescando.client.memory.guard import ClientGuard
from crescando.common.cgroups import usable_cores
from crescando.compute.guard import UNCLAIMED_BYTES
from crescando.compute.statement.functions import Cause
from crescando.compute.statement.row_errors import NO_MEMORY
from crescando.compute.statement.shape import Apply, ColumnRef
from crescando.errors import QueryMemoryError, ReadFailedError
from crescando.query.execute.analytic import lists, short_batches
from crescando.query.execute.analytic.exchange import array_of, value_of
from crescando.query.execute.analytic.partition_sizes import PartitionSizes
from crescando.query.execute.analytic.terms import Callback

_callers: dict[int, Caller] = {}


class Caller:
    """A running query. DuckDB's functions serve all queries, so each call names its connection."""

    def __init__(self, guard: ClientGuard) -> None:
        self._guard = guard
        self._windows: dict[int, PartitionSizes] = {}
        self.has_windows = True
        """False if DuckDB has replaced them with joins, which copy no results."""
        self.refusal: QueryMemoryError | None = None
        """The error of a call that had no memory, of which DuckDB keeps only the message."""

    @staticmethod
    def of(connection: int) -> Caller:
        """Return the query that runs on a connection."""
        return _callers[connection]

    @contextmanager
    def at(self, connection: int) -> Iterator[None]:
        """Receive the calls from a connection during a block."""
        _callers[connection] = self
        try:
            yield
        finally:
            del _callers[connection]

    def check(self) -> None:
        """Raise if the query has been cancelled. DuckDB itself checks only between two vectors."""
        self._guard.run(self._guard.check)

    def claim(self, n_bytes: int) -> None:
        """Claim memory that DuckDB is about to allocate."""
        self._guarded(self._guard.claim, n_bytes)

    def claim_partitions(self, window: int, hashes: Any, sizes: Any) -> None:
        """Measure some input of a window, and claim the memory of its results."""
        if not self.has_windows:
            return
        if window not in self._windows:
            self._windows.setdefault(window, PartitionSizes(usable_cores()))
        if n_bytes := self._windows[window].add(hashes.to_numpy(), sizes.to_numpy()):
            self.claim(n_bytes)

    def evaluate(self, callback: Callback, arrays: Sequence[Any]) -> Any:
        """Apply a callback."""
        result = self._guarded(evaluate_callback, callback, arrays)
        if (n_bytes := result.get_total_buffer_size()) > UNCLAIMED_BYTES:
            self.claim(n_bytes)  # DuckDB copies it.
        return result

    def _guarded(self, work: Callable[..., Any], *arguments: Any) -> Any:
        """Call a function under the query's guard, in any thread."""
        try:
            self.check()
            return self._guard.run(work, *arguments)
        except QueryMemoryError as error:
            self.refusal = QueryMemoryError(str(error))  # Without the frames, which hold the memory.
        raise RuntimeError(NO_MEMORY)


def _converted_lists(callback: Callback, array: Any) -> Any:
    op, (kind,), result = callback
    if op == lists.TO_LIST:
        return lists.to_lists(array, kind)
    return lists.from_lists(array, result, is_distinct=op != lists.FROM_LIST)


def evaluate_callback(callback: Callback, arrays: Sequence[Any]) -> Any:
    """Apply a callback to chunked Arrow arrays."""
    op, kinds, result = callback
    if op in lists.OPERATORS:
        return lists.in_batches(partial(_converted_lists, callback), arrays[0])
    term = Apply(op, tuple(map(ColumnRef, range(len(kinds)), kinds)), result)
    if short_batches.applies(term, len(arrays[0])):
        return short_batches.evaluate(term, arrays)
    value = ValueRows(list(map(value_of, arrays, kinds)), len(arrays[0])).evaluated(term)
    if value.error is not None and value.error.any():
        raise ReadFailedError(f"{Cause(int(value.error[value.error > 0].min())).message} in {op}")
    return array_of(value)
