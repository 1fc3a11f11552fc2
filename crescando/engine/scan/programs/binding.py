"""Everything that differs between two executions of one program."""

from __future__ import annotations

from collections.abc import Callable, Hashable, Mapping, Sequence
from typing import Any, NamedTuple
from weakref import ref

from numpy.typing import NDArray

from crescando.engine.expressions import string_cost
from crescando.engine.expressions.constants import Constants
from crescando.engine.expressions.evaluate import evaluate
from crescando.engine.expressions.frame import Frame
from crescando.engine.expressions.fused import Evaluator
from crescando.engine.expressions.string_work import chunks
from crescando.engine.expressions.values import Value
from crescando.engine.plan import calls_in
from crescando.engine.scan.joins.kept import KeptIndexes
from crescando.engine.scan.programs.facts import DeclinedError
from crescando.engine.scan.programs.memos import Memos
from crescando.engine.scan.programs.states import Lease, TableStates
from crescando.engine.statement.shape import Parameter, Term

_COSTLY = {*string_cost.GROWING, *string_cost.SEARCHING}


class Resources(NamedTuple):
    """What the executions of an engine share.

    Attributes
    ----------
    bytes_max : int
        The memory that one execution may use.
    n_threads : int
        The threads among which a cycle divides a scan.
    running : dict
        The prepared read of each execution that has not ended, by its lease.
    """

    evaluator: Evaluator
    indexes: KeptIndexes
    memos: Memos
    bytes_max: int
    n_threads: int
    running: dict[ref[Lease], object]


class _Rows(NamedTuple):
    columns: Mapping[int, Value]
    n_rows: int

    def column(self, column_id: int) -> Value:
        return self.columns[column_id]


class Binding:
    """The parameters and the states of an execution, and what its scans have produced so far."""

    __slots__ = ("_constants", "held", "n_bytes", "parameters", "products", "resources", "states")

    def __init__(self, parameters: tuple[Any, ...], states: TableStates, resources: Resources) -> None:
        self.parameters, self.states, self.resources = parameters, states, resources
        self.products: dict[Hashable, Any] = {}
        """By the part of the program that has produced each."""
        self.held: list[NDArray[Any]] = []
        self.n_bytes = 0
        self._constants: Constants | None = None

    def address(self, array: NDArray[Any]) -> int:
        """Return the address of a contiguous array, and keep that alive."""
        self.held += (array,)
        return array.ctypes.data

    def charge(self, n_bytes: int) -> None:
        """Account for memory, or decline if there is too much."""
        self.n_bytes += n_bytes
        if self.n_bytes > self.resources.bytes_max:
            raise DeclinedError

    def evaluate(self, term: Term, columns: Mapping[int, Value], n_rows: int) -> Value:
        """Evaluate an expression, unless that could take too long without a chance to cancel it."""
        if self._constants is None:
            self._constants = Constants([[self.parameters]])
        frame = Frame(_Rows(columns, n_rows), self._constants, None, 0, self.resources.evaluator)
        if any(each.op in _COSTLY for each in calls_in([term])) and chunks([term], frame) is not None:
            raise DeclinedError
        return evaluate(term, frame).broadcast(n_rows)

    def scalar(self, term: Term) -> Any:
        """Return the stored form of an expression without columns, or None for NULL."""
        if type(term) is Parameter:
            return self.parameters[term.index]
        value = self.evaluate(term, {}, 1)
        if value.error is not None and value.error.any():
            raise DeclinedError
        if not value.known()[0]:
            return None
        return value.data.item(0) if value.dictionary is None else value.dictionary.decode(value.data)[0]


class Slots:
    """Some consecutive arguments of a scan, and the function that computes them for an execution."""

    __slots__ = ("bind", "n_words")

    def __init__(self, n_words: int, bind: Callable[[Binding], Sequence[int]]) -> None:
        self.n_words, self.bind = n_words, bind
