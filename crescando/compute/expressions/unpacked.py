"""`Unpacked`, a vector of wide decimals as scaled integers, and its conversions from and to the stored form.

Operators and sums pass such vectors on, so an intermediate result is never packed.
"""

from collections.abc import Callable, Sequence
from decimal import Decimal
from math import gcd
from typing import Any
from weakref import WeakKeyDictionary

import numpy as np
from numpy.typing import NDArray

from crescando.catalog.datatypes.vardecimal import (
    POSITIVE,
    UNROUNDED,
    VARDECIMAL,
    ZERO,
    pack,
    scale_of,
    unpack,
)
from crescando.compute import kernels
from crescando.compute.columns import limbs
from crescando.compute.columns.dictionary import Dictionary, Lineage
from crescando.compute.columns.limbs import BASE, Limbs
from crescando.compute.columns.scaled import I64, POWERS, UNITS_MAX, Mask
from crescando.compute.columns.string_heap import StringArray, offsets_of, shrink_offsets
from crescando.compute.expressions.values import (
    Errors,
    Value,
    broadcast_array,
    concatenate,
    distinct_codes,
    from_column,
    interned,
    to_column,
)
from crescando.compute.statement.shape import Column
from crescando.schema import DIGITS_MAX, DataType

PLACES_MAX = 54
"""A value with more digits on either side of the point is *irregular*, as is NaN. It is not unpacked."""

BRIEF_ROWS_MAX = 4_096
"""A kernel converts this many numbers in less time than it may take to regain the GIL, so it keeps it."""

_FEW_ROWS = 16
"""Up to this many values are packed faster by Python."""

_SHORT_BYTES = 12
"""The size of a stored value with one group of digits."""

_CACHED_ROWS_MIN = 1_024
_SAMPLE_ROWS = 64

_DECODED: WeakKeyDictionary[Lineage, Unpacked] = WeakKeyDictionary()
"""The first entries of each dictionary, with NULL for the irregular ones. A race decodes some twice."""


class Unpacked(Value):
    """The numbers ``units * 10**-scale``. `data` and `dictionary` are computed on first use.

    `scales` has each row's own scale, which is at most `scale`, or is None if all have that one.
    """

    __slots__ = ("n_rows", "scale", "scales", "units")

    def __init__(
        self,
        kind: DataType,
        units: Limbs,
        scale: int,
        scales: NDArray[Any] | None = None,
        valid: Mask | None = None,
        error: Errors | None = None,
    ) -> None:
        self.type, self.scale, self.valid, self.error = kind, scale, valid, error
        if scales is None and len(units) == 1:
            (self.n_rows,), self.units, self.scales = units[0].shape, [units[0]], None
            return
        shape = np.broadcast(*units, 0 if scales is None else scales).shape
        (self.n_rows,) = shape
        self.units = [broadcast_array(each, shape) for each in units]
        self.scales = None if scales is None else broadcast_array(scales, shape)

    def __getattr__(self, name: str) -> Any:
        if name not in ("data", "dictionary"):
            raise AttributeError(name)
        distinct, index = _distinct(self)
        dictionary, codes = interned(_packed(distinct), VARDECIMAL)
        self.dictionary, self.data = dictionary, codes if index is None else codes[index]
        return getattr(self, name)

    @property
    def size(self) -> int:
        return int(self.n_rows)

    def masked(self, valid: Mask | None, error: Errors | None) -> Unpacked:
        return Unpacked(self.type, self.units, self.scale, self.scales, valid, error)

    @property
    def row_scales(self) -> NDArray[Any]:
        """`scales`, or `scale` as a constant."""
        return np.full(1, self.scale, np.int16) if self.scales is None else self.scales

    def at_scale(self, scale: int) -> Limbs:
        """Return the units of another scale, rounded down."""
        return limbs.shifted(self.units, scale - self.scale)

    def for_kernels(self) -> tuple[I64, Mask, int, I64]:
        """Return the magnitudes, signs, common scale and own scales; see `kernels.decimals_compiled`."""
        sizes, is_negative = limbs.absolute(self.units)
        scales = np.full(self.n_rows, self.row_scales, np.int64)
        return limbs.to_matrix(sizes, self.n_rows), is_negative, self.scale, scales

    def column(self) -> Column:
        """Like `to_column`, but faster, since equal numbers do not share an entry of the dictionary."""
        return Column(self.type, np.arange(self.n_rows, dtype=np.int32), self.valid, _packed(self))

    def rough_keys(self) -> I64:
        return self.units[0] if len(self.units) == 1 else self.units[-1] * BASE + self.units[-2]

    def _mapped(self, change: Callable[[NDArray[Any]], NDArray[Any]]) -> Unpacked:
        others = (None if each is None else change(each) for each in (self.scales, self.valid, self.error))
        return Unpacked(self.type, list(map(change, self.units)), self.scale, *others)

    def take(self, rows: NDArray[Any]) -> Unpacked:
        return Unpacked(
            self.type,
            [each[rows] for each in self.units],
            self.scale,
            None if self.scales is None else self.scales[rows],
            None if self.valid is None else self.valid[rows],
            None if self.error is None else self.error[rows],
        )

    def slice(self, start: int, stop: int) -> Unpacked:
        return self._mapped(lambda each: each[start:stop])

    def broadcast(self, n: int) -> Unpacked:
        valid, error = self.valid, self.error
        if self.n_rows == n and (valid is None or valid.size == n) and (error is None or error.size == n):
            return self
        return self._mapped(lambda each: broadcast_array(each, (n,)))

    def known(self) -> Mask:
        return Value(self.type, self.units[0], self.valid, self.error).known()


