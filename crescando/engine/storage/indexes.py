"""The index of one segment, which lists its rows in the order of their keys (`index_keys`).

An index only proposes *candidates*, which include every live row with a wanted key. The caller tests
them. It has these parts:

- The *main run* has four bytes for each row, and a *fence* with the whole key for every sixteenth. It never
  reads the column, so an update cannot disturb its order.
- The *recent run* has the keys that rows have received since the main run was built.
- The rows that have been updated or appended since then are candidates for every key.

For example, row 7 has the key 10 in the main run, and is updated to 20. The writer only notes the row. Once
many are noted, a reader *catches up*: it replaces the index by one whose recent run has (20, 7). Row 7 is
then a candidate for both keys, and fails the test for 10.

An index changes only by noting further rows. A snapshot can thus keep that of its segment, in any thread.
"""

from collections.abc import Generator, Iterator
from typing import NamedTuple

import numpy as np
from numpy.typing import NDArray

from crescando.compute.columns.descriptor import Descriptor
from crescando.compute.columns.sort_keys import I64, KEY_MIN, Mask, expand_ranges, sorted_distinct
from crescando.compute.kernels.lookups import ENTRY_ROW_BITS, FINGERPRINT_FACTOR, FINGERPRINT_SHIFT, RANK_BITS

FENCE_SHIFT = 4

CHANGED_SHARE, CHANGED_ROWS_MIN = 1 / 128, 1 << 10
"""An index is dropped if writers note a larger share of its rows, and more rows, before a reader needs it."""

SORTED_ROWS, CONVERTED_ROWS = 1 << 18, 1 << 15
"""The keys that a step of a build sorts, and those that it converts, which stay in the cache."""

RANKED_SPAN_PER_ROW, RANKED_SPAN_MIN = 4.5, 1 << 17
"""The ranges of keys for which a run has ranks, which take two bits for each value of the range."""

_PREFIX_BITS = 63 - ENTRY_ROW_BITS
"""The bits of a key that can be sorted together with a row."""

_ROW_MASK = (1 << ENTRY_ROW_BITS) - 1

_NO_WORDS: I64 = np.zeros(0, np.int64)

_U32 = NDArray[np.uint32]


class Run(NamedTuple):
    """Rows in the order of their keys; see `kernels.lookups`.

    Attributes
    ----------
    high : int
        The greatest key.
    is_distinct : bool
        Whether no key repeats.
    ranks : array
        Empty, unless the keys are distinct and have few gaps.
    """

    entries: _U32
    n_keyed: int
    fences: I64
    shift: int
    high: int = 0
    is_distinct: bool = True
    ranks: I64 = _NO_WORDS

    @property
    def low(self) -> int:
        """The least key."""
        return int(self.fences.item(0))

    def candidates(self, low: I64, high: I64) -> I64:
        """Return the rows of the entries that may have keys in some closed intervals."""
        starts = np.maximum(self.fences.searchsorted(low) - 1, 0) << self.shift
        stops = np.minimum(self.fences.searchsorted(high, "right") << self.shift, self.n_keyed)
        return self.entries[expand_ranges(starts, np.maximum(stops - starts, 0))].astype(np.int64) & _ROW_MASK


EMPTY_RUN = Run(np.zeros(0, np.uint32), 0, _NO_WORDS, 0)


