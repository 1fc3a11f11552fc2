"""Frame-of-reference encoding, which stores a numeric column in fewer bytes than its type has.

A stored *number* stands for the value ``base + scale * number``, which wraps around as the column's type
does. For float64 columns `scale` is negative and the value is ``number / -scale``; this suits amounts of
money, and is used only if it reproduces every value bit for bit.

The first values choose `base` and `scale`. If later ones do not fit, the segment re-encodes the column with a
greater width or a finer scale, which can happen only a few times. If none fits, it uses a plain array.
"""

from typing import Any

import numpy as np
from numpy.typing import NDArray

from crescando.compute import kernels
from crescando.compute.columns.descriptor import Descriptor
from crescando.compute.columns.dtypes import PHYSICAL
from crescando.compute.columns.encoded import ColumnData, EncodedColumn
from crescando.compute.columns.sort_keys import Mask
from crescando.compute.kernels.packing import divide, pack, pack_bytes, take_bytes, widen, widen_bytes
from crescando.compute.kernels.rows import DIVIDED, SIGNED
from crescando.compute.kernels.string_codes import NO_MASK
from crescando.schema import DataType

Numbers = NDArray[Any]
"""Stored numbers: signed integers of shape (n,), or little-endian bytes of shape (n, width)."""

_WIDTHS = (1, 2, 3, 4)
"""The possible bytes per number, up to half the type's width. Decoding measured at 50 to 100% of the cost of
probing a column, which is too much for saving only a quarter of its memory.
"""

_DTYPES = {1: np.int8, 2: np.int16, 4: np.int32}
"""The dtype for each width. Three-byte numbers have none and are stored as bytes."""

_SCALES = (60_000_000, 1_000_000, 1_000, 1)
"""Timestamp scales: a minute, second, millisecond and microsecond. Each divides the previous one."""

_DIVISORS = (-1, -10, -100, -1_000, -10_000)
"""Float scales: negated divisors."""


class FrameOfReference(EncodedColumn):
    """A frame-of-reference encoded column."""

    __slots__ = ("base", "dtype", "numbers", "scale")

    def __init__(self, numbers: Numbers, base: int, scale: int, dtype: np.dtype[Any]) -> None:
        self.numbers = numbers
        self.base = base
        self.scale = scale
        self.dtype = dtype

    def __getitem__(self, rows: NDArray[Any] | slice) -> NDArray[Any]:
        """Return a decoded copy of the given rows."""
        if isinstance(rows, slice) or self.numbers.ndim == 1:
            numbers = self.numbers[rows]
            values = np.empty(len(numbers), self.dtype)
            self.decode(np.ascontiguousarray(numbers), values)
            return values
        values = np.empty(len(rows), self.dtype if self.scale > 0 else np.int64)
        indices = np.ascontiguousarray(rows, np.int64)
        kernels.selected(take_bytes)(self.numbers, indices, self.base, max(self.scale, 1), values)
        return values if self.scale > 0 else _divided(values, self.scale)

    def __len__(self) -> int:
        return len(self.numbers)

    def item(self, row: int) -> Any:
        """Return the value of one row as a Python number."""
        if self.numbers.ndim == 1:
            number = self.numbers.item(row)
        else:
            number = int.from_bytes(self.numbers[row].tobytes(), "little", signed=True)
        if self.scale < 0:
            return number / -self.scale
        half = 1 << 8 * self.dtype.itemsize - 1
        return (self.base + self.scale * number + half) % (2 * half) - half

    def put(self, row: int, value: Any) -> bool:
        """Write one value in place if it fits the encoding, and return whether it did."""
        if value is None:
            number = rest = 0
        elif self.scale > 0:
            number, rest = divmod(value - self.base, self.scale)
        else:
            number = round(value * -self.scale) if abs(value) < 1 << 31 else 0
            rest = (number / -self.scale).hex() != value.hex()  # Distinguishes the two zeros.
        numbers = self.numbers
        width = numbers.strides[0]
        if rest or number >> 8 * width - 1 not in (0, -1):
            return False
        numbers[row] = number if numbers.ndim == 1 else tuple(number.to_bytes(width, "little", signed=True))
        return True

    def decode(self, numbers: Numbers, into: NDArray[Any]) -> None:
        """Decode stored numbers into an array of values."""
        if self.scale < 0:
            kernels.selected(divide)(_as_integers(numbers), -self.scale, into)
        elif numbers.ndim == 2:
            kernels.selected(widen_bytes)(numbers, self.base, self.scale, into)
        else:
            kernels.selected(widen)(numbers, self.base, self.scale, into)

    @property
    def width(self) -> int:
        """The bytes per stored number."""
        return self.numbers.strides[0]

    def buffers(self, n_rows: int) -> list[tuple[NDArray[Any], int]]:
        """Return the array of numbers and its used size."""
        return [(self.numbers, self.width * n_rows)]

    def describe(self, descriptor: Descriptor, capacity: int) -> list[int]:
        """Return the column's words of a segment's descriptor, from `kernels.rows.ENCODING` on."""
        encoding, data = SIGNED if self.scale > 0 else DIVIDED, descriptor.hold(self.numbers, capacity)
        return [encoding, data, self.width, self.base, self.scale, 64 - 8 * self.dtype.itemsize, 0]

    def with_numbers(self, numbers: Numbers) -> FrameOfReference:
        """Return a column of other numbers with the same base and scale."""
        return FrameOfReference(numbers, self.base, self.scale, self.dtype)

    def emptied(self, capacity: int) -> FrameOfReference:
        """Return an uninitialised column in the same encoding."""
        return self.with_numbers(_allocate(capacity, self.width))

    def accepts(self, other: FrameOfReference) -> bool:
        """Return whether the numbers of another column can be assigned to this one's as they are."""
        is_same_frame = (self.base, self.scale) == (other.base, other.scale)
        return is_same_frame and self.numbers.ndim == other.numbers.ndim and self.width >= other.width

    def encode(self, values: NDArray[Any], valid: Mask | None) -> Numbers | None:
        """Encode values as stored numbers, or return None if a non-NULL one does not fit."""
        return _encode(values, valid, self.base, self.scale, self.width)


