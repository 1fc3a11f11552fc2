"""The binary form of one-dimensional arrays."""

import struct
from collections.abc import Sequence

from crescando.catalog.datatypes.array_literals import ELEMENTS_MAX, multidimensional, starting_at, too_many
from crescando.sql.postgres import oids
from crescando.sql.postgres.inputs import VECTORS
from crescando.sql.postgres.inputs.invalid import bad_binary
from crescando_postgres.errors import PgError

_INT = struct.Struct(">i")


def element_of(oid: int) -> int:
    """Return the type of the elements of an array or vector, or 0 for another type."""
    if oids.built_in(oid) not in oids.ELEMENTS:
        return VECTORS.get(oid, 0)
    return oids.ELEMENTS.get(oid, oid - 1)  # The array of an enum follows the enum.


def unpack_array(data: bytes, oid: int, element: int) -> list[bytes | None]:
    """Return the elements in the binary form of an array."""
    elements: list[bytes | None] = []
    try:
        dimensions, flags, sent = struct.unpack_from(">iiI", data)
        if not 0 <= dimensions <= 6 or flags not in (0, 1):
            raise bad_binary(oid)
        if sent != element:
            names = oids.type_name(sent), oids.type_name(element)
            raise PgError("42804", "binary data has array element type {} instead of {}".format(*names))
        if dimensions > 1:
            raise multidimensional()
        count, first = struct.unpack_from(">ii", data, 12) if dimensions else (0, 1)
        at = 12 + 8 * dimensions
        if count > ELEMENTS_MAX:
            raise too_many()
        for _ in range(count):
            (size,) = _INT.unpack_from(data, at)
            if size < -1:
                raise bad_binary(oid)
            start, at = at + 4, at + 4 + max(size, 0)
            elements.append(None if size < 0 else data[start:at])
    except struct.error:
        raise bad_binary(oid) from None
    if count < 0 or at != len(data):
        raise bad_binary(oid)
    if first + count >= 1 << 31:
        raise PgError("54000", f"array lower bound is too large: {first}")
    return starting_at(first, elements)


def pack_array(elements: Sequence[bytes | None], element: int, first: int = 1) -> bytes:
    """Return the binary form of an array whose subscripts start at `first`."""
    if not elements and first:
        return struct.pack(">iiI", 0, 0, element)
    header = struct.pack(">iiIii", 1, None in elements, element, len(elements), first)
    return header + b"".join(_INT.pack(-1) if x is None else _INT.pack(len(x)) + x for x in elements)
