"""The prepared reads of an engine, and the states and memos on which they run."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from operator import attrgetter
from typing import Any
from weakref import ref

from crescando.engine.guard import GUARD, call_with
from crescando.engine.join_plan import JoinPlan
from crescando.engine.memory import NoRoomError
from crescando.engine.plan import ShapePlan
from crescando.engine.scan.executors import prefers_lookups
from crescando.engine.scan.programs.binding import WHOLE_SCOPE, Binding, Request, Resources
from crescando.engine.scan.programs.description import Description, describe
from crescando.engine.scan.programs.execution import Execution
from crescando.engine.scan.programs.facts import DeclinedError, UnsupportedError
from crescando.engine.scan.programs.prepared import Prepared
from crescando.engine.scan.programs.states import Lease, States, TableState, TableStates
from crescando.engine.statement.shape import FirstGroups, Operation, Shape
from crescando.engine.storage.table import ScanTable
from crescando.errors import CrescandoError

PREPARED_MAX = 1_024
"""The shapes that an engine keeps; the oldest is evicted."""

_N_BYTES = attrgetter("n_bytes")

Read = tuple[Shape, tuple[Any, ...], FirstGroups | None]


class Programs:
    """Its methods, except `n_bytes`, need exclusive access to the engine."""

    def __init__(
        self, tables: Mapping[int, ScanTable], resources: Resources, counters: dict[str, int]
    ) -> None:
        self.states, self.resources, self._tables, self._counters = States(), resources, tables, counters
        self._by_plan: dict[int, Prepared] = {}
        """By the id of the plan, which each holds."""
        self._by_shape: dict[int, tuple[Shape, Prepared]] = {}

    def on(self, tables: Mapping[int, ScanTable]) -> Programs:
        """Return the same programs for other versions of the tables."""
        other = Programs(tables, self.resources, self._counters)
        other._by_plan = self._by_plan
        return other

    @property
    def n_bytes(self) -> int:
        """The approximate memory of the programs, memos and buffers. Any thread may read this."""
        return (
            self.resources.memos.n_bytes
            + self.resources.buffers.n_bytes
            + sum(map(_N_BYTES, self._by_plan.copy().values()))
        )

    def prepared(self, plan: ShapePlan | JoinPlan, copies: TableStates | None = None) -> Prepared:
        """Return what the executions of a plan share. `copies` has the states of those that a join needs."""
        if (prepared := self._by_plan.get(id(plan))) is None:
            if len(self._by_plan) >= PREPARED_MAX:
                evicted = self._by_plan.pop(next(iter(self._by_plan)))
                self._by_shape = {key: each for key, each in self._by_shape.items() if each[1] is not evicted}
            tables = {**self._tables, **{key: each.table for key, each in (copies or {}).items()}}
            prepared = self._by_plan[id(plan)] = Prepared(plan, tables)
        return prepared

    def measured(self, plan: object) -> Prepared | None:
        """Like `prepared`, but only if the work of an execution is known. Any thread may call this."""
        prepared = self._by_plan.get(id(plan))
        return prepared if prepared is not None and prepared.is_supported and prepared.work else None

    def begin(self, prepared: Prepared, operation: Operation, copies: TableStates) -> Execution:
        """Begin a valid read on the current state of the tables."""
        lease, states = self._open(prepared, copies)
        # A transaction adds the rows that it has written to a read of one table, but never to a join.
        is_final = prepared.is_join and operation.scope == WHOLE_SCOPE
        request = Request(
            operation.parameters, states, operation.scope, operation.number, operation.position, is_final
        )
        return Execution(prepared, request, self.resources, lease, self._counters)

    def begin_whole(
        self, reads: Sequence[Read], plan: Callable[[Shape], ShapePlan | JoinPlan | None]
    ) -> list[Execution] | None:
        """Begin some reads of whole tables that have no log position, or return None to decline all.

        `plan` returns None for a shape that is not a valid read.
        """
        found: list[Prepared] = []
        for shape, parameters, _ in reads:
            known = self._by_shape.get(id(shape))
            prepared = self._prepare(shape, plan) if known is None else known[1]
            if prepared is None or not (prepared.is_supported and prepared.is_valid(parameters)):
                return None
            if prepared.names_keys and prefers_lookups(self._tables[shape.table], parameters, len(reads)):
                return None
            found += (prepared,)
        executions: list[Execution] = []
        for prepared, (_, parameters, first_groups) in zip(found, reads, strict=True):
            lease, states = self._open(prepared, {})
            request = Request(parameters, states, first_groups=first_groups)
            executions += (Execution(prepared, request, self.resources, lease, self._counters),)
        return executions

    def describe(self, plan: ShapePlan | JoinPlan, parameters: tuple[Any, ...]) -> Description | str:
        """Describe the program of a read on the current state, or return why it has none."""
        prepared = self.prepared(plan)
        if not prepared.is_valid(parameters):
            return "its parameters do not suit a program"
        _lease, states = self._open(prepared, {})
        binding = Binding(
            Request(parameters, states), self.resources, prepared.facts, is_join=prepared.is_join
        )
        try:
            return call_with(GUARD, binding, lambda: describe(prepared, binding))
        except UnsupportedError:
            return "programs do not support its shape"
        except (NoRoomError, MemoryError):
            return "there is no memory to compile its program"
        except (DeclinedError, CrescandoError) as error:
            return f"its program declines it: {error}"
        finally:
            if binding.reservation is not None:
                binding.reservation.release()

    def _open(self, prepared: Prepared, copies: TableStates) -> tuple[Lease, dict[int, TableState]]:
        if self.states.retired:
            self.states.close_unused()
        lease, states, current = Lease(), {}, self.states.current
        for key, strings in prepared.strings.items():
            state = copies[key] if key < 0 else current.get(key) or self.states.open(self._tables[key])
            state.leases.add(ref(lease, state.leases.discard))
            if not strings <= state.dictionaries.keys():
                state.freeze(strings)
            states[key] = state
        return lease, states

    def forget(self) -> None:
        """Drop everything that depends on the schemas, or that only saves time."""
        self.states.before_change()
        self._by_plan.clear()
        self.resources.buffers.clear()
        self.resources.memos.clear()
        self._by_shape = {}

    def _prepare(self, shape: Shape, plan: Callable[[Shape], ShapePlan | JoinPlan | None]) -> Prepared | None:
        if (found := plan(shape)) is None:
            return None
        prepared = self.prepared(found)
        if len(self._by_shape) >= PREPARED_MAX:
            del self._by_shape[next(iter(self._by_shape))]
        self._by_shape[id(shape)] = shape, prepared  # Holding the shape prevents its id from being reused.
        return prepared