def unpacked(value: Value) -> Unpacked | None:
    """Return integers or decimals of any type as scaled integers; None if one of them is irregular."""
    if isinstance(value, Unpacked):
        return value if len(value.units) <= 2 * limbs.FACTOR_LIMBS_MAX and value.scale <= PLACES_MAX else None
    kind, codes = value.type, value.data
    if not kind.is_wide_decimal:
        return Unpacked(
            kind, [codes.astype(np.int64, copy=False)], kind.scale, None, value.valid, value.error
        )
    dictionary = value.get_dictionary()
    if len(codes) == 1 and (stored := dictionary.string(int(codes[0]), _SHORT_BYTES)):
        assert isinstance(stored, bytes)
        number = unpack(stored)
        if number.is_finite() and max(number.adjusted(), 0) + (scale := scale_of(number)) < DIGITS_MAX:
            units = np.full(1, int(number.scaleb(scale, UNROUNDED)))
            return Unpacked(kind, [units], scale, None, value.valid, value.error)
    if len(codes) < min(_CACHED_ROWS_MIN, len(dictionary)):
        found = decoded(*dictionary.slices(codes))
    else:
        found = _entries(dictionary).take(codes.astype(np.intp, copy=False))
    if found.valid is not None and (~found.valid & value.known()).any():
        return None
    return Unpacked(kind, found.units, found.scale, found.scales, value.valid, value.error)


def _entries(dictionary: Dictionary) -> Unpacked:
    old = _DECODED.get(dictionary.lineage)
    if old is not None and old.n_rows >= len(dictionary):
        return old
    new = decoded(*dictionary.slices(np.arange(old.n_rows if old else 0, len(dictionary))))
    found = _DECODED[dictionary.lineage] = _joined([old, new]) if old else new
    return found


