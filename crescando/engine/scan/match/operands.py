"""The inputs that query-set programs test: stored columns, and arrays derived from them once per block.

`programs` chooses the operands, and `query_sets` loads them in the kernel's column format.

Benchmark for the threshold: ``bench-shared``.
"""

from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, Protocol

import msgspec
import numpy as np
from numpy.typing import NDArray

from crescando.common.lazy import lazy_import
from crescando.compute import kernels
from crescando.compute.columns.dictionary import Dictionary
from crescando.compute.columns.frame_of_reference import FrameOfReference
from crescando.compute.columns.sort_keys import Mask
from crescando.compute.expressions.constants import Constants
from crescando.compute.expressions.evaluate import evaluate, matches
from crescando.compute.expressions.frame import GatherSource, RowFrame, RowSource, Selection, gather
from crescando.compute.expressions.fused import Evaluator
from crescando.compute.expressions.values import Value, both_valid, concatenate, distinct_codes
from crescando.compute.kernels import reducing
from crescando.compute.kernels.base import I32, I64, U32
from crescando.compute.kernels.comparing import Encoded
from crescando.compute.statement.shape import Term
from crescando.engine.scan.match.comparisons import decoded, encoded, encoded_value
from crescando.engine.storage.segment import Block
from crescando.schema import DataType

if TYPE_CHECKING:
    from crescando.compute.expressions.patterns import Automata
    from crescando.compute.expressions.string_work import chunks
    from crescando.engine.scan.match.domains import Domain
else:
    lazy_import(globals(), "crescando.compute.expressions.string_work", "chunks")

ADDENDS_MAX, INTEGER_MAX, WHOLE_FLOAT_MAX = 16, 1 << 58, 1 << 48
"""Up to `ADDENDS_MAX` numbers below these bounds add in any order without overflow or rounding."""

SETS_PER_TABLE = 32

_STRINGS_PER_ROW = 4
"""A dictionary with up to this many strings per row of a block is translated whole, once per scan."""

LoadedOperand = tuple[Encoded, Mask | None]
"""An operand's values, and the *doubtful* rows, on which it may be an ERROR and so decides nothing."""


class ColumnOperand(Protocol):
    """One column of the programs."""

    def load(self, source: SharedSource) -> LoadedOperand:
        """Return the operand for every row of a source."""
        ...


class BoundTerm(msgspec.Struct, frozen=True):
    """An expression with the constants of one operation."""

    term: Term
    constants: Constants
    operation: int
    evaluator: Evaluator

    def frame(self, source: RowSource) -> RowFrame:
        """Pair every row with the operation."""
        return RowFrame(source, self.constants, None, self.operation, self.evaluator)

    def on(self, source: RowSource) -> Value:
        """Evaluate the expression on every row."""
        return evaluate(self.term, self.frame(source)).broadcast(source.n_rows)


class SharedSource(GatherSource):
    """A source with an extra column, numbered -1, -2 and so on, for each expression that operations share."""

    def __init__(self, source: RowSource, terms: list[BoundTerm]) -> None:
        self.source, self.n_rows = source, source.n_rows
        self._terms = terms
        self._values: dict[int, Value] = {}
        self.finals: dict[Automata, tuple[U32, Value]] = {}

    def column(self, column_id: int) -> Value:
        """Return a stored column, or a shared expression, which is evaluated once."""
        if column_id >= 0:
            return self.source.column(column_id)
        if column_id not in self._values:
            self._values[column_id] = self._terms[~column_id].on(self.source)
        return self._values[column_id]

    def take(self, column_id: int, rows: I64) -> Value:
        """Return some rows of a column."""
        return gather(self.source, column_id, rows) if column_id >= 0 else self.column(column_id).take(rows)


class StoredColumn(msgspec.Struct, frozen=True):
    """A column in its stored encoding."""

    column: int

    def load(self, source: SharedSource) -> LoadedOperand:
        """See `ColumnOperand.load`."""
        return encoded(source.source, self.column) or decoded(source.source, self.column), None


@dataclass(slots=True, eq=False)
class DomainLookup:
    """For each value of a domain, the set of up to 32 tests that it passes."""

    domain: Domain
    n_sets: int = 0
    table: I32 = field(init=False)

    def __post_init__(self) -> None:
        self.table = np.zeros(self.domain.n_rows, np.int32)

    def add(self, passing: Mask | I64) -> int:
        """Add a test by the values that pass it, and return its bit."""
        bit, words = self.n_sets, self.table.view(np.uint32)
        if passing.dtype == np.bool_:
            words |= passing.astype(np.uint32) << np.uint32(bit)
        else:
            words[passing] |= np.uint32(1 << bit)
        self.n_sets += 1
        return bit

    def load(self, source: SharedSource) -> LoadedOperand:
        """See `ColumnOperand.load`."""
        column = encoded(source.source, self.domain.column_id)
        if column is None or column[2] != 1 or column[0].ndim > 1:
            column = decoded(source.source, self.domain.column_id)
        numbers, base, _, _, first = column
        numbers = numbers[first : first + source.n_rows]
        numbers = numbers.view(np.uint8) if numbers.dtype == np.bool_ else numbers
        return (
            kernels.selected(reducing.look_up)(self.table, numbers, base - self.domain.low),
            0,
            1,
            None,
            0,
        ), None


class ComputedValue(msgspec.Struct, frozen=True, eq=False):
    """The value of an expression of any type but strings."""

    bound: BoundTerm

    def load(self, source: SharedSource) -> LoadedOperand:
        """See `ColumnOperand.load`."""
        value = self.bound.on(source)
        return encoded_value(value), _failing(value)


