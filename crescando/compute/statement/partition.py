"""Partition functions, which map a partition key to a 64-bit ring position (RB13 §6.1).

Hash partitioning spreads keys evenly. Range partitioning is monotone (but not injective), so that an interval
of keys touches few key ranges. All rows of a reference table have one position.

Invariants:

- Every client and process computes the same positions on every platform. The functions therefore use only
  integer arithmetic and correctly rounded floating point, never Python's ``hash``.
- Changing a function moves all data and needs a new `PARTITION_VERSION`. Golden vectors in the tests detect
  accidental changes.
"""

import struct
from collections.abc import Callable, Sequence, Sized
from fractions import Fraction
from functools import lru_cache, partial
from typing import Any

import numpy as np
from numpy.typing import NDArray

from crescando.compute import kernels
from crescando.compute.columns.derived_positions import PositionRule
from crescando.compute.columns.dtypes import PHYSICAL
from crescando.compute.columns.scaled import to_floats
from crescando.compute.columns.string_heap import StringArray
from crescando.compute.kernels.strings import hash_slices, hash_words
from crescando.compute.statement.partitioner import partitioner_of
from crescando.compute.statement.shape import Column, Scalar
from crescando.errors import SpecError
from crescando.schema import (
    PARTITION_VERSION,
    CustomPartition,
    DataType,
    HashPartition,
    RangePartition,
    ReferencePartition,
    TableSchema,
)
from crescando.types import REFERENCE_POSITION, RING_MAX

U64 = NDArray[np.uint64]

_RING_SIZE = 1 << 64
_DIGITS = 7
"""String bytes after the common prefix that range partitioning uses: 257**7 < 2**63."""

_GOLDEN = 0x9E37_79B9_7F4A_7C15


def ring_positions(schema: TableSchema, column: Column) -> U64:
    """Return the ring position of each value in a partition key column.

    NULL maps to 0. Raises `SpecError` for an unknown function version.
    """
    partition = schema.partition
    if partition.version != PARTITION_VERSION:
        raise SpecError(f"unknown partition function version {partition.version}")
    if isinstance(partition, CustomPartition):
        return partitioner_of(schema).positions(column)
    if isinstance(partition, ReferencePartition):
        return reference_positions(column.values)
    if column.type.is_textual:
        positions = _string_positions(partition, column)
    else:
        positions = _number_positions(partition, column.type, column.values)
    if column.valid is not None:
        positions = np.where(column.valid, positions, np.uint64(0))
    return positions


def reference_positions(keys: Sized) -> U64:
    """Return the ring positions of some rows of a reference table."""
    return np.full(len(keys), REFERENCE_POSITION, np.uint64)


def carries_positions(schema: TableSchema) -> bool:
    """Return whether only clients can compute positions, which must then be sent and stored with rows."""
    return not schema.partition_key or isinstance(schema.partition, CustomPartition)


def with_positions(schema: TableSchema, columns: tuple[Column, ...], positions: U64) -> tuple[Column, ...]:
    """Return rows as a client sends them: followed by their positions if `carries_positions`."""
    if carries_positions(schema):
        return (*columns, Column(DataType.INT64, positions.view(np.int64)))
    return columns


def row_positions(schema: TableSchema, column_ids: Sequence[int], *received: Sequence[Column]) -> U64:
    """Return the concatenated ring positions of the rows of inserts or load chunks. Never runs a plug-in."""
    if carries_positions(schema):
        return np.concatenate([columns[-1].values for columns in received], dtype=np.int64).view(np.uint64)
    if (key := schema.column(schema.partition_key).id) not in column_ids:
        return np.full(sum(len(columns[0]) for columns in received), position_of(schema, None), np.uint64)
    index = column_ids.index(key)
    return ring_positions(schema, Column.join([columns[index] for columns in received]))


