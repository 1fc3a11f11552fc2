"""Creates the executors of a session, transaction or snapshot on first use, since they load the parsers."""

from collections.abc import Callable
from typing import TYPE_CHECKING

from crescando.client.execution.dispatcher import Dispatcher
from crescando.common.signals import refuse_reentry

if TYPE_CHECKING:
    from crescando.client.data.answer import Answer
    from crescando.client.execution.answer_stream import AnswerStream
    from crescando.client.transactions.mode import Mode
    from crescando.expressions.binder.template import Params
    from crescando.query.executor import Executor
    from crescando.query.postgres.executor import PostgresExecutor


class Executors:
    """The executors of one dispatcher. `Executor` describes `on_begin`.

    Attributes
    ----------
    core : Executor or None
        Runs the translated statements, and has the queue and the transaction. None before the first use.
    """

    def __init__(self, dispatcher: Dispatcher, on_begin: Callable[[Mode], object] | None = None) -> None:
        self._dispatcher, self._on_begin = dispatcher, on_begin
        self.core: Executor | None = None
        self._sql: PostgresExecutor | None = None

    def sql(self) -> PostgresExecutor:
        """Return the executor of SQL statements."""
        refuse_reentry()
        if self._sql is None:
            self._sql = _translating(self.require_core())
        return self._sql

    def stream(self, text: str, params: Params, timeout_s: float | None) -> AnswerStream:
        """Execute a query; see `Session.stream`."""
        return _as_stream(self.sql().run(text, params, timeout_s, may_stream=True, may_write=False))

    def run_generated(self, query: str, params: Params, timeout_s: float | None) -> Answer:
        """Execute a query in the store's grammar, which has stored names and returns the stored types."""
        answer: Answer = self.require_core().run_generated(query, params, timeout_s)
        return answer

    def stream_generated(self, query: str, params: Params, timeout_s: float | None) -> AnswerStream:
        """Like `run_generated`, but return the pages of the result."""
        return _as_stream(self.require_core().run_generated(query, params, timeout_s, may_stream=True))

    def require_core(self) -> Executor:
        """Return `core`, after creating it if necessary."""
        refuse_reentry()
        if self.core is None:
            from crescando.query.executor import Executor

            self._dispatcher.home.check_usable()
            with self._dispatcher.lock:
                self.core = self.core or Executor(self._dispatcher, _translating, self._on_begin)
        return self.core


def _translating(core: Executor) -> PostgresExecutor:
    from crescando.query.postgres.executor import PostgresExecutor

    return PostgresExecutor(core)


def _as_stream(result: Answer | AnswerStream) -> AnswerStream:
    from crescando.client.execution.answer_stream import AnswerStream

    return result if isinstance(result, AnswerStream) else AnswerStream.of(result)
