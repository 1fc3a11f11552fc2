"""The answers that results carry, one by one, and long ones put together again.

Rules of the file: the pieces of a long answer come over one session, in order; if
it ends between them the answer is lost, and what had come of it is forgotten.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import repeat

import msgspec

from crescando.engine.base import Partials, Rows
from crescando.protocol.requests import Block, GroupBlock, Groups, Piece, ReadAtOnce
from crescando.types import ProcessId


class Answer(msgspec.Struct, frozen=True, gc=False):
    """What one read is answered, or a part of it.

    Attributes
    ----------
    number, position : int
        Of the read.
    content : Piece or Groups
    part : int
        How many parts came before.
    has_more : bool
        Whether parts come after.
    """

    number: int
    position: int
    content: ReadAtOnce | Groups
    part: int = 0
    has_more: bool = False


def contents_of(page: Rows | Partials) -> list[ReadAtOnce | Groups]:
    """Return each read's share of a result page, without slicing any column."""
    scopes, offsets, positions = page.scopes, page.offsets.tolist(), page.position.tolist()
    scope = repeat(scopes[0]) if len(scopes) == 1 else map(scopes.__getitem__, page.scope.tolist())
    if isinstance(page, Partials):
        return list(map(Groups, scope, repeat(GroupBlock(page)), range(len(positions)), positions))
    return list(
        map(ReadAtOnce, scope, repeat(Block(page.names, page.columns)), offsets, offsets[1:], positions)
    )


def answers_of(page: Rows | Partials) -> Iterator[Answer]:
    """Yield each read's answer."""
    numbers = page.number.tolist()
    for index, content in enumerate(contents_of(page)):
        has_more = page.has_more and index == len(numbers) - 1
        yield Answer(numbers[index], content.position, content, 0 if index else page.part, has_more)


class Parts:
    """The parts of long answers that have come so far."""

    def __init__(self) -> None:
        self._of: dict[tuple[ProcessId, int, int], list[Piece | Groups]] = {}

    def __len__(self) -> int:
        return len(self._of)

    def join(self, process: ProcessId, answer: Answer) -> list[Piece | Groups] | None:
        """Take one part; gives them all with the last one, in order."""
        if not (self._of or answer.part or answer.has_more):
            return [answer.content]
        key = process, answer.number, answer.position
        known = self._of.pop(key, [])
        if len(known) != answer.part:
            return None  # Its beginning came over a session that ended.
        known.append(answer.content)
        if not answer.has_more:
            return known
        self._of[key] = known
        return None

    def end_session(self, process: ProcessId) -> None:
        """Forget what a process had begun to answer."""
        for key in [key for key in self._of if key[0] == process]:
            del self._of[key]

    def end_read(self, number: int) -> None:
        """Forget what was answered to a read that has its outcome."""
        for key in [key for key in self._of if key[1] == number]:
            del self._of[key]
