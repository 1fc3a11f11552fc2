"""The arguments of `data_rows_compiled`, which writes PostgreSQL's DataRow messages.

It has no NumPy version; the server's general encoders are its specification.
"""

from typing import NamedTuple

BOOLEAN, INTEGER, FLOAT, DECIMAL, DATE, TIMESTAMP, INSTANT, STRING, UUID, WIDE_DECIMAL = range(10)
"""The forms of a column. Those from `STRING` on have codes into a dictionary."""

SCALE_MAX = 1_000
"""The largest scale of a field."""


class Layout(NamedTuple):
    """How one column is written. The kernel takes these as the rows of a matrix."""

    form: int
    is_binary: bool
    size: int = 0
    """The bytes of an integer or a float, the scale of a decimal, or the padded length of a string."""
    field_scale: int = -1
    """The scale that a numeric is padded to, or -1 if each value keeps its own."""


FORM, IS_BINARY, SIZE, FIELD_SCALE = range(len(Layout._fields))

HEAP, OFFSETS, OFFSET_BYTES, N_OFFSETS = range(4)
"""The description of a column's dictionary. The first two are addresses."""

ZONE_START, ZONE_STOP = 0, 36_525 * 86_400_000_000
"""The instants, from 1970 to 2069, for which the kernel receives the changes of a time zone."""
