"""One-dimensional arrays of every other type. Arrays of decimals have the type ``vardecimal[]``.

The stored form sorts as PostgreSQL's arrays do. It has an item per element, a zero byte, and the first
subscript as 4 bytes. An item starts with 1, or with 2 for NULL. A number follows at a fixed width, big-endian
and offset so that it has no sign. Anything else follows as bytes that end with a zero, in which 0 and 1 are
written as 1 1 and 1 2. These items have the canonical elements; if the actual ones differ, theirs follow.
"""

import struct
from abc import ABC, abstractmethod
from functools import partial
from typing import Any

from crescando.catalog.datatypes import elements
from crescando.catalog.datatypes.array_literals import (
    ELEMENTS_MAX,
    join_array,
    lower_bound,
    mapped,
    split_array,
    starting_at,
    too_many,
)
from crescando.catalog.datatypes.registry import (
    STORED_AS,
    TYPES,
    DataError,
    DataType,
    Descriptor,
    PostgresType,
    register,
)

BYTES_MAX = 64 << 20
"""The maximum size of the strings in an array."""

BIAS = 1 << 31
"""The offset of the stored first subscript."""

TRAILER = 5
"""The size of the zero byte and the first subscript."""

_NAN = struct.unpack(">d", b"\x7f\xf8" + bytes(6))[0]


def out_of_range() -> DataError:
    """Return the error for a number that does not fit the type of the elements."""
    return DataError("22003", "an array element is out of range for its type")


def too_large() -> DataError:
    """Return the error for an array that exceeds `BYTES_MAX`."""
    return DataError("54000", f"array size exceeds the maximum allowed ({BYTES_MAX >> 20} MiB)")


class Layout(ABC):
    """Converts between a stored array and the list of its stored elements."""

    def __init__(self, element: DataType) -> None:
        self.canonical_element: Any = _canonical_float if element.is_float else element.descriptor.canonical

    def store(self, array: list[Any]) -> bytes:
        """Return the stored form."""
        if len(array) > ELEMENTS_MAX:
            raise too_many()
        if not -BIAS <= (lower := lower_bound(array)) < BIAS - len(array):
            raise DataError("54000", f"array lower bound is too large: {lower}")
        items, trailer = self._items(array), (lower + BIAS).to_bytes(TRAILER)
        key = self._items(mapped(self.canonical_element, array)) if self.canonical_element else items
        return key + trailer if key == items else key + trailer + items

    def load(self, stored: bytes) -> list[Any]:
        """Return the elements. The row of a NULL can hold empty bytes, which have none."""
        end = self._end(stored) if stored else 0
        lower = int.from_bytes(stored[end : end + TRAILER]) - BIAS
        return starting_at(lower, self._elements(stored[end + TRAILER :] or stored[:end]))

    def canonical(self, stored: bytes) -> bytes:
        """See `Descriptor.canonical`."""
        return stored and stored[: self._end(stored) + TRAILER]

    @abstractmethod
    def _items(self, array: list[Any]) -> bytes: ...

    @abstractmethod
    def _elements(self, items: bytes) -> list[Any]: ...

    @abstractmethod
    def _end(self, stored: bytes) -> int: ...


class _Integers(Layout):
    def __init__(self, element: DataType) -> None:
        super().__init__(element)
        self._class = bool if element is DataType.BOOL else int
        code = {"16": "H", "32": "I", "64": "Q"}.get(element.descriptor.dtype[-2:], "B")
        self._item = struct.Struct(f">B{code}")
        self._sign = 1 << (8 * self._item.size - 9)

    def _items(self, array: list[Any]) -> bytes:
        pack, sign = self._item.pack, self._sign
        try:
            return b"".join([pack(2, 0) if x is None else pack(1, x + sign) for x in array])
        except struct.error:
            raise out_of_range() from None

    def _elements(self, items: bytes) -> list[Any]:
        convert, sign = self._class, self._sign
        return [convert(x - sign) if tag == 1 else None for tag, x in self._item.iter_unpack(items)]

    def _end(self, stored: bytes) -> int:
        return stored[:: self._item.size].index(0) * self._item.size