def _number_positions(partition: HashPartition | RangePartition, kind: DataType, values: NDArray[Any]) -> U64:
    if isinstance(partition, HashPartition):
        return _hash_words(canonical_words(kind, values), partition.salt)
    return _spread_numbers(partition, to_floats(values, kind.scale) if kind.is_decimal else values)


def position_rule(schema: TableSchema) -> PositionRule | None:
    """Return the rule that derives a table's ring positions from its key, or None if they are stored.

    Positions of string keys are stored because computing them is slower than reading them.
    """
    if carries_positions(schema) or (key := schema.column(schema.partition_key)).type.is_textual:
        return None
    if isinstance(schema.partition, ReferencePartition):
        return PositionRule(key.id, reference_positions, REFERENCE_POSITION)
    assert not isinstance(schema.partition, CustomPartition)
    return PositionRule(key.id, partial(_number_positions, schema.partition, key.type))


def position_of(schema: TableSchema, value: Scalar) -> int:
    """Return the ring position of one partition key value, which must fit the key's type."""
    return 0 if value is None and not schema.is_reference else position_function(schema)(value)


def position_function(schema: TableSchema) -> Callable[[Any], int]:
    """Return a scalar `ring_positions` for non-NULL keys, which avoids NumPy's overhead per call."""
    partition, kind = schema.partition, schema.column(schema.partition_key).type
    if partition.version == PARTITION_VERSION:
        if isinstance(partition, HashPartition) and not kind.is_float:
            return partial(_hash_string if kind.is_textual else _hash_integer, int(_seed(partition.salt)))
        if isinstance(partition, RangePartition) and not kind.is_decimal:
            return partial(bound_position, partition)
        if isinstance(partition, ReferencePartition):
            return lambda _: REFERENCE_POSITION
    return lambda value: int(positions_of(schema, [value])[0])


def mix_word(word: int) -> int:
    """Scalar form of the `mix` kernel."""
    word &= RING_MAX
    word = (word ^ word >> 30) * 0xBF58_476D_1CE4_E5B9 & RING_MAX
    word = (word ^ word >> 27) * 0x94D0_49BB_1331_11EB & RING_MAX
    return word ^ word >> 31


def _hash_integer(seed: int, value: int) -> int:
    return mix_word(mix_word(value ^ seed) + _GOLDEN)


def _hash_string(seed: int, value: str | bytes) -> int:
    data = value.encode() if isinstance(value, str) else value
    state = mix_word((len(data) + _GOLDEN) ^ seed)
    for (word,) in struct.iter_unpack("<Q", data + bytes(-len(data) % 8)):
        state = mix_word((state ^ word) + _GOLDEN)
    return mix_word(state)


def positions_of(schema: TableSchema, values: Sequence[Scalar]) -> U64:
    """Return the ring positions of distinct, non-NULL partition key values."""
    kind = schema.column(schema.partition_key).type
    if kind.is_textual:
        column = Column(kind, np.arange(len(values), dtype=np.int32), None, tuple(values))
    else:
        column = Column(kind, np.array(values, PHYSICAL[kind]))
    return ring_positions(schema, column)


def bound_position(partition: RangePartition, value: int | float | Fraction | str) -> int:
    """Return the ring position of a predicate's bound under range partitioning.

    Unlike in `position_of`, the value need not fit the column's type. The result is still ordered
    consistently with the keys, because all numbers are converted to the nearest float64.
    """
    if isinstance(value, str):
        return _spread_strings(partition, [value])[0]
    wide, low, high = float(value), float(partition.low), float(partition.high)
    width = high * 0.5 - low * 0.5
    if low < wide < high and width and 0.0 < (fraction := (wide * 0.5 - low * 0.5) / width) < 1.0:
        return int(fraction * _RING_SIZE)
    return int(_spread_numbers(partition, np.array([wide]))[0])


