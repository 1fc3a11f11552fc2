"""The interface of a multicast protocol. Protocols perform no I/O and read no clock."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Collection
from typing import TYPE_CHECKING, ClassVar

import msgspec

from crescando.errors import SpecError
from crescando_groups.topology import Topology

if TYPE_CHECKING:
    from crescando_groups.context import Context

MessageId = tuple[str, int]


class Message(msgspec.Struct, frozen=True, array_like=True, omit_defaults=True, gc=False):
    """An application message.

    Attributes
    ----------
    sender : str
        The sending member.
    number : int
        Counts the sender's messages from 1, whatever their destinations.
    to : tuple of str
        The destination groups, sorted.
    payload : bytes
        The application's data.
    annotation : bytes
        Encodes which messages this one makes obsolete.
    """

    sender: str
    number: int
    to: tuple[str, ...]
    payload: bytes
    annotation: bytes = b""

    @property
    def id(self) -> MessageId:
        """The pair of `sender` and `number`, which is unique and breaks ties between messages."""
        return self.sender, self.number


class View(msgspec.Struct, frozen=True, array_like=True):
    """A numbered membership, which view-synchronous protocols deliver between messages.

    Attributes
    ----------
    number : int
    members : tuple of str
    """

    number: int
    members: tuple[str, ...]


class GroupMulticast(ABC):
    """One member's instance of a protocol.

    The constructor registers channels and steps with the context, in the same order on every member.
    Keyword arguments after the context are the protocol's options.

    Attributes
    ----------
    name : str
    guarantees : frozenset of str
        The properties that `check_group` tests.
    is_broadcast : bool
        Whether every message must address all groups.
    needs_fencing : bool
        Whether progress after a crash requires that the member be declared down.
    has_flow_control : bool
        Whether `can_send` bounds the unread messages. Otherwise the member does so.
    """

    name: ClassVar[str]
    guarantees: ClassVar[frozenset[str]]
    is_broadcast: ClassVar[bool] = False
    needs_fencing: ClassVar[bool] = False
    has_flow_control: ClassVar[bool] = False

    def __init__(self, context: Context) -> None:
        self.context = context
        self.ready: deque[Message | View] = deque()

    @classmethod
    def survives(cls, topology: Topology, alive: Collection[str]) -> bool:
        """Return whether the protocol makes progress with only these members."""
        return all(topology.has_majority(group, alive) for group in topology.groups)

    @classmethod
    def serves(cls, topology: Topology, alive: Collection[str]) -> Collection[str]:
        """Return the survivors for which progress is guaranteed."""
        return alive

    def can_send(self) -> bool:
        """Return whether `send` may be called."""
        return True

    def annotate(self, number: int, obsoletes: object) -> bytes:
        """Encode the application's ``obsoletes`` argument for this member's next message."""
        raise SpecError(
            f"protocol {self.name!r} does not purge messages; omit obsoletes=, or join with purge=True"
        )

    @abstractmethod
    def send(self, message: Message) -> None:
        """Multicast a message of this member."""

    def take(self) -> Message | View | None:
        """Return the next delivery, if there is one."""
        return self.ready.popleft() if self.ready else None
