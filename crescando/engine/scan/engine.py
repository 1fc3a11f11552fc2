"""The shared-scan engine's entry point: it owns the tables and dispatches batches.

A batch has the same effect as executing its operations one at a time in log order. `ScanEngine` defers long
reads (`generations`), tries the `fast_paths`, and runs one `Cycle` per table for the rest. Operations are
validated first, and an invalid one fails alone, or with its transaction.
"""

from __future__ import annotations

import weakref
from collections.abc import Collection, Iterable, Iterator, Sequence
from math import inf
from operator import attrgetter
from typing import Any

import numpy as np

from crescando.engine.base import Cancelled, Engine, Explained, Failed, Piece, Results
from crescando.engine.changes import Captured
from crescando.engine.columns.sort_keys import Mask
from crescando.engine.digest import digest_columns
from crescando.engine.expressions.constants import Constants
from crescando.engine.expressions.fused import Evaluator
from crescando.engine.parallel import IN_TURN, Workers
from crescando.engine.plan import Plan, make_plan
from crescando.engine.scan.bulk.pinned import ScanPin
from crescando.engine.scan.bulk.range_snapshot import ScanImage, take_in
from crescando.engine.scan.bulk.staging import Loads
from crescando.engine.scan.cycle import Cycle
from crescando.engine.scan.fast_paths import single_read
from crescando.engine.scan.fast_paths.by_key import Direct
from crescando.engine.scan.generations import LONG_ROWS, Generation, Generations
from crescando.engine.scan.match.explain import explain
from crescando.engine.scan.match.group import Group
from crescando.engine.scan.match.sampling import Sample
from crescando.engine.scan.read.collector import Reader
from crescando.engine.scan.results import Answers
from crescando.engine.scan.working_memory import Overflow, halve
from crescando.engine.scan.write.capture import Recorder
from crescando.engine.scan.write.writer import Tally
from crescando.engine.statement.arcs import check_held, checked_arcs
from crescando.engine.statement.load_steps import Begin, LoadStep, Stage
from crescando.engine.statement.operations import (
    Entry,
    Interleaved,
    Members,
    Operations,
    Plain,
    by_shape,
    last_position,
    merge,
)
from crescando.engine.statement.shape import Column, Kind, Operation, Row, Shape
from crescando.engine.storage.export import export_columns
from crescando.engine.storage.snapshot import TableSnapshot
from crescando.engine.storage.table import Table
from crescando.engine.validate import StaleShape, validate_parameters
from crescando.engine.write_results import Written
from crescando.errors import InvariantError, StatementError
from crescando.schema import TableSchema
from crescando.types import NO_POSITION, KeyRange, ProcessId, Scope

_PLANS_MAX = 4_096

_BRIEF_BYTES = 8 << 20
"""The estimated size of the values that a brief batch may read or write; see `ScanEngine.is_brief`."""

_BRIEF_TABLE_ROWS = 1 << 20
"""The largest table that a brief batch may scan."""

_Steps = list[tuple[LoadStep, Written | Failed]]

_COUNTERS = (
    "cycles",
    "operations",
    "operations_per_scan_max",
    "operations_per_scan_last",
    "dirty_rows",
    "rows_scanned",
)


