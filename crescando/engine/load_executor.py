"""The engine-independent part of executing bulk load steps (see `statement.load_steps`).

`LoadExecutor` checks each step against the *load records* (metadata on open loads and committed jobs) and
updates them. A subclass stores the staged rows. `Commit` applies the rows of the *winning attempts*: the one
try that counts for each writer. An insert that must fail on a duplicate key uses `Seal` and then `Publish`
instead, so that conflicts are reported before any row is visible.

Invariants:

- A refused step changes nothing. Refusing a step, unlike rejecting a row, never depends on stored rows, so
  all engines that own a key range agree on it.
- An engine without key ranges has no records; it copies them with the first range that it receives.
"""

import hashlib
from abc import ABC, abstractmethod
from collections.abc import Mapping, Sequence
from typing import Any, Protocol, Self

import msgspec
import numpy as np

from crescando.compute.statement.load_steps import (
    Abort,
    Begin,
    Commit,
    LoadCount,
    LoadRecords,
    LoadStep,
    LoadWork,
    OpenLoad,
    Publish,
    Seal,
    Stage,
)
from crescando.compute.statement.shape import Column
from crescando.engine.base import Failed
from crescando.engine.digest import digest_columns
from crescando.engine.load_state import LoadRefused, LoadRegistry, check_stage
from crescando.engine.write_results import Rejection, Remark, Written
from crescando.errors import InvariantError
from crescando.schema import TableSchema
from crescando.types import KeyRange

_ENCODER = msgspec.msgpack.Encoder(order="deterministic")

_COMMITTED = (
    LoadCount.INSERTED,
    LoadCount.REPLACED,
    LoadCount.KEPT,
    LoadCount.UPDATED,
    LoadCount.DELETED,
    LoadCount.MISSING,
)
_SEALED = (LoadCount.RESERVED, LoadCount.CLASHING, LoadCount.DUPLICATE)

_REPORTED: dict[type[LoadWork], tuple[LoadCount, ...]] = {
    Begin: (LoadCount.STAGED,),
    Stage: (LoadCount.STAGED,),
    Commit: _COMMITTED,
    Publish: _COMMITTED,
    Seal: _SEALED,
    Abort: (LoadCount.DISCARDED,),
}
"""The counts that each kind of step reports; see `LoadCount`. That of `Begin` is always 0."""


class StepCounts(ABC):
    """The rows that one load step affected or rejected, by `LoadCount` and key range."""

    def __init__(self, ranges: tuple[KeyRange, ...]) -> None:
        self._ranges = ranges
        self._affected = np.zeros((len(LoadCount), len(ranges)), np.int64)

    @abstractmethod
    def _rejected(self) -> Mapping[int, tuple[int, Rejection]]:
        """Return the rejected row count and smallest key, indexed by ``count * n_ranges + range_index``."""

    def result(self, step: LoadStep) -> Written:
        """Return the result of the step, with one entry for each `LoadCount` that it reports."""
        counts, rejected, n_ranges = _REPORTED[type(step.work)], self._rejected(), len(self._ranges)
        remarks = tuple(
            Remark(write, index, *found)
            for write, count in enumerate(counts)
            for index in range(n_ranges)
            if (found := rejected.get(int(count) * n_ranges + index)) is not None
        )
        return Written(
            np.full(len(counts), step.number),
            np.full(len(counts), step.position),
            np.array(counts, np.int64),
            self._ranges,
            self._affected[list(counts)].ravel(),
            remarks,
        )


class _HasSchema(Protocol):
    schema: TableSchema


