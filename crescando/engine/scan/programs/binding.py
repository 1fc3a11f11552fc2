"""Everything that differs between two executions of one program."""

from collections.abc import Callable, Hashable, Mapping, Sequence
from functools import lru_cache
from typing import TYPE_CHECKING, Any, NamedTuple

from numpy.typing import NDArray

from crescando.common.lazy import lazy_import
from crescando.compute.expressions.fused import Evaluator
from crescando.compute.statement.functions import Cause
from crescando.compute.statement.row_errors import JOIN_TOO_LARGE
from crescando.compute.statement.shape import Parameter, Term
from crescando.engine.memory import UNLIMITED, UNRESERVED_BYTES, Pool, Reservation
from crescando.engine.scan.joins.translations import Translations
from crescando.engine.scan.programs.buffers import Buffers
from crescando.engine.scan.programs.facts import Facts, OutdatedError, OverLimitError, ProgramDeclinedError
from crescando.engine.scan.programs.memos import Memos
from crescando.types import FULL_RING, Scope

if TYPE_CHECKING:
    from crescando.compute.expressions import string_cost
    from crescando.compute.expressions.constants import Constants
    from crescando.compute.expressions.evaluate import evaluate
    from crescando.compute.expressions.frame import RowFrame
    from crescando.compute.expressions.values import Value
    from crescando.compute.scalar.terms import Prepared, prepare_term
    from crescando.engine.plan import calls_in
    from crescando.engine.scan.programs.states import TableStates
else:
    lazy_import(globals(), "crescando.compute.expressions", "string_cost")
    lazy_import(globals(), "crescando.compute.expressions.constants", "Constants")
    lazy_import(globals(), "crescando.compute.expressions.evaluate", "evaluate")
    lazy_import(globals(), "crescando.compute.expressions.frame", "RowFrame")
    lazy_import(globals(), "crescando.compute.scalar.terms", "prepare_term")
    lazy_import(globals(), "crescando.engine.plan", "calls_in")

_NONE: frozenset[int] = frozenset()

WHOLE_SCOPE: Scope = (FULL_RING,)

RowSink = Callable[[Any, Any], None]
"""Receives a `ProgramScan`, and its next rows as `late_strings.PendingRows`."""


class Resources(NamedTuple):
    """What the executions of an engine share.

    Outdated snapshots may retain `bytes_max`. One execution may use `read_bytes_max`, if `pool` has that
    much.
    """

    evaluator: Evaluator
    translations: Translations
    memos: Memos
    buffers: Buffers
    bytes_max: int
    read_bytes_max: int
    pool: Pool = UNLIMITED
    may_reuse: bool = True


class Request(NamedTuple):
    """A read with the states that it sees. `number` and `position` only label its result.

    If it `is_final`, no partial result is merged with its own: neither another process's nor a transaction's.
    With a `sink`, it passes its rows on while it scans, and has no pages. If it starts again, so do they.
    """

    parameters: tuple[Any, ...]
    states: TableStates
    scope: Scope = WHOLE_SCOPE
    number: int = 0
    position: int = 0
    is_final: bool = True
    may_reuse: bool = True
    is_capped: bool = False
    sink: RowSink | None = None


class Rows(NamedTuple):
    """The source of an expression's columns."""

    columns: Mapping[int, Value]
    n_rows: int

    def column(self, column_id: int) -> Value:
        return self.columns[column_id]