def _encode(values: NDArray[Any], valid: Mask | None, base: int, scale: int, width: int) -> Numbers | None:
    if scale < 0:
        integers = _multiplied(values if valid is None else np.where(valid, values, 0.0), scale)
        if integers is None:
            return None
        values, valid, scale = integers, None, 1
    numbers = _allocate(len(values), width)
    mask = NO_MASK if valid is None else np.ascontiguousarray(valid)
    wide = np.ascontiguousarray(values, np.int32 if values.dtype.itemsize < 4 else None)
    packer = kernels.selected(pack) if numbers.ndim == 1 else kernels.selected(pack_bytes)
    return numbers if packer(wide, mask, base, scale, numbers) else None


def _multiplied(values: NDArray[Any], scale: int) -> NDArray[np.int32] | None:
    """Return the numbers that stand for floats, or None if one has none."""
    with np.errstate(invalid="ignore", over="ignore"):
        integers = (values if scale == -1 else np.rint(values * -scale)).astype(np.int32)
    restored = integers.astype(np.float64) if scale == -1 else _divided(integers, scale)
    # Compare bits, which distinguishes the two zeros and rejects NaN.
    return integers if (restored.view(np.int64) == values.view(np.int64)).all() else None


def number_dtype(width: int) -> np.dtype[Any]:
    """Return the dtype with which `Numbers` of a width are allocated."""
    return np.dtype(_DTYPES[width]) if width in _DTYPES else np.dtype((np.uint8, (width,)))


def _allocate(capacity: int, width: int) -> Numbers:
    return np.empty(capacity, number_dtype(width))


def _as_integers(numbers: Numbers) -> NDArray[Any]:
    """Return stored numbers as a one-dimensional integer array."""
    if numbers.ndim == 1:
        return numbers
    integers = np.empty(len(numbers), np.int64)
    kernels.selected(widen_bytes)(numbers, 0, 1, integers)
    return integers


def _divided(numbers: NDArray[Any], scale: int) -> NDArray[np.float64]:
    values = np.empty(len(numbers), np.float64)
    kernels.selected(divide)(numbers, -scale, values)
    return values


def can_encode(kind: DataType) -> bool:
    """Return whether this encoding supports a type."""
    return (kind.descriptor.stored is int and PHYSICAL[kind].itemsize > 1) or kind is DataType.FLOAT64


def is_valid_frame(kind: DataType, width: int, base: int, scale: int) -> bool:
    """Return whether a column of a type can have these parameters."""
    itemsize = PHYSICAL[kind].itemsize
    if not can_encode(kind) or width not in _WIDTHS or 2 * width > itemsize:
        return False
    if kind is DataType.FLOAT64:
        return base == 0 and scale in _DIVISORS
    return base >> 8 * itemsize - 1 in (0, -1) and scale in (_SCALES if kind.is_timestamp else (1,))


def take_encoded(column: ColumnData, rows: NDArray[Any] | slice) -> FrameOfReference | NDArray[Any]:
    """Return some rows of any column, without decoding a frame of reference."""
    return column.with_numbers(column.numbers[rows]) if isinstance(column, FrameOfReference) else column[rows]


