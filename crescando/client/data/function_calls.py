"""Calls the body of a function plug-in on columns, and turns its failures into row errors.

A batch can hold the rows of several statements, and rows that a CASE or a filter discards later. So a batch
that fails is split until the failing rows are known, and only a statement that needs one of them fails.

The function owns the arguments of each call, and its results are copied, so it may change or keep both.
"""

import weakref
from collections.abc import Callable, Mapping, Sequence, Set
from dataclasses import dataclass
from typing import Any

import numpy as np

from crescando.client.data.answer import numpy_array
from crescando.client.data.arrow import column_from_arrow
from crescando.client.data.arrow_results import result_array
from crescando.client.data.sources import normalise_column
from crescando.compute import guard
from crescando.compute.expressions.values import Value, concatenate, from_column, to_column
from crescando.compute.expressions.work import WORK
from crescando.compute.functions.vectors import aligned, constant_of, from_results
from crescando.compute.statement import plugin_failures
from crescando.compute.statement.functions import Cause, Types
from crescando.compute.statement.shape import Column
from crescando.errors import TypeMismatchError, counted
from crescando.expressions.values.columns import column_from_array, column_from_list
from crescando.schema import ColumnDef, DataType

_PARTS = 16
"""A failed batch is split into this many. If all rows fail, that takes little more than one call per row."""

_MESSAGES_MAX = 512
"""The distinct messages of one batch, so that it cannot displace those of the others in `plugin_failures`."""

_MESSAGE_CHARS_MAX = 300


@dataclass(frozen=True, slots=True)
class Body:
    """The user's code, with its calling convention."""

    name: str
    function: weakref.ref[Callable[..., Any]]
    """Weak, because the engines cache their plans long after a function has been replaced."""
    result: ColumnDef
    takes_arrow: bool
    accepts_null: bool

    def on_columns(self, *values: Value) -> Value:
        """The `Function.vector`."""
        if not all(len(each.data) for each in values):
            return from_results([], self.result.type)
        arguments = aligned(*values)
        is_needed = np.ones(len(arguments[0].data), np.bool_)
        for each in values:
            if each.error is not None:
                is_needed &= each.error == 0
            if each.valid is not None and not self.accepts_null:
                is_needed &= each.valid
        if is_needed.all():
            return _Batch(self, arguments).results()
        rows, found = is_needed.nonzero()[0], from_results([None], self.result.type)
        if len(rows):
            results = _Batch(self, [each.take(rows) for each in arguments]).results()
            found = concatenate([found, results], [1, len(rows)])
        return found.take(np.where(is_needed, is_needed.cumsum(), 0))

    def on_row(self, types: Types, *values: Any) -> Any:
        """The `Function.scalar`."""
        found = self.on_columns(*map(_as_vector, types, values))
        if found.error is not None and found.error[0]:
            return Cause(int(found.error[0]))
        return constant_of(found)

    def array_of(self, column: Column) -> Any:
        """Convert an argument to a new array of the kind that the function takes."""
        if self.takes_arrow:
            # Arrow would share the memory of a stored column, which both sides can change.
            own = Column(column.type, column.values.copy(), column.valid, column.dictionary)
            return result_array("argument", own)
        return np.ma.asarray(numpy_array(column)) if self.accepts_null else numpy_array(column)

    def call(self, function: Callable[..., Any], arrays: Sequence[Any]) -> Column | str:
        """Call the function once. Return its result, or a description of its failure."""
        n_rows = len(arrays[0])
        try:
            result = function(*arrays)
        except KeyboardInterrupt:
            raise
        except BaseException as error:  # noqa: BLE001  # Even SystemExit must not end a scan thread.
            return f"raised {_described(error)}"
        if isinstance(result, str | bytes | Mapping | Set) or not hasattr(result, "__len__"):
            return f"returned {type(result).__name__} instead of an array; return one value per row"
        try:
            if len(result) != n_rows:
                counts = f"{counted(len(result), 'value')} for {counted(n_rows, 'row')}"
                return f"returned {counts}; return one value per row"
            return self._column_of(result)
        except Exception as error:  # noqa: BLE001
            return f"returned a value that is not {self.result.type.value}: {error}"

    def _column_of(self, result: Any) -> Column:
        values = normalise_column(self.result.name, result, keeps_nan=True)
        if isinstance(values, list):
            return column_from_list(values, self.result)
        if isinstance(values, np.ndarray):
            return column_from_array(values, self.result)
        return column_from_arrow(values, self.result)