class Binding:
    """One attempt to answer a request, with what its scans have produced so far. It is their `Guard`.

    The binding of a team has that of each member in `members`, and the parameters of the first.
    """

    __slots__ = (
        "_constants",
        "differing",
        "facts",
        "has_kept_results",
        "held",
        "is_cancelled",
        "is_join",
        "is_wait_over",
        "may_reuse",
        "may_wait",
        "members",
        "n_attempts",
        "n_bytes",
        "n_passes",
        "n_reused_rows",
        "parameters",
        "pass_number",
        "peak_bytes",
        "products",
        "request",
        "reservation",
        "resources",
        "states",
    )

    def __init__(self, request: Request, resources: Resources, facts: Facts, *, is_join: bool) -> None:
        self.request, self.parameters, self.states = request, request.parameters, request.states
        self.resources, self.facts, self.is_join = resources, facts, is_join
        self.products: dict[Hashable, Any] = {}
        """By the part of the program that has produced each."""
        self.held: list[NDArray[Any]] = []
        self.n_bytes = self.peak_bytes = self.n_attempts = 0
        self.reservation: Reservation | None = None
        self.is_cancelled = False
        self.members: Sequence[Binding] = ()
        self.differing: frozenset[int] = _NONE
        """The parameters in which the members differ."""
        self.may_reuse, self.has_kept_results, self.n_reused_rows = request.may_reuse, False, 0
        self.may_wait = True
        """Whether other reads proceed while it waits for their results."""
        self.is_wait_over: Callable[[], bool] | None = None
        """Polls the read whose results it is waiting for, if any."""
        self.n_passes, self.pass_number = 1, 0
        """See `groups`."""
        self._constants: Constants | None = None

    @property
    def constants(self) -> Constants:
        """The parameters for the evaluator."""
        if self._constants is None:
            self._constants = Constants([[self.parameters]])
        return self._constants

    def address(self, array: NDArray[Any]) -> int:
        """Return the address of a contiguous array, and keep that alive."""
        self.held += (array,)
        return array.ctypes.data

    def charge(self, n_bytes: int) -> None:
        """Reserve memory before it is allocated, or raise what `Reservation.grow` or a decline raises."""
        self.n_bytes = n_bytes = self.n_bytes + n_bytes
        if n_bytes <= UNRESERVED_BYTES:
            return
        if n_bytes > self.resources.read_bytes_max:
            raise OverLimitError(
                f"{JOIN_TOO_LARGE} {self.resources.read_bytes_max >> 20} MiB of memory on one storage "
                "process; filter its tables, or select fewer columns or groups"
            )
        self.reservation = self.reservation or self.resources.pool.reservation()
        self.reservation.grow(n_bytes, expected_bytes=self.facts.peak_bytes)
        self.peak_bytes = max(self.peak_bytes, n_bytes)

    def end_reservation(self) -> int:
        """Stop reserving the memory that has been charged so far, and return its size."""
        n_bytes, self.n_bytes = max(self.n_bytes, 0), 0
        if self.reservation is not None and not self.reservation.is_waiting:
            self.reservation.release()
        return n_bytes

    def check(self) -> None:
        """See `Guard.check`."""
        if self.is_cancelled:
            raise ProgramDeclinedError("it was cancelled")
        if self.reservation is not None:
            self.reservation.check()

    def claim(self, n_bytes: int) -> None:
        """See `Guard.claim`."""
        self.check()
        self.reservation = self.reservation or self.resources.pool.reservation()
        self.reservation.claim(n_bytes)

    def evaluate(self, term: Term, columns: Mapping[int, Value], n_rows: int) -> Value:
        """Evaluate an expression. If that could take very long, prefer a cycle, which can be cancelled."""
        from crescando.compute.expressions.string_work import chunks

        frame = RowFrame(Rows(columns, n_rows), self.constants, None, 0, self.resources.evaluator)
        is_costly = not self.is_join and _is_costly(term)
        if is_costly and chunks([term], frame) is not None:
            raise ProgramDeclinedError("its string functions are slow")
        return evaluate(term, frame).broadcast(n_rows)

    def scalar(self, term: Term) -> Any:
        """Return the stored form of an expression without columns, or None for NULL."""
        if type(term) is Parameter:
            return self.parameters[term.index]
        cheap = _if_cheap(term)
        found = self._only_value(term) if cheap is None else cheap((), self.parameters)
        if type(found) is Cause:
            self.facts.failing.add(term)
            raise OutdatedError
        return found

    def _only_value(self, term: Term) -> Any:
        value = self.evaluate(term, {}, 1)
        if value.error is not None and value.error.any():
            return Cause(int(value.error[0]))
        if not value.known()[0]:
            return None
        return value.data.item(0) if value.dictionary is None else value.dictionary.decode(value.data)[0]

    def check_nullable(self, term: Term, *, is_expected: bool) -> None:
        """Handle a constant that is NULL, or a list that has one."""
        if not is_expected:
            self.facts.nullable.add(term)
            raise OutdatedError


@lru_cache(maxsize=1_024)
def _if_cheap(term: Term) -> Prepared | None:
    """Compile a constant for the scalar evaluator, which is faster but cannot be cancelled."""
    return None if _is_costly(term) else prepare_term(term, {})


def check_errors(value: Value) -> None:
    """Decline the execution if a row has an error."""
    if value.error is not None and value.error.any():
        raise ProgramDeclinedError(Cause(int(value.error[value.error > 0].min())).message)


class Slots:
    """Some consecutive arguments of a scan, and the function that computes them for an execution."""

    __slots__ = ("bind", "n_words")

    def __init__(self, n_words: int, bind: Callable[[Binding], Sequence[int]]) -> None:
        self.n_words, self.bind = n_words, bind


def _is_costly(term: Term) -> bool:
    return any(
        each.op in string_cost.GROWING or each.op in string_cost.SEARCHING for each in calls_in([term])
    )
