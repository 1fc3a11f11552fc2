"""The prepared reads of an engine, and the states and memos on which they run."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Any
from weakref import ref

from crescando.engine.join_plan import JoinPlan
from crescando.engine.plan import ShapePlan
from crescando.engine.scan.programs.binding import Binding, Resources
from crescando.engine.scan.programs.execution import Execution
from crescando.engine.scan.programs.prepared import Prepared
from crescando.engine.scan.programs.states import Lease, States
from crescando.engine.statement.shape import Shape
from crescando.engine.storage.table import ScanTable

PREPARED_MAX = 1_024
"""The shapes that an engine keeps; the oldest is evicted."""

Read = tuple[Shape, tuple[Any, ...]]


class Programs:
    """Its methods, except `n_bytes`, need exclusive access to the engine."""

    def __init__(self, resources: Resources, counters: dict[str, int]) -> None:
        self.states, self.resources, self._counters = States(), resources, counters
        self._by_encoding: dict[bytes, Prepared] = {}
        self._by_id: dict[int, tuple[Shape, Prepared]] = {}

    @property
    def n_bytes(self) -> int:
        """The approximate memory of the programs and the memos. Any thread may read this."""
        programs = [program for each in self._by_encoding.copy().values() for program in each.programs]
        return self.resources.memos.n_bytes + sum([each.n_bytes for each in programs])

    def begin(
        self,
        reads: Sequence[Read],
        tables: Mapping[int, ScanTable],
        plan: Callable[[Shape], ShapePlan | JoinPlan | None],
    ) -> list[Execution] | None:
        """Begin some reads on the current state of the tables, or return None to decline all.

        `plan` returns None for a shape that is not a valid read.
        """
        found: list[Prepared] = []
        for shape, parameters in reads:
            known = self._by_id.get(id(shape))
            prepared = self._prepare(shape, tables, plan) if known is None else known[1]
            if prepared is None or not (prepared.is_supported and prepared.is_valid(parameters)):
                return None
            found += (prepared,)
        if self.states.retired:
            self.states.close_unused()
        executions: list[Execution] = []
        for prepared, (_, parameters) in zip(found, reads, strict=True):
            lease, states, running = Lease(), {}, self.resources.running
            running[ref(lease, running.pop)] = prepared
            for table, strings in prepared.strings.items():
                state = states[table] = self.states.current.get(table) or self.states.open(tables[table])
                state.leases.add(ref(lease, state.leases.discard))
                if not strings <= state.dictionaries.keys():
                    state.freeze(strings)
            executions += (
                Execution(prepared, Binding(parameters, states, self.resources), lease, self._counters),
            )
        return executions

    def forget(self) -> None:
        """Drop everything that depends on the schemas, or that only saves time."""
        self.states.before_change()
        self._by_encoding, self._by_id, self.resources.memos.known = {}, {}, {}

    def _prepare(
        self,
        shape: Shape,
        tables: Mapping[int, ScanTable],
        plan: Callable[[Shape], ShapePlan | JoinPlan | None],
    ) -> Prepared | None:
        if (prepared := self._by_encoding.get(encoding := shape.encode())) is None:
            if (found := plan(shape)) is None:
                return None
            if len(self._by_encoding) >= PREPARED_MAX:
                evicted = self._by_encoding.pop(next(iter(self._by_encoding)))
                self._by_id = {key: each for key, each in self._by_id.items() if each[1] is not evicted}
            prepared = self._by_encoding[encoding] = Prepared(found, tables)
        if len(self._by_id) >= PREPARED_MAX:
            del self._by_id[next(iter(self._by_id))]
        self._by_id[id(shape)] = shape, prepared  # Holding the shape prevents its id from being reused.
        return prepared
