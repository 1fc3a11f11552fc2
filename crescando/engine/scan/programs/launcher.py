"""Keep the states of an engine's tables, and begin the executions of programs on the current ones."""

from collections.abc import Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Any
from weakref import ref

from crescando.common.lazy import lazy_import
from crescando.compute.guard import GUARD, call_with
from crescando.compute.statement.operations import Entry, Operations
from crescando.compute.statement.shape import Kind, Operation, Shape
from crescando.engine.memory import NoRoomError
from crescando.engine.scan.programs.binding import WHOLE_SCOPE, Binding, Request, Resources, RowSink
from crescando.errors import CrescandoError

if TYPE_CHECKING:
    from crescando.engine.scan.programs import facts
    from crescando.engine.scan.programs.description import ProgramDescription
    from crescando.engine.scan.programs.execution import Execution
    from crescando.engine.scan.programs.prepared import PreparedShape
    from crescando.engine.scan.programs.states import Lease, TableState, TableStates
    from crescando.engine.storage.table import ScanTable
else:
    lazy_import(globals(), "crescando.engine.scan.programs", "facts")
    lazy_import(globals(), "crescando.engine.scan.programs.execution", "Execution")
    lazy_import(globals(), "crescando.engine.scan.programs.states", "Lease", "TableState")

Read = tuple[Shape, tuple[Any, ...]]


class StateCache:
    """The states of an engine's tables. All methods but `retained` need exclusive access to the engine."""

    def __init__(self) -> None:
        self.current: dict[int, TableState] = {}
        self.retired: list[TableState] = []
        """Those that a write has outdated while a read used them."""
        self._depths: dict[int, tuple[int, dict[int, int]]] = {}
        """By table, with the order of magnitude of its size, whose change makes them obsolete."""

    def open(self, live: ScanTable) -> TableState:
        """Create the current state of a table."""
        table, size = live.schema.id, live.n_stored.bit_length()
        if table not in self._depths or self._depths[table][0] != size:
            self._depths[table] = size, {}
        state = self.current[table] = TableState(live, self._depths[table][1])
        return state

    def before_executing(self, entries: Iterable[Entry]) -> None:
        """Retire the states of the tables that a batch may change."""
        for entry in entries:
            if not isinstance(entry, (Operation, Operations)):
                self.retired += self.current.values()
                self.current = {}
            elif entry.shape.kind is not Kind.READ and entry.shape.table in self.current:
                self.retired += (self.current.pop(entry.shape.table),)
        if self.retired:
            self.close_unused()

    def retire(self, table: int) -> None:
        """Retire the state of a table whose rows will move."""
        if table in self.current:
            self.retired.append(self.current.pop(table))
            self.close_unused()

    def before_change(self) -> None:
        """Retire all states, before a change that is not an ordinary write."""
        self.retired += self.current.values()
        self.current, self._depths = {}, {}
        self.close_unused()

    def close_unused(self) -> None:
        """Close the retired states whose reads have finished."""
        used = []
        for state in self.retired:
            if state.leases:
                used.append(state)
            else:
                state.close()
        self.retired = used

    def retained(self) -> list[TableState]:
        """Return the states that are open."""
        return [*self.current.copy().values(), *self.retired]


class Launcher:
    """Its methods, except `n_bytes`, need exclusive access to the engine."""

    def __init__(
        self, tables: Mapping[int, ScanTable], resources: Resources, counters: dict[str, int]
    ) -> None:
        self.states, self.resources, self._tables, self._counters = StateCache(), resources, tables, counters

    @property
    def n_bytes(self) -> int:
        """The approximate memory of the memos and buffers. Any thread may read this."""
        return self.resources.memos.n_bytes + self.resources.buffers.n_bytes

    def begin(
        self, prepared: PreparedShape, operation: Operation, copies: TableStates, sink: RowSink | None = None
    ) -> Execution:
        """Begin a valid read on the current state of the tables."""
        lease, states = self._open(prepared, copies)
        # A transaction may add the rows that it has written, except to a join or a read with a group filter.
        is_complete = prepared.is_join or operation.shape.group_filter is not None
        is_final = is_complete and operation.scope == WHOLE_SCOPE
        request = Request(
            operation.parameters,
            states,
            operation.scope,
            operation.number,
            operation.position,
            is_final,
            may_reuse=self.resources.may_reuse and operation.shape.may_reuse,
            is_capped=operation.shape.is_capped,
            sink=sink,
        )
        return Execution(prepared, request, self.resources, lease, self._counters)

    def begin_whole(self, found: Sequence[PreparedShape], reads: Sequence[Read]) -> list[Execution]:
        """Begin some valid reads of whole tables that have no log position."""
        executions: list[Execution] = []
        for prepared, (shape, parameters) in zip(found, reads, strict=True):
            lease, states = self._open(prepared, {})
            request = Request(
                parameters,
                states,
                may_reuse=self.resources.may_reuse and shape.may_reuse,
                is_capped=shape.is_capped,
            )
            executions += (Execution(prepared, request, self.resources, lease, self._counters),)
        return executions

    def describe(self, prepared: PreparedShape, parameters: tuple[Any, ...]) -> ProgramDescription | str:
        """Describe the program of a read on the current state, or return why it has none."""
        from crescando.engine.scan.programs.description import describe

        if not prepared.is_valid(parameters):
            return "its parameters do not suit a program"
        _lease, states = self._open(prepared, {})
        binding = Binding(
            Request(parameters, states), self.resources, prepared.facts, is_join=prepared.is_join
        )
        try:
            return call_with(GUARD, binding, lambda: describe(prepared, binding))
        except facts.UnsupportedError:
            return "programs do not support its shape"
        except NoRoomError, MemoryError:
            return "there is no memory to compile its program"
        except (facts.ProgramDeclinedError, CrescandoError) as error:
            return f"its program declines it: {error}"
        finally:
            if binding.reservation is not None:
                binding.reservation.release()

    def _open(self, prepared: PreparedShape, copies: TableStates) -> tuple[Lease, dict[int, TableState]]:
        if self.states.retired:
            self.states.close_unused()
        lease, states, current = Lease(), {}, self.states.current
        for key, strings in prepared.strings.items():
            state = current.get(key) or copies.get(key) or self.states.open(self._tables[key])
            state.leases.add(ref(lease, state.leases.discard))
            if not strings <= state.dictionaries.keys():
                state.freeze(strings)
            states[key] = state
        return lease, states

    def forget_table(self, table: int) -> None:
        """Like `forget`, but the other tables keep the memos on which their kept results depend."""
        self.states.before_change()
        self.resources.buffers.clear()
        if table in self._tables:
            self.resources.memos.forget({each.lineage for each in self._tables[table].dictionaries.values()})

    def forget(self) -> None:
        """Drop everything that depends on the schemas, or that only saves time."""
        self.states.before_change()
        self.resources.buffers.clear()
        self.resources.memos.clear()
