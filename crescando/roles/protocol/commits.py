"""The commit of a serializable transaction: its reads as digests, and its writes.

The message is a write to the owners of all ranges involved. Its steps are the checks, which are reads with
one ``sum(hash_row(...))`` each, followed by the writes. Storage processes run the checks again at the
commit's log position; unless the digests add up to `CommitCertificate.expected`, the commit fails with
`CONFLICT`.
"""

from bisect import bisect_right
from collections.abc import Iterable
from typing import Any
from zlib import crc32

import msgspec

from crescando.compute.expressions.row_hash import WORD
from crescando.compute.statement.shape import Kind, MergeShape, Shape, encode_parameters, reads_other_table
from crescando.engine.base import Partials
from crescando.errors import LOCKED, Refused, RefusedError, StatementError
from crescando.schema import Fence, TableSchema
from crescando.types import Scope

CERTIFIED = -2
"""Replaces the shape index of a call whose parameters are a `CommitCertificate`."""

CONFLICT = "conflict"
"""The `Failed.kind` of an aborted transaction."""

CONFLICT_MESSAGE = "another write changed rows that the transaction had read; run it again"


HeldLock = tuple[int, int]
"""The `lock_stamp` of a row lock, and the position at which its row was read, or `NO_POSITION`."""


class CommitCertificate(msgspec.Struct, frozen=True, array_like=True):
    """The sum of the checks' digests modulo 2**64, the key ranges of each step, and the row locks.

    Only a commit that `is_mirror` can write to followed tables. The checks of one that `avoids_fence` prove
    that it writes none of the `Fence.rows`, and it repeats its writes in the `Fence.forks`.

    One that `is_speculative` has no checks, and one entry in `ranges` for all its writes. It takes effect
    unless one of them rejects a row.
    """

    expected: int
    ranges: tuple[Scope, ...]
    locks: tuple[HeldLock, ...] = ()
    is_mirror: bool = False
    avoids_fence: bool = False
    is_speculative: bool = False


encode_certificate = msgspec.msgpack.Encoder().encode
decode_certificate = msgspec.msgpack.Decoder(CommitCertificate).decode


_WRITES = msgspec.msgpack.Decoder(tuple[list[bytes], list[tuple[int, bytes]]])


def encode_writes(writes: Iterable[tuple[Shape, Any]]) -> bytes:
    """Encode the shapes and parameters of the writes that commit together with DDL."""
    shapes: dict[bytes, int] = {}
    calls = [
        (shapes.setdefault(shape.encode(), len(shapes)), encode_parameters(shape, x)) for shape, x in writes
    ]
    return msgspec.msgpack.encode((list(shapes), calls))


def decode_writes(data: bytes) -> list[tuple[bytes, bytes]]:
    """Return the encoded shape and parameters of each write."""
    shapes, calls = _WRITES.decode(data)
    return [(shapes[index], parameters) for index, parameters in calls]


def lock_stamp(name: object, strength: int) -> int:
    """Return a hash of a lock's name, with its strength, from 0 to 3, in the lowest bits."""
    return crc32(ascii(name).encode()) << 2 | strength


def conflicting_stamps(stamp: int) -> range:
    """Return the stamps of the same name whose strength adds up to at least 3 with this one's."""
    return range(stamp ^ 3, (stamp | 3) + 1)


def digests_of(page: Partials) -> list[int]:
    """Return the digest of each check in a result page."""
    states, offsets = page.states[0], page.offsets.tolist()
    digests = [0] * len(page.number)
    groups, limbs, digits = states.group.tolist(), states.limb.tolist(), states.digit.tolist()
    for group, limb, digit in zip(groups, limbs, digits, strict=True):
        if limb < 2:  # Higher digits of 32 bits vanish modulo 2**64; the last ones are counts.
            digests[bisect_right(offsets, group) - 1] += digit << 32 * limb
    return [each & WORD for each in digests]


def needs_commit(shape: Shape, schema: TableSchema) -> bool:
    """Return whether a write could violate a constraint or assigns a key, and so needs a commit."""
    if reads_other_table(shape):
        return True
    if shape.kind is Kind.DELETE:
        return bool(schema.referenced_by)
    if shape.columns and (schema.enforced or shape.kind is Kind.INSERT):
        return bool(schema.enforced)
    written = shape.columns or [each.column for each in shape.assignments]
    names = {column.name for column in schema.columns if column.id in written}
    if shape.columns:
        names -= schema.key_columns
    constrained = [each.columns for each in schema.enforced] + [
        x.key.references for x in schema.referenced_by
    ]
    return any(map(names.intersection, (schema.key_columns, *constrained)))


def must_wait(shape: Shape, schema: TableSchema) -> bool:
    """Return whether a table's lock stops a write. The merge for which it has a fence may pass."""
    if (fence := schema.fence) is None:
        return schema.blocks_writes
    return bool(fence.forks) or crosses(shape, fence)


def crosses(shape: Shape, fence: Fence) -> bool:
    """Return whether a write could change what a fence protects."""
    if fence.is_empty:
        return False
    if shape.kind is Kind.DELETE or (shape.columns and not fence.admits_inserts):
        return True
    written = shape.columns if shape.kind is Kind.UPSERT else [each.column for each in shape.assignments]
    return type(shape) is not MergeShape and not set(fence.columns).isdisjoint(written)


def unwritable(schema: TableSchema, shape: Shape | None = None) -> str:
    """Return why a table does not take a write, by default any, at this version, or an empty string."""
    if schema.view:
        return f"{schema.name!r} is a view and cannot be written; write to its tables"
    if schema.followed:
        return Refused.FOLLOWED(table=schema.name)
    if schema.blocks_writes if shape is None else must_wait(shape, schema):
        return f"{LOCKED}: {schema.name!r}; retry when that has ended"
    return ""


def require_writable(schema: TableSchema) -> None:
    """Raise the error for a write to a view or a followed table."""
    if schema.view:
        raise StatementError(unwritable(schema), sqlstate="42809")
    if schema.options and schema.followed:
        # After a refusal, the caller checks whether its catalog is outdated.
        raise RefusedError(unwritable(schema))