class _Floats(_Integers):
    """Stores the bits of a float as an integer, inverted after the sign if it is negative."""

    def __init__(self, element: DataType) -> None:
        super().__init__(element)
        self._float = struct.Struct(">f" if element is DataType.FLOAT32 else ">d")

    def _items(self, array: list[Any]) -> bytes:
        return super()._items(mapped(self._to_bits, array))

    def _elements(self, items: bytes) -> list[Any]:
        return mapped(self._from_bits, super()._elements(items))

    def _to_bits(self, value: float) -> int:
        try:
            packed = self._float.pack(value if value == value else _NAN)
        except OverflowError:
            raise DataError("22003", f"{value} is out of range for an element of type real") from None
        return self._ordered(int.from_bytes(packed, signed=True))

    def _from_bits(self, bits: int) -> Any:
        return self._float.unpack(self._ordered(bits).to_bytes(self._float.size, signed=True))[0]

    def _ordered(self, bits: int) -> int:
        return bits ^ (self._sign - 1) if bits < 0 else bits


def _canonical_float(value: float) -> float:
    return value or 0.0


class _Strings(Layout):
    def __init__(self, element: DataType) -> None:
        super().__init__(element)
        self._is_text = element.descriptor.stored is str

    def _items(self, array: list[Any]) -> bytes:
        if sum(map(len, filter(None, array))) > BYTES_MAX:
            raise too_large()
        return b"".join(
            b"\2\0" if x is None else b"\1%b\0" % x.replace(b"\1", b"\1\2").replace(b"\0", b"\1\1")
            for x in (mapped(str.encode, array) if self._is_text else array)
        )

    def _elements(self, items: bytes) -> list[Any]:
        array = [
            None if x == b"\2" else x[1:].replace(b"\1\1", b"\0").replace(b"\1\2", b"\1")
            for x in items.split(b"\0")[:-1]
        ]
        return mapped(bytes.decode, array) if self._is_text else array

    def _end(self, stored: bytes) -> int:
        return stored[0] and stored.index(b"\0\0") + 1


LAYOUTS: dict[DataType, Layout] = {}
"""By the type of the array."""


def array_type(element: DataType) -> DataType:
    """Return the type of the arrays that hold values of a type, which must not be an array itself."""
    return STORED_AS["_numeric"] if element.precision else DataType(f"{element.value}[]")


def _descriptor(element: DataType, layout: Layout) -> Descriptor:
    own = element.descriptor

    def reader(convert: Any) -> Any:
        return (lambda stored: mapped(convert, layout.load(stored))) if convert else layout.load

    def writer(convert: Any) -> Any:
        return (lambda array: layout.store(mapped(convert, array))) if convert else layout.store

    to_strings = reader(partial(elements.to_string, element))
    from_strings = writer(partial(elements.from_string, element))
    return Descriptor(
        f"{own.name}[]",
        bytes,
        "int32",
        [own.sample],
        [PostgresType(f"_{x.name}", x.array_oid, 0, -1, "array", f"{x.title}[]") for x in own.postgres],
        arrow=lambda pa: pa.list_(own.arrow(pa)),
        duckdb="BLOB",
        spark="ArrayType",
        to_python=reader(own.to_python),
        parse=lambda string: from_strings(split_array(string)),
        format=lambda stored: join_array(to_strings(stored)),
        unpack=reader(own.unpack),
        pack=writer(own.pack),
        canonical=layout.canonical if layout.canonical_element else None,
        element=element,
    )


def register_arrays() -> None:
    """Add an array type for each type. All other modules must have registered theirs."""
    for element in [each for each in TYPES if not each.precision]:
        layout = (_Strings if element.is_textual else _Floats if element.is_float else _Integers)(element)
        register(_descriptor(element, layout))
        LAYOUTS[array_type(element)] = layout
    STORED_AS.update(_name=STORED_AS["_text"], _oid=STORED_AS["_int8"])
