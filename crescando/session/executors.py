"""Creates the executors of a session, transaction or snapshot on first use, since they load the parsers."""

from __future__ import annotations

from typing import TYPE_CHECKING

from crescando.client.execution.dispatcher import Dispatcher
from crescando.common.signals import refuse_reentry
from crescando.query.dialects import POSTGRES

if TYPE_CHECKING:
    from crescando.client.execution.answer_stream import AnswerStream
    from crescando.expressions.binder.template import Params
    from crescando.query.executor import Executor
    from crescando.query.postgres.executor import PostgresExecutor


class Executors:
    """The executors of one dispatcher. All dialects share the queue and the transaction of `native`."""

    def __init__(self, dispatcher: Dispatcher) -> None:
        self._dispatcher = dispatcher
        self.native: Executor | None = None
        self._postgres: PostgresExecutor | None = None

    def of(self, dialect: str) -> Executor | PostgresExecutor:
        """Return the executor of a dialect."""
        refuse_reentry()
        native = self.native or self._new_native()
        if dialect != POSTGRES:
            return native
        if self._postgres is None:
            from crescando.query.postgres.executor import PostgresExecutor

            self._postgres = PostgresExecutor(native)
        return self._postgres

    def stream(self, dialect: str, text: str, params: Params, timeout_s: float | None) -> AnswerStream:
        """Execute a query; see `Session.stream`."""
        from crescando.client.execution.answer_stream import AnswerStream

        result = self.of(dialect).run(text, params, timeout_s, may_stream=True, may_write=False)
        return result if isinstance(result, AnswerStream) else AnswerStream.of(result)

    def _new_native(self) -> Executor:
        from crescando.query.executor import Executor

        self._dispatcher.home.check_usable()
        with self._dispatcher.lock:
            self.native = self.native or Executor(self._dispatcher)
            return self.native
