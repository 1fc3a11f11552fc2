"""`StringArray`, the memory and wire format of a list of strings: one byte heap plus offsets.

Elements are UTF-8, or arbitrary bytes if the array is *binary*. They become Python objects only on request,
in bulk where possible. A string without a UTF-8 encoding (a lone surrogate) is rejected on entry.

Every method that copies strings claims their bytes first; see `compute.guard`.
"""

from collections.abc import Iterable, Iterator, Sequence
from itertools import pairwise
from typing import Any, overload

import numpy as np
from numpy.typing import NDArray

from crescando.compute import kernels
from crescando.compute.guard import BATCH_BYTES, UNCLAIMED_BYTES, claim
from crescando.compute.kernels.string_codes import ALL_ASCII, BAD_OFFSETS, check_strings
from crescando.compute.kernels.strings import gather_slices, gather_terminated, partition_slices, take_slices
from crescando.errors import TypeMismatchError

U8 = NDArray[np.uint8]
I64 = NDArray[np.int64]

StrOrBytes = str | bytes

NARROW_BYTES = 1 << 32
"""Smaller heaps have 32-bit offsets."""

_NO_BYTES: U8 = np.zeros(0, np.uint8)


class StringArray(Sequence[Any]):
    """An immutable list of strings, in which string i is ``heap[offsets[i]:offsets[i + 1]]``.

    `offsets` is uint32 or int64. Elements are bytes if `binary` is set, and otherwise UTF-8 strings.
    No string has more than `longest` bytes, which by default is the size of the heap.
    """

    __slots__ = ("_decoded", "binary", "heap", "is_distinct", "longest", "offsets")

    def __init__(self, heap: U8, offsets: NDArray[Any], binary: bool = False, longest: int = 0) -> None:
        self.heap = heap
        self.offsets = offsets
        self.binary = binary
        self.longest = longest or heap.size
        self.is_distinct = False
        """Whether it is known to have no string twice. This is not serialised."""
        self._decoded: list[Any] | None = None

    @staticmethod
    def of(strings: Iterable[Any]) -> StringArray:
        """Encode Python strings or bytes. Raise `TypeMismatchError` for a mix or a lone surrogate."""
        if isinstance(strings, StringArray):
            return strings
        items = list(strings)
        if not items:
            return NO_STRINGS
        binary = type(items[0]) is bytes
        try:
            data, lengths = (_joined_bytes if binary else _joined_strings)(items)
        except TypeError as error:
            raise TypeMismatchError("a string list must contain only str or only bytes values") from error
        except UnicodeEncodeError as error:
            invalid = next(string for string in items if any("\ud800" <= each <= "\udfff" for each in string))
            raise TypeMismatchError(
                f"string {invalid!r} contains a lone surrogate and is not valid Unicode"
            ) from error
        found = StringArray(data, offsets_of(lengths), binary)
        # Keep the objects, because an embedded store may read them back in the same process.
        found._decoded = items
        return found

    def __len__(self) -> int:
        return len(self.offsets) - 1

    @overload
    def __getitem__(self, index: int) -> Any: ...
    @overload
    def __getitem__(self, index: slice) -> Sequence[Any]: ...
    def __getitem__(self, index: int | slice) -> Any:
        if isinstance(index, slice):
            return self.to_list()[index]
        if self._decoded is not None:
            return self._decoded[index]
        n = len(self)
        at = index + n if index < 0 else index
        if not 0 <= at < n:
            raise IndexError(f"index {index} is out of range for a list of {n} strings")
        data = self.heap[int(self.offsets[at]) : int(self.offsets[at + 1])].tobytes()
        return data if self.binary else data.decode()

    def __iter__(self) -> Iterator[Any]:
        return iter(self.to_list())

    def __eq__(self, other: object) -> bool:
        if isinstance(other, StringArray):
            return self.to_list() == other.to_list()
        if isinstance(other, (tuple, list)):
            return self.to_list() == list(other)
        return NotImplemented

    def __hash__(self) -> int:
        return hash(tuple(self.to_list()))

    def __repr__(self) -> str:
        return f"StringArray.of({self.to_list()!r})"

    @staticmethod
    def join(arrays: Sequence[StringArray]) -> StringArray:
        """Concatenate arrays that are all binary or all UTF-8."""
        filled = [strings for strings in arrays if len(strings.offsets) > 1]
        if len(filled) <= 1:
            return filled[0] if filled else NO_STRINGS
        lengths = np.concatenate([strings.lengths for strings in filled])
        spans = [strings.heap[int(strings.offsets[0]) : int(strings.offsets[-1])] for strings in filled]
        offsets = offsets_of(lengths)
        claim(offsets.item(-1))
        return StringArray(np.concatenate(spans), offsets, filled[0].binary)

    @property
    def n_bytes(self) -> int:
        """The size of the heap and the offsets."""
        return int(self.heap.nbytes + self.offsets.nbytes)

    @property
    def starts(self) -> I64:
        """The heap offset of each string."""
        return self.offsets[:-1].astype(np.int64)

    @property
    def lengths(self) -> I64:
        """The byte length of each string."""
        wide = self.offsets.astype(np.int64, copy=False)
        return wide[1:] - wide[:-1]

    def slices(self, indices: NDArray[Any]) -> tuple[U8, I64, I64]:
        """Return the heap, and the starts and lengths of some strings."""
        starts = self.offsets.take(indices).astype(np.int64, copy=False)
        return self.heap, starts, self.offsets[1:].take(indices) - starts

    def to_list(self) -> list[Any]:
        """Return all elements as Python objects. The list is cached, so the caller must not modify it."""
        if self._decoded is None:
            self._decoded = self.decode(self.starts, self.lengths)
        return self._decoded

    def decode(self, starts: I64, lengths: I64) -> list[Any]:
        """Return slices of the heap as Python objects."""
        if starts.size * self.longest <= UNCLAIMED_BYTES:
            return self._decode(starts, lengths)
        ends = np.cumsum(lengths)
        claim(ends.item(-1))
        # Decoding makes several copies, which should not be of all strings at once.
        cuts = np.flatnonzero(np.diff(ends // BATCH_BYTES)) + 1 if ends[-1] > BATCH_BYTES else ()
        items: list[Any] = []
        for start, stop in pairwise((0, *cuts, len(starts))):
            items += self._decode(starts[start:stop], lengths[start:stop])
        return items

    def _decode(self, starts: I64, lengths: I64) -> list[Any]:
        if not self.binary and len(starts):
            # Splitting at a separator that strings rarely contain takes half the time of slicing.
            terminated: str = (
                kernels.selected(gather_terminated)(self.heap, starts, lengths).tobytes().decode()
            )
            parts = terminated.split("\0")
            if len(parts) == len(starts) + 1:
                parts.pop()
                return parts
        return self._split(kernels.selected(gather_slices)(self.heap, starts, lengths), lengths)

    def _split(self, packed: U8, lengths: I64) -> list[Any]:
        """Split concatenated strings into Python objects."""
        data = packed.tobytes()
        items = [data[start:stop] for start, stop in pairwise((0, *np.cumsum(lengths).tolist()))]
        return items if self.binary else list(map(bytes.decode, items))

    def take(self, indices: NDArray[Any], present: NDArray[np.bool_] | None = None) -> StringArray:
        """Return a copy of the strings at `indices`, with the empty string where `present` is false."""
        wide = indices.astype(np.int64, copy=False)
        if present is not None:
            wide = np.where(present, wide, -1)
        if wide.size * self.longest > UNCLAIMED_BYTES:
            claim(self._bytes_at(wide))
        heap, offsets = kernels.selected(take_slices)(self.heap, self.offsets, wide)
        taken = StringArray(heap, shrink_offsets(offsets), self.binary, self.longest)
        if self._decoded is not None and present is None and len(indices) <= len(self._decoded):
            decoded = self._decoded
            taken._decoded = [decoded[index] for index in indices.tolist()]
        return taken

    def _bytes_at(self, indices: I64) -> int:
        """Return the size of some strings, or a bound if that is small. An index of -1 stands for none."""
        if self.longest == self.heap.size and len(self) <= len(indices):
            self.longest = int(self.lengths.max(initial=0))
        if len(indices) * self.longest <= BATCH_BYTES:
            return len(indices) * self.longest
        present = indices[indices >= 0]
        return int(self.offsets[present + 1].sum(dtype=np.int64) - self.offsets[present].sum(dtype=np.int64))

    def partition(
        self, indices: NDArray[Any], present: NDArray[np.bool_] | None, part: U8, n_parts: int
    ) -> StringArray:
        """Like `take`, but order the result stably by each string's `part`."""
        wide = indices.astype(np.int64, copy=False)
        if present is not None:
            wide = np.where(present, wide, -1)
        heap, offsets = kernels.selected(partition_slices)(self.heap, self.offsets, wide, part, n_parts)
        return StringArray(heap, shrink_offsets(offsets), self.binary)

    def slice(self, start: int, stop: int) -> StringArray:
        """Return a range of strings that shares this heap."""
        offsets = self.offsets[start : stop + 1]
        first, last = int(offsets[0]), int(offsets[-1])
        return StringArray(self.heap[first:last], offsets - offsets[0], self.binary)

    def char_lengths(self) -> I64:
        """Return the lengths in code points, or in bytes if the array is binary."""
        if self.binary or self.heap.max(initial=0) < 0x80:
            return self.lengths
        claim(8 * self.heap.size)
        continuations = np.flatnonzero((self.heap & 0xC0) == 0x80)
        return self.lengths - np.diff(continuations.searchsorted(self.offsets))

    def check(self) -> None:
        """Validate an untrusted array; raise `TypeMismatchError` for invalid offsets or invalid UTF-8."""
        heap, offsets = self.heap, self.offsets
        fits = (
            heap.dtype == np.uint8
            and heap.ndim == offsets.ndim == 1
            and offsets.dtype in (np.uint32, np.int64)
            and len(offsets) > 0
        )
        found = BAD_OFFSETS
        if fits:
            found = kernels.selected(check_strings)(np.ascontiguousarray(heap), np.ascontiguousarray(offsets))
        if found == BAD_OFFSETS:
            raise TypeMismatchError("string list has invalid offsets")
        if self.binary or found == ALL_ASCII:
            return
        starts = offsets[offsets < len(heap)]
        try:
            heap.tobytes().decode()
        except UnicodeDecodeError as error:
            raise TypeMismatchError(f"string is not UTF-8: {error}") from error
        if bool(((heap[starts] & 0xC0) == 0x80).any()):
            raise TypeMismatchError("string is not UTF-8: it starts inside a code point")

    def to_wire(self) -> bytes:
        """Serialise the array."""
        return b"".join(self.wire_buffers())

    def wire_buffers(self) -> list[bytes | memoryview]:
        """Return the buffers of the wire format without copying the heap.

        The format is a binary flag (1 byte), the offset width (1), the string count (8), the offsets and the
        heap.
        """
        if self is NO_STRINGS:
            return [_NO_STRINGS_WIRE]
        head = bytes([int(self.binary), self.offsets.dtype.itemsize])
        count = len(self).to_bytes(8, "little")
        wide = f"<{self.offsets.dtype.kind}{self.offsets.dtype.itemsize}"
        start, stop = int(self.offsets[0]), int(self.offsets[-1])
        offsets = (self.offsets - self.offsets[:1]).astype(wide, copy=False)
        return [head + count, offsets.data, np.ascontiguousarray(self.heap[start:stop]).data]

    @staticmethod
    def from_wire(data: bytes) -> StringArray:
        """Deserialise the result of `to_wire`, without running `check`.

        Raise `ValueError` if the header is invalid or the offsets are truncated.
        """
        if data == _NO_STRINGS_WIRE:
            return NO_STRINGS
        if len(data) < 10 or data[0] > 1 or data[1] not in (4, 8):
            raise ValueError("string list has an unknown header")
        count = int.from_bytes(data[2:10], "little") + 1
        dtype = np.dtype("<u4") if data[1] == 4 else np.dtype("<i8")
        stop = 10 + count * dtype.itemsize
        if stop > len(data):
            raise ValueError("string list is truncated")
        offsets = np.frombuffer(data, dtype, count, 10)
        return StringArray(np.frombuffer(data, np.uint8, -1, stop), offsets, bool(data[0]))


NO_STRINGS = StringArray(_NO_BYTES, np.zeros(1, np.uint32))
"""The empty array, of both strings and bytes."""

_NO_STRINGS_WIRE = StringArray(_NO_BYTES, NO_STRINGS.offsets).to_wire()
"""Sent with every column that is not a string, so it is worth recognizing."""


def offsets_of(lengths: I64) -> NDArray[Any]:
    """Return the offsets of concatenated strings with the given lengths."""
    offsets = np.zeros(len(lengths) + 1, np.int64)
    lengths.cumsum(out=offsets[1:])
    return shrink_offsets(offsets)


def shrink_offsets(offsets: I64) -> NDArray[Any]:
    """Return the offsets as uint32 if they fit."""
    return offsets.astype(np.uint32) if int(offsets[-1]) < NARROW_BYTES else offsets


def _joined_bytes(strings: list[Any]) -> tuple[U8, I64]:
    if set(map(type, strings)) != {bytes}:
        raise TypeError
    lengths = np.fromiter(map(len, strings), np.int64, len(strings))
    claim(int(lengths.sum()))
    return np.frombuffer(b"".join(strings), np.uint8), lengths


def _joined_strings(strings: list[Any]) -> tuple[U8, I64]:
    n_chars = sum(map(len, strings))
    if n_chars > UNCLAIMED_BYTES:
        claim(2 * n_chars)
    data = np.frombuffer("".join(strings).encode(), np.uint8)
    encoded = strings if len(data) == n_chars else map(str.encode, strings)
    return data, np.fromiter(map(len, encoded), np.int64, len(strings))
