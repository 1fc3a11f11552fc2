"""Questions from one client to others, which the lock manager passes on.

Only the clients that have a session with the manager receive them. A client's answer follows the releases
that it has made before, and a question follows the locks that the manager has granted before.

Invariants:

- A question without a timeout ends when each client has answered or has lost its session. It fails if a
  responder fails, or if the asker cannot reach the cluster.
- It is repeated if either client reconnects, or if the leader changes.
"""

from collections.abc import Callable, Collection
from contextlib import suppress
from functools import partial
from typing import Any

from msgspec import Struct, field
from msgspec.structs import replace

from crescando.client.futures.promise import Promise, fail
from crescando.client.futures.waiting import Steps
from crescando.client.locks.state import LockState
from crescando.common.logs import get_logger
from crescando.common.threads import Future
from crescando.errors import ClosedError, OperationError
from crescando.locking.messages import Answer, Ask, Asked, Gone, ListedWait, ListWaits, Question, WaitList
from crescando.types import ProcessId

logger = get_logger(__name__)

CHECK_S = 1.0
"""How often a question without a timeout checks that the leader is reachable."""

ERROR_LENGTH_MAX = 300

PartReceiver = Callable[[ProcessId, bytes], None]


class Reply:
    """The answer to one question. Any thread may send it."""

    def __init__(self, state: LockState, question: Question) -> None:
        self._state, self._question = state, question

    def __call__(self, body: bytes | None) -> None:
        """Send the answer, or its last part."""
        self._send(body)

    def send_part(self, body: bytes) -> None:
        """Send a part of the answer to a question that has an `on_part`."""
        self._send(body, is_partial=True)

    def fail(self, error: Exception) -> None:
        """Send an error instead of the answer."""
        if not isinstance(error, ClosedError):
            logger.error("could not answer a question of %s", self._question.client, exc_info=error)
        self._send(None, f"{type(error).__name__}: {error}"[:ERROR_LENGTH_MAX])

    def after(self, steps: Steps[bytes | None]) -> Steps[None]:
        """Run steps, and send their result or their error."""
        try:
            body = yield from steps
        except Exception as error:  # noqa: BLE001  # The asker receives it.
            self.fail(error)
        else:
            self(body)

    def _send(self, body: bytes | None, error: str = "", *, is_partial: bool = False) -> None:
        state, question = self._state, self._question
        with state.mutex:
            state.queues.outbox.append(Answer(question.number, question.client, body, error, is_partial))
        with suppress(ClosedError):
            state.wake()


Responder = Callable[[Question, Reply], None]
"""Runs in the store's thread, so its work must be bounded. Steps that answer later use `Reply.after`."""


