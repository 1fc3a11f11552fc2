"""Questions to the transaction that has fenced a table, in whichever client it runs.

A fence is part of the catalog, so it can describe rows only roughly. Its holder knows them exactly. A holder
that does not answer is assumed to need all of its fence.
"""

from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial

from crescando.client.futures.waiting import Steps
from crescando.client.locks.foreign import LockAnswer, LockQuestion, ask, encode, question_in
from crescando.client.locks.questions import Questions, Reply
from crescando.client.locks.state import FenceHolder, LockState
from crescando.errors import CrescandoError
from crescando.locking.messages import Question
from crescando.locking.queues import Name
from crescando.schema import TableSchema

NAMES_MAX = 1 << 14
"""The names in one question."""

_UNWRITTEN, _STATEMENT = "unwritten", "statement"


def _are_unwritten(holder: FenceHolder, question: LockQuestion) -> Steps[bool]:
    return not (yield from holder.has_written(question.table, question.names))


def _await_statement(holder: FenceHolder, _: LockQuestion) -> Steps[bool]:
    return holder.await_statement()


_TOPICS: dict[str, Callable[[FenceHolder, LockQuestion], Steps[bool]]] = {
    _UNWRITTEN: _are_unwritten,
    _STATEMENT: _await_statement,
}


def are_unwritten(questions: Questions, table: TableSchema, names: Sequence[Name]) -> Steps[bool]:
    """Return whether some rows are outside `Fence.reserved` after all. That holds for this version only."""
    for start in range(0, len(names), NAMES_MAX):
        if not (yield from _ask_holder(questions, _UNWRITTEN, table, names[start : start + NAMES_MAX])):
            return False
    return True


def await_statement(questions: Questions, table: TableSchema) -> Steps[bool]:
    """Wait for the holder's large statement, which widens its fence; return whether there was one."""
    return _ask_holder(questions, _STATEMENT, table, ())


def _ask_holder(questions: Questions, topic: str, table: TableSchema, names: Sequence[Name]) -> Steps[bool]:
    question = LockQuestion(table.id, 0, names)
    if (holder := _holder_of(questions.state, table.id)) is not None:
        return (yield from _TOPICS[topic](holder, question))
    assert table.locked_by is not None
    answers = yield from ask(questions, topic, question, [table.locked_by])
    return any(all(each.states) for each in answers.values())


def _holder_of(state: LockState, table: int) -> FenceHolder | None:
    with state.mutex:
        return next((each for each in state.fence_holders if each.has_fenced(table)), None)


def answer_for_fences(questions: Questions) -> None:
    """Register the responders of this module."""
    for topic in _TOPICS:
        questions.responders[topic] = partial(_respond, questions.state)


def _respond(state: LockState, question: Question, answer: Reply) -> None:
    asked = question_in(question)

    def steps(holder: FenceHolder) -> Steps[bytes | None]:
        with suppress(CrescandoError):  # The holder has ended.
            return encode(LockAnswer(states=[(yield from _TOPICS[question.topic](holder, asked))]))
        return None

    if (holder := _holder_of(state, asked.table)) is None:
        answer(None)
    else:
        holder.spawn(answer.after(steps(holder)))
