"""The messages that routers exchange under the consensus plug-in ``groups``."""

from typing import Any

import msgspec

from crescando.consensus import Declaration, Payloads


class FrameMessage(msgspec.Struct, frozen=True, array_like=True, tag="groups.frame"):
    """A frame of the group protocol, with the sender's progress and its newest digest."""

    frame: bytes
    learned: int
    attested: tuple[int, bytes] | None

    @property
    def n_bytes(self) -> int:
        """The size that transports count against their queue limit."""
        return len(self.frame)


class Value[V](msgspec.Struct, frozen=True, array_like=True, tag="groups.value"):
    """The value proposed for an instance by the leader of an attempt."""

    attempt: int
    instance: int
    value: V

    @property
    def n_bytes(self) -> int:
        """The size that counts against queue and retention limits."""
        return int(getattr(self.value, "n_bytes", 0))


class ValueAck(msgspec.Struct, frozen=True, array_like=True, tag="groups.held"):
    """Acknowledges a `Value`, and reports the sender's progress."""

    attempt: int
    instance: int
    learned: int


class Fetch(msgspec.Struct, frozen=True, array_like=True, tag="groups.fetch"):
    """Requests a decided value. The reply is a `Value`, or a `Snapshot` if the value was trimmed."""

    attempt: int
    instance: int


class Snapshot[V](msgspec.Struct, frozen=True, array_like=True, tag="groups.snapshot"):
    """A router's state after an instance."""

    instance: int
    state: V


def declare(payloads: Payloads) -> list[Declaration]:
    """Return the declarations of these messages."""
    value: Any = Value
    snapshot: Any = Snapshot
    return [
        *map(Declaration, (FrameMessage, ValueAck, Fetch, snapshot[payloads.snapshot])),
        Declaration(
            value[payloads.value],
            form=value[payloads.packed],
            pack=lambda each: Value(each.attempt, each.instance, payloads.pack(each.value)),
            unpack=lambda each: Value(each.attempt, each.instance, payloads.unpack(each.value)),
        ),
    ]