class SegmentIndex:
    """The index of the first `n_covered` rows of a segment, on an `IndexKey` that reads some `columns`.

    Attributes
    ----------
    is_exact : bool
        Whether no row of its runs has had another key since, unless writers have noted it.
    request : list
        What the kernel receives: the handle of the descriptor, and then the rows that writers have noted.
    """

    __slots__ = ("_n_noted_max", "columns", "is_exact", "main", "n_bytes", "n_covered", "recent", "request")

    def __init__(
        self,
        columns: frozenset[int],
        n_covered: int,
        main: Run = EMPTY_RUN,
        recent: Run = EMPTY_RUN,
        *,
        is_exact: bool = True,
    ) -> None:
        self.columns, self.n_covered, self.main, self.recent = columns, n_covered, main, recent
        self.is_exact = is_exact
        self._n_noted_max = max(int(CHANGED_SHARE * n_covered), CHANGED_ROWS_MIN)
        self.n_bytes = sum(
            [each.entries.nbytes + each.fences.nbytes + each.ranks.nbytes for each in (main, recent)]
        )
        descriptor, words = Descriptor(), [n_covered]
        for entries, n_keyed, fences, shift, *_ in main, recent:
            words += descriptor.hold(entries), n_keyed, len(entries), descriptor.hold(fences), shift
        descriptor.publish(words)
        self.request: list[object] = [descriptor.handle]

    def copy(self) -> SegmentIndex:
        """Return an index for another segment with the same rows."""
        copied = SegmentIndex(self.columns, self.n_covered, self.main, self.recent, is_exact=self.is_exact)
        copied.request += self.request[1:]
        return copied

    def note(self, rows: I64 | int) -> bool:
        """Record that some rows are overwritten, or return False if the index should be dropped instead."""
        if not isinstance(rows, np.ndarray):
            self.request.append(int(rows))
        elif len(rows) <= self._n_noted_max:
            self.request += rows.tolist()
        else:
            return False
        return len(self.request) <= self._n_noted_max

    def n_behind(self, n_rows: int) -> int:
        """Return an upper bound on the length of `behind`."""
        return len(self.request) - 1 + max(n_rows - self.n_covered, 0)

    def behind(self, n_rows: int) -> I64:
        """Return those of the first `n_rows` whose present keys it may lack, in ascending order."""
        noted = sorted_distinct(np.array(self.request[1:], np.int64))
        return np.concatenate((noted[noted < min(self.n_covered, n_rows)], np.arange(self.n_covered, n_rows)))

    def candidates(self, low: I64, high: I64, n_rows: int) -> I64:
        """Return the ascending candidates among the first `n_rows` for some closed intervals of keys."""
        parts = self.main.candidates(low, high), self.recent.candidates(low, high), self.behind(n_rows)
        return sorted_distinct(np.concatenate(parts))

    def null_candidates(self, n_rows: int) -> I64:
        """Like `candidates`, for NULL."""
        nulls = [each.entries[each.n_keyed :].astype(np.int64) for each in (self.main, self.recent)]
        return sorted_distinct(np.concatenate((*nulls, self.behind(n_rows))))

    def caught_up(self, n_rows: int, keyed: I64, keys: I64, nulls: I64) -> SegmentIndex:
        """Return an index that covers `n_rows`, given the live rows of `behind` with keys and with NULL."""
        recent, order = self.recent, keys.argsort()
        keys = keys[order]
        places = recent.fences.searchsorted(keys)
        entries = np.insert(recent.entries, places, _entries(keys, keyed[order]))
        entries = np.concatenate((entries, nulls.astype(np.uint32)))
        fences = np.insert(recent.fences, places, keys)
        recent = Run(entries, len(fences), fences, 0, int(fences.max(initial=KEY_MIN)), _are_distinct(fences))
        if len(fences) and _has_few_gaps(recent):
            is_present = np.zeros(recent.high - recent.low + 1, np.bool_)
            is_present[fences - recent.low] = True
            recent = recent._replace(ranks=_ranks(is_present))
        is_exact = self.is_exact and len(self.request) == 1
        return SegmentIndex(self.columns, n_rows, self.main, recent, is_exact=is_exact)


