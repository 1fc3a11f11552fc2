"""Messages of bulk loads.

A client sends a chunk's bytes to every replica out of band, then logs an entry that identifies them by
digest. A replica that lacks the bytes when the entry is delivered fetches them from a process that has them.
"""

import msgspec

from crescando.compute.statement.load_steps import ATTEMPT_MAX, NUMBER_MAX, REMOVALS
from crescando.roles.protocol.requests import DIGEST_BYTES
from crescando.types import LoadId, ProcessId, Scope

CHUNK_BYTES_MAX = 16 << 20
"""Maximum size of a chunk."""

HOLDERS_MAX = 64
"""Maximum number of `holders` in a chunk's log entry; one with more is malformed."""

RESTORE_JOB = "crescando restore"
"""The prefix of the job names with which backups are restored."""


class ChunkEntry(msgspec.Struct, frozen=True, array_like=True, tag="chunk"):
    """The log entry of a chunk.

    `ranges` are the key ranges of its rows, and `holders` the processes that had its bytes before it was
    logged.
    """

    load: LoadId
    partition: int
    attempt: int
    chunk: int
    n_rows: int
    digest: bytes
    ranges: Scope
    holders: tuple[ProcessId, ...]


_ENCODER = msgspec.msgpack.Encoder()
_DECODER = msgspec.msgpack.Decoder(ChunkEntry)

ORDERED_CHUNK = -1
"""Replaces the shape index of a call whose parameters are a `ChunkEntry`."""


def encode_chunk(entry: ChunkEntry) -> bytes:
    return _ENCODER.encode(entry)


def decode_chunk(data: bytes) -> ChunkEntry:
    """Decode a chunk's log entry; raise `ValueError` if it is malformed or out of bounds."""
    entry = _DECODER.decode(data)
    is_attempt = 0 <= entry.partition <= REMOVALS and 0 <= entry.attempt <= ATTEMPT_MAX
    is_chunk = 0 <= entry.chunk <= NUMBER_MAX and 0 <= entry.n_rows <= NUMBER_MAX
    if not (is_attempt and is_chunk) or len(entry.digest) != DIGEST_BYTES:
        raise ValueError("a chunk's log entry is out of bounds")
    if len(entry.holders) > HOLDERS_MAX or any(low > high for low, high in entry.ranges):
        raise ValueError("a chunk's log entry is malformed")
    return entry


class ChunkData(msgspec.Struct, frozen=True, array_like=True, tag="bring"):
    """The bytes of a chunk, sent by a client or another storage process."""

    digest: bytes
    payload: bytes

    @property
    def n_bytes(self) -> int:
        return len(self.payload)


class ChunkAck(msgspec.Struct, frozen=True, array_like=True, tag="brought"):
    """Acknowledges `ChunkData`. A non-empty `refusal` means that the receiver has no room for it now."""

    digest: bytes
    refusal: str = ""


class FetchChunk(msgspec.Struct, frozen=True, array_like=True, tag="lack"):
    """Requests the bytes of a logged chunk that a storage process lacks."""

    digest: bytes


class ChunkUnknown(msgspec.Struct, frozen=True, array_like=True, tag="unknown-bytes"):
    """The reply to `FetchChunk` from a process that does not have the bytes."""

    digest: bytes


class StagingRequest(msgspec.Struct, frozen=True, array_like=True, tag="ask-staged"):
    """Asks whether a storage process has the bytes of all chunks that a load will commit.

    `attempts` are the (partition, attempt) pairs to commit, and `upto` is the log position of their last
    chunk.
    """

    request: int
    load: LoadId
    upto: int
    attempts: tuple[tuple[int, int], ...] = ()


class StagingReply(msgspec.Struct, frozen=True, array_like=True, tag="staged-told"):
    """The reply to `StagingRequest`.

    `n_missing` counts the chunks whose bytes have not arrived; it is -1 until the process has reached `upto`.
    A non-empty `lost` describes a chunk that no reachable process has, and a non-empty `refusal` says why
    the process's engine cannot commit these attempts.
    """

    request: int
    n_missing: int
    lost: str = ""
    refusal: str = ""


class LateChunk(msgspec.Struct, frozen=True, array_like=True, tag="late-chunk"):
    """A load chunk in a range transfer, whose bytes reached the sender only after it took the range snapshot.

    `sender`, `number` and `position` identify the log entry. `payload` is empty if the load ended before the
    bytes arrived.
    """

    entry: ChunkEntry
    sender: ProcessId
    number: int
    position: int
    payload: bytes

    @property
    def n_bytes(self) -> int:
        """The approximate size in memory."""
        return len(self.payload) + 256
