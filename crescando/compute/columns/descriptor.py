"""The cached addresses through which `kernels.rows_compiled` reaches a segment or a dictionary.

Invariants:

- A descriptor's `handle` references every array whose address it leads to. A kernel's caller holds the
  handle, so no address outlives its array, even if the descriptor is cleared meanwhile.
- The owner clears a descriptor before it replaces an array. A kernel refuses a cleared descriptor.
"""

from typing import Any

import msgspec
import numpy as np
from numpy.typing import NDArray

from crescando.errors import InvariantError

_NO_WORDS = np.zeros(0, np.int64)
_NO_HANDLE = msgspec.Raw(msgspec.msgpack.encode(0))


class _Address(bytearray):
    """An encoded address that keeps `arrays` alive."""

    __slots__ = ("arrays",)

    arrays: list[NDArray[Any]]


class Descriptor:
    """The `words` that `kernels.rows` defines. Their `handle` is encoded as their address, or as 0."""

    __slots__ = ("_arrays", "handle", "is_filled", "words")

    def __init__(self) -> None:
        self.clear()

    def clear(self) -> None:
        """Forget the words, and release the arrays."""
        self.is_filled, self.handle, self.words = False, _NO_HANDLE, _NO_WORDS
        self._arrays: list[NDArray[Any]] = []

    def hold(self, array: NDArray[Any] | None, n_items: int = 0) -> int:
        """Return the address of an array of which a kernel may access `n_items`, or 0 for None."""
        if array is None:
            return 0
        if len(array) < n_items or not array.flags.c_contiguous:
            raise InvariantError(f"a kernel needs {n_items} contiguous items, not an array of {array.shape}")
        self._arrays.append(array)
        return array.ctypes.data

    def publish(self, words: list[int]) -> None:
        """Set the words, whose addresses `hold` has returned since the last `clear`."""
        array = np.array(words, np.int64)
        address = _Address(msgspec.msgpack.encode(self.hold(array)))
        address.arrays = self._arrays
        self.words, self.handle, self.is_filled = array, msgspec.Raw(address), True


class DescribedColumns[V](dict[int, V]):
    """Columns by id, which clear their segment's descriptor when one is set or removed."""

    __slots__ = ("_descriptor",)

    def __init__(self, descriptor: Descriptor, columns: dict[int, V]) -> None:
        super().__init__(columns)
        self._descriptor = descriptor

    def __setitem__(self, column_id: int, column: V) -> None:
        self._descriptor.clear()
        super().__setitem__(column_id, column)

    def __delitem__(self, column_id: int) -> None:
        self._descriptor.clear()
        super().__delitem__(column_id)

    pop = popitem = clear = update = setdefault = __ior__ = None  # type: ignore[assignment]
    """These would bypass the two methods above."""
