"""Split result messages by read, and reassemble results that span several pages.

The pages of one result arrive in order over one connection. If it ends between them, the result is lost and
the pages received so far are discarded.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import repeat

import msgspec

from crescando.engine.base import Partials, Rows
from crescando.protocol.requests import Block, GroupBlock, Groups, Piece, ReadAtOnce
from crescando.types import ProcessId


class Answer(msgspec.Struct, frozen=True, gc=False):
    """One page of one read's result. `part` counts the pages before it, and `has_more` says whether any
    follow.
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
    """Yield one reply per read. Only the first can have earlier pages, and only the last later ones."""
    numbers = page.number.tolist()
    for index, content in enumerate(contents_of(page)):
        has_more = page.has_more and index == len(numbers) - 1
        yield Answer(numbers[index], content.position, content, 0 if index else page.part, has_more)


class Parts:
    """The pages of incomplete results, by sender, read number and log position."""

    def __init__(self) -> None:
        self._of: dict[tuple[ProcessId, int, int], list[Piece | Groups]] = {}

    def __len__(self) -> int:
        return len(self._of)

    def join(self, process: ProcessId, answer: Answer) -> list[Piece | Groups] | None:
        """Add a page; return all pages of the result, in order, if this was the last."""
        if not (self._of or answer.part or answer.has_more):
            return [answer.content]
        key = process, answer.number, answer.position
        known = self._of.pop(key, [])
        if len(known) != answer.part:
            return None  # The earlier pages were discarded when a connection ended.
        known.append(answer.content)
        if not answer.has_more:
            return known
        self._of[key] = known
        return None

    def end_session(self, process: ProcessId) -> None:
        """Discard the incomplete results from a process."""
        for key in [key for key in self._of if key[0] == process]:
            del self._of[key]

    def end_read(self, number: int) -> None:
        """Discard the incomplete results of a read."""
        for key in [key for key in self._of if key[1] == number]:
            del self._of[key]