class ScanEngine:
    """The shared-scan implementation of `Engine`.

    The parameters affect only performance, never results.

    Parameters
    ----------
    block_rows : int, optional
        Rows per block; by default chosen for each pass.
    workers : Workers, optional
        The threads that scan; by default the calling thread.
    long_rows : int, optional
        `execute_or_defer` defers the scans of tables with at least this many rows.
    """

    def __init__(
        self, block_rows: int | None = None, workers: Workers = IN_TURN, long_rows: int = LONG_ROWS
    ) -> None:
        self._block_rows = block_rows
        self._workers = workers
        self._arcs: tuple[KeyRange, ...] = ()
        self._tables: dict[int, Table] = {}
        self._plans: dict[tuple[bytes, int], Plan | Exception] = {}
        self._plans_by_id: dict[int, tuple[Shape, int, Plan | Exception]] = {}
        self._evaluator = Evaluator()
        self._direct = Direct(self._evaluator)
        self._executed = int(NO_POSITION)
        self._counters = dict.fromkeys(_COUNTERS, 0)
        self._main: ScanEngine | None = None
        self._images: tuple[weakref.ref[ScanImage], ...] = ()
        self._pins: tuple[weakref.ref[ScanPin], ...] = ()
        self._untidy: set[int] = set()
        self._captured: frozenset[int] = frozenset()
        self._changes: list[Captured] = []
        self._loads = Loads(self._tables)
        self._samples: dict[int, Sample] = {}
        """By table. Dropped when rows, columns or strings are removed, since it may retain a dictionary."""
        self._generations = Generations(self._tables, long_rows)

    def set_arcs(self, arcs: Sequence[KeyRange]) -> None:
        """Set the key ranges of this engine; see `Engine.set_ranges`."""
        self._generations.close_all()
        self._samples.clear()
        self._arcs = checked_arcs(arcs)
        for table in self._tables.values():
            table.set_arcs(self._arcs)
        self._loads.set_arcs(self._arcs)
        self._untidy.update(self._tables)

    def beside(self, arcs: Sequence[KeyRange]) -> ScanEngine:
        """Return a shadow engine for additional key ranges; see `Engine.shadow`."""
        if self._main is not None:
            raise InvariantError("a shadow engine cannot create another shadow engine")
        other = ScanEngine(self._block_rows, self._workers)
        other._main = self
        # Plans and compiled expressions depend only on schemas, so both engines share them.
        other._plans, other._evaluator = self._plans, self._evaluator
        other.set_arcs(arcs)
        for table in self._tables.values():
            other.create_table(table.schema)
        return other

    def take_in(self, piece: Piece) -> None:
        """Add a chunk transferred from another engine; see `Engine.take_in`."""
        if piece.records is not None:
            self._loads.restore(piece.records)
            return
        table = self._tables.get(piece.table)
        if table is None:
            raise InvariantError(f"received a chunk of table {piece.table}, which does not exist")
        self._generations.close_all()
        take_in(table, piece)

    def adopt(self, other: Engine) -> None:
        """Take over the key ranges and rows of a shadow engine; see `Engine.adopt`."""
        if not isinstance(other, ScanEngine) or other._main is not self:
            raise InvariantError("an engine can adopt only its own shadow engine")
        if other._tables.keys() != self._tables.keys():
            raise InvariantError("the shadow engine has not caught up: its tables differ")
        arcs = checked_arcs(sorted((*self._arcs, *other._arcs)))
        self._generations.close_all()
        self._loads.merge(other._loads)
        for table_id, table in self._tables.items():
            table.adopt(other._tables[table_id])
        self._arcs = arcs
        self._loads.set_arcs(arcs)
        self._images += other._images
        self._pins += other._pins
        other._tables, other._samples, other._arcs, other._main = {}, {}, (), None

    def image(self, scope: Scope) -> ScanImage:
        """Take a snapshot of key ranges; see `Engine.image`."""
        check_held(scope, self._arcs)
        image = ScanImage(self._tables.values(), scope, self._loads.records())
        self._images = (*(each for each in self._images if each() is not None), weakref.ref(image))
        return image

    def pin(self, tables: Sequence[int]) -> ScanPin:
        """Pin the current state of whole tables; see `Engine.pin`."""
        chosen = [self._tables[table] for table in tables if table in self._tables]
        pin = ScanPin(chosen, self._arcs, self._plan, self._evaluator, self._workers)
        self._pins = (*(each for each in self._pins if each() is not None), weakref.ref(pin))
        return pin

    def weigh(self, scope: Scope) -> tuple[int, int]:
        """Return the row count and approximate bytes of key ranges; see `Engine.weigh`."""
        weights = [table.weigh(scope) for table in self._tables.values()]
        return sum(rows for rows, _ in weights), sum(n_bytes for _, n_bytes in weights)

    def create_table(self, schema: TableSchema) -> None:
        """Create an empty table; see `Engine.create_table`."""
        if schema.id in self._tables:
            raise InvariantError(f"table {schema.id} already exists")
        self._tables[schema.id] = Table(schema, self._arcs, self._kin(schema.id))

    def drop_table(self, table: int) -> None:
        """Drop a table and free its rows."""
        self._generations.close_all()
        self._tables.pop(table, None)
        self._samples.pop(table, None)

    def alter_table(self, schema: TableSchema) -> None:
        """Apply a new schema to a table; see `Engine.alter_table`."""
        self._generations.close_all()
        self._samples.pop(schema.id, None)
        self._tables[schema.id].alter(schema, self._kin(schema.id))

    def _kin(self, table: int) -> Table | None:
        """In a shadow engine, return the main engine's table, whose dictionaries are shared."""
        return None if self._main is None else self._main._tables.get(table)

    def execute(self, operations: Sequence[Entry], cancelled: Cancelled | None = None) -> list[Results]:
        """Execute operations in log order; see `Engine.execute`."""
        return self._execute(operations, cancelled, defers=False)

    def execute_or_defer(
        self, operations: Sequence[Entry], cancelled: Cancelled | None = None
    ) -> list[Results]:
        """Execute all operations but long reads; see `Deferring`."""
        plain = [each for each in operations if isinstance(each, (Operation, Operations))]
        if not self._generations.lanes(plain, self._plan):
            return self.execute(operations, cancelled)
        return self._execute(operations, cancelled, defers=True)

    def defers_all(self, operations: Sequence[Entry]) -> bool:
        """Whether `execute_or_defer` would return at once, having deferred every operation."""
        plain = [each for each in operations if isinstance(each, Operation)]
        lanes = self._generations.lanes(plain, self._plan)
        if self._untidy or len(plain) < len(operations) or not all(id(each.shape) in lanes for each in plain):
            return False
        return not any(self._tables[table].needs_compaction for table, _ in lanes.values())

    def deferred(self) -> Sequence[Generation]:
        """Return the scans that are not released; see `Deferring`."""
        return tuple(self._generations.pending)

    def _execute(
        self, operations: Sequence[Entry], cancelled: Cancelled | None, *, defers: bool
    ) -> list[Results]:
        if not operations:
            return []
        if self._untidy:
            self._tidy_up(self._untidy.pop())
        results: list[Results] = []
        for plain, told in self._stretches(operations):
            if not (defers or self._generations.follows_writes):
                results += self._execute_plain(plain, told, cancelled).results(self._executed)
                continue
            results += self._execute_logged(plain, told, cancelled, defers=defers)
        return results

    def _execute_logged(
        self, entries: list[Plain], told: _Steps, cancelled: Cancelled | None, *, defers: bool
    ) -> list[Results]:
        """Defer a slice's long reads, execute the rest, and log its writes in the open generations."""
        generations = self._generations
        lanes = generations.lanes(entries, self._plan) if defers else {}
        early = generations.prepare(entries, lanes)
        rest = [each for each in entries if id(each.shape) not in lanes]
        if not (rest or told):
            generations.log(entries, lanes, early, (), 0, self._run)
            return []
        n_dirty = self._counters["dirty_rows"]
        answers = self._execute_plain(rest, told, cancelled)
        n_dirty = self._counters["dirty_rows"] - n_dirty
        generations.log(entries, lanes, early, answers.transactions.refused, n_dirty, self._run)
        return answers.results(self._executed)

    def _run(self, generation: Generation, sample: Sample, answers: Answers) -> Iterator[bool]:
        """Execute a generation on its snapshot; see `generations.Runner`."""
        table, entries = generation.frozen.snapshot.table, generation.entries
        self._count(generation.n_reads)
        self._counters["rows_scanned"] += table.n_stored
        if len(entries) == 1 and isinstance(only := entries[0], Operation):
            plan = self._plan(only.shape, table)
            assert isinstance(plan, Plan)
            if single_read.qualifies(plan, table) and (
                rows := single_read.read_alone(plan, table, sample, only)
            ):
                answers.add(only.sender, rows)
                return
        shapes = by_shape(entries)
        n_operations = sum(len(members) for _, members in shapes)
        groups = self._group(table, [each for each in shapes if each[0].kind is Kind.READ], answers)
        # The live table has reported the failures of the writes.
        unreported = Answers(each.sender for each in entries)
        groups += self._group(table, [each for each in shapes if each[0].kind is not Kind.READ], unreported)

        def cancelled() -> Collection[tuple[ProcessId, int]]:
            return generation.cancelled

        batches = [groups] if any(group.plan.is_read for group in groups) else []
        while batches:
            yield False
            groups = batches.pop()
            cycle = Cycle(table, groups, table.arcs, n_operations, self._evaluator, sample)
            try:
                for _ in cycle.scan_in_steps(self._block_rows, self._workers, cancelled, generation.pauses):
                    yield False
            except Overflow:
                batches += reversed(halve(groups))
                continue
            for _ in cycle.answer_in_steps(answers, self._workers, cancelled):
                yield False
            del cycle
            if batches:
                yield True

    def capture(self, tables: Collection[int]) -> None:
        """Record the changes of these tables; see `ChangeCapture`."""
        self._captured = frozenset(tables)

    def take_changes(self) -> list[Captured]:
        """Return the recorded changes; see `ChangeCapture`."""
        changes, self._changes = self._changes, []
        return changes

    def is_brief(self, operations: Sequence[Entry]) -> bool:
        """Whether a few operations should take only milliseconds, even with the most common constants."""
        n_bytes, sizes = 0.0, dict[int, float]()
        for each in operations:
            if not isinstance(each, Operation) or (
                each.shape.columns and not isinstance(each.parameters, Row)
            ):
                return False
            if id(each.shape) not in sizes:
                sizes[id(each.shape)] = self._bytes_max(each.shape)
            n_bytes += sizes[id(each.shape)]
        return n_bytes <= _BRIEF_BYTES and not self._untidy

    def _bytes_max(self, shape: Shape) -> float:
        table = self._tables.get(shape.table)
        if table is None or table.hidden:
            return inf
        plan = self._plan(shape, table)
        if isinstance(plan, Exception) or not plan.is_simple:
            return inf
        width = 32 * len(plan.used) + sum([table.pools[c].longest for c in plan.used if c in table.pools])
        if plan.gives_rows or plan.fixes_key:
            return inf if table.needs_upkeep else width
        if table.n_stored > _BRIEF_TABLE_ROWS:
            return inf
        sample = self._sample(table)
        share = min([sample.peak(each) for each in plan.comparisons if each.is_point], default=1.0)
        return max(width, 32) * share * table.n_stored

    def _stretches(self, operations: Sequence[Entry]) -> Iterator[tuple[list[Plain], _Steps]]:
        """Split a batch into slices that can share a cycle, and execute its load steps on the way.

        Each slice comes with the outcomes of its load steps. `Begin` and `Stage` do not end a slice, since no
        visible row depends on them. The caller must execute each slice before taking the next.
        """
        plain: list[Plain] = []
        told: _Steps = []
        for entry in operations:
            if not isinstance(entry, LoadStep):
                plain += entry.split() if isinstance(entry, Interleaved) else (entry,)
                continue
            if not isinstance(entry.work, (Begin, Stage)):
                if plain:
                    yield plain, told
                    plain, told = [], []
                self._generations.close_all()
            told.append((entry, self._loads.execute(entry)))
        if plain or told:
            yield plain, told

    def _execute_plain(
        self, operations: Sequence[Plain], told: _Steps, cancelled: Cancelled | None
    ) -> Answers:
        """Execute a slice on the live tables: by the fast paths if possible, otherwise in cycles."""
        senders = [*map(attrgetter("sender"), operations), *(step.sender for step, _ in told)]
        answers = Answers(senders)
        for step, outcome in told:
            answers.loaded(step.sender, outcome)
        rest, n_operations, n_dirty = self._direct.execute(
            operations, self._tables, answers.add, self._captured
        )
        self._counters["dirty_rows"] += n_dirty
        if n_dirty:
            for sample in self._samples.values():
                sample.note_changed(n_dirty)
        if len(rest) == 1 and not (cancelled and cancelled()) and self._read_alone(rest[0], answers):
            n_operations += 1
        elif rest:
            n_operations += self._execute_cycles(rest, answers, cancelled)
        # A chunk that is staged late has an earlier log position than operations already executed.
        if operations:
            self._executed = max(self._executed, last_position(operations[-1]))
        if told:
            self._executed = max(self._executed, told[-1][0].position)
        self._count(n_operations)
        return answers

    def _read_alone(self, operation: Plain, answers: Answers) -> bool:
        """Answer a read without a cycle, if possible."""
        if not isinstance(operation, Operation) or (table := self._tables.get(operation.shape.table)) is None:
            return False
        plan = self._plan(operation.shape, table)
        if isinstance(plan, Exception) or not single_read.qualifies(plan, table):
            return False
        table.compact()
        with np.errstate(all="ignore"):
            rows = single_read.read_alone(plan, table, self._sample(table), operation)
        if rows is not None:
            answers.add(operation.sender, rows)
            self._counters["rows_scanned"] += table.n_stored
        return rows is not None

    def _execute_cycles(
        self, operations: Sequence[Plain], answers: Answers, cancelled: Cancelled | None
    ) -> int:
        """Run one cycle per table; return the number of operations."""
        by_table: dict[int, list[tuple[Shape, Members]]] = {}
        n_operations = 0
        for shape, members in by_shape(operations):
            by_table.setdefault(shape.table, []).append((shape, members))
            n_operations += len(members)
        work: list[tuple[Table, list[Group]]] = []
        for table_id, bunches in by_table.items():
            table = self._tables.get(table_id)
            if table is None:
                for _, members in bunches:
                    answers.refused(members, "schema", f"table {table_id} does not exist")
                continue
            work.append((table, self._group(table, bunches, answers)))
        refused = answers.transactions.refused
        for table, groups in work:
            kept = _without(groups, refused) if refused else groups
            if kept:
                self._execute_on(table, kept, n_operations, answers, cancelled)
        return n_operations

    def _tidy_up(self, table_id: int) -> None:
        """Compact a table after a change of key ranges, since no operation may come to trigger that."""
        table = self._tables.get(table_id)
        if table is not None:
            self._samples.pop(table_id, None)
            table.compact()
            if table.shares_pools:
                self._untidy.add(table_id)

    def reclaim(self) -> None:
        """Free the memory of deleted rows and unused strings; see `Reclaiming`."""
        self._generations.release_unused()
        for table_id, table in self._tables.items():
            if table.reclaim():
                self._samples.pop(table_id, None)

    def explain(self, shape: Shape, parameters: tuple[Any, ...]) -> Explained:
        """Return the plan of an operation; see `Engine.explain`."""
        table = self._tables.get(shape.table)
        if table is None:
            return Explained(fault=f"table {shape.table} does not exist")
        plan = self._plan(shape, table)
        if isinstance(plan, Exception):
            return Explained(fault=str(plan))
        try:
            validate_parameters(shape, table.schema, parameters)
        except (StaleShape, StatementError) as fault:
            return Explained(fault=str(fault))
        with np.errstate(all="ignore"):
            return explain(table, plan, parameters, self._evaluator, self._block_rows)

    def digest(self, table: int, key_range: KeyRange) -> bytes:
        """Return an order-independent digest of the rows in a key range; see `Engine.digest`."""
        return digest_columns(self.export(table, key_range))

    def digest_loads(self, key_range: KeyRange) -> bytes:
        """Return a digest of the load records and staged rows; see `Engine.digest_loads`."""
        return self._loads.digest(key_range)

    def export(self, table: int, key_range: KeyRange) -> tuple[Column, ...]:
        """Return the rows in a key range as columns in schema order.

        Raises
        ------
        KeyError
            If the table does not exist.
        """
        return export_columns(self._tables[table], key_range)

    def statistics(self) -> dict[str, int]:
        """Return counters: rows, bytes, cycles, operations, sharing, dirty and scanned rows, compactions.

        May be called from another thread during execution; the values are then approximate.
        """
        tables = list(self._tables.values())
        pins = [each() for each in self._pins]
        snapshots = [*pins, *(each() for each in self._images), *self._generations.snapshots]
        return {
            "rows": sum(table.n_rows for table in tables),
            "staged_rows": sum(table.n_hidden for table in tables),
            "loads": self._loads.n_open,
            "bytes": sum(table.n_bytes for table in tables) + self._kept_bytes(snapshots),
            "pinned_bytes": self._kept_bytes(pins),
            **self._counters,
            "compactions": sum(table.n_compactions for table in tables),
        }

    def _kept_bytes(self, kept_by: Iterable[ScanImage | ScanPin | TableSnapshot | None]) -> int:
        """Return the memory that these snapshots retain and the live tables do not use."""
        kept: dict[int, int] = {}
        for image in kept_by:
            if image is not None:
                kept |= image.array_bytes()
        if kept:
            for table in list(self._tables.values()):
                for array_id in table.array_ids():
                    kept.pop(array_id, None)
        return sum(kept.values())

    def _count(self, n_operations: int) -> None:
        counters = self._counters
        counters["cycles"] += 1
        counters["operations"] += n_operations
        counters["operations_per_scan_last"] = n_operations
        counters["operations_per_scan_max"] = max(counters["operations_per_scan_max"], n_operations)

    def _plan(self, shape: Shape, table: Table) -> Plan | Exception:
        """Return a shape's plan, or the error that rejects it. Cached by identity and by encoding."""
        version, known = table.schema.version, self._plans_by_id.get(id(shape))
        if known is not None and known[1] == version:
            return known[2]
        key = (shape.encode(), version)
        found = self._plans.get(key)
        if found is None:
            try:
                found = make_plan(shape, table.schema)
            except (StaleShape, StatementError) as fault:
                found = fault
            if len(self._plans) >= _PLANS_MAX:
                self._plans.clear()
            self._plans[key] = found
        if len(self._plans_by_id) >= _PLANS_MAX:
            self._plans_by_id.clear()
        # Holding the shape prevents its id from being reused.
        self._plans_by_id[id(shape)] = shape, version, found
        return found

    def _execute_on(
        self,
        table: Table,
        groups: list[Group],
        n_operations: int,
        answers: Answers,
        cancelled: Cancelled | None,
    ) -> None:
        """Run one cycle over one table."""
        if not self._arcs:
            # Without key ranges there are no rows, but every operation still needs a result.
            nothing = Tally(n_operations, ())
            for group in groups:
                if group.plan.is_read:
                    answers.read(Reader(group, table.key_ids, self._evaluator), self._workers)
                else:
                    answers.wrote(group, nothing)
            return
        table.compact()
        n_stored = table.n_stored
        # NULL and ERROR rows hold arbitrary values, which would cause spurious warnings.
        with np.errstate(all="ignore"):
            sample = self._sample(table)
            cycle = Cycle(table, groups, self._arcs, n_operations, self._evaluator, sample)
            cycle.scan(self._block_rows, self._workers, cancelled)
            recorder = Recorder(table) if table.schema.id in self._captured else None
            cycle.finish(answers, self._workers, recorder)
        if recorder is not None:
            self._changes += recorder.captured()
        sample.note_changed(cycle.n_dirty)
        if any(group.plan.shape.may_grow or group.plan.shape.kind is Kind.DELETE for group in groups):
            # Even a write that changes no row may have added strings.
            table.n_changed += cycle.n_dirty + 1
        self._counters["dirty_rows"] += cycle.n_dirty
        self._counters["rows_scanned"] += n_stored

    def _sample(self, table: Table) -> Sample:
        """Return the table's cached sample, or a new one if that is stale."""
        sample = self._samples.get(table.schema.id)
        if sample is None or not sample.is_good():
            sample = self._samples[table.schema.id] = Sample(table)
        return sample

    def _group(self, table: Table, bunches: list[tuple[Shape, Members]], answers: Answers) -> list[Group]:
        """Group operations by plan, and report the invalid ones as failed."""
        by_plan: dict[int, tuple[Plan, list[Members]]] = {}
        for shape, members in bunches:
            plan = self._plan(shape, table)
            if isinstance(plan, Exception):
                kind = "schema" if isinstance(plan, StaleShape) else "invalid"
                answers.refused(members, kind, str(plan))
                continue
            by_plan.setdefault(id(plan), (plan, []))[1].append(members)
        groups = (self._make_group(table, plan, merge(pieces), answers) for plan, pieces in by_plan.values())
        return [group for group in groups if group is not None]

    def _make_group(self, table: Table, plan: Plan, members: Members, answers: Answers) -> Group | None:
        constants = Constants(members.given)
        if plan.gives_rows or not constants.check(plan.parameters) or not _has_limits(plan, constants):
            members = members.keep(_sound(plan, table, members, answers))
            if len(members) == 0:
                return None
            constants = Constants(members.given)
        return Group(plan, members, constants)


