"""Evaluates ``nextval`` and the related functions for one execution of a statement. Calls block."""

from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from typing import Any

from crescando.catalog import sequences
from crescando.client.execution.dispatcher import Dispatcher
from crescando.client.execution.sequences import current_sequence, next_values, set_value, state_of
from crescando.client.futures.waiting import Deadline, Steps, timeout_error
from crescando.client.locks.catalog import interruptibly
from crescando.errors import ReadOnlyError, StatementError
from crescando.query.statement_snapshot import StatementSnapshot
from crescando.schema import DataType
from crescando.sql.clock import CLOCK
from crescando.sql.routines import Routine
from crescando.sql.tree import Node, Parsed

FUNCTIONS_KEY = "\0sequences"
"""The parameter through which a query in DuckDB receives its `SequenceFunctions`."""

_RESULTS = {
    "sequence_is_called": DataType.BOOL,
    "sequence_named": DataType.STRING,
    "serial_sequence": DataType.STRING,
}

Call = tuple[str, Sequence[Any]]


def is_sequence_call(node: Node) -> bool:
    """Return whether a node calls one of these functions."""
    return node.key == "function" and node.this in sequences.CALLS


def has_sequence_call(node: Node) -> bool:
    """Return whether a tree does."""
    return any(map(is_sequence_call, node.walk()))


def routine_of(parsed: Parsed, call: Node) -> Routine:
    """Validate a call, and return its function."""
    if (
        len(call.expressions) not in sequences.CALLS[call.this]
        or len(list(filter(None, call.args.values()))) > 2
    ):
        raise parsed.error(call, f"wrong arguments for {call.this}()", "42883")
    return _ROUTINES[call.this]


def _routine(name: str) -> Routine:
    def body(functions: SequenceFunctions, strings: Sequence[str | None]) -> Any:
        return functions.evaluate([(name, strings)])[0]

    return Routine(name, _RESULTS.get(name, DataType.INT64), body, is_volatile=True)


_ROUTINES = {name: _routine(name) for name in sequences.CALLS}


class SequenceFunctions:
    """The functions for one execution. `check` raises an error once that is cancelled."""

    def __init__(self, dispatcher: Dispatcher, timeout_s: float, check: Callable[[], None]) -> None:
        if isinstance(dispatcher, StatementSnapshot):
            dispatcher = dispatcher.outer
        self._dispatcher, self._deadline, self.check = dispatcher, Deadline(timeout_s), check
        self._backend, self._current = dispatcher.backend, dispatcher.home.current_values
        self._timeout_s, self._path = timeout_s, CLOCK.get().path
        self._states: dict[str, tuple[int, bool]] = {}
        self._is_fresh = False

    def wait[T](self, steps: Steps[T]) -> T:
        """Return the result of steps."""
        return interruptibly(steps, self._check_waiting, self._backend.flush)

    def _check_waiting(self) -> None:
        self.check()
        if not self._deadline.left_s():
            raise timeout_error("the use of a sequence", self._timeout_s)

    def require_writable(self, what: str) -> None:
        """Raise `ReadOnlyError` if the session or its transaction is read-only."""
        if self._dispatcher.home.is_read_only or self._current.is_read_only():
            raise ReadOnlyError(f"cannot execute {what} in a read-only transaction")
        self._dispatcher.check_writable()

    def evaluate(self, calls: Sequence[Call]) -> list[Any]:
        """Evaluate calls in order. Unless one sets a sequence, each sequence is advanced only once."""
        if authorize := self._current.authorize:
            for function, name in {(function, x[0]) for function, x in calls if x and x[0] is not None}:
                authorize(function, str(name))
        is_batch = all(function != "setval" for function, _ in calls)
        counts = Counter(x[0] for function, x in calls if function == "nextval" and is_batch)
        taken = {name: self._take(name, n) for name, n in counts.items() if name is not None}
        results: list[Any] = []
        for function, arguments in calls:
            if None in arguments:
                results.append(None)
            elif function == "nextval":
                sequence, values = taken.get(arguments[0]) or self._take(arguments[0], 1)
                results.append(next(values))
                self._current.record(*sequence, results[-1])
            else:
                results.append(self._other(function, *map(str, arguments)))
        return results

    def _take(self, name: object, n: int) -> tuple[sequences.Sequence, Iterator[int]]:
        self.require_writable("nextval()")
        sequence, values = self.wait(next_values(self._backend, str(name), n, self._current))
        return sequence, iter(values)

    def _other(self, function: str, name: str = "", *arguments: str) -> Any:
        match function:
            case "setval":
                return self._set(name, *arguments)
            case "currval":
                sequence = sequences.find_sequence(self._backend.catalog.tables, name) or self._fetched(name)
                return _defined(self._current.of(sequence), f'currval of sequence "{sequence.local_name}"')
            case "lastval":
                return _defined(self._current.last(self._backend.catalog.tables.values()), "lastval")
            case "sequence_named" | "serial_sequence":
                return self._resolved(name, *arguments)
        if name not in self._states:  # The columns of a sequence's row must agree.
            self._states[name] = self.wait(state_of(self._backend, self._fetched(name)))
        return self._states[name][function == "sequence_is_called"]

    def _fetched(self, name: str) -> sequences.Sequence:
        return self.wait(current_sequence(self._backend, name, waits=False))

    def _set(self, name: str, digits: str, flag: str = "true") -> int:
        if (
            not digits.removeprefix("-").isdecimal()
            or len(digits) > 20
            or flag.lower() not in ("true", "false")
        ):
            raise StatementError("setval() takes a name, an integer and a boolean", sqlstate="42883")
        self.require_writable("setval()")
        value, is_called = int(digits), flag.lower() == "true"
        sequence = self.wait(set_value(self._backend, name, value, is_called, self._current))
        if is_called:
            self._current.assign(sequence, value)
        return value

    def _resolved(self, name: str, column: str | None = None) -> str | None:
        from crescando.sql.postgres.resolver import Resolver
        from crescando.sql.postgres.sequences import sequence_named, serial_sequence

        def refresh() -> Steps[object]:
            yield (fetched := self._backend.catalog.refresh())
            return fetched.result()

        if not self._is_fresh:
            self.wait(refresh())
            self._is_fresh = True
        names = Resolver(self._backend.catalog.tables, path=self._path)
        return sequence_named(names, name) if column is None else serial_sequence(names, name, column)


def _defined(value: int | None, what: str) -> int:
    if value is None:
        raise StatementError(f"{what} is not yet defined in this session", sqlstate="55000")
    return value
