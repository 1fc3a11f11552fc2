"""Questions from one client to others, which the lock manager passes on.

Only the clients that have a session with the manager receive them. A client's answer follows the releases
that it has made before, and a question follows the locks that the manager has granted before.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from typing import Any

from crescando.client.futures.promise import Promise
from crescando.client.locks.state import LockState
from crescando.errors import ClosedError
from crescando.locking.messages import Answer, Ask, Asked, Gone, ListedWait, ListWaits, Question, WaitList
from crescando.types import ProcessId

Responder = Callable[[Question, Callable[[bytes | None], None]], None]
"""Runs in the store's thread, so it must not block. It passes its answer to the function, from any thread."""

ANSWER_S = 30.0
"""The default time after which a question ends with the answers so far."""


@dataclass(slots=True)
class _Open:
    item: Ask | ListWaits
    result: Any
    done: Promise[Any] = field(default_factory=Promise)
    awaited: set[ProcessId] | None = None
    """The clients that have yet to answer, once they are known."""


class Questions:
    """The questions of one client, and its `responders` by topic. It is thread-safe."""

    def __init__(self, state: LockState) -> None:
        self.state = state
        self._open: dict[int, _Open] = {}
        self.responders: dict[str, Responder] = {}

    def ask(
        self, topic: str, body: bytes, clients: Collection[ProcessId] = (), timeout_s: float = ANSWER_S
    ) -> Promise[dict[ProcessId, bytes]]:
        """Ask some clients, or all others. The result omits those that have no answer or are late."""
        return self._begin(lambda number: Ask(number, tuple(clients), topic, body), {}, timeout_s)

    def list_waits(self, timeout_s: float = ANSWER_S) -> Promise[tuple[ListedWait, ...]]:
        """Fetch the waits in the manager. The result is empty if that does not reply."""
        return self._begin(ListWaits, (), timeout_s)

    def _begin(
        self, make_item: Callable[[int], Ask | ListWaits], result: Any, timeout_s: float
    ) -> Promise[Any]:
        state = self.state
        with state.mutex:
            number = state.queues.next_number()
            state.backend.call_later(timeout_s, partial(self._end, number))
            question = self._open[number] = _Open(make_item(number), result)
            state.queues.outbox.append(question.item)
        state.wake()
        return question.done

    def _end(self, number: int) -> None:
        with self.state.mutex:
            question = self._open.pop(number, None)
        if question is not None:
            question.done.set_result(question.result)

    def end_all(self) -> None:
        """End the open questions with the answers so far."""
        for number in list(self._open):
            self._end(number)

    def repeat(self) -> None:
        """Send the open questions in a new session. The caller holds the mutex."""
        for each in self._open.values():
            each.awaited = None
            self.state.queues.outbox.append(each.item)

    def on_item(self, item: object) -> None:
        """Handle an item from the manager."""
        match item:
            case Question():
                respond = self.responders.get(item.topic, lambda _, answer: answer(None))
                respond(item, partial(self._answer, item))
            case WaitList() if (question := self._open.get(item.number)) is not None:
                question.result = item.waits
                self._end(item.number)
            case Asked() if (question := self._open.get(item.number)) is not None:
                question.awaited = set(item.clients)
                self._on_answered(item.number, None)
            case Answer() if (question := self._open.get(item.number)) is not None:
                if item.body is not None:
                    question.result[item.client] = item.body
                self._on_answered(item.number, item.client)
            case Gone():
                for number in list(self._open):
                    self._on_answered(number, item.client)

    def _on_answered(self, number: int, client: ProcessId | None) -> None:
        if (question := self._open.get(number)) is not None and question.awaited is not None:
            question.awaited -= {client}
            if not question.awaited:
                self._end(number)

    def _answer(self, question: Question, body: bytes | None) -> None:
        with self.state.mutex:
            self.state.queues.outbox.append(Answer(question.number, question.client, body))
        with suppress(ClosedError):
            self.state.wake()
