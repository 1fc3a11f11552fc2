"""Cluster events: serialisable records of changes to the members, the ring and the tables.

`routing.history` and `rubberband.history` derive them from configuration messages.
"""

from typing import Literal

import msgspec

from crescando.routing.control import MessageId
from crescando.routing.moves import Copy, Transformation
from crescando.types import ProcessId, Scope


class Joined(msgspec.Struct, frozen=True, array_like=True, tag="joined"):
    """A supervisor or a standby storage process joined."""

    process: ProcessId


class Left(msgspec.Struct, frozen=True, array_like=True, tag="left"):
    """A process left at its own request."""

    process: ProcessId


class Failed(msgspec.Struct, frozen=True, array_like=True, tag="failed"):
    """A process was declared failed and is no longer a member."""

    process: ProcessId


class Unavailable(msgspec.Struct, frozen=True, array_like=True, tag="unavailable"):
    """A process is not responding, but remains a member because it is the last live replica of `scope`.

    Until it responds, reads of `scope` and writes to any of its ranges are refused.
    """

    process: ProcessId
    scope: Scope


class Available(msgspec.Struct, frozen=True, array_like=True, tag="available"):
    """An unavailable process is responding again, or is no longer needed."""

    process: ProcessId


class Began(msgspec.Struct, frozen=True, array_like=True, tag="began"):
    """A ring change began. From this position, its receivers also get the writes to their new ranges."""

    change: MessageId
    transformation: Transformation
    copies: tuple[Copy, ...]


class Readied(msgspec.Struct, frozen=True, array_like=True, tag="readied"):
    """One range transfer of a ring change completed."""

    change: MessageId
    copy: int


class Ended(msgspec.Struct, frozen=True, array_like=True, tag="ended"):
    """A ring change completed, and the new ring is in effect."""

    change: MessageId


class Dropped(msgspec.Struct, frozen=True, array_like=True, tag="dropped"):
    """A ring change was cancelled, leaving the ring unchanged."""

    change: MessageId
    reason: str


class TableChanged(msgspec.Struct, frozen=True, array_like=True, tag="table"):
    """A table was created, altered or dropped."""

    name: str
    how: Literal["created", "altered", "dropped"]


EventBody = (
    Joined | Left | Failed | Unavailable | Available | Began | Readied | Ended | Dropped | TableChanged
)


class Event(msgspec.Struct, frozen=True, array_like=True):
    """An event and its log position."""

    position: int
    what: EventBody