def sort_run(keys: I64, is_keyed: Mask, nulls: I64) -> Generator[None, None, Run]:
    """Build a main run in short steps, from the key of each row for which that `is_keyed`."""
    if not (n_keyed := int(np.count_nonzero(is_keyed))):
        return EMPTY_RUN._replace(entries=nulls.astype(np.uint32))
    present = keys if n_keyed == len(keys) else keys[is_keyed]
    least, greatest = int(present.min()), int(present.max())
    n_lost_bits = max((greatest - least).bit_length() - _PREFIX_BITS, 0)
    del present
    # Sorting keys and rows as one word is several times faster than `argsort`.
    words, n_filled = np.empty(n_keyed, np.int64), 0
    for part in _parts(len(keys)):
        yield
        own = keys[part] - least
        if n_lost_bits:
            own = (own.view(np.uint64) >> np.uint64(n_lost_bits)).view(np.int64)
        own <<= ENTRY_ROW_BITS
        own |= np.arange(part.start, part.stop)
        own = own if n_keyed == len(keys) else own[is_keyed[part]]
        words[n_filled : n_filled + len(own)] = own
        n_filled += len(own)
    yield from _sort(words)
    if n_lost_bits:
        yield from _order_by_lost_bits(words, keys, least, n_lost_bits)
    entries = np.empty(len(words) + len(nulls), np.uint32)
    entries[len(words) :], is_distinct = nulls, True
    for part in _parts(len(words)):
        rows = words[part] & _ROW_MASK
        is_distinct = is_distinct and _are_distinct(words[part.start : part.stop + 1] >> ENTRY_ROW_BITS)
        entries[part] = _entries(keys[rows] if n_lost_bits else (words[part] >> ENTRY_ROW_BITS) + least, rows)
        yield
    fences = keys[words[:: 1 << FENCE_SHIFT] & _ROW_MASK]
    run = Run(entries, len(words), fences, FENCE_SHIFT, greatest, is_distinct)
    if not _has_few_gaps(run):
        return run
    is_present = np.zeros(greatest - least + 1, np.bool_)
    for part in _parts(len(words)):
        yield
        is_present[words[part] >> ENTRY_ROW_BITS] = True
    return run._replace(ranks=_ranks(is_present))


def _has_few_gaps(run: Run) -> bool:
    return run.is_distinct and run.high - run.low < max(RANKED_SPAN_PER_ROW * run.n_keyed, RANKED_SPAN_MIN)


def _ranks(is_present: Mask) -> I64:
    packed = np.packbits(is_present, bitorder="little")
    bits = np.append(packed, np.zeros(-len(packed) % 4, np.uint8)).view("<u4").astype(np.int64)
    counts = np.bitwise_count(bits)
    return (counts.cumsum(dtype=np.int64) - counts) << RANK_BITS | bits


def _are_distinct(ascending: I64) -> bool:
    return bool((ascending[1:] != ascending[:-1]).all())


def _parts(n: int) -> list[slice]:
    return [slice(start, min(start + CONVERTED_ROWS, n)) for start in range(0, n, CONVERTED_ROWS)]


def _sort(words: I64) -> Iterator[None]:
    if len(words) <= SORTED_ROWS:
        words.sort()
        yield
        return
    words.partition(middle := len(words) // 2)
    yield
    yield from _sort(words[:middle])
    yield from _sort(words[middle:])


def _order_by_lost_bits(words: I64, keys: I64, least: int, n_bits: int) -> Iterator[None]:
    """Sort the words with equal prefixes. The rank of a prefix leaves room for the rest of its key."""
    prefixes = words >> ENTRY_ROW_BITS
    ranks = np.zeros(len(words), np.int64)
    np.cumsum(prefixes[1:] != prefixes[:-1], out=ranks[1:])
    yield
    for part in _parts(len(words)):
        rows = words[part] & _ROW_MASK
        lost = keys[rows] - least & (1 << n_bits) - 1
        words[part] = (ranks[part] << n_bits | lost) << ENTRY_ROW_BITS | rows
        yield
    yield from _sort(words)


def _entries(keys: I64, rows: I64) -> _U32:
    fingerprints = (keys * FINGERPRINT_FACTOR).view(np.uint64) >> np.uint64(FINGERPRINT_SHIFT)
    return (fingerprints.view(np.int64) << ENTRY_ROW_BITS | rows).astype(np.uint32)
