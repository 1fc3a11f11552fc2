"""Routing that sends every write to every storage process, and each read to one of them.

`FullReplication` is ``routing="broadcast"``. `Broadcast` is the same rule as a bare `Config`, without a
catalog or votes, for use with the multicast layer alone.
"""

import hashlib
from collections.abc import Mapping
from dataclasses import dataclass, replace
from typing import Self

import msgspec

from crescando.errors import PluginError
from crescando.registry import select
from crescando.routing.base import Refusal
from crescando.routing.batch import Message
from crescando.routing.control import Join, Leave, Suspect, decode_control
from crescando.routing.store import Founding
from crescando.routing.tables import BaseConfig, TableConfig
from crescando.types import FULL_RING, MessageKind, ProcessId, Scope

_ENCODER = msgspec.msgpack.Encoder(order="deterministic")
_DECODER = msgspec.msgpack.Decoder(tuple[ProcessId, ...])


class FullReplication(BaseConfig, frozen=True):
    """Store every table on every founding storage node, and read from any one of them."""


@dataclass(frozen=True, slots=True)
class Broadcast:
    """Route every message to every storage process.

    Parameters
    ----------
    processes : frozenset of ProcessId
        Every unsuspected process; the storage processes are those of role ``storage``.
    """

    processes: frozenset[ProcessId]

    @classmethod
    def found(cls, founding: Founding) -> TableConfig:
        """Return the first Config of `FullReplication`, which adds what a store needs."""
        if cls is not Broadcast:
            raise PluginError(
                f"{founding.plugin} has no catalog; derive it from crescando.routing.BaseConfig"
            )
        return FullReplication.found(replace(founding, plugin=select("routing", FullReplication)))

    def is_member(self, process: ProcessId) -> bool:
        """Return whether `process` is a member, whose messages take effect."""
        return process in self.processes

    def members(self) -> frozenset[ProcessId]:
        """Return every unsuspected process."""
        return self.processes

    def destset(self, message: Message) -> Mapping[ProcessId, Scope]:
        """Return all storage processes. For a data message, the first one reports for the whole ring.

        Raises
        ------
        Refusal
            If no storage process is left, or a configuration message is malformed or not allowed.
        """
        if message.kind is MessageKind.CONFIG:
            after = self._after(message)
            # A joining process receives its own join. Clients receive no configuration messages.
            informed = {p for p in self.processes | after if p.role != "client"}
            is_void = message.sender not in self.processes | after
            return {} if is_void else dict.fromkeys(sorted(informed), ())
        if message.sender not in self.processes:
            return {}
        storages = self._storages(self.processes)
        if not storages:
            raise Refusal("no storage process is left")
        destinations = storages[:1] if message.kind is MessageKind.READ else storages
        return {process: (FULL_RING,) if process == storages[0] else () for process in destinations}

    def apply(self, message: Message) -> Self:
        """Return the Config after a configuration message; `self` if nothing changes."""
        after = self._after(message)
        return self if after == self.processes else replace(self, processes=after)

    def suspects(self, message: Message) -> frozenset[ProcessId]:
        """Return the process that leaves or is declared failed by the message."""
        if message.kind is not MessageKind.CONFIG:
            return frozenset()
        try:
            return self.processes - self._after(message)
        except Refusal:
            return frozenset()

    def encode(self) -> bytes:
        """Return the canonical encoding."""
        return _ENCODER.encode(sorted(self.processes))

    @classmethod
    def decode(cls, data: bytes) -> Self:
        """Reconstruct a Config from the result of `encode`."""
        return cls(frozenset(_DECODER.decode(data)))

    def digest(self) -> bytes:
        """Return the 16-byte digest of the canonical encoding."""
        return hashlib.blake2b(self.encode(), digest_size=16).digest()

    def _storages(self, processes: frozenset[ProcessId]) -> list[ProcessId]:
        return sorted(process for process in processes if process.role == "storage")

    def _after(self, message: Message) -> frozenset[ProcessId]:
        """Return the processes after a configuration message, or raise `Refusal`."""
        sender = message.sender
        body = decode_control(message.payload)
        if sender not in self.processes:
            # A join must be message 1, so an expelled process can return only as a new incarnation.
            is_new = isinstance(body, Join) and body.process == sender and message.number == 1
            return self.processes | {sender} if is_new else self.processes
        match body:
            case Leave(process) if process == sender:
                return self.processes - {sender}
            case Suspect(accused) if accused in self.processes:
                after = self.processes - {accused}
                if accused.role == "storage" and not self._storages(after):
                    raise Refusal("the last storage process cannot be suspected")
                return after
        raise Refusal(f"the message is neither a Leave nor a Suspect that {sender} may send")
