"""Dictionary encoding of strings: interning, sort order, and translation of codes between dictionaries.

Strings are stored in one byte heap and become Python objects only on request. They are ordered bytewise,
which for UTF-8 is code point order, as in Python.

Invariants:

- A dictionary only grows, and a code never changes its meaning.
- Its strings are distinct over their full length, including zero bytes, so equal codes mean equal strings.
- Several threads may read a dictionary while it does not grow. Lazily built structures are published only
  when complete, so a race merely builds them twice.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Any, NamedTuple

import numpy as np
from numpy.typing import NDArray

from crescando.engine import kernels
from crescando.engine.columns.pages import with_room
from crescando.engine.columns.string_heap import NARROW_BYTES, Text, Texts, narrowed, offsets_of
from crescando.engine.kernels.borders import (
    GROUP,
    GROUP_BYTES,
    LENGTH_MAX,
    add_lengths,
    group_bytes,
    note_texts,
    slices_of,
)
from crescando.engine.kernels.searching import search_order
from crescando.engine.kernels.texts import (
    HEAP_ROOM,
    find_codes,
    fingerprint_slices,
    gather_slices,
    intern_slices,
    load_prefixes,
    place_codes,
    sort_slices,
    take_slices,
)
from crescando.errors import InvariantError

I64 = NDArray[np.int64]
I32 = NDArray[np.int32]
U8 = NDArray[np.uint8]
U32 = NDArray[np.uint32]
U64 = NDArray[np.uint64]

CODES_MAX = (1 << 31) - 1
"""Codes are int32."""

DECODED_MAX = 4_096
"""Up to this many strings, a dictionary caches them as Python objects. Larger ones group their offsets."""

_COPY_BYTES = 1 << 20
"""A dictionary is rebuilt in steps of about this size, which bounds temporary memory."""

_FULL = 5
"""The hash table's maximum load factor, in sixths."""

_SLOTS_MIN = 8


def hash_texts(heap: U8, starts: I64, lengths: I64) -> U64:
    """Return the hashes under which dictionaries store strings."""
    return kernels.selected(fingerprint_slices)(heap, starts, lengths)


def _code_bits(table: U32) -> int:
    """Return the number of bits that a slot reserves for the code, which is below the slot count."""
    return len(table).bit_length()


class _Sorted(NamedTuple):
    """The codes sorted by string, and the first eight bytes of each string as an integer."""

    order: I32
    prefixes: U64


# Shared initial values, because every string constant gets a dictionary of its own.
_NO_BYTES: U8 = np.zeros(0, np.uint8)
_NO_RANKS: I32 = np.zeros(0, np.int32)
_NOT_SORTED = _Sorted(np.zeros(0, np.int32), np.zeros(0, np.uint64))