def narrowed(kind: DataType, values: NDArray[Any], valid: Mask | None) -> FrameOfReference | NDArray[Any]:
    """Return values in their narrowest frame of reference, or as they are if none fits."""
    values = np.ascontiguousarray(values, PHYSICAL[kind])
    if not can_encode(kind):
        return values
    if kind is DataType.FLOAT64:
        floats = values if valid is None else np.where(valid, values, 0.0)
        # The first values rule out most scales.
        for scale in (each for each in _DIVISORS if _multiplied(floats[:64], each) is not None):
            if (integers := _multiplied(floats, scale)) is not None:
                return _narrowest(integers, 0, scale, values)
        return values
    if not kind.is_timestamp:
        return _narrowed_integers(values, valid)
    base, (scale, *_) = _base_and_scales(kind, values, valid)
    differences = values - base if valid is None else (values - base) * valid
    return _narrowest(differences if scale == 1 else differences // scale, base, scale, values)


def _narrowed_integers(values: NDArray[Any], valid: Mask | None) -> FrameOfReference | NDArray[Any]:
    present = values if valid is None else values[valid]
    low, high = (int(present.min()), int(present.max())) if len(present) else (0, 0)
    base = low + (high - low + 1) // 2
    width = _width_of(low - base, high - base)
    if 2 * width > values.itemsize:
        return values
    # The differences fit, so they can be computed from the low bytes alone.
    numbers = values.astype(_DTYPES.get(width, np.int32))
    numbers -= np.array(base).astype(numbers.dtype)
    if valid is not None:
        numbers *= valid
    return FrameOfReference(_with_width(numbers, width), base, 1, values.dtype)


def _narrowest(
    integers: NDArray[Any], base: int, scale: int, values: NDArray[Any]
) -> FrameOfReference | NDArray[Any]:
    """Store the numbers of `values` in the fewest bytes. This needs no kernel, since clients compile none."""
    width = _width_of(int(integers.min(initial=0)), int(integers.max(initial=0)))
    if 2 * width > values.itemsize:
        return values
    numbers = integers.astype(_DTYPES.get(width, np.int32))
    return FrameOfReference(_with_width(numbers, width), base, scale, values.dtype)


def _width_of(low: int, high: int) -> int:
    return max(high, ~low).bit_length() // 8 + 1


def _with_width(numbers: NDArray[Any], width: int) -> Numbers:
    if width in _DTYPES:
        return numbers
    return np.stack([numbers.view(np.uint8)[byte::4] for byte in range(width)], axis=1)


def placeholder(kind: DataType, capacity: int) -> FrameOfReference:
    """Return an uninitialised column in the narrowest encoding, for use until values arrive."""
    scale = _DIVISORS[0] if kind is DataType.FLOAT64 else 1
    return FrameOfReference(np.empty(capacity, np.int8), 0, scale, PHYSICAL[kind])


def choose_encoding(
    kind: DataType,
    values: NDArray[Any],
    valid: Mask | None,
    previous: FrameOfReference | None,
    existing: NDArray[Any],
    existing_valid: Mask | None,
    capacity: int,
) -> FrameOfReference | None:
    """Choose an encoding that fits both the `existing` values and the non-empty incoming `values`.

    The coarsest scale that fits is used, with its narrowest width. `previous` is the current encoding of the
    existing values, if any; its base is kept. Return a column of `capacity` rows that contains only the
    existing values, or None if no encoding fits.
    """
    if previous is None:
        (base, scales), min_width = _base_and_scales(kind, values, valid), 1
    else:
        base, min_width = previous.base, previous.width
        candidates = _SCALES if previous.scale > 0 else _DIVISORS
        scales = candidates[candidates.index(previous.scale) :]
    for scale in scales:
        for width in _WIDTHS:
            if width < min_width or 2 * width > values.dtype.itemsize:
                continue
            if _encode(values, valid, base, scale, width) is None:
                continue
            encoded = _encode(existing, existing_valid, base, scale, width)
            if encoded is not None:
                numbers = _allocate(capacity, width)
                numbers[: len(encoded)] = encoded
                return FrameOfReference(numbers, base, scale, values.dtype)
    return None


def _base_and_scales(kind: DataType, values: NDArray[Any], valid: Mask | None) -> tuple[int, tuple[int, ...]]:
    """Return a base in the middle of the values' range, and the scales to try."""
    present = values if valid is None else values[valid]
    if len(present) == 0:
        return 0, (_DIVISORS[:1] if kind is DataType.FLOAT64 else (1,))
    if kind is DataType.FLOAT64:
        with np.errstate(invalid="ignore", over="ignore"):
            fits = [bool((np.rint(present * -scale) / -scale == present).all()) for scale in _DIVISORS]
        return 0, (_DIVISORS[fits.index(True) :] if any(fits) else ())
    low, high = int(present.min()), int(present.max())
    if kind.is_timestamp:
        offsets = present - present.dtype.type(low)
        # The first values rule out most scales without a division of all.
        step = next(x for x in _SCALES if x == 1 or not ((offsets[:64] % x).any() or (offsets % x).any()))
        return low + (high - low) // 2 // step * step, _SCALES[_SCALES.index(step) :]
    return low + (high - low) // 2, (1,)