class _Open(Struct, eq=False):
    item: Ask | ListWaits
    result: Any
    has_timeout: bool
    on_part: PartReceiver | None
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
        self,
        topic: str,
        body: bytes,
        clients: Collection[ProcessId] = (),
        timeout_s: float | None = None,
        on_part: PartReceiver | None = None,
    ) -> Promise[dict[ProcessId, bytes]]:
        """Ask some clients, or all others. The result omits those that have no answer.

        With a timeout, it also omits those that are late or have failed. `on_part` receives the parts that
        precede an answer, in the store's thread, and some of them twice after a reconnection.
        """
        return self._begin(lambda number: Ask(number, tuple(clients), topic, body), {}, timeout_s, on_part)

    def list_waits(self, timeout_s: float | None = None) -> Promise[tuple[ListedWait, ...]]:
        """Fetch the waits in the manager. The result is empty after the timeout."""
        return self._begin(ListWaits, (), timeout_s, None)

    def _begin(
        self,
        make_item: Callable[[int], Ask | ListWaits],
        result: Any,
        timeout_s: float | None,
        on_part: PartReceiver | None,
    ) -> Promise[Any]:
        state = self.state
        with state.mutex:
            question = _Open(make_item(state.queues.next_number()), result, timeout_s is not None, on_part)
            # The timer refers to no question, whose answers can be large.
            state.backend.call_later(timeout_s or CHECK_S, partial(self._check, question.item.number))
            self._open[question.item.number] = question
            state.queues.outbox.append(question.item)
        state.wake()
        return question.done

    def _check(self, number: int) -> None:
        """End a question after its timeout, or fail it when any other request to the leader would."""

        def on_lookup(lookup: Future[Any]) -> None:
            if isinstance(error := lookup.exception(), Exception):
                self._end(number, error)
            else:
                self._check_later(number)

        if (question := self._open.get(number)) is None:
            return
        if question.has_timeout:
            self._end(number)
        elif self.state.backend.reaches_leader:
            self._check_later(number)
        else:
            try:
                self.state.backend.catalog.refresh().add_done_callback(on_lookup)
            except ClosedError as error:
                self._end(number, error)

    def _check_later(self, number: int) -> None:
        try:
            self.state.backend.call_later(CHECK_S, partial(self._check, number))
        except ClosedError as error:
            self._end(number, error)

    def _end(self, number: int, error: Exception | None = None) -> None:
        with self.state.mutex:
            question = self._open.pop(number, None)
        if question is None:
            return
        if error is None or question.has_timeout:
            question.done.set_result(question.result)
        else:
            fail(question.done, error)

    def fail_all(self, error: Exception) -> None:
        """End the open questions, because the client has closed."""
        for number in list(self._open):
            self._end(number, error)

    def repeat(self) -> None:
        """Send the open questions in a new session. The caller holds the mutex."""
        for each in self._open.values():
            each.awaited = None
            self.state.queues.outbox.append(each.item)

    def on_item(self, item: object) -> None:
        """Handle an item from the manager."""
        match item:
            case Question():
                self._respond(item)
            case WaitList() if (question := self._open.get(item.number)) is not None:
                question.result = item.waits
                self._end(item.number)
            case Asked() if (question := self._open.get(item.number)) is not None:
                question.awaited = set(item.clients)
                self._on_answered(question, None)
            case Answer() if (question := self._open.get(item.number)) is not None:
                self._on_answer(question, item)
            case Gone():
                for question in list(self._open.values()):
                    self._on_gone(question, item.client)

    def _respond(self, question: Question) -> None:
        reply = Reply(self.state, question)
        try:
            self.responders.get(question.topic, lambda _, answer: answer(None))(question, reply)
        except Exception as error:  # noqa: BLE001  # The asker receives it.
            reply.fail(error)

    def _on_answer(self, question: _Open, answer: Answer) -> None:
        if answer.error and not question.has_timeout:
            self._end(answer.number, _unanswered(answer.client, answer.error))
        elif not answer.is_partial:
            if answer.body is not None:
                question.result[answer.client] = answer.body
            self._on_answered(question, answer.client)
        elif question.on_part is not None and answer.body is not None:
            try:
                question.on_part(answer.client, answer.body)
            except Exception as error:  # noqa: BLE001  # The asker receives it.
                self._end(answer.number, _unanswered(answer.client, f"{type(error).__name__}: {error}"))

    def _on_answered(self, question: _Open, client: ProcessId | None) -> None:
        if question.awaited is not None:
            question.awaited -= {client}
            if not question.awaited:
                self._end(question.item.number)

    def _on_gone(self, question: _Open, client: ProcessId) -> None:
        """Ask again, since the client may have a new session. Otherwise the manager omits it."""
        old, awaited = question.item, question.awaited
        if question.has_timeout or not isinstance(old, Ask) or awaited is None or client not in awaited:
            self._on_answered(question, client)
            return
        with self.state.mutex:
            if self._open.pop(old.number, None) is None:
                return
            number = self.state.queues.next_number()
            question.item = replace(old, number=number, clients=tuple(sorted(awaited)))
            question.awaited, self._open[number] = None, question
            self.state.queues.outbox.append(question.item)
        self._check_later(number)


def _unanswered(client: ProcessId, cause: str) -> OperationError:
    error = OperationError(f"{client} could not report its locks ({cause}); see its log, and try again")
    error.applied = "no"
    return error