def _joined(parts: Sequence[Unpacked]) -> Unpacked:
    def whole(arrays: Sequence[Any]) -> NDArray[Any]:
        return np.concatenate(
            [np.broadcast_to(x, each.n_rows) for x, each in zip(arrays, parts, strict=True)]
        )

    scale = max(each.scale for each in parts)
    numbers = [each.at_scale(scale) for each in parts]
    sizes = set(map(len, numbers))
    units = [whole([x[n] if n < len(x) else 0 for x in numbers]) for n in range(max(sizes))]
    is_uniform = all(each.scale == scale and each.scales is None for each in parts)
    scales = None if is_uniform else whole([each.row_scales for each in parts])
    valid = None if all(each.valid is None for each in parts) else whole([each.known() for each in parts])
    return Unpacked(parts[0].type, units if len(sizes) == 1 else limbs.carried(units), scale, scales, valid)


def concatenated(values: Sequence[Value], lengths: Sequence[int]) -> Value:
    """Like `concatenate` for values without errors, but leave wide decimals unpacked if all are."""
    parts = [x.broadcast(n) for x, n in zip(values, lengths, strict=True) if isinstance(x, Unpacked)]
    return _joined(parts) if len(parts) == len(values) > 1 else concatenate(values, lengths)


def value_of(column: Column) -> Value:
    """Like `from_column`, without a dictionary for wide decimals."""
    if not (column.type.is_wide_decimal and len(strings := column.strings)):
        return from_column(column)
    entries = decoded(strings.heap, strings.starts, strings.lengths)
    if entries.valid is not None:
        return from_column(column)
    found = entries.take(column.values if column.valid is None else column.values * column.valid)
    found.type, found.valid = column.type, column.valid
    return found


def column_of(value: Value) -> Column:
    """Like `to_column`, but equal wide decimals may have different codes."""
    return value.column() if isinstance(value, Unpacked) else to_column(value)


def _words(heap: NDArray[np.uint8], starts: I64, dtype: str) -> I64:
    """Read an unaligned integer at each offset. One beyond the heap is arbitrary."""
    last = len(heap) - np.dtype(dtype).itemsize
    if last < 0:
        return np.zeros(len(starts), np.int64)
    words: NDArray[Any] = np.ndarray(last + 1, dtype, heap, strides=(1,))
    return words[np.clip(starts, 0, last)].astype(np.int64)


def decoded(heap: NDArray[np.uint8], starts: I64, lengths: I64) -> Unpacked:
    """Read stored values. An empty one becomes 0, and an irregular one NULL."""
    if compiled := kernels.compiled("decimals"):
        matrix, is_negative, scale, scales, is_regular = compiled.unpack(heap, starts, lengths, PLACES_MAX)
        units = limbs.from_matrix(matrix)
    else:
        units, is_negative, scale, scales, is_regular = _fields(heap, starts, lengths)
    return Unpacked(
        VARDECIMAL,
        limbs.negated(units, is_negative),
        scale,
        None if (scales == scale).all() else scales.astype(np.int16),
        None if is_regular.all() else is_regular,
    )


