"""``lock_timeout`` and ``statement_timeout`` in embedded sessions."""

from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Any, NamedTuple, cast

from crescando.client.execution.dispatcher import Dispatcher
from crescando.client.futures.waiting import Steps
from crescando.common.lazy import lazy_import
from crescando.common.threads import Future
from crescando.errors import PostgresError, ReadCancelledError
from crescando.query.execute.running import StatementHandle, StatementRun
from crescando.sql.parser.cursor import Cursor

if TYPE_CHECKING:
    from crescando.client.transactions.dispatcher import TransactionDispatcher
    from crescando.sql.postgres.settings import milliseconds
else:
    lazy_import(globals(), "crescando.sql.postgres.settings", "milliseconds")

LOCK_TIMEOUT, STATEMENT_TIMEOUT = TIMEOUTS = ("lock_timeout", "statement_timeout")


def timeout_of(dispatcher: Dispatcher, name: str) -> float:
    """Return the current value of one of the `TIMEOUTS` in seconds, or 0 for none."""
    local = cast("TransactionDispatcher", dispatcher).timeouts if dispatcher.is_transaction else {}
    seconds = local.get(name)
    return getattr(*_attribute(dispatcher.session, name)) if seconds is None else seconds


def _attribute(session: Dispatcher, name: str) -> tuple[object, str]:
    """Return the object and the attribute that hold a session's value."""
    return (session.locking, "timeout_s") if name == LOCK_TIMEOUT else (session, "statement_timeout_s")


class SetTimeout(NamedTuple):
    """SET or RESET of one of the `TIMEOUTS`."""

    name: str
    seconds: float
    is_local: bool

    @classmethod
    def read(cls, cursor: Cursor, verb: str, name: str) -> SetTimeout:
        """Read the new value, which follows the name of the setting."""
        value = "0"
        if verb != "reset" and cursor.expect("=", "to") and not cursor.accept("default"):
            value, *others = cursor.listed(partial(_read_value, cursor))
            if others:
                raise PostgresError("22023", f"SET {name} takes only one argument")
        if (n_ms := milliseconds(value)) is None:
            raise PostgresError("22023", f'invalid value for parameter "{name}": "{value:.100}"')
        return cls(name, n_ms / 1000, verb == "set local")

    def apply(self, dispatcher: Dispatcher) -> None:
        """Change the setting. A rollback of the dispatcher's transaction undoes that."""
        attribute = _attribute(dispatcher.session, self.name)
        if dispatcher.is_transaction:
            transaction = cast("TransactionDispatcher", dispatcher)
            local = transaction.timeouts
            transaction.on_rollback(partial(local.__setitem__, self.name, local.get(self.name)))
            local[self.name] = self.seconds
            if not self.is_local:
                transaction.on_rollback(partial(setattr, *attribute, getattr(*attribute)))
        if not self.is_local:
            setattr(*attribute, self.seconds)


def _read_value(cursor: Cursor) -> str:
    if cursor.is_name():
        return cursor.label()
    return cursor.accept("+", "-") + cursor.value_of("number", "string")


class StatementTimer:
    """Cancels a statement at its timeout.

    Unlike a deadline, a cancellation leaves no outcome unknown: a write that has been sent completes.
    """

    def __init__(self, dispatcher: Dispatcher, seconds: float, cancel: Callable[[], object]) -> None:
        self._cancel: Callable[[], object] | None = cancel
        self._has_expired = False
        dispatcher.backend.call_later(seconds, self._expire)

    def _expire(self) -> None:
        if (cancel := self._cancel) is not None:
            self._has_expired = True
            cancel()

    def __enter__(self) -> None:
        pass

    def __exit__(self, _: object, error: BaseException | None, __: object) -> None:
        if not isinstance(error, GeneratorExit):  # That ends only one wait for a handle.
            self._cancel = None  # The backend keeps the timer, which must not keep the result.
        if self._has_expired and isinstance(error, ReadCancelledError):
            raise ReadCancelledError("canceling statement due to statement timeout") from None


class TimedHandle(StatementHandle):
    """A submitted statement with a `StatementTimer`."""

    def __init__(self, dispatcher: Dispatcher, seconds: float, started: Any) -> None:
        done: Future[Any] = Future()
        done.set_result(started)
        super().__init__(StatementRun(dispatcher, 0.0), done)
        self._run.track(started)
        self._timer = StatementTimer(dispatcher, seconds, lambda: started.done() or started.cancel())

    def _steps(self) -> Steps[Any]:
        with self._timer:
            return (yield from super()._steps())