class LoadExecutor[T: _HasSchema, C: StepCounts](ABC):
    """The bulk loads of one engine. `tables` is the engine's live mapping from table id to table."""

    def __init__(self, tables: dict[int, T], counts_type: type[C]) -> None:
        self._tables, self._counts_type = tables, counts_type
        self._ranges: tuple[KeyRange, ...] = ()
        self._records = LoadRegistry()

    @property
    def n_open(self) -> int:
        """The number of open loads."""
        return len(self._records.loads)

    def records(self) -> LoadRecords:
        """Return the open loads and the committed jobs."""
        return self._records.export()

    def set_ranges(self, ranges: tuple[KeyRange, ...]) -> None:
        """Set the key ranges that the engine owns."""
        self._ranges = ranges
        if not ranges:
            self.restore(LoadRecords())

    def restore(self, records: LoadRecords) -> None:
        """Replace the records with another engine's and drop all staged rows."""
        self._records.restore(records)
        self._clear_staged()
        for load in records.loads:
            self._open(load)

    def merge(self, shadow: Self) -> None:
        """Copy the records of a shadow engine that is being adopted, or check that they equal this one's."""
        if not self._ranges:
            self.restore(shadow.records())
        elif self.records() != shadow.records():
            raise InvariantError("the shadow engine has not caught up: its load records differ")

    def execute(self, step: LoadStep) -> Written | Failed:
        """Execute a step and return its counts, or the reason why it was refused."""
        counts = self._counts_type(self._ranges)
        if self._ranges:
            try:
                self._apply(step.work, step.position, counts)
            except LoadRefused as refused:
                return Failed(step.number, step.position, step.scope, refused.kind, (), str(refused))
        return counts.result(step)

    def digest(self, key_range: KeyRange) -> bytes:
        """Return a digest of the records and of the rows staged in a key range."""
        parts: list[Any] = [self.records()]
        for load in self._records.loads.values():
            if (columns := self._export(load.begin, key_range)) is not None:
                parts.append(digest_columns(columns))
        return hashlib.blake2b(_ENCODER.encode(parts), digest_size=16).digest()

    def _schema(self, table: int) -> TableSchema | None:
        found = self._tables.get(table)
        return None if found is None else found.schema

    def _apply(self, work: LoadWork, position: int, counts: C) -> None:
        """Check a step against the records, then apply it; raise `LoadRefused` before changing anything."""
        records = self._records
        if isinstance(work, Begin):
            records.begin(work, position, self._schema(work.table))
            self._open(records.loads[work.load])
        elif isinstance(work, Stage):
            load, schema = records.get_open(work.load, self._schema)
            if load.sealed_at >= 0:
                raise LoadRefused("load", f"load {work.load!r} is sealed; nothing more can be staged")
            check_stage(work, load.begin, schema)
            self._stage(load.begin, work, position, counts)
        elif isinstance(work, Abort):
            if work.load in records.loads:
                self._abort(records.loads.pop(work.load).begin, counts)
        elif isinstance(work, Seal):
            load, _ = records.check_finish(work, self._schema)
            if load.sealed_at >= 0:  # A repeated seal only reports the reserved rows again.
                self._count_staged(load.begin, LoadCount.RESERVED, counts)
            else:
                self._seal(load.begin, work, counts)
                records.seal(load, position)
        else:
            load, _ = records.check_finish(work, self._schema)
            self._commit(load.begin, work, counts)
            records.commit(work, position)

    @abstractmethod
    def _clear_staged(self) -> None:
        """Drop the staging areas of all loads."""

    @abstractmethod
    def _open(self, load: OpenLoad) -> None:
        """Create the empty staging area of a load, unless its table was dropped."""

    @abstractmethod
    def _stage(self, begin: Begin, work: Stage, position: int, counts: C) -> None:
        """Stage the rows of a chunk that lie in the owned key ranges and are not staged yet."""

    @abstractmethod
    def _count_staged(self, begin: Begin, count: LoadCount, counts: C) -> None:
        """Add all staged rows of a load to one count."""

    @abstractmethod
    def _abort(self, begin: Begin, counts: C) -> None:
        """Drop the staging area of a load, unless its table was dropped."""

    @abstractmethod
    def _seal(self, begin: Begin, work: Seal, counts: C) -> None:
        """Keep the rows of the winning attempts, reject those that conflict and reserve the others' keys."""

    @abstractmethod
    def _commit(self, begin: Begin, work: Commit | Publish, counts: C) -> None:
        """Apply the rows of the winning attempts to the table and drop the staging area."""

    @abstractmethod
    def _export(self, begin: Begin, key_range: KeyRange) -> Sequence[Column] | None:
        """Return the rows staged in a key range, or None if the table was dropped."""