class _Batch:
    """One evaluation of a function, on rows that all need a result."""

    def __init__(self, body: Body, arguments: Sequence[Value]) -> None:
        self._body, self._columns = body, list(map(to_column, arguments))
        self._n_rows = len(self._columns[0])
        self._parts: list[tuple[range, Column]] = []
        self._problems: dict[str, int] = {}
        """The descriptions of failures, with numbers from 1."""
        self._problem_of_row = np.zeros(self._n_rows, np.uint16)

    def results(self) -> Value:
        """Return a value or an error for each row."""
        WORK.calls += self._n_rows  # Its cost is unknown, and it may loop in Python.
        if (function := self._body.function()) is None:
            self._fail(range(self._n_rows), "has been replaced or dropped in the process that runs the store")
        else:
            self._attempt(function, range(self._n_rows))
        if not self._problems:
            return from_column(self._parts[0][1])
        values, lengths = [from_results([None], self._body.result.type)], [1]
        has_result = np.zeros(self._n_rows, np.bool_)
        for rows, column in self._parts:
            has_result[rows.start : rows.stop] = True
            values.append(from_column(column))
            lengths.append(len(rows))
        found = concatenate(values, lengths).take(np.where(has_result, has_result.cumsum(), 0))
        codes = np.array([0, *map(self._code, self._problems)], np.uint64)
        found.error = codes[self._problem_of_row]
        if found.valid is not None:
            found.valid = found.valid | (found.error > 0)
        return found

    def _attempt(self, function: Callable[..., Any], rows: range) -> bool:
        """Compute some rows. Return whether all succeeded."""
        guard.check()
        try:
            arrays = [self._body.array_of(x.slice(rows.start, rows.stop)) for x in self._columns]
        except (TypeMismatchError, ArithmeticError, ValueError) as error:
            outcome: Column | str = f"cannot receive an argument: {error}"
        else:
            # `Body.call` would take the guard's signals for failures. `from_column` claims the memory later.
            outcome = guard.call_with(
                guard.IS_DIVISIBLE, False, guard.unguarded, self._body.call, function, arrays
            )
        if isinstance(outcome, Column):
            self._parts.append((rows, outcome))
            return True
        # If each part succeeds, the function cannot handle arrays of this length, and no row is at fault.
        if len(rows) == 1 or self._attempt_parts(function, rows):
            self._fail(rows, outcome)
        return False

    def _attempt_parts(self, function: Callable[..., Any], rows: range) -> bool:
        step, have_succeeded = 1, True
        while step * _PARTS < len(rows):
            step *= _PARTS
        for start in range(0, len(rows), step):
            have_succeeded &= self._attempt(function, rows[start : start + step])
        return have_succeeded

    def _fail(self, rows: range, problem: str) -> None:
        problems = self._problems
        if problem not in problems and len(problems) >= _MESSAGES_MAX:
            # The message of another row could belong to another statement.
            problem = "failed on too many rows to keep each reason; select fewer rows to see it"
        self._problem_of_row[rows.start : rows.stop] = problems.setdefault(problem, len(problems) + 1)

    def _code(self, problem: str) -> int:
        # DuckDB reports only the first line, and the protocols cannot carry NUL or surrogates.
        line = "".join(each if each.isprintable() else " " for each in problem[:_MESSAGE_CHARS_MAX])
        return plugin_failures.record(self._body.name, line)


def _as_vector(kind: DataType, value: Any) -> Value:
    pack = kind.descriptor.pack
    return from_results([pack(value) if pack and value is not None else value], kind)


def _described(error: BaseException) -> str:
    try:
        return f"{type(error).__name__}: {error}".removesuffix(": ")
    except Exception:  # noqa: BLE001  # Its __str__ is the user's code too.
        return type(error).__name__