def canonical_words(kind: DataType, values: NDArray[Any]) -> U64:
    """Return one 64-bit word per value, such that words are equal exactly when the values are.

    Integers, dates, timestamps and booleans are sign-extended. Floats use their float64 bits, with a single
    representation of zero and of NaN.
    """
    if kind.is_float:
        wide = values.astype(np.float64)
        wide[wide == 0.0] = 0.0
        wide[np.isnan(wide)] = np.nan
        return wide.view(np.uint64)
    return values.astype(np.int64).view(np.uint64)


@lru_cache(maxsize=64)
def _seed(salt: int) -> np.uint64:
    return np.uint64(mix_word(salt + _GOLDEN))


def _hash_words(words: U64, salt: int) -> U64:
    return kernels.selected(hash_words)(words, _seed(salt))


def hash_strings(strings: StringArray, salt: int) -> U64:
    """Hash each string: its length first, then its bytes in zero-padded 8-byte words."""
    return kernels.selected(hash_slices)(strings.heap, strings.starts, strings.lengths, _seed(salt))


def _string_positions(partition: HashPartition | RangePartition, column: Column) -> U64:
    """Compute a position per dictionary entry, then look up each row's code."""
    if len(column.values) == 0:
        return np.zeros(0, np.uint64)
    valid = True if column.valid is None else column.valid
    codes = np.where(valid, column.values, 0).astype(np.int64)
    if not len(column.strings):
        return np.zeros(len(codes), np.uint64)  # All are NULL.
    strings = column.strings
    if len(strings) > 2 * len(codes):
        used, codes = np.unique(codes, return_inverse=True)
        strings = strings.take(used)
    if isinstance(partition, HashPartition):
        return hash_strings(strings, partition.salt)[codes]
    return np.array(_spread_strings(partition, strings.to_list()), np.uint64)[codes]


def _spread_numbers(partition: RangePartition, values: NDArray[Any]) -> U64:
    """Map numbers linearly onto the ring. Every step rounds monotonically, so the result is monotone.

    Operands are halved so that ``high - low`` cannot overflow.
    """
    low, high = float(partition.low), float(partition.high)
    wide = values.astype(np.float64)
    with np.errstate(invalid="ignore", over="ignore"):
        fraction = (wide * 0.5 - low * 0.5) / (high * 0.5 - low * 0.5)
        inside = (wide > low) & (wide < high) & (fraction > 0.0) & (fraction < 1.0)
        # A float64 below 1.0 times 2**64 is at most 2**64 - 2048, which fits in uint64.
        positions = np.where(inside, fraction * float(_RING_SIZE), 0.0).astype(np.uint64)
    # NaN sorts above +inf. It is never stored, but can be a bound.
    above = (wide >= high) | np.isnan(wide) | (fraction >= 1.0)
    positions[above & ~(wide <= low)] = RING_MAX
    return positions


def _spread_strings(partition: RangePartition, strings: list[str]) -> list[int]:
    """Map strings linearly onto the ring by the bytes after the bounds' common prefix.

    The result is monotone because UTF-8 preserves code point order, and every string between the bounds
    shares their prefix.
    """
    low, high = str(partition.low), str(partition.high)
    skip = _common_prefix(low, high)
    bottom = _leading_number(low[skip:])
    width = _leading_number(high[skip:]) - bottom
    positions = []
    for string in strings:
        if string <= low:
            positions.append(0)
        elif string >= high:
            positions.append(RING_MAX)
        else:
            offset = (_leading_number(string[skip:]) - bottom) * _RING_SIZE // width
            positions.append(min(offset, RING_MAX))
    return positions


def _common_prefix(left: str, right: str) -> int:
    """Return the length of the common prefix in code points."""
    count = 0
    for a, b in zip(left, right, strict=False):
        if a != b:
            break
        count += 1
    return count


def _leading_number(string: str) -> int:
    """Interpret the first bytes as base-257 digits, where 0 stands for a missing byte."""
    number = 0
    data = string[:_DIGITS].encode("utf-8", "surrogatepass")[:_DIGITS]
    for byte in data:
        number = number * 257 + byte + 1
    return number * int(257 ** (_DIGITS - len(data)))
