"""Dictionary encoding of strings: interning, sort order, and translation of codes between dictionaries.

Strings are stored in one byte heap and become Python objects only on request. They are ordered bytewise,
which for UTF-8 is code point order, as in Python.

Invariants:

- A dictionary only grows, and a code never changes its meaning.
- Its strings are distinct over their full length, including zero bytes, so equal codes mean equal strings.
- Several threads may read a dictionary while it does not grow. Lazily built structures are published only
  when complete, so a race merely builds them twice.
"""

from collections.abc import Callable, Iterable, Iterator
from typing import Any, NamedTuple

import numpy as np
from numpy.typing import NDArray

from crescando.compute import kernels
from crescando.compute.columns import radix
from crescando.compute.columns.descriptor import Descriptor
from crescando.compute.columns.pages import enlarge_in_steps, with_capacity, zeros_in_steps
from crescando.compute.columns.string_heap import (
    NARROW_BYTES,
    StringArray,
    StrOrBytes,
    offsets_of,
    shrink_offsets,
)
from crescando.compute.guard import UNCLAIMED_BYTES, claim, claim_whole
from crescando.compute.kernels.rows import LONGEST, N_STRINGS
from crescando.compute.kernels.searching import search_order
from crescando.compute.kernels.string_offsets import (
    GROUP,
    GROUP_BYTES,
    LENGTH_MAX,
    add_lengths,
    grouped_size,
    slices_of,
    write_offsets,
)
from crescando.compute.kernels.string_order import compare_with, extreme_codes
from crescando.compute.kernels.strings import (
    HEAP_PADDING,
    find_codes,
    fingerprint_slices,
    gather_slices,
    insert_codes,
    intern_slices,
    load_prefixes,
    sort_slices,
    take_slices,
)
from crescando.errors import InvariantError, QueryMemoryError

I64 = NDArray[np.int64]
I32 = NDArray[np.int32]
U8 = NDArray[np.uint8]
U32 = NDArray[np.uint32]
U64 = NDArray[np.uint64]

CODES_MAX = (1 << 31) - 1
"""Codes are int32; interning more strings raises `InvariantError`."""

DECODED_MAX = 4_096
"""Up to this many strings are cached as Python objects. Larger dictionaries decode on each request, and may
store their offsets in the grouped layout of `kernels.string_offsets`.
"""

_DECODED_BYTES_MAX = 4 << 20

_COPY_BYTES = 1 << 20
"""A dictionary is rebuilt in steps of about this size, which bounds temporary memory."""

_HASHED_STRINGS = 1 << 15
"""A hash table is rebuilt in steps of this many strings, each of a few milliseconds."""

_LOAD_SIXTHS = 5
"""The hash table's maximum load factor, in sixths."""

_SLOTS_MIN = 8

RANKED_MAX = 1 << 20
"""A larger dictionary is not sorted merely because it is used often, which would stall one query."""

_COMPARISONS_PER_SORTED = 16
"""Sorting a string costs about as much as comparing, or moving within the order, this many."""

_SORTED_BYTES, _MERGED_BYTES = 112, 16
"""The peak memory of a sort for each new string, and for each string of the order that receives those."""

_COPIED_SLOTS = 1 << 21
"""A larger hash table is copied for only one view; see `dictionary_view`."""


def hash_strings(heap: U8, starts: I64, lengths: I64) -> U64:
    """Return the hashes under which dictionaries store strings."""
    return kernels.selected(fingerprint_slices)(heap, starts, lengths)


def code_dtype(n_codes: int) -> np.dtype[Any]:
    """Return the narrowest dtype for the codes of a dictionary with `n_codes` entries."""
    if n_codes <= 1 << 8:
        return np.dtype(np.uint8)
    return np.dtype(np.int16 if n_codes <= 1 << 15 else np.int32)


def code_bits(table: U32) -> int:
    """Return how many bits of a hash table slot hold the code. Codes are below the slot count."""
    return len(table).bit_length()


class _SortOrder(NamedTuple):
    """The codes sorted by string, and the first eight bytes of each string as an integer."""

    order: I32
    prefixes: U64


# Shared initial values, because every string constant gets a dictionary of its own.
_SORT_OVERHEAD = 512
"""The fixed cost of a sort, as a number of strings."""

_NO_BYTES: U8 = np.zeros(0, np.uint8)
_NO_RANKS: I32 = np.zeros(0, np.int32)
_NOT_SORTED = _SortOrder(np.zeros(0, np.int32), np.zeros(0, np.uint64))


