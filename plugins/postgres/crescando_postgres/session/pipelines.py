"""Look ahead in a client's pipeline, so that the store can prepare its writes in one batch.

The statements still run in turn, so their results and errors are unaffected.
"""

import asyncio
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from itertools import chain, islice
from time import monotonic
from typing import Any

from crescando_postgres import messages
from crescando_postgres.errors import PgError
from crescando_postgres.session.executor import Executor
from crescando_postgres.session.parameters import parameters_of
from crescando_postgres.session.statements import Plan, Portal

STATEMENTS_MAX = 1024
"""The statements of one batch. The server serves no other client while it binds them."""

GATHER_S, POLL_S = 0.05, 0.001
"""How long a write waits for the rest of its pipeline, and the interval at which it looks. TCP sends only
about ten packets in its first round trip, and drivers send one for each statement."""

_ENDS = frozenset({messages.SYNC, messages.FLUSH, messages.QUERY})

Message = tuple[int, bytes]


class Pipeline:
    """Announces the writes of one session.

    `received` yields the complete messages that await their turn, and `can_receive` returns whether the
    connection has room for more.
    """

    def __init__(
        self, executor: Executor, received: Callable[[], Iterator[Message]], can_receive: Callable[[], bool]
    ) -> None:
        self._executor, self._received, self._can_receive = executor, received, can_receive
        self._n_announced = 0
        """The announced statements that have not begun."""
        self._may_wait = True
        """False if the previous batch has ended for another reason than a lack of messages."""

    async def gather(self, portal: Portal, current: int) -> None:
        """Let the rest of a pipeline arrive; `current` is the message that is being handled.

        The client expects no reply before its Sync or Flush.
        """
        if self._n_announced or current in _ENDS:
            return
        if not (self._may_wait and self._executor.can_anticipate(portal.plan)):
            return
        end_s = monotonic() + GATHER_S
        while self._can_receive() and monotonic() < end_s:
            if not _ENDS.isdisjoint(kind for kind, _ in self._received()):
                return
            await asyncio.sleep(POLL_S)

    def before(self, portal: Portal, current: Iterable[Message] = ()) -> None:
        """Note that a portal runs next. The `current` message follows it, and precedes the received ones."""
        if not self._n_announced and portal.result is None and self._executor.can_anticipate(portal.plan):
            statements, following = [(portal.plan, portal.parameters)], chain(current, self._received())
            with suppress(PgError):  # The message reports it in its turn.
                statements.extend(islice(self._writes_of(following), STATEMENTS_MAX - 1))
            self._may_wait = next(following, None) is None
            if len(statements) > 1:
                # The others would meet the same obstacle, so they are not examined again.
                self._n_announced = self._executor.anticipate(statements) or len(statements)
        self._n_announced = max(0, self._n_announced - 1)

    def end(self) -> None:
        """Withdraw the announcement, after an error or the last message."""
        self._may_wait = True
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
