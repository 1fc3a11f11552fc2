"""The payloads that applications exchange with a certification protocol, encoded with MessagePack."""

import msgspec


class Read(msgspec.Struct, frozen=True, array_like=True, tag="read"):
    """Requests the current value of an item. The `Value` repeats the token."""

    token: int
    item: str


class Commit(msgspec.Struct, frozen=True, array_like=True, tag="commit"):
    """Submits a transaction: the versions that it read, and its writes, in which None deletes."""

    token: int
    reads: dict[str, int]
    writes: dict[str, bytes | None]


class Value(msgspec.Struct, frozen=True, array_like=True, tag="value"):
    """The reply to a `Read`. The version counts the item's committed writes."""

    token: int
    value: bytes | None
    version: int


class Outcome(msgspec.Struct, frozen=True, array_like=True, tag="outcome"):
    """The result of a transaction, with the committed writes to items that the receiver holds.

    The origin receives the token of its `Commit`. Other replicas receive commits only, with the token None.
    """

    token: int | None
    is_committed: bool
    writes: dict[str, bytes | None]


decode_request = msgspec.msgpack.Decoder(Read | Commit).decode
decode_reply = msgspec.msgpack.Decoder(Value | Outcome).decode
