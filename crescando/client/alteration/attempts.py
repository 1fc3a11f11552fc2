"""Run a schema change under one deadline, and repeat it when another change or a lock is in its way."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from concurrent.futures import Future
from contextlib import closing, contextmanager
from typing import TypeVar

from crescando.client.bulk.pin import LEASE_S_DEFAULT, Pinned, pin, read_pinned
from crescando.client.execution.dispatcher import Catalog, Dispatcher
from crescando.client.execution.locks import Locked, holding, is_contention, pauses, try_lock_steps
from crescando.client.expressions.expression import Expr
from crescando.client.futures.waiting import Steps, checked_timeout, timeout_error, wait
from crescando.engine.statement.shape import Column
from crescando.errors import DeadlineError, RefusedError, SnapshotExpiredError
from crescando.schema import TableSchema

T = TypeVar("T")


class SchemaChange:
    """One statement of DDL, which `what` names in errors.

    Its requests bypass the session's held writes, which may be waiting for its lock.
    """

    def __init__(self, dispatcher: Dispatcher, timeout_s: float | None, what: str) -> None:
        dispatcher.check_usable()
        self.dispatcher = dispatcher.unordered
        self.backend, self._what = self.dispatcher.backend, what
        self._before_ddl = dispatcher.before_ddl
        self._timeout_s = checked_timeout(timeout_s, dispatcher.timeout_s)
        self._end_s = time.monotonic() + self._timeout_s
        self._is_submitted = False

    @property
    def left_s(self) -> float:
        """The time until the deadline; raises `DeadlineError` if there is none."""
        left_s = self._end_s - time.monotonic()
        if left_s <= 0:
            raise timeout_error(self._what, self._timeout_s)
        return left_s

    def run(self, attempt: Callable[[Catalog], None]) -> None:
        """Call `attempt` with the current catalog until it meets no contention."""
        waits, obstacle = pauses(self.dispatcher), ""
        try:
            while True:
                try:
                    return attempt(self.result(self.backend.refresh_catalog()))
                except RefusedError as error:
                    if not is_contention(error):
                        raise
                    self._is_submitted, obstacle = False, f" ({error.reason})"
                self.result(next(waits))
        except (DeadlineError, SnapshotExpiredError) as error:
            # A pin reports a read that runs out of time as a replica that does not respond.
            if isinstance(error, SnapshotExpiredError) and time.monotonic() < self._end_s:
                raise
            if self._is_submitted:
                raise timeout_error(self._what, self._timeout_s) from None
            expired = DeadlineError(
                f"{self._what} did not complete within {self._timeout_s:g} s and had no effect{obstacle}; "
                "retry with a longer timeout"
            )
            expired.applied = "no"
            raise expired from None

    def announce(self, names: Iterable[str]) -> None:
        """Let the session's held writes finish, or its transaction object, before tables get new versions.

        Not to be called under a lock, for which those writes would wait.
        """
        for name in dict.fromkeys(names):
            self._before_ddl(name)

    def wait(self, steps: Steps[T]) -> T:
        """Return the result of steps."""
        with closing(steps):
            return wait(steps, self.left_s, what=self._what, flush=self.backend.flush)

    def result(self, future: Future[T]) -> T:
        """Return the result of a request."""

        def steps() -> Steps[T]:
            yield future
            return future.result()

        return self.wait(steps())

    def commit(self, tables: Sequence[TableSchema], dropped: Sequence[TableSchema] = ()) -> Catalog:
        """Submit the `Redefine` with which the change takes effect."""
        self._is_submitted = bool(self.left_s)
        return self.result(self.backend.redefine(tables, dropped))

    @contextmanager
    def locking(self, schemas: Iterable[TableSchema]) -> Iterator[Locked]:
        """Lock these versions of tables for a ``with`` block."""
        with holding(self.dispatcher, self.wait(try_lock_steps(self.dispatcher, schemas))) as held:
            yield held

    def pin(self, names: Iterable[str]) -> Pinned:
        """Pin locked tables, in order to read them in pages."""
        return pin(self.dispatcher, tuple(names), LEASE_S_DEFAULT, self.left_s)

    def pages(self, pinned: Pinned, table: str, outputs: Sequence[Expr]) -> Iterator[tuple[Column, ...]]:
        """Yield the values of expressions for all rows of a table, a few megabytes at a time."""
        named = [each.alias(f"c{index}") for index, each in enumerate(outputs)]
        for part in pinned.parts(table):
            for page in read_pinned(self.dispatcher, pinned.ticket, part, named, None, (), self.left_s):
                if self.left_s and len(page):
                    yield page._columns