def _without(groups: list[Group], refused: tuple[int, ...]) -> list[Group]:
    """Remove the operations of the transactions at the `refused` log positions."""
    left = []
    for group in groups:
        members = group.members
        kept = (members.step < 0) | ~np.isin(members.position, refused)
        if kept.all():
            left.append(group)
        elif kept.any():
            members = members.keep(kept)
            left.append(Group(group.plan, members, Constants(members.given)))
    return left


def _has_limits(plan: Plan, constants: Constants) -> bool:
    """Whether every operation's limit, if the shape has one, is neither NULL nor negative."""
    if plan.shape.limit is None:
        return True
    limits = constants.scalar(plan.shape.limit)
    return (limits.valid is None or bool(limits.valid.all())) and bool((limits.data >= 0).all())


def _sound(plan: Plan, table: Table, members: Members, answers: Answers) -> Mask:
    """Return which operations have valid parameters, and report the others as failed."""
    sound = np.ones(len(members), np.bool_)
    for local, parameters in enumerate(members.rows()):
        try:
            validate_parameters(plan.shape, table.schema, parameters)
        except (StaleShape, StatementError) as fault:
            sound[local] = False
            kind = "schema" if isinstance(fault, StaleShape) else "invalid"
            answers.failed(members, local, kind, str(fault))
    return sound


def create(workers: Workers) -> ScanEngine:
    """The factory of the engine plug-in ``scan``."""
    return ScanEngine(workers=workers)
