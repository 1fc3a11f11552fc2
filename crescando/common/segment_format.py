"""The stored form of rows in bulk, which checkpoints, range transfers and the chunks of loads share.

It is part of the disk format, so the rules of `durability.format` apply. A `Layout` describes the rows, and
refers to their *buffers* by index. The manual's page on the disk format specifies the buffers' bytes.
"""

from typing import Annotated

from msgspec import Meta, Struct

Natural = Annotated[int, Meta(ge=0)]


class Strings(Struct, frozen=True, array_like=True):
    """A dictionary: the buffer of its strings' lengths, of `width` bytes each, and that of their bytes."""

    n_strings: Natural
    width: int
    lengths: Natural
    heap: Natural
    cleanup_size: int = 0
    """The bytes of strings above which a search for unused ones is due; before format 9, their number."""


class Column(Struct, frozen=True, array_like=True):
    """One column of a segment, in the encoding ``plain``, ``frame``, ``sequential`` or ``runs``."""

    type: str
    encoding: str
    parameters: tuple[int, ...]
    buffers: tuple[Natural, ...]
    validity: Natural | None = None
    """The bitmap of the rows that are not NULL."""
    dictionary: Natural | None = None
    """For a column of codes, an index into `Layout.dictionaries`."""


class Segment(Struct, frozen=True, array_like=True):
    """Some rows of one table. Only a checkpoint uses the fields after `positions`."""

    n_rows: Natural
    columns: tuple[Column, ...]
    positions: Natural | None = None
    """The buffer of ring positions, unless they follow from the partition key."""
    alive: Natural | None = None
    """The bitmap of the rows that are not deleted."""
    key_range: tuple[int, int] = (0, 0)
    capacity: Natural = 0
    load: str = ""
    """The load that has staged the rows, if they are not visible."""


class Layout(Struct, frozen=True, array_like=True):
    """Segments of one table, and the dictionaries that they share."""

    dictionaries: tuple[Strings, ...]
    segments: tuple[Segment, ...]


class Chunk(Struct, frozen=True, array_like=True):
    """One segment with its own dictionaries and all its buffers, which is serialised as MessagePack."""

    layout: Layout
    buffers: tuple[memoryview, ...]
