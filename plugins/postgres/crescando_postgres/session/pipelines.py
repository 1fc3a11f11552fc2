"""Look ahead in a client's pipeline, so that the store can prepare its writes in one batch.

The statements still run in turn, so their results and errors are unaffected.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from itertools import chain, islice
from typing import Any

from crescando_postgres import messages
from crescando_postgres.errors import PgError
from crescando_postgres.session.executor import Executor
from crescando_postgres.session.parameters import parameters_of
from crescando_postgres.session.statements import Plan, Portal

STATEMENTS_MAX = 1024
"""The statements of one batch. The server serves no other client while it binds them."""

Message = tuple[int, bytes]


class Pipeline:
    """Announces the writes of one session. `received` yields the complete messages that await their turn."""

    def __init__(self, executor: Executor, received: Callable[[], Iterator[Message]]) -> None:
        self._executor, self._received = executor, received
        self._n_announced = 0
        """The announced statements that have not begun."""

    def before(self, portal: Portal, current: Iterable[Message] = ()) -> None:
        """Note that a portal runs next. The `current` message follows it, and precedes the received ones."""
        if not self._n_announced and portal.result is None and self._executor.can_anticipate(portal.plan):
            statements = [(portal.plan, portal.parameters)]
            with suppress(PgError):  # The message reports it in its turn.
                statements.extend(
                    islice(self._writes_of(chain(current, self._received())), STATEMENTS_MAX - 1)
                )
            if len(statements) > 1:
                # The others would meet the same obstacle, so they are not examined again.
                self._n_announced = self._executor.anticipate(statements) or len(statements)
        self._n_announced = max(0, self._n_announced - 1)

    def end(self) -> None:
        """Withdraw the announcement, after an error or the last message."""
        if self._n_announced:
            self._n_announced = 0
            self._executor.anticipate([])

    def _writes_of(self, received: Iterable[Message]) -> Iterator[tuple[Plan, tuple[Any, ...]]]:
        """Yield the writes that some messages will execute, up to anything else or anything uncertain."""
        executor, parsed = self._executor, dict[str, Plan]()
        bound: dict[str, tuple[Plan, tuple[Any, ...]]] = {}
        for kind, body in received:
            if kind == messages.PARSE:
                name, text, declared = messages.parse_parse(body)
                if (prepared := executor.planner.prepared(text.rstrip(" \t\r\n;"), declared)) is None:
                    return
                parsed[name] = prepared
            elif kind == messages.BIND:
                bind = messages.parse_bind(body)
                plan = parsed.get(bind.statement) or executor.statements.items.get(bind.statement)
                if plan is None or not (executor.planner.is_current(plan) and executor.can_anticipate(plan)):
                    return
                bound[bind.portal] = plan, executor.settings.clock.run(parameters_of, bind, plan)
            elif kind == messages.EXECUTE:
                if (statement := bound.pop(messages.parse_execute(body)[0], None)) is None:
                    return
                yield statement
            elif kind not in (messages.DESCRIBE, messages.FLUSH):
                return
