"""Value types shared by all layers: process ids, log positions, key ranges and verdicts.

This module imports nothing else from the package.
"""

from enum import Enum, IntEnum
from typing import Annotated, NamedTuple, NewType

import msgspec

Number = Annotated[int, msgspec.Meta(ge=-(1 << 63) + 1, le=(1 << 63) - 1)]
"""An untrusted integer that must fit int64 even when negated."""

Position = NewType("Position", int)
"""A position in the totally ordered log: ``instance << 20 | index``."""

INDEX_BITS = 20
"""Low bits of a position that number the messages of one instance."""

MESSAGES_PER_INSTANCE_MAX = 1 << INDEX_BITS
"""The maximum number of messages per consensus instance; beyond it, positions would collide."""

NO_POSITION = Position(-1)
"""Precedes every position; the position of a process before its first delivery."""

RING_MAX = (1 << 64) - 1
"""The highest ring position; the ring is all of ``uint64``."""


class ProcessId(NamedTuple):
    """The identity of one incarnation of a process.

    A restarted process is a new member, because a diskless acceptor has forgotten its promises.
    """

    role: str
    node: str
    incarnation: int = 0

    def __str__(self) -> str:
        return f"{self.role}/{self.node}#{self.incarnation}"


AT_COMMIT = -2
"""The epoch of a load whose job and epoch are supplied at commit; only then is a repeat detected."""

NAMELESS = "~"
"""The prefix of generated job names, which are never reused."""

SESSION_JOBS = (f"{NAMELESS}copy-", f"{NAMELESS}file-", f"{NAMELESS}sql-")
"""The prefixes of jobs whose load only the session that began it can commit."""

HIDDEN = "crescando$copy$"
"""The prefix of the name of a hidden table, which is filled to replace a table. That table's id follows."""


class LoadId(NamedTuple):
    """The unique identifier of a load: the sender and number of the message that began it."""

    sender: ProcessId
    number: int

    def __str__(self) -> str:
        return f"{self.sender}:{self.number}"


class KeyRange(NamedTuple):
    """A *closed* range ``[low, high]`` of ring positions, never wrapping around."""

    low: Annotated[int, msgspec.Meta(ge=0)]
    high: Annotated[int, msgspec.Meta(ge=0)]


FULL_RING = KeyRange(0, RING_MAX)
"""Every ring position."""

REFERENCE_POSITION = RING_MAX - 1
REFERENCE_RANGE = KeyRange(REFERENCE_POSITION, REFERENCE_POSITION)
"""The position of all rows of reference tables. Range partitioning uses the last one for its overflow."""

Scope = tuple[KeyRange, ...]
"""Disjoint ring ranges, ascending, for which one destination answers or reports."""


class MessageKind(IntEnum):
    """The kind of a routed message, as recorded in its header."""

    READ = 1
    WRITE = 2
    CONFIG = 3


class Verdict(Enum):
    """The outcome of a message that did not become stable.

    A void or refused message was not applied. The outcome of a lost one is unknown.
    """

    VOID = "void"
    """The sender was not a member at the message's position."""
    REFUSED = "refused"
    """The plug-in, catalog or layout rejected it; all routers decide identically."""
    LOST = "lost"
    """Some scope was confirmed by no process before all of its owners were suspected."""


def position(instance: int, index: int) -> Position:
    """Return the log position of message `index` of a consensus instance."""
    return Position(instance << INDEX_BITS | index)


def instance_of(at: int) -> int:
    """Return the consensus instance that contains a log position."""
    return at >> INDEX_BITS