class Heap(NamedTuple):
    """Consecutive strings, with offsets in either layout. It stays valid while their dictionary grows."""

    data: U8
    offsets: NDArray[Any]
    n_strings: int
    longest: int

    @staticmethod
    def of(strings: StringArray) -> Heap:
        """Return the strings of an array."""
        data = strings.heap[strings.offsets.item(0) : strings.offsets.item(-1)]
        return Heap(data, strings.offsets, len(strings), int(np.diff(strings.offsets).max(initial=0)))

    def lengths(self, start: int, stop: int) -> NDArray[Any]:
        """Return the lengths of a range of strings."""
        if self.offsets.itemsize > 1:
            return np.diff(self.offsets[start : stop + 1])
        groups = self.offsets.reshape(-1, GROUP_BYTES)[start // GROUP : -(-stop // GROUP)]
        return groups[:, -GROUP:].ravel()[start % GROUP :][: stop - start]


class Lineage:
    """Identifies the dictionaries in which equal codes mean equal strings: one and its views."""

    __slots__ = ("__weakref__", "is_transient", "n_ranked", "results")

    def __init__(self) -> None:
        self.results: dict[Any, Any] = {}
        """The entries of `functions.cache`, which are freed with the last of those dictionaries."""
        self.is_transient = False
        """Whether it holds an intermediate result, whose functions are not worth caching."""
        self.n_ranked = 0
        """The cost, in strings, that has been spent since their last sort to avoid another."""


class Dictionary:
    """An append-only list of distinct strings, in which a string's index is its code.

    Without initial `strings` it starts with the empty string, because NULL rows carry code 0, which must
    exist. `binary` selects bytes instead of UTF-8 strings; initial strings override it.
    """

    __slots__ = (
        "_heap",
        "_is_contended",
        "_n_hashed",
        "_offsets",
        "_ranks",
        "_size",
        "_sorted",
        "_strings",
        "_table",
        "_translations",
        "_views",
        "binary",
        "descriptor",
        "lineage",
        "longest",
        "n_strings",
    )

    def __init__(self, strings: Iterable[Any] = (), *, binary: bool = False) -> None:
        first = StringArray.of(strings)
        self.binary = first.binary if len(first) else binary
        self._heap: U8 = _NO_BYTES
        self._offsets: NDArray[Any] = np.zeros(1, np.uint32)
        self.lineage = Lineage()
        self.n_strings = 0
        self._size = 0, 0
        self.longest = 0  # In bytes.
        self._table: U32 = np.zeros(_SLOTS_MIN, np.uint32)
        self._n_hashed = 0  # Strings in `_table`, the hash table; the others are added on demand.
        self._sorted = _NOT_SORTED
        self._ranks: I32 = _NO_RANKS
        self._strings: StringArray | None = None
        self._translations: dict[tuple[int, bool], tuple[Dictionary, int, int, I64]] = {}
        self._views: tuple[Callable[[], Dictionary | None], ...] = ()
        """Weak references to the snapshots' `DictionaryView` objects, which may share the hash table."""
        self._is_contended = False
        """Whether a view has caused the copy of a large hash table, which later views then avoid."""
        self.descriptor = Descriptor()
        """Cleared before every growth, new hash table and new view."""
        if len(first):
            self.intern_array(first)
        else:
            # The empty string is not hashed until the first lookup, which often never comes.
            self.n_strings, self._offsets = 1, np.zeros(2, np.uint32)

    @staticmethod
    def from_heap(heap: U8, lengths: NDArray[Any], *, binary: bool) -> Dictionary:
        """Take over a padded heap of one or more distinct strings, without hashing them."""
        dictionary = Dictionary(binary=binary)
        dictionary._heap, dictionary.n_strings, dictionary.longest = heap, len(lengths), int(lengths.max())
        if len(lengths) > DECODED_MAX and dictionary.longest <= LENGTH_MAX and len(heap) < NARROW_BYTES:
            dictionary._offsets = _grouped_offsets(lengths)
        else:
            dictionary._offsets = offsets_of(lengths.astype(np.int64))
        return dictionary

    @staticmethod
    def with_room(n_bytes: int, *, binary: bool) -> Dictionary:
        """Return a dictionary for `append_from`, which lacks even the empty string."""
        dictionary = Dictionary(binary=binary)
        dictionary.n_strings = 0
        dictionary._heap = with_capacity(_NO_BYTES, 0, n_bytes + HEAP_PADDING)
        return dictionary

    def heap(self) -> Heap:
        """Return the current strings, which any thread may read."""
        return Heap(self._heap[: self._end], self._offsets, self.n_strings, self.longest)

    def __len__(self) -> int:
        return self.n_strings

    @property
    def strings(self) -> StringArray:
        """The current strings, indexed by code."""
        if self._strings is not None:
            return self._strings
        heap = self._heap[: self._end]
        if self._offsets.dtype == np.uint8:
            # Not cached, because plain offsets take several times as much memory as grouped ones.
            _, lengths = self._slices(np.arange(self.n_strings))
            return StringArray(heap, offsets_of(lengths), self.binary, self.longest)
        self._strings = StringArray(heap, self._offsets[: self.n_strings + 1], self.binary, self.longest)
        return self._strings

    @property
    def _end(self) -> int:
        """The heap offset of the next new string."""
        return self._start(self.n_strings)

    def _start(self, code: int) -> int:
        if self._offsets.itemsize > 1:
            return int(self._offsets.item(code))
        at, anchor = code // GROUP * GROUP_BYTES, GROUP_BYTES - GROUP
        group = self._offsets[at : at + anchor + code % GROUP].tobytes()
        return int.from_bytes(group[:anchor], "little") + sum(group[anchor:])

    def string(self, code: int, bytes_max: int) -> StrOrBytes | None:
        """Return one string, or None if it is longer than `bytes_max`."""
        start, stop = self._start(code), self._start(code + 1)
        if stop - start > bytes_max:
            return None
        data = self._heap[start:stop].tobytes()
        return data if self.binary else data.decode()

    def bytes_at(self, code: int) -> U8:
        """Return the bytes of one string, without copying them."""
        return self._heap[self._start(code) : self._start(code + 1)]

    def take(self, codes: NDArray[Any]) -> StringArray:
        """Return a copy of the strings with the given codes."""
        if self._strings is not None or self._offsets.dtype != np.uint8:
            return self.strings.take(codes)
        indices = np.ascontiguousarray(codes, np.int64)
        if indices.size * self.longest > UNCLAIMED_BYTES:  # These strings are short, so the bound is close.
            claim(indices.size * self.longest)
        heap, offsets = kernels.selected(take_slices)(self._heap, self._offsets, indices)
        return StringArray(heap, shrink_offsets(offsets), self.binary, self.longest)

    def slices(self, codes: NDArray[Any]) -> tuple[U8, I64, I64]:
        """Return the heap, and the starts and lengths of the strings with the given codes."""
        return self._heap, *self._slices(codes)

    def add_lengths(self, sizes: I64, codes: I32) -> None:
        """Add the byte length of each code's string to `sizes`, in place. Negative codes add nothing."""
        kernels.selected(add_lengths)(sizes, self._offsets, codes)

    @property
    def string_bytes(self) -> int:
        """The size of the strings alone, with a four-byte offset each."""
        n_strings, n_bytes = self._size  # Every key operation asks, and the end is slow to find.
        if n_strings != self.n_strings:
            n_strings = self.n_strings
            n_bytes = self._start(n_strings) + 4 * n_strings
            self._size = n_strings, n_bytes
        return n_bytes

    @property
    def n_bytes(self) -> int:
        """The memory in use by the strings, the hash table and the sort order."""
        n = self.n_strings
        is_grouped = self._offsets.itemsize == 1
        used = self._end + (grouped_size(n) if is_grouped else n * self._offsets.itemsize)
        order, prefixes = self._sorted
        return used + self._table.nbytes + order.nbytes + prefixes.nbytes + self._ranks.nbytes

    def reserve(self, n_more: int) -> None:
        """Size the hash table for about `n_more` new strings, to avoid repeated growth."""
        total, size = self.n_strings + n_more, len(self._table)
        if 6 * total > _LOAD_SIXTHS * size:
            # At least double, so that a string is rehashed once on average.
            self._resize(max(_size_for_estimate(total), 2 * size if size > _SLOTS_MIN else 0))

    def has_room(self, n_strings: int, n_bytes: int) -> bool:
        """Return whether so many more strings can be interned without rehashing or copying the others."""
        return (
            self._table_fits(n_strings)
            and self._end + n_bytes + HEAP_PADDING <= len(self._heap)
            and self._offsets_size(n_strings) <= len(self._offsets)
        )

    def make_room(self, n_strings: int, n_bytes: int) -> Iterator[None]:
        """Establish `has_room` in short steps; there are none if it holds already.

        The dictionary can be used at each yield, and the steps can be abandoned. Each array that is enlarged
        exists twice meanwhile, and is claimed.
        """
        while not self.has_room(n_strings, n_bytes):
            if not self._table_fits(n_strings):
                yield from self._enlarge_table(n_strings)
            elif self._offsets_size(n_strings) > len(self._offsets):
                yield from self._enlarge_offsets(n_strings)
            else:
                yield from self._enlarge_heap(n_bytes)
            yield

    def _table_fits(self, n_more: int) -> bool:
        return not self.n_unhashed and 6 * (self.n_strings + n_more) <= _LOAD_SIXTHS * len(self._table)

    def _offsets_size(self, n_more: int = 0) -> int:
        n = self.n_strings + n_more
        return grouped_size(n) if self._offsets.itemsize == 1 else n + 1

    def _enlarge_table(self, n_more: int) -> Iterator[None]:
        """Fill a new hash table beside the present one, unless that is replaced or outgrown meanwhile."""
        old_size, n_hashed = len(self._table), 0
        size = max(_size_for(self.n_strings), _size_for_estimate(self.n_strings + n_more), 3 * old_size // 2)
        claim_whole(4 * size)
        table = yield from zeros_in_steps(size, np.uint32)
        while len(self._table) == old_size and 6 * self.n_strings <= _LOAD_SIXTHS * size:
            n_hashed = self._hash_into(table, n_hashed)
            if n_hashed == self.n_strings:
                self.descriptor.clear()
                self._table, self._n_hashed = table, n_hashed
                return
            yield

    def _enlarge_offsets(self, n_more: int) -> Iterator[None]:
        wanted = self._offsets_size(n_more)
        claim_whole(wanted * self._offsets.itemsize)
        offsets = yield from enlarge_in_steps(lambda: self._offsets, self._offsets_size, wanted)
        if offsets is not None:
            self.descriptor.clear()
            self._offsets, self._strings = _whole_groups(offsets) if offsets.itemsize == 1 else offsets, None

    def _enlarge_heap(self, n_bytes: int) -> Iterator[None]:
        wanted = self._end + n_bytes + HEAP_PADDING
        claim_whole(wanted)
        heap = yield from enlarge_in_steps(lambda: self._heap, lambda: self._end, wanted)
        if heap is not None:
            self.descriptor.clear()
            self._heap, self._strings = heap, None

    def intern(self, strings: Iterable[Any]) -> NDArray[Any]:
        """Return each Python string's code, adding new ones. A lone surrogate raises `TypeMismatchError`."""
        return self.intern_array(StringArray.of(strings))

    def intern_array(self, strings: StringArray) -> NDArray[Any]:
        """Return the code of each string in an array, adding new ones."""
        if len(strings) == 0:
            return np.zeros(0, np.int32)
        self._check_kind(strings)
        starts, lengths = strings.starts, strings.lengths
        return self._intern(strings.heap, starts, lengths, hash_strings(strings.heap, starts, lengths))

    def init_distinct(self, strings: StringArray) -> NDArray[Any]:
        """Replace the empty string by one or more distinct strings without hashing them; return their codes.

        The dictionary must be new and unused, because this changes the meaning of code 0.
        """
        self._check_kind(strings)
        offsets, self.n_strings = strings.offsets, len(strings)
        start, stop = offsets.item(0), offsets.item(-1)
        n_bytes = stop - start
        if n_bytes > UNCLAIMED_BYTES:
            claim_whole(n_bytes)
        self.longest = n_bytes if self.n_strings == 1 else int((offsets[1:] - offsets[:-1]).max())
        self._heap = np.empty(n_bytes + HEAP_PADDING, np.uint8)
        self._heap[:n_bytes] = strings.heap[start:stop]
        offsets = offsets - start if start else offsets
        self._offsets = offsets.astype(np.uint32 if n_bytes < NARROW_BYTES else np.int64)
        return np.arange(self.n_strings, dtype=np.int32)

    def intern_at(self, strings: StringArray, indices: NDArray[Any]) -> NDArray[Any]:
        """Return the codes of the strings at `indices` of an array, adding new ones."""
        if len(indices) == 0:
            return np.zeros(0, np.int32)
        self._check_kind(strings)
        starts = strings.offsets[indices].astype(np.int64)
        lengths = strings.offsets[indices + 1].astype(np.int64) - starts
        return self._intern(strings.heap, starts, lengths, hash_strings(strings.heap, starts, lengths))

    def intern_from(self, source: Dictionary, codes: NDArray[Any]) -> NDArray[Any]:
        """Translate codes of `source` into codes of this dictionary, adding new strings."""
        self._check_kind(source)
        starts, lengths = source._slices(codes)
        return self._intern(source._heap, starts, lengths, hash_strings(source._heap, starts, lengths))

    def _slices(self, codes: NDArray[Any]) -> tuple[I64, I64]:
        return kernels.selected(slices_of)(self._offsets, np.ascontiguousarray(codes, np.int64))

    def _intern(self, heap: U8, starts: I64, lengths: I64, hashes: U64) -> NDArray[Any]:
        """Add the absent strings and return all codes. A hash table that a view shares is copied first."""
        self.update_table()
        if self._views and self._shares_table():
            found = self._find(heap, starts, lengths, hashes)
            if found.min(initial=0) >= 0:
                return found.astype(np.int32)
            self._table = self._table.copy()
            self._is_contended = self._table.size > _COPIED_SLOTS
        codes = np.empty(0, np.int32)
        done, n = 0, len(hashes)
        self._grow_heap(lengths)
        while True:
            first = self.n_strings
            new_codes, n_strings, count = kernels.selected(intern_slices)(
                self._table,
                code_bits(self._table),
                self._heap,
                self._offsets,
                hashes[done:],
                heap,
                starts[done:],
                lengths[done:],
                first,
                _LOAD_SIXTHS * len(self._table) // 6 - first,
            )
            if n_strings > first:
                if n_strings > CODES_MAX:
                    raise InvariantError(f"a column can hold at most {CODES_MAX} distinct strings")
                self.n_strings = self._n_hashed = int(n_strings)
                self._strings = None
            if done == 0:
                codes = new_codes
            else:
                codes[done : done + count] = new_codes[:count]
            done += count
            if done == n:
                return codes
            self._grow_table(n - done)

    def _shares_table(self) -> bool:
        return any((view := each()) is not None and view._table is self._table for each in self._views)

    def describe(self) -> None:
        """Fill `descriptor`. A kernel may then add strings as far as they fit into the present arrays."""
        self.descriptor.clear()
        offsets, table, hold = self._offsets, self._table, self.descriptor.hold
        is_grouped = offsets.itemsize == 1
        n_slots = len(offsets) // GROUP_BYTES * GROUP if is_grouped else len(offsets)
        n_max = 0 if self._shares_table() else min(n_slots - 1, _LOAD_SIXTHS * len(table) // 6, CODES_MAX)
        heap_max = len(self._heap) - HEAP_PADDING
        self.descriptor.publish(
            [
                *(self.n_strings, self.longest, self.binary, hold(self._heap, self._end)),
                *(hold(offsets), offsets.itemsize),
                *(hold(None if self.n_unhashed else table), len(table), code_bits(table)),
                *(n_max, heap_max if offsets.itemsize == 8 else min(heap_max, NARROW_BYTES - 1)),
                LENGTH_MAX if is_grouped else heap_max,
            ]
        )

    def count_added(self) -> None:
        """Take note of the strings that a kernel has added through `descriptor`."""
        words = self.descriptor.words
        if (n := words.item(N_STRINGS)) > self.n_strings:
            self.n_strings, self._n_hashed, self.longest, self._strings = n, n, words.item(LONGEST), None

    @property
    def n_unhashed(self) -> int:
        """The number of strings that the next lookup must add to the hash table first."""
        return self.n_strings - self._n_hashed

    def _grow_heap(self, lengths: I64) -> int:
        """Reserve heap and offsets for strings that may all be new; return the heap offset of the first."""
        first, n = self.n_strings, self.n_strings + len(lengths)
        begin = self._end
        end = begin + int(lengths.sum())
        if end > UNCLAIMED_BYTES:  # A heap that is enlarged exists twice for a moment.
            claim_whole(end - begin if end + HEAP_PADDING <= self._heap.size else end)
        self.descriptor.clear()
        self.longest = max(self.longest, int(lengths.max(initial=0)))
        self._heap = with_capacity(self._heap, begin, end + HEAP_PADDING)
        grouped = first > DECODED_MAX and self.longest <= LENGTH_MAX and end < NARROW_BYTES
        if grouped != (self._offsets.dtype == np.uint8):
            self._convert_offsets(grouped)
        if grouped:
            self._offsets = _whole_groups(with_capacity(self._offsets, grouped_size(first), grouped_size(n)))
            return begin
        if end >= NARROW_BYTES:
            self._offsets = self._offsets.astype(np.int64, copy=False)
        self._offsets = with_capacity(self._offsets, first + 1, n + 1)
        return begin

    def _convert_offsets(self, grouped: bool) -> None:
        """Rewrite the offsets in the grouped or the plain layout; see `kernels.string_offsets`."""
        lengths = self.heap().lengths(0, self.n_strings)
        if grouped:
            self._offsets = _grouped_offsets(lengths)
            return
        # Grouped offsets imply a heap of less than `NARROW_BYTES`.
        offsets = with_capacity(np.zeros(1, np.uint32), 1, self.n_strings + 1)
        ends = offsets[1 : self.n_strings + 1]
        ends[:] = lengths
        ends.cumsum(dtype=np.uint32, out=ends)
        self._offsets = offsets

    def find(self, string: StrOrBytes) -> int:
        """Return a string's code, or -1."""
        if isinstance(string, str) and not self.binary and string.isascii():
            heap = np.frombuffer(string.encode(), np.uint8)
            starts, lengths = np.zeros(1, np.int64), np.array((len(heap),), np.int64)
            return int(self._find(heap, starts, lengths, hash_strings(heap, starts, lengths)).item(0))
        return int(self.find_array(StringArray.of((string,)))[0])

    def intern_one(self, string: StrOrBytes) -> int:
        """Return the code of a string, adding it if it is new."""
        code = self.find(string)
        return code if code >= 0 else int(self.intern((string,))[0])

    def find_all(self, strings: Iterable[StrOrBytes]) -> list[int]:
        """Return the code of each Python string, or -1."""
        codes: list[int] = self.find_array(StringArray.of(strings)).tolist()
        return codes

    def find_array(self, strings: StringArray) -> I64:
        """Return the code of each string in an array, or -1."""
        if len(strings) == 0:
            return np.zeros(0, np.int64)
        self._check_kind(strings)
        starts, lengths = strings.starts, strings.lengths
        return self._find(strings.heap, starts, lengths, hash_strings(strings.heap, starts, lengths))

    def find_from(self, source: Dictionary, codes: NDArray[Any]) -> I64:
        """Like `find_array` for some strings of `source`, without copying them."""
        self._check_kind(source)
        heap, starts, lengths = source.slices(codes)
        return self._find(heap, starts, lengths, hash_strings(heap, starts, lengths))

    def decode(self, codes: NDArray[Any]) -> list[Any]:
        """Return the strings with the given codes as Python objects."""
        if self.n_strings <= DECODED_MAX and self.n_strings * self.longest <= _DECODED_BYTES_MAX:
            decoded = self.strings.to_list()
        elif self.longest <= LENGTH_MAX:
            return self.take(codes).to_list()
        else:  # Rows with the same long string share one object.
            used, codes = np.unique(codes, return_inverse=True)
            decoded = self.strings.decode(*self._slices(used))
        return [decoded[code] for code in codes.tolist()]

    def bytes_of(self, codes: NDArray[Any]) -> int:
        """Return the total byte length of the strings with the given codes."""
        return int(self._slices(codes)[1].sum())

    def subset(self, codes: I64) -> Dictionary:
        """Return a new dictionary that maps ``codes[i]`` to i. `codes` is sorted and not empty."""
        dictionary = Dictionary.with_room(0, binary=self.binary)
        dictionary.append_from(self, codes)
        return dictionary

    def _check_kind(self, strings: StringArray | Dictionary) -> None:
        if strings.binary is not self.binary and len(strings):
            raise InvariantError("strings and bytes cannot share a dictionary")

    def _find(self, heap: U8, starts: I64, lengths: I64, hashes: U64) -> I64:
        self.update_table()
        table = self._table
        found: I64 = kernels.selected(find_codes)(
            table, code_bits(table), self._heap, self._offsets, hashes, heap, starts, lengths
        )
        return found

    def append_from(self, source: Dictionary, codes: NDArray[Any]) -> None:
        """Append strings of `source` that are known to be new and distinct, without hashing them."""
        heap, starts, lengths = source.slices(codes)
        first, begin = self.n_strings, self._grow_heap(lengths)
        cuts, at = np.flatnonzero(np.diff(np.cumsum(lengths) // _COPY_BYTES)) + 1, begin
        for chunk in zip(np.split(starts, cuts), np.split(lengths, cuts), strict=True):
            copied = kernels.selected(gather_slices)(heap, *chunk)
            self._heap[at : at + len(copied)] = copied
            at += len(copied)
        write_offsets(self._offsets, first, begin, lengths)
        self.n_strings = first + len(lengths)
        self._strings = None

    def update_table(self) -> None:
        """Bring the hash table up to date."""
        if self._n_hashed != self.n_strings:
            self._grow_table(0)

    def _grow_table(self, n_more: int) -> None:
        """Rebuild the hash table with room for some of the `n_more` strings that remain to be interned."""
        n = self.n_strings
        self._resize(_size_for(n + min(n_more, n + 16)))

    def _resize(self, size: int) -> None:
        """Rebuild the hash table with `size` slots."""
        table, n_hashed = np.zeros(size, np.uint32), 0
        while n_hashed < self.n_strings:
            n_hashed = self._hash_into(table, n_hashed)
        self.descriptor.clear()
        self._table = table
        self._n_hashed = n_hashed

    def _hash_into(self, table: U32, first: int) -> int:
        """Add some strings from code `first` on to a hash table, and return the next code."""
        starts, lengths = self._slices(np.arange(first, min(first + _HASHED_STRINGS, self.n_strings)))
        if self.longest > LENGTH_MAX:
            n = starts.searchsorted(starts[0] + _HASHED_STRINGS * LENGTH_MAX)
            starts, lengths = starts[:n], lengths[:n]
        hashes = hash_strings(self._heap, starts, lengths)
        kernels.selected(insert_codes)(table, code_bits(table), hashes, first)
        return first + hashes.size

    @property
    def is_costly_to_rank(self) -> bool:
        """Whether `ranks` would sort more strings than is worthwhile for a few queries."""
        return self.n_strings - len(self._sorted.order) > RANKED_MAX

    def cheap_ranks(self, n_rows: int) -> I32 | None:
        """Return `ranks`, or None if the caller should compare the strings of some rows directly."""
        return self._ranks_if_repaid(n_rows // _COMPARISONS_PER_SORTED)

    def _ranks_if_repaid(self, cost: int) -> I32 | None:
        """Return `ranks` of a dictionary that is not large, once avoiding them has cost much of a sort."""
        if len(self._ranks) == self.n_strings:
            return self._ranks
        if self.n_strings > RANKED_MAX:
            return None
        self.lineage.n_ranked += cost + _SORT_OVERHEAD
        n_sorted = len(self._sorted.order)
        if 2 * self.lineage.n_ranked <= self.n_strings - n_sorted + n_sorted // _COMPARISONS_PER_SORTED:
            return None
        self.lineage.n_ranked = 0
        try:
            return self.ranks()
        except QueryMemoryError:  # The query does not need them.
            return None

    def ranks_among(self, codes: NDArray[Any]) -> I32:
        """Return ranks that order some codes among themselves, and mean nothing beside other ranks."""
        ranks = self.ranks() if 2 * len(codes) > self.n_strings else self._ranks_if_repaid(len(codes))
        if ranks is not None:
            found: I32 = ranks[codes]
            return found
        used, index = np.unique(codes, return_inverse=True)
        ranks = np.empty(len(used), np.int32)
        ranks[self._order_of(used)] = np.arange(len(used))
        return ranks[index]

    def compared_with(self, codes: NDArray[Any], string: U8) -> NDArray[np.int8]:
        """Return -1, 0 or 1 for each code whose string is less than, equal to or greater than some bytes."""
        compare = kernels.selected(compare_with)
        if 2 * self.n_strings > len(codes):
            return compare(self._heap, self._offsets, np.asarray(codes, np.int64), string)
        return compare(self._heap, self._offsets, np.arange(self.n_strings), string).take(codes)

    def extremes(self, codes: NDArray[Any], groups: I64, n_groups: int, *, greatest: bool) -> I64:
        """Return the index of the first code with each group's extreme string. Empty groups are omitted."""
        found = kernels.selected(extreme_codes)(
            self._heap,
            self._offsets,
            np.asarray(codes, np.int64),
            np.asarray(groups, np.int64),
            n_groups,
            greatest,
        )
        indexes: I64 = found[found >= 0]
        return indexes

    def ranks(self) -> I32:
        """Return each code's rank in sort order. The caller must not modify the array."""
        order, ranks = self.order(), self._ranks
        if len(ranks) < len(order):
            claim_whole(2 * order.nbytes)
            ranks = np.empty(len(order), np.int32)
            ranks[order] = np.arange(len(order), dtype=np.int32)
            self._ranks = ranks
        return ranks

    def order(self) -> I32:
        """Return the codes sorted by string. The caller must not modify the array."""
        return self._sort().order

    def _order_of(self, codes: NDArray[Any]) -> I64:
        """Return the permutation that sorts distinct codes by their strings."""
        if len(codes) < radix.ROWS_MIN:
            return sort_slices(self._heap, *self._slices(codes))
        return radix.radix_order([radix.SortKey(codes, None, self)], len(codes), 0, len(codes))

    def _sort(self) -> _SortOrder:
        """Merge the strings added since the last call into the sort order."""
        current, n = self._sorted, self.n_strings
        done = len(current.order)
        if done == n:
            return current
        claim_whole(_SORTED_BYTES * (n - done) + _MERGED_BYTES * done)
        begins, lengths = self._slices(np.arange(done, n))
        inner = self._order_of(np.arange(done, n))
        prefixes = load_prefixes(self._heap, begins, lengths).take(inner)
        codes = (inner + done).astype(np.int32)
        if done:
            starts, lengths = begins[inner], lengths[inner]
            indices, _ = self._search(current, self._heap, starts, lengths, np.zeros(len(starts), np.bool_))
            codes = np.insert(current.order, indices, codes)
            prefixes = np.insert(current.prefixes, indices, prefixes)
        self._sorted = found = _SortOrder(codes, prefixes)
        return found

    def _search(
        self, sort_order: _SortOrder, heap: U8, starts: I64, lengths: I64, as_prefix: NDArray[np.bool_]
    ) -> tuple[I64, I64]:
        return kernels.selected(search_order)(
            self._heap, self._offsets, *sort_order, heap, starts, lengths, as_prefix
        )

    def rank_ranges(
        self, strings: StringArray, starts: I64, lengths: I64, as_prefix: NDArray[np.bool_]
    ) -> tuple[I64, I64]:
        """Return the ranks ``low:high`` of the strings that equal each slice of ``strings.heap``.

        Where `as_prefix` is set, they are the strings that start with the slice.
        """
        self._check_kind(strings)
        return self._search(self._sort(), strings.heap, starts, lengths, as_prefix)

    def order_keys_of(self, strings: StringArray) -> I64:
        """Return for each string a key that orders it relative to this dictionary's strings.

        A present string gets ``2 * rank + 1``, and an absent one the even number between its neighbours.
        """
        low, high = self.rank_ranges(
            strings, strings.starts, strings.lengths, np.zeros(len(strings), np.bool_)
        )
        return low + high

    def codes_in(self, other: Dictionary) -> I64:
        """Return for each code the code of the same string in `other`, or -1."""
        return self._translate(other, False)

    def order_keys_in(self, other: Dictionary) -> I64:
        """Return for each code its string's order key in `other`; see `order_keys_of`."""
        return self._translate(other, True)

    def _translate(self, other: Dictionary, ordered: bool) -> I64:
        key = (id(other), ordered)
        found = self._translations.get(key)
        if found is not None and found[0] is other and found[1:3] == (len(self), len(other)):
            return found[3]
        other._check_kind(self)
        codes = other.order_keys_of(self.strings) if ordered else other.find_array(self.strings)
        # Bound the cache, or a table's long-lived dictionary would keep alive the short-lived ones of
        # constants and computed strings.
        if len(self._translations) >= 4:
            self._translations.clear()
        self._translations[key] = (other, len(self), len(other), codes)
        return codes


def _whole_groups(offsets: U8) -> U8:
    """Trim the spare capacity of grouped offsets, which the NumPy kernels reshape into groups."""
    n_extra = offsets.size % GROUP_BYTES
    return offsets[:-n_extra] if n_extra else offsets


def _grouped_offsets(lengths: NDArray[Any]) -> U8:
    groups = np.zeros((len(lengths) // GROUP + 1, GROUP_BYTES), np.uint8)
    full, rest = np.split(lengths, [len(lengths) - len(lengths) % GROUP])
    groups[:-1, -GROUP:] = full.reshape(-1, GROUP)
    groups[-1, -GROUP:][: len(rest)] = rest
    groups.view("<u4")[1:, 0] = full.reshape(-1, GROUP).sum(axis=1, dtype=np.uint32).cumsum()
    return groups.reshape(-1)


def _size_for(n_strings: int) -> int:
    """Return the slot count for a hash table that should have room to grow."""
    return max(9 * n_strings // 5, _SLOTS_MIN)


def _size_for_estimate(n_strings: int) -> int:
    """Return the slot count that just suffices for an estimated number of strings."""
    return max(5 * n_strings // 4, _SLOTS_MIN)


def unify_order(
    left: Dictionary, left_codes: NDArray[Any], right: Dictionary, right_codes: NDArray[Any]
) -> tuple[I64, I64]:
    """Map codes of two dictionaries to integers, so that left and right compare as their strings do."""
    if left is right:
        ranks = left.ranks()
        return ranks[left_codes].astype(np.int64), ranks[right_codes].astype(np.int64)
    if len(left) < len(right):
        swapped = unify_order(right, right_codes, left, left_codes)
        return swapped[1], swapped[0]
    if len(right_codes) == 1 and left.cheap_ranks(len(left_codes)) is None:
        sides = left.compared_with(left_codes, right.bytes_at(right_codes.item(0)))
        return sides.astype(np.int64), np.zeros(1, np.int64)
    return 2 * left.ranks()[left_codes].astype(np.int64) + 1, right.order_keys_in(left)[right_codes]


def unify_equality(
    left: Dictionary, left_codes: NDArray[Any], right: Dictionary, right_codes: NDArray[Any]
) -> tuple[NDArray[Any], NDArray[Any]]:
    """Map codes of two dictionaries to integers, so that left and right are equal where their strings are."""
    if left is right:
        return left_codes, right_codes
    if len(left) < len(right):
        return left.codes_in(right)[left_codes], right_codes
    return left_codes, right.codes_in(left)[right_codes]
