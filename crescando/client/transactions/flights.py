"""The statements that a transaction has queued, and the futures through which handles wait for them."""

from dataclasses import dataclass, field
from typing import Any, Protocol

from crescando.client.futures.pending import Pending, copied_error
from crescando.client.futures.promise import Promise, Waitable
from crescando.client.futures.waiting import Steps
from crescando.common.signals import refuse_reentry
from crescando.errors import CrescandoError
from crescando.roles.protocol.requests import SchemaChanged
from crescando.sql.clock import CLOCK, Clock

TOO_LATE = "a write of the transaction completed while it was being cancelled; roll back and run it again"


def without_frames(error: Exception) -> Exception:
    """Return an error in the form that a transaction stores. Raise only a `copied_error` of it.

    Its frames would lead back to the transaction through a handle, which the garbage collector does not
    track, so that the rows would never be freed. Only an unexpected error keeps its traceback.
    """
    if not isinstance(error, CrescandoError | SchemaChanged):
        return error
    copy = copied_error(error).with_traceback(None)
    if isinstance(error.__cause__, Exception):
        copy.__cause__ = without_frames(error.__cause__)
    return copy


@dataclass(slots=True, eq=False)
class QueuedStatement:
    """A statement and its result."""

    steps: Steps[list[Any]]
    is_write: bool
    outcomes: list[Any] | None = None
    error: Exception | None = None
    is_seen: bool = False
    """Whether the caller has received the error."""
    woken: Promise[None] | None = None
    """Ends the caller's wait for a step other than a read, such as taking a snapshot."""
    clock: Clock = field(default_factory=CLOCK.get)
    """The caller's clock, for the defaults that the steps evaluate later or in another thread."""

    def wake(self, _: object = None) -> None:
        if (woken := self.woken) is not None:
            woken.set_result(None)

    @property
    def is_done(self) -> bool:
        return self.outcomes is not None or self.error is not None


class Queue(Protocol):
    """The statements of one transaction."""

    def advance(self) -> Waitable | None: ...

    def withdraw(self, statement: QueuedStatement, *, is_abandoned: bool) -> None: ...


class StatementFlight:
    """The `OperationFuture` of one request of a statement. Waiting on it advances the transaction's queue.

    It also stands in for `SentOperation`, whose fast paths it never takes.
    """

    __slots__ = ("_dispatcher", "_index", "_statement")

    number = 0
    is_in_transaction = True
    _value = None

    def __init__(self, dispatcher: Queue, statement: QueuedStatement, index: int) -> None:
        self._dispatcher, self._statement, self._index = dispatcher, statement, index

    def done(self) -> bool:
        return True

    def cancel(self) -> None:
        self._dispatcher.withdraw(self._statement, is_abandoned=False)

    def withdraw(self, *, is_abandoned: bool) -> None:
        self._dispatcher.withdraw(self._statement, is_abandoned=is_abandoned)

    def peek(self) -> Any:
        outcomes = self._statement.outcomes
        return None if outcomes is None else outcomes[self._index]

    def is_done(self) -> bool:
        refuse_reentry()
        self._dispatcher.advance()
        return self._statement.is_done

    def outcome_steps(self) -> Steps[Any]:
        statement = self._statement
        while not statement.is_done:
            awaited = self._dispatcher.advance()
            if awaited is not None and not isinstance(awaited, Pending):
                if statement.woken is None or statement.woken.done():
                    statement.woken = Promise()
                awaited.add_done_callback(statement.wake)
                awaited = statement.woken
            if awaited is not None and not statement.is_done:
                yield awaited
        if statement.error is not None:
            statement.is_seen = True
            raise copied_error(statement.error)
        return self.peek()

    def stable_steps(self) -> Steps[None]:
        yield from self.outcome_steps()
