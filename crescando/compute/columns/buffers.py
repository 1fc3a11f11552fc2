"""The buffers of `segment_format`, which are copied in pieces so that none exists twice in memory."""

from collections.abc import Callable, Iterable
from typing import Any, NamedTuple

import numpy as np
from numpy.typing import DTypeLike, NDArray

U8 = NDArray[np.uint8]


class MalformedRowsError(ValueError):
    """Rows in their stored form are inconsistent."""


def require(condition: object, problem: str) -> None:
    """Raise `MalformedRowsError` unless a condition holds."""
    if not condition:
        raise MalformedRowsError(problem)


class OutgoingBuffer(NamedTuple):
    """A buffer in memory. `read` returns its bytes between two offsets."""

    size: int
    read: Callable[[int, int], U8]


class OutgoingBuffers(list[OutgoingBuffer]):
    """The buffers of a layout that is being built. Each method adds one, and returns its index."""

    def add(self, array: NDArray[Any]) -> int:
        """Add the bytes of an array, without copying them."""
        data = np.ascontiguousarray(array).reshape(-1).view(np.uint8)
        return self.add_computed(len(data), lambda start, stop: data[start:stop])

    def add_bits(self, mask: NDArray[np.bool_]) -> int:
        """Add a mask as a bitmap."""
        return self.add_computed(
            bitmap_bytes(len(mask)),
            lambda start, stop: np.packbits(mask[8 * start : 8 * stop], bitorder="little"),
        )

    def add_computed(self, size: int, read: Callable[[int, int], U8]) -> int:
        """Add a buffer whose bytes are computed only if they are needed."""
        self.append(OutgoingBuffer(size, read))
        return len(self) - 1


class IncomingBuffer(NamedTuple):
    """A buffer in a file or a message, which can be read once."""

    size: int
    pieces: Iterable[bytes | memoryview]

    def array(self, dtype: DTypeLike, n_items: int, capacity: int = 0) -> NDArray[Any]:
        """Return a new array that begins with the buffer, which must have exactly `n_items`."""
        require(self.size == n_items * np.dtype(dtype).itemsize, "a buffer has the wrong size")
        array = np.empty(max(n_items, capacity), dtype)
        self.copy_to(array.reshape(-1).view(np.uint8))
        return array

    def mask(self, n_rows: int) -> NDArray[np.bool_]:
        """Return a bitmap as a mask."""
        packed = self.array(np.uint8, bitmap_bytes(n_rows))
        return np.unpackbits(packed, count=n_rows, bitorder="little").view(np.bool_)

    def copy_to(self, target: U8) -> None:
        """Copy the bytes to the start of an array."""
        offset = 0
        for piece in self.pieces:
            target[offset : offset + len(piece)] = np.frombuffer(piece, np.uint8)
            offset += len(piece)
        require(offset == self.size, "a buffer is incomplete")


def bitmap_bytes(n_rows: int) -> int:
    """Return the size of a bitmap."""
    return -(-n_rows // 8)
