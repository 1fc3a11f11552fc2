"""Split result messages by read, and reassemble results that span several pages.

The pages of one result arrive in order over one connection. If it ends between them, the result is lost and
the pages received so far are discarded.
"""

from collections.abc import Iterator
from itertools import repeat

import msgspec

from crescando.engine.base import Partials, Rows
from crescando.roles.protocol.requests import GroupBlock, GroupsPage, ResultBlock, ResultPage, SinglePageRead
from crescando.types import ProcessId


class ReadReply(msgspec.Struct, frozen=True, gc=False):
    """One page of one read's result; `part` counts the earlier pages, and `has_more` marks later ones."""

    number: int
    position: int
    content: SinglePageRead | GroupsPage
    part: int = 0
    has_more: bool = False


def contents_of(page: Rows | Partials) -> list[SinglePageRead | GroupsPage]:
    """Return each read's share of a result page, without slicing any column."""
    scopes, offsets, positions = page.scopes, page.offsets.tolist(), page.position.tolist()
    scope = repeat(scopes[0]) if len(scopes) == 1 else map(scopes.__getitem__, page.scope.tolist())
    if isinstance(page, Partials):
        return list(map(GroupsPage, scope, repeat(GroupBlock(page)), range(len(positions)), positions))
    return list(
        map(
            SinglePageRead,
            scope,
            repeat(ResultBlock(page.names, page.columns)),
            offsets,
            offsets[1:],
            positions,
        )
    )


def replies_of(page: Rows | Partials) -> Iterator[ReadReply]:
    """Yield one reply per read. Only the first can have earlier pages, and only the last later ones."""
    numbers = page.number.tolist()
    for index, content in enumerate(contents_of(page)):
        has_more = page.has_more and index == len(numbers) - 1
        yield ReadReply(numbers[index], content.position, content, 0 if index else page.part, has_more)


class PageAssembler:
    """The pages of incomplete results, by sender, read number and log position."""

    def __init__(self) -> None:
        self._pages: dict[tuple[ProcessId, int, int], list[ResultPage | GroupsPage]] = {}

    def __len__(self) -> int:
        return len(self._pages)

    def add(self, process: ProcessId, reply: ReadReply) -> list[ResultPage | GroupsPage] | None:
        """Add a page; return all pages of the result, in order, if this was the last."""
        if not (self._pages or reply.part or reply.has_more):
            return [reply.content]
        key = process, reply.number, reply.position
        pages = self._pages.pop(key, [])
        if len(pages) != reply.part:
            return None  # The earlier pages were discarded when a connection ended.
        pages.append(reply.content)
        if not reply.has_more:
            return pages
        self._pages[key] = pages
        return None

    def on_disconnected(self, process: ProcessId) -> None:
        """Discard the incomplete results from a process."""
        for key in [key for key in self._pages if key[0] == process]:
            del self._pages[key]

    def discard(self, number: int) -> None:
        """Discard the incomplete results of a read."""
        for key in [key for key in self._pages if key[1] == number]:
            del self._pages[key]