class ComputedString(msgspec.Struct, frozen=True, eq=False):
    """A string expression as its code in the dictionary of all operations' constants, or -1.

    If `is_ordered`, it is its order key there instead; see `Dictionary.order_keys_of`.
    """

    bound: BoundTerm
    constants: Dictionary
    is_ordered: bool

    def load(self, source: SharedSource) -> LoadedOperand:
        """See `ColumnOperand.load`."""
        if (parts := chunks((self.bound.term,), self.bound.frame(source))) is None:
            value = self._keys(source)
        else:
            value = concatenate([self._keys(Selection(source, x)) for x in parts], list(map(len, parts)))
            value = value.take(np.concatenate(parts).argsort())
        return encoded_value(value), _failing(value)

    def _keys(self, source: RowSource) -> Value:
        value = self.bound.on(source)
        strings, index = value.get_dictionary(), value.data
        if len(strings) > _STRINGS_PER_ROW * source.n_rows:
            used, index = distinct_codes(index, len(strings))
            find = self.constants.order_keys_of if self.is_ordered else self.constants.find_array
            keys = find(strings.take(used))
        else:
            keys = (strings.order_keys_in if self.is_ordered else strings.codes_in)(self.constants)
        return Value(DataType.INT32, keys.take(index).astype(np.int32), value.valid, value.error)


class TruthOperand(msgspec.Struct, frozen=True, eq=False):
    """A predicate, or its negation, as a column that is NULL except where that is TRUE."""

    bound: BoundTerm
    is_negated: bool

    def load(self, source: SharedSource) -> LoadedOperand:
        """See `ColumnOperand.load`."""
        value = self.bound.on(source)
        if self.is_negated:
            value = Value(value.type, ~value.data, value.valid, value.error)
        bits = np.packbits(matches(value, source.n_rows)[0], bitorder="little")
        return (bits, 0, 1, bits, 0), _failing(value)


class Patterns(msgspec.Struct, frozen=True, eq=False):
    """One word of the final states of automata on a string expression; NULL where the string is."""

    bound: BoundTerm
    automata: Automata
    word: int

    def load(self, source: SharedSource) -> LoadedOperand:
        """See `ColumnOperand.load`."""
        if self.automata not in source.finals:
            value = self.bound.on(source)
            source.finals = {self.automata: (self.automata.run(value.get_dictionary(), value.data), value)}
        finals, value = source.finals[self.automata]
        valid = None if value.valid is None else np.packbits(value.valid, bitorder="little")
        return (finals[self.word].view(np.int32), 0, 1, valid, 0), _failing(value)


class Sum(msgspec.Struct, frozen=True, eq=False):
    """A sum of columns (by id) and integer expressions, each with whether it is subtracted.

    Rows on which an addend's magnitude reaches `bound` are doubtful; see `ADDENDS_MAX`.
    """

    addends: tuple[tuple[int | BoundTerm, bool], ...]
    bound: int

    def load(self, source: SharedSource) -> LoadedOperand:
        """See `ColumnOperand.load`."""
        parts, base, magnitude = list[tuple[NDArray[Any], bool]](), 0, 0
        valid: Mask | None = None
        doubtful: Mask | None = None
        for addend, is_negated in self.addends:
            narrow = _narrow(source.source, addend, self.bound) if isinstance(addend, int) else None
            if narrow is None:
                value = source.column(addend) if isinstance(addend, int) else addend.on(source)
                numbers, offset, known, failing = value.data, 0, value.valid, _failing(value)
                numbers = numbers.astype(np.int64) if value.type.is_float else numbers
                largest = max(int(numbers.max()), -int(numbers.min()))
                if largest >= self.bound:
                    large = (numbers >= self.bound) | (numbers <= -self.bound)
                    failing = large if failing is None else failing | large
                if failing is not None:
                    doubtful = failing if doubtful is None else doubtful | failing
            else:
                numbers, offset, known, largest = narrow
            parts.append((numbers, is_negated))
            base, magnitude = base - offset if is_negated else base + offset, magnitude + largest
            valid = both_valid(valid, known)
        dtype = np.int16 if magnitude < 1 << 15 else np.int32 if magnitude < 1 << 31 else np.int64
        total = parts[0][0].astype(dtype)
        if parts[0][1]:
            np.negative(total, out=total)
        for numbers, is_negated in parts[1:]:
            (np.subtract if is_negated else np.add)(total, numbers, out=total, casting="unsafe")
        if dtype is np.int64:
            total, base = np.add(total, base, out=total), 0
        bits = None if valid is None else np.packbits(valid, bitorder="little")
        return (total, base, 1, bits, 0), doubtful


def _narrow(
    source: RowSource, column_id: int, bound: int
) -> tuple[NDArray[Any], int, Mask | None, int] | None:
    """Return a frame-of-reference column's offsets, base, validity and largest absolute offset, or None."""
    lane = source.segment.data[column_id] if isinstance(source, Block) else None
    if not isinstance(source, Block) or not isinstance(lane, FrameOfReference):
        return None
    if abs(lane.scale) != 1 or abs(lane.base) + (1 << 8 * lane.width) >= min(
        bound, 1 << 8 * lane.dtype.itemsize - 1
    ):
        return None
    rows, bits = slice(source.start, source.stop), source.segment.valid.get(column_id)
    numbers = lane.numbers[rows]
    if numbers.ndim == 2:
        numbers = kernels.selected(reducing.unpack_triples)(numbers.reshape(-1))
    return (
        numbers,
        lane.base,
        None if bits is None else bits[rows],
        max(int(numbers.max()), -int(numbers.min())),
    )


def _failing(value: Value) -> Mask | None:
    return None if value.error is None or not value.error.any() else value.error != 0
