"""Messages of change feeds.

A `Follow` message in the log makes every storage process keep a table's changes. A `FeedCut` is an ordered
read of the changes up to its own position; `engine.changes` defines its rows.
"""

import msgspec

from crescando.schema import TableSchema

CUT = -3
"""Replaces the shape index of a call whose parameters are a `FeedCut`."""


class FeedCut(msgspec.Struct, frozen=True, array_like=True):
    """Asks for the changes after a position. It fails like a stale statement if any are missing.

    Positions repeat after a restart, so `lease` names a `Follow` that preceded `after` in the same run.
    """

    version: int
    lease: bytes
    after: int


class Changed(msgspec.Struct, frozen=True, array_like=True, tag="changed"):
    """Signals a change since the client's last cut. It is only a hint, and may be lost."""

    table: int


def row_layout(schema: TableSchema) -> tuple[object, ...]:
    """Return what the rows of a feed depend on. A feed continues across versions for which it is equal."""
    columns = [(column.id, column.name, column.type.value) for column in schema.columns]
    return schema.id, columns, schema.unique_key


encode_cut = msgspec.msgpack.Encoder().encode
decode_cut = msgspec.msgpack.Decoder(FeedCut).decode