class Pool:
    """An append-only list of distinct strings, in which a string's index is its code.

    Without initial `strings` it starts with the empty string, because NULL rows carry code 0, which must
    exist.
    `binary` selects bytes instead of UTF-8 strings; initial strings override it.
    """

    __slots__ = (
        "_heap",
        "_n_placed",
        "_n_texts",
        "_offsets",
        "_ranks",
        "_sorted",
        "_table",
        "_texts",
        "_translations",
        "_views",
        "binary",
        "longest",
    )

    def __init__(self, texts: Iterable[Any] = (), *, binary: bool = False) -> None:
        first = Texts.of(texts)
        self.binary = first.binary if len(first) else binary
        self._heap: U8 = _NO_BYTES
        self._offsets: NDArray[Any] = np.zeros(1, np.uint32)
        self._n_texts = 0
        self.longest = 0
        self._table: U32 = np.zeros(_SLOTS_MIN, np.uint32)
        self._n_placed = 0
        self._sorted = _NOT_SORTED
        self._ranks: I32 = _NO_RANKS
        self._texts: Texts | None = None
        self._translations: dict[tuple[int, bool], tuple[Pool, int, int, I64]] = {}
        self._views: tuple[Callable[[], Pool | None], ...] = ()
        """Weak references to the views that may share the hash table."""
        if len(first):
            self.intern_texts(first)
        else:
            # The empty string is not hashed until the first lookup, which often never comes.
            self._n_texts, self._offsets = 1, np.zeros(2, np.uint32)

    def __len__(self) -> int:
        return self._n_texts

    @property
    def texts(self) -> Texts:
        """The current strings, indexed by code."""
        if self._texts is not None:
            return self._texts
        heap = self._heap[: self._end]
        if self._offsets.dtype == np.uint8:
            # Not cached, because plain offsets take several times as much memory as grouped ones.
            _, lengths = self._slices(np.arange(self._n_texts))
            return Texts(heap, offsets_of(lengths), self.binary)
        self._texts = Texts(heap, self._offsets[: self._n_texts + 1], self.binary)
        return self._texts

    @property
    def _end(self) -> int:
        """The heap offset of the next new string."""
        return self._start(self._n_texts)

    def _start(self, code: int) -> int:
        if self._offsets.itemsize > 1:
            return int(self._offsets.item(code))
        at, anchor = code // GROUP * GROUP_BYTES, GROUP_BYTES - GROUP
        group = self._offsets[at : at + anchor + code % GROUP].tobytes()
        return int.from_bytes(group[:anchor], "little") + sum(group[anchor:])

    def take_one(self, code: int) -> Texts:
        """Return a copy of one string."""
        start, stop = self._start(code), self._start(code + 1)
        return Texts(self._heap[start:stop].copy(), np.array((0, stop - start), np.uint32), self.binary)

    def take(self, codes: NDArray[Any]) -> Texts:
        """Return a copy of the strings with the given codes."""
        if self._texts is not None or self._offsets.dtype != np.uint8:
            return self.texts.take(codes)
        places = np.ascontiguousarray(codes, np.int64)
        heap, borders = kernels.selected(take_slices)(self._heap, self._offsets, places)
        return Texts(heap, narrowed(borders), self.binary)

    def slices(self, codes: NDArray[Any]) -> tuple[U8, I64, I64]:
        """Return the heap, and the starts and lengths of the strings with the given codes."""
        return self._heap, *self._slices(codes)

    def add_lengths(self, weight: I64, codes: I32) -> None:
        """Add the byte length of each code's string to `sizes`, in place. Negative codes add nothing."""
        kernels.selected(add_lengths)(weight, self._offsets, codes)

    @property
    def text_bytes(self) -> int:
        """The size of the strings alone, with a four-byte offset each."""
        return self._end + 4 * self._n_texts

    @property
    def n_bytes(self) -> int:
        """The memory in use by the strings, the hash table and the sort order."""
        n = self._n_texts
        is_grouped = self._offsets.itemsize == 1
        used = self._end + (group_bytes(n) if is_grouped else n * self._offsets.itemsize)
        order, prefixes = self._sorted
        return used + self._table.nbytes + order.nbytes + prefixes.nbytes + self._ranks.nbytes

    def expect(self, n_more: int) -> None:
        """Size the hash table for about `n_more` new strings, to avoid repeated growth."""
        wanted, held = self._n_texts + n_more, len(self._table)
        if 6 * wanted > _FULL * held:
            # At least double, so that a string is rehashed once on average.
            self._resize(max(_size_for_about(wanted), 2 * held if held > _SLOTS_MIN else 0))

    def intern(self, texts: Iterable[Any]) -> NDArray[Any]:
        """Return the code of each Python string, adding new ones. A lone surrogate raises
        `TypeMismatchError`.
        """
        return self.intern_texts(Texts.of(texts))

    def intern_texts(self, texts: Texts) -> NDArray[Any]:
        """Return the code of each string in an array, adding new ones."""
        if len(texts) == 0:
            return np.zeros(0, np.int32)
        self._check_kind(texts)
        starts, lengths = texts.starts, texts.lengths
        return self._intern(texts.heap, starts, lengths, hash_texts(texts.heap, starts, lengths))

    def begin_with(self, texts: Texts) -> NDArray[Any]:
        """Replace a new dictionary's empty string by the only element of `strings`, and return its code."""
        self._check_kind(texts)
        start, stop = texts.offsets.tolist()
        self.longest = length = stop - start
        self._heap = np.empty(length + HEAP_ROOM, np.uint8)
        self._heap[:length] = texts.heap[start:stop]
        self._offsets = np.array((0, length), np.uint32)
        return np.zeros(1, np.int32)

    def intern_some(self, texts: Texts, places: NDArray[Any]) -> NDArray[Any]:
        """Return the codes of the strings at `indices` of an array, adding new ones."""
        if len(places) == 0:
            return np.zeros(0, np.int32)
        self._check_kind(texts)
        starts = texts.offsets[places].astype(np.int64)
        lengths = texts.offsets[places + 1].astype(np.int64) - starts
        return self._intern(texts.heap, starts, lengths, hash_texts(texts.heap, starts, lengths))

    def intern_from(self, source: Pool, codes: NDArray[Any]) -> NDArray[Any]:
        """Translate codes of `source` into codes of this dictionary, adding new strings."""
        self._check_kind(source)
        starts, lengths = source._slices(codes)
        return self._intern(source._heap, starts, lengths, hash_texts(source._heap, starts, lengths))

    def _slices(self, codes: NDArray[Any]) -> tuple[I64, I64]:
        return kernels.selected(slices_of)(self._offsets, np.ascontiguousarray(codes, np.int64))

    def _intern(self, heap: U8, starts: I64, lengths: I64, hashes: U64) -> NDArray[Any]:
        self._place()
        if self._views and any(
            (view := each()) is not None and view._table is self._table for each in self._views
        ):
            found = self._find(heap, starts, lengths, hashes)
            if found.min(initial=0) >= 0:
                return found.astype(np.int32)
            self._table = self._table.copy()
        codes = np.empty(0, np.int32)
        done, n = 0, len(hashes)
        self._make_room(lengths)
        while True:
            first = self._n_texts
            some, n_texts, count = kernels.selected(intern_slices)(
                self._table,
                _code_bits(self._table),
                self._heap,
                self._offsets,
                hashes[done:],
                heap,
                starts[done:],
                lengths[done:],
                first,
                _FULL * len(self._table) // 6 - first,
            )
            if n_texts > first:
                if n_texts > CODES_MAX:
                    raise InvariantError(f"a column can hold at most {CODES_MAX} distinct strings")
                self._n_texts = self._n_placed = int(n_texts)
                self._texts = None
            if done == 0:
                codes = some
            else:
                codes[done : done + count] = some[:count]
            done += count
            if done == n:
                return codes
            self._widen(n - done)

    def _make_room(self, lengths: I64) -> int:
        """Reserve heap and offsets for strings that may all be new; return the heap offset of the first."""
        first, n = self._n_texts, self._n_texts + len(lengths)
        begin = self._end
        end = begin + int(lengths.sum())
        self.longest = max(self.longest, int(lengths.max(initial=0)))
        self._heap = with_room(self._heap, begin, end + HEAP_ROOM)
        in_groups = first > DECODED_MAX and self.longest <= LENGTH_MAX and end < NARROW_BYTES
        if in_groups != (self._offsets.dtype == np.uint8):
            self._regroup(in_groups)
        if in_groups:
            grown = with_room(self._offsets, group_bytes(first), group_bytes(n))
            # The NumPy kernels reshape the array into groups, so spare capacity must be whole groups too.
            n_extra = len(grown) % GROUP_BYTES
            self._offsets = grown[:-n_extra] if n_extra else grown
            return begin
        if end >= NARROW_BYTES:
            self._offsets = self._offsets.astype(np.int64, copy=False)
        self._offsets = with_room(self._offsets, first + 1, n + 1)
        return begin

    def _regroup(self, in_groups: bool) -> None:
        """Rewrite the offsets in the grouped or the plain layout; see `kernels.string_offsets`."""
        _, lengths = self._slices(np.arange(self._n_texts))
        if in_groups:
            self._offsets = np.zeros(group_bytes(self._n_texts), np.uint8)
            note_texts(self._offsets, 0, 0, lengths)
        else:
            self._offsets = offsets_of(lengths)

    def find(self, text: Text) -> int:
        """Return a string's code, or -1."""
        if isinstance(text, str) and not self.binary and text.isascii():
            heap = np.frombuffer(text.encode(), np.uint8)
            starts, lengths = np.zeros(1, np.int64), np.array((len(heap),), np.int64)
            return int(self._find(heap, starts, lengths, hash_texts(heap, starts, lengths)).item(0))
        return int(self.find_texts(Texts.of((text,)))[0])

    def intern_one(self, text: Text) -> int:
        """Return the code of a string, adding it if it is new."""
        code = self.find(text)
        return code if code >= 0 else int(self.intern((text,))[0])

    def find_texts(self, texts: Texts) -> I64:
        """Return the code of each string in an array, or -1."""
        if len(texts) == 0:
            return np.zeros(0, np.int64)
        self._check_kind(texts)
        starts, lengths = texts.starts, texts.lengths
        return self._find(texts.heap, starts, lengths, hash_texts(texts.heap, starts, lengths))

    def decode(self, codes: NDArray[Any]) -> list[Any]:
        """Return the strings with the given codes as Python objects."""
        if self._n_texts <= DECODED_MAX:
            known = self.texts.to_list()
            return [known[code] for code in codes.tolist()]
        return self.take(codes).to_list()

    def bytes_of(self, codes: NDArray[Any]) -> int:
        """Return the total byte length of the strings with the given codes."""
        return int(self._slices(codes)[1].sum())

    def rebuilt(self, codes: I64) -> Pool:
        """Return a new dictionary that maps ``codes[i]`` to i. `codes` is sorted and not empty."""
        pool = Pool(binary=self.binary)
        pool._n_texts = 0
        pool._append(self._heap, *self._slices(codes))
        return pool

    def _check_kind(self, texts: Texts | Pool) -> None:
        if texts.binary is not self.binary and len(texts):
            raise InvariantError("strings and bytes cannot share a dictionary")

    def _find(self, heap: U8, starts: I64, lengths: I64, hashes: U64) -> I64:
        self._place()
        table = self._table
        found: I64 = kernels.selected(find_codes)(
            table, _code_bits(table), self._heap, self._offsets, hashes, heap, starts, lengths
        )
        return found

    def _append(self, heap: U8, starts: I64, lengths: I64) -> None:
        """Append strings that are known to be new and distinct, without hashing them."""
        first, begin = self._n_texts, self._make_room(lengths)
        cuts, at = np.flatnonzero(np.diff(np.cumsum(lengths) // _COPY_BYTES)) + 1, begin
        for some in zip(np.split(starts, cuts), np.split(lengths, cuts), strict=True):
            copied = kernels.selected(gather_slices)(heap, *some)
            self._heap[at : at + len(copied)] = copied
            at += len(copied)
        note_texts(self._offsets, first, begin, lengths)
        self._n_texts = first + len(lengths)
        self._texts = None

    def _place(self) -> None:
        """Bring the hash table up to date."""
        if self._n_placed != self._n_texts:
            self._widen(0)

    def _widen(self, n_more: int) -> None:
        """Rebuild the hash table with room for some of the `n_more` strings that remain to be interned."""
        n = self._n_texts
        self._resize(_size_for(n + min(n_more, n + 16)))

    def _resize(self, size: int) -> None:
        """Rebuild the hash table with `size` slots."""
        n = self._n_texts
        table = np.zeros(size, np.uint32)
        hashes = hash_texts(self._heap, *self._slices(np.arange(n)))
        kernels.selected(place_codes)(table, _code_bits(table), hashes, 0)
        self._table = table
        self._n_placed = n

    def ranks(self) -> I32:
        """Return each code's rank in sort order. The caller must not modify the array."""
        order, ranks = self.order(), self._ranks
        if len(ranks) < len(order):
            ranks = np.empty(len(order), np.int32)
            ranks[order] = np.arange(len(order), dtype=np.int32)
            self._ranks = ranks
        return ranks

    def order(self) -> I32:
        """Return the codes sorted by string. The caller must not modify the array."""
        return self._sort().order

    def _sort(self) -> _Sorted:
        """Merge the strings added since the last call into the sort order."""
        known, n = self._sorted, self._n_texts
        done = len(known.order)
        if done == n:
            return known
        begins, lengths = self._slices(np.arange(done, n))
        inner = sort_slices(self._heap, begins, lengths)
        starts, lengths = begins[inner], lengths[inner]
        prefixes = load_prefixes(self._heap, starts, lengths)
        codes = (inner + done).astype(np.int32)
        if done:
            places, _ = self._search(known, self._heap, starts, lengths, np.zeros(len(starts), np.bool_))
            codes = np.insert(known.order, places, codes)
            prefixes = np.insert(known.prefixes, places, prefixes)
        self._sorted = found = _Sorted(codes, prefixes)
        return found

    def _search(
        self, known: _Sorted, heap: U8, starts: I64, lengths: I64, as_prefix: NDArray[np.bool_]
    ) -> tuple[I64, I64]:
        return kernels.selected(search_order)(
            self._heap, self._offsets, *known, heap, starts, lengths, as_prefix
        )

    def spans_of(
        self, texts: Texts, starts: I64, lengths: I64, as_prefix: NDArray[np.bool_]
    ) -> tuple[I64, I64]:
        """Return the ranks ``low:high`` of the strings that equal each slice of ``strings.heap``.

        Where `as_prefix` is set, they are the strings that start with the slice.
        """
        self._check_kind(texts)
        return self._search(self._sort(), texts.heap, starts, lengths, as_prefix)

    def places_of(self, texts: Texts) -> I64:
        """Return for each string a key that orders it relative to this dictionary's strings.

        A present string gets ``2 * rank + 1``, and an absent one the even number between its neighbours.
        """
        low, high = self.spans_of(texts, texts.starts, texts.lengths, np.zeros(len(texts), np.bool_))
        return low + high

    def codes_in(self, other: Pool) -> I64:
        """Return for each code the code of the same string in `other`, or -1."""
        return self._translated(other, False)

    def places_in(self, other: Pool) -> I64:
        """Return for each code its string's order key in `other`; see `order_keys_of`."""
        return self._translated(other, True)

    def _translated(self, other: Pool, ordered: bool) -> I64:
        key = (id(other), ordered)
        found = self._translations.get(key)
        if found is not None and found[0] is other and found[1:3] == (len(self), len(other)):
            return found[3]
        other._check_kind(self)
        codes = other.places_of(self.texts) if ordered else other.find_texts(self.texts)
        # Bound the cache, or a table's long-lived dictionary would keep alive the short-lived ones of
        # constants and computed strings.
        if len(self._translations) >= 4:
            self._translations.clear()
        self._translations[key] = (other, len(self), len(other), codes)
        return codes


def _size_for(n_texts: int) -> int:
    """Return the slot count for a hash table that should have room to grow."""
    return max(9 * n_texts // 5, _SLOTS_MIN)


def _size_for_about(n_texts: int) -> int:
    """Return the slot count that just suffices for an estimated number of strings."""
    return max(5 * n_texts // 4, _SLOTS_MIN)


def unify_order(
    left: Pool, left_codes: NDArray[Any], right: Pool, right_codes: NDArray[Any]
) -> tuple[I64, I64]:
    """Map codes of two dictionaries to integers, so that left and right compare as their strings do."""
    if left is right:
        ranks = left.ranks()
        return ranks[left_codes].astype(np.int64), ranks[right_codes].astype(np.int64)
    if len(left) < len(right):
        swapped = unify_order(right, right_codes, left, left_codes)
        return swapped[1], swapped[0]
    return 2 * left.ranks()[left_codes].astype(np.int64) + 1, right.places_in(left)[right_codes]


def unify_equality(
    left: Pool, left_codes: NDArray[Any], right: Pool, right_codes: NDArray[Any]
) -> tuple[NDArray[Any], NDArray[Any]]:
    """Map codes of two dictionaries to integers, so that left and right are equal where their strings are."""
    if left is right:
        return left_codes, right_codes
    if len(left) < len(right):
        return left.codes_in(right)[left_codes], right_codes
    return left_codes, right.codes_in(left)[right_codes]