def _fields(heap: NDArray[np.uint8], starts: I64, lengths: I64) -> tuple[Limbs, Mask, int, I64, Mask]:
    heads = np.where(lengths, _words(heap, starts, ">u2"), ZERO)
    signs = (heads - ZERO) >> 63
    positions = np.where(heads == ZERO, 0, ((heads ^ signs) & 0xFFFF) - POSITIVE)
    scales = np.where(lengths, _words(heap, starts + lengths - 2, ">u2"), 0)
    is_regular = (np.abs(positions) <= PLACES_MAX) & (scales <= PLACES_MAX) & (lengths <= PLACES_MAX)
    n_groups, scale = (lengths >> 3) * is_regular, int((scales * is_regular).max(initial=0))
    groups = [
        np.where(n < n_groups, (_words(heap, starts + 2 + 8 * n, ">i8") ^ signs) >> 1, 0)
        for n in range(int(n_groups.max(initial=1)))
    ]
    places = positions * is_regular + (scale - DIGITS_MAX * len(groups))
    if len(groups) == 1 and places.max(initial=0) <= 0:
        units = [groups[0] // POWERS.take(-places, mode="clip")]
    else:
        units = limbs.shifted_rows([x for each in groups[::-1] for x in (each % BASE, each // BASE)], places)
    return units, signs < 0, scale, np.where(n_groups, scales, scale), is_regular


def _distinct(value: Unpacked) -> tuple[Unpacked, I64 | None]:
    """Return the distinct values and each row's index among them, if their range is as small as a key's."""
    if value.n_rows <= _FEW_ROWS:
        return value, None
    codes, n_codes = np.zeros(value.n_rows, np.int64), 1
    for each in (*value.units, value.row_scales):
        low = int(each.min())
        span = int(each.max()) - low
        if span == 0:
            continue
        # Buckets such as ``floor(x / n) * n`` are few but far apart. A sample suggests their distance.
        sample = each[:: len(each) // _SAMPLE_ROWS + 1].tolist()
        step = gcd(span, *(x - low for x in sample)) if n_codes * span > value.n_rows else 1
        size = span // step + 1
        if span > UNITS_MAX or (n_codes := n_codes * size) > 4 * value.n_rows:
            return value, None
        offsets = each - low
        digits = offsets // step
        if step > 1 and (digits * step != offsets).any():
            return value, None
        codes = codes * size + digits
    used, index = distinct_codes(codes, n_codes)
    rows = np.zeros(len(used), np.int64)
    rows[index] = np.arange(value.n_rows)
    return value.broadcast(value.n_rows).take(rows), index


def _packed(value: Unpacked) -> StringArray:
    is_plain = value.scales is None and len(value.units) == 1
    if is_plain and value.n_rows <= BRIEF_ROWS_MAX and (compiled := kernels.compiled("sums")):
        heap, offsets = compiled.brief_pack(value.units[0].astype(np.int64, copy=False), value.scale)
        return StringArray(heap, shrink_offsets(offsets), True)
    if compiled := kernels.compiled("decimals"):
        heap, offsets = compiled.pack(*value.for_kernels())
        return StringArray(heap, shrink_offsets(offsets), True)
    n_rows, scales = value.n_rows, np.broadcast_to(value.row_scales, value.n_rows)
    if n_rows <= _FEW_ROWS:
        pairs = zip(limbs.integers(value.units).tolist(), scales.tolist(), strict=True)
        return StringArray.of(
            pack(Decimal(x // 10 ** (value.scale - n)).scaleb(-n, UNROUNDED)) for x, n in pairs
        )
    units, is_negative = limbs.absolute(value.units)
    n_digits, first = limbs.leading(units)
    groups, n_groups = [first], -(-int(n_digits.max()) // DIGITS_MAX)
    if n_groups > 1:
        aligned = limbs.shifted_rows(units, DIGITS_MAX * n_groups - n_digits)
        groups = [high * BASE + low for low, high in zip(aligned[::2], aligned[1::2], strict=True)][::-1]
    signs = -is_negative.astype(np.int64)
    rows = np.empty(n_rows, [("head", ">u2"), ("groups", ">i8", (len(groups),)), ("scale", ">u2")])
    rows["head"], rows["scale"] = (
        np.where(n_digits, n_digits + (POSITIVE - value.scale), ZERO) ^ signs,
        scales,
    )
    has_more, lengths = np.zeros(n_rows, np.bool_), np.full(n_rows, _SHORT_BYTES)
    for n in reversed(range(len(groups))):
        rows["groups"][:, n] = (2 * groups[n] + has_more) ^ signs
        lengths += 8 * has_more
        has_more |= groups[n] != 0
    heap = rows.view(np.uint8)
    if lengths.min() < rows.itemsize:
        is_kept = np.arange(2, rows.itemsize + 2) % rows.itemsize < lengths[:, None]
        heap = heap[is_kept.ravel()]
    return StringArray(heap, offsets_of(lengths), True)
