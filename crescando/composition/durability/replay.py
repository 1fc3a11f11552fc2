"""Turn log records into batches that take about as much memory to replay as they took to run.

A record holds the writes of one scan cycle. The memory of a pass grows with the rows that all its writes
match and the strings that they compute, neither of which the log shows. Records are therefore combined
only while their writes have a cost that their size bounds; a batch ends after a record with any other write.
"""

import heapq
from array import array
from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any

from crescando.composition.durability import format as stored
from crescando.composition.durability.entries import Replayed, replayed
from crescando.compute.statement.load_steps import LoadStep
from crescando.compute.statement.shape import Column, Kind, Operation, Parameter, Shape
from crescando.engine.base import Engine, ReclaimingEngine
from crescando.engine.plan import make_plan
from crescando.engine.validate import StaleShape
from crescando.errors import StatementError
from crescando.schema import TableSchema

Step = list[Operation | LoadStep] | stored.Change

Stream = Iterable[Replayed | None]
"""Log entries, with None after the last one of each record."""

BATCH_ROWS = 4096
BATCH_BYTES = 4 << 20
"""The inserted rows and the parameter bytes at which a batch ends."""

KEYED_ROWS = 8
"""The rows that an update or delete by key counts as; a hot row's cost grows with the batch's square."""

RECLAIM_BYTES = 4 << 20
"""Unused memory is freed when the engine has grown by a quarter plus this many bytes."""

SMALL_BYTES = 4096
"""The size of an insert whose rejected rows cannot waste much."""

_SHAPES_MAX = 4096


def entries_of(records: Iterable[stored.Record], after: int = -1) -> Iterator[Replayed | None]:
    """Yield the entries above a position as a `Stream`."""
    for record in records:
        yield from replayed(record, after)
        yield None


def merge_logs(logs: Sequence[Stream]) -> Iterator[Replayed | None]:
    """Merge the logs of several processes by position, with each entry once and few of them in memory."""
    positions, steps = array("q"), array("q")
    # A chunk whose bytes arrived late follows entries with higher positions, but precedes its commit.
    late: set[tuple[int, int]] = set()
    for key, entry in heapq.merge(*map(_keyed, logs), key=lambda each: each[0]):
        position, step = key
        if entry is None:
            yield None
        elif not positions or key > (positions[-1], steps[-1]):
            positions.append(position)
            steps.append(step)
            yield entry
        else:
            low, high = bisect_left(positions, position), bisect_right(positions, position)
            at = bisect_left(steps, step, low, high)
            if (at == high or steps[at] != step) and key not in late:
                late.add(key)
                yield entry


def _keyed(log: Stream) -> Iterator[tuple[tuple[int, int], Replayed | None]]:
    record: dict[tuple[int, int], Replayed] = {}
    for entry in log:
        if entry is not None:
            record[entry.position, entry.step if isinstance(entry, Operation) else -1] = entry
        elif record:
            yield from ((key, record[key]) for key in sorted(record))
            yield max(record), None
            record = {}


def batches(entries: Stream, tables: Mapping[int, TableSchema]) -> Iterator[Step]:
    """Yield batches to execute and configuration changes, which the caller must apply to `tables`."""
    batch: list[Operation | LoadStep] = []
    n_rows = n_bytes = 0
    is_complete = False
    costs: dict[bytes, int] = {}
    for entry in entries:
        if entry is None:
            is_complete = n_rows >= BATCH_ROWS or n_bytes >= BATCH_BYTES
            continue
        is_write = isinstance(entry, Operation)
        # The writes of a write batch or transaction share a position and must be executed together.
        if batch and (not is_write or (is_complete and entry.position != batch[-1].position)):
            yield batch
            batch, n_rows, n_bytes, is_complete = [], 0, 0, False
        if isinstance(entry, Operation):
            batch.append(entry)
            n_rows += len(entry.parameters[0]) if entry.shape.columns else _cost(entry.shape, tables, costs)
            n_bytes += _size(entry.parameters)
        elif isinstance(entry, stored.Change):
            yield entry
        else:
            yield [entry]
    if batch:
        yield batch


def _cost(shape: Shape, tables: Mapping[int, TableSchema], known: dict[bytes, int]) -> int:
    """Return the rows that an update or delete counts as: a whole batch unless it is known to be small."""
    key = shape.encode()
    if key not in known:
        if len(known) >= _SHAPES_MAX:
            known.clear()
        computes_strings = any(
            each.term.type.is_textual and not isinstance(each.term, Parameter) for each in shape.assignments
        )
        try:
            is_small = not computes_strings and make_plan(shape, tables[shape.table]).fixes_key
        except KeyError, StaleShape, StatementError:  # The engine reports these.
            is_small = False
        known[key] = KEYED_ROWS if is_small else BATCH_ROWS
    return known[key]


def _size(parameters: Iterable[Any]) -> int:
    n_bytes = 0
    for each in parameters:
        if isinstance(each, Column):
            n_bytes += each.values.nbytes + each.strings.n_bytes
        elif isinstance(each, tuple):
            n_bytes += _size(each)
        else:
            n_bytes += len(each) if isinstance(each, str | bytes) else 8
    return n_bytes


def reclaiming(engine: Engine, steps: Iterable[Step]) -> Iterator[Step]:
    """Yield steps, and free deleted rows and strings between them, so that replay fits the memory limit."""
    if not isinstance(engine, ReclaimingEngine):
        yield from steps
        return
    floor = engine.statistics().get("bytes", 0)
    for step in steps:
        yield step
        if isinstance(step, stored.Change) or all(map(_is_small_insert, step)):
            continue  # It leaves little to free, and a measurement visits every table.
        n_bytes = engine.statistics().get("bytes", 0)
        if n_bytes > floor + floor // 4 + RECLAIM_BYTES:
            engine.reclaim()
            floor = n_bytes = engine.statistics()["bytes"]
        floor = min(floor, n_bytes)


def _is_small_insert(entry: Operation | LoadStep) -> bool:
    return (
        isinstance(entry, Operation)
        and entry.shape.kind is Kind.INSERT
        and _size(entry.parameters) < SMALL_BYTES
    )
