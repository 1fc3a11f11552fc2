"""The relations whose columns a scan can read, and the *operands* that stand for expressions."""

from collections.abc import Callable
from enum import Enum
from functools import cached_property
from typing import NamedTuple

import numpy as np

from crescando.compute.columns.dictionary import Dictionary
from crescando.compute.columns.dtypes import PHYSICAL
from crescando.compute.columns.sort_keys import I64, Mask
from crescando.compute.columns.system_columns import descriptor_indexes
from crescando.compute.expressions.unpacked import Unpacked
from crescando.compute.expressions.values import Value
from crescando.compute.kernels import program_format as ops
from crescando.engine.scan.programs.assembler import PLACES, TRUE, Assembler, Linear
from crescando.engine.scan.programs.binding import Binding, Slots
from crescando.engine.scan.programs.states import TableState
from crescando.schema import DataType

_ALL_KNOWN: I64 = np.full(1, -1, np.int64)
"""The masks of a column without NULL, since the last element of an array stands for all further ones."""


class Form(Enum):
    """What the numbers of an operand are."""

    UNITS = "an integer in units of the scale"
    FLOAT = "the bits of a float64"
    CODE = "a code in a dictionary"
    ROW = "the number of a row that has the value"


class Operand(NamedTuple):
    """An expression in registers. Where `valid` is not set, `numbers` is arbitrary.

    Attributes
    ----------
    low, high : int
        Proven bounds on the numbers.
    strings : callable
        For `Form.CODE`, returns the dictionary.
    rows : callable
        For `Form.ROW`, returns the values.
    origin : tuple of int
        The table and the column, if it is a stored one.
    scales : Linear
        For a summand whose rows have lesser scales of their own, those.
    """

    numbers: Linear
    valid: Linear
    type: DataType
    low: int = -(1 << 63)
    high: int = (1 << 63) - 1
    scale: int = 0
    form: Form = Form.UNITS
    strings: Callable[[Binding], Dictionary] | None = None
    rows: Callable[[Binding], Value] | None = None
    origin: tuple[int, int] | None = None
    scales: Linear | None = None

    @property
    def magnitude(self) -> int:
        """A bound on the absolute value."""
        return max(-self.low, self.high)

    @property
    def is_nullable(self) -> bool:
        """Whether it needs `valid`."""
        return self.valid != TRUE

    def view(self, binding: Binding, numbers: I64, valid: Mask | None) -> Value:
        """Like `value`, but strings may share `numbers`, so it must be used before those change."""
        if self.strings is not None and valid is None:
            return Value(self.type, numbers, None, None, self.strings(binding))
        return self.value(binding, numbers, valid)

    def value(self, binding: Binding, numbers: I64, valid: Mask | None) -> Value:
        """Return a copy of some of its numbers as a value."""
        kind, form = self.type, self.form
        if valid is not None:
            numbers = np.where(valid, numbers, 0)
        if self.strings is not None:
            return Value(kind, numbers.astype(np.int32), valid, None, self.strings(binding))
        if self.rows is not None:
            value = self.rows(binding).take(numbers)
            value.valid = valid
            return value
        if form is Form.FLOAT:
            return Value(kind, numbers.view(np.float64).astype(PHYSICAL[kind]), valid)
        if kind.is_wide_decimal:
            return Unpacked(kind, [numbers.copy()], self.scale, None, valid)
        return Value(kind, numbers.astype(PHYSICAL[kind]), valid)


def plain_operand(numbers: Linear, valid: Linear, kind: DataType) -> Operand:
    """Return the operand of a type that is not stored as strings."""
    if kind.is_float:
        return Operand(numbers, valid, kind, form=Form.FLOAT)
    if kind is DataType.BOOL:
        return Operand(numbers, valid, kind, 0, 1)
    half = 1 << 8 * PHYSICAL[kind].itemsize - 1
    return Operand(numbers, valid, kind, -half, half - 1, kind.scale)


def plain_numbers(value: Value) -> I64:
    """Return the numbers of a `plain_operand`."""
    if value.type.is_float:
        return np.ascontiguousarray(value.data, np.float64).view(np.int64)
    return np.ascontiguousarray(value.data, np.int64)


def array_slots(array: Callable[[Binding], I64], width: int = 1) -> Slots:
    """Return the slots of `ELEMENT` for an array of at least one row of some width."""

    def bind(binding: Binding) -> tuple[int, int, int]:
        found = array(binding)
        return binding.address(found), found.size // width - 1, found.itemsize

    return Slots(3, bind)


class StoredTable:
    """A table, by the key of its state. The program assumes that the columns in `not_null` have no NULL."""

    def __init__(self, table: int, state: TableState) -> None:
        self.id, self.name = table, state.table.schema.name
        self._names = {each.id: each.name for each in state.table.schema.columns}
        self.not_null: set[int] = set()
        self.layout = Slots(1, lambda binding: (binding.states[table].layout,))
        self.indexes = descriptor_indexes(state.table.types)
        self._nullable = state.nullable

    def column(self, assembler: Assembler, column: int, kind: DataType, places: Linear) -> Operand:
        """Return a column at some places."""
        table, index, valid = self.id, self.indexes[column], TRUE
        name = f"{self.name}.{self._names.get(column, '?')}"
        is_source = places == PLACES and not assembler.has_expanded
        numbers = assembler.emit(
            ops.LOAD, places, layout=self.layout, column=index, is_source=is_source, subject=name
        )
        if column in self._nullable:
            valid = assembler.emit(
                ops.VALID, places, layout=self.layout, column=index, is_source=is_source, subject=name
            )
        else:
            self.not_null.add(column)
        if not kind.is_textual:
            return plain_operand(numbers, valid, kind)._replace(origin=(table, column))

        def strings(binding: Binding) -> Dictionary:
            return binding.states[table].dictionaries[column]

        return Operand(numbers, valid, kind, form=Form.CODE, strings=strings, origin=(table, column))


class HeldGroups:
    """The result of a grouped subquery. Its product is a list of values, padded to at least one row."""

    def __init__(self) -> None:
        self.n_rows_key = object()
        """The product that has the number of rows without the padding."""
        self.sets_key: object | None = None
        """The product that has the set of members of each row, if those differ."""

    def column(self, assembler: Assembler, column: int, kind: DataType, places: Linear) -> Operand:
        """Return a column at some rows."""

        def value(binding: Binding) -> Value:
            found: Value = binding.products[self][column]
            return found

        def masks(binding: Binding) -> I64:
            known = value(binding).valid
            return _ALL_KNOWN if known is None else np.negative(known, dtype=np.int32)

        valid = assembler.emit(ops.ELEMENT, places, array=array_slots(masks), stride=1)
        if kind.is_wide_decimal:  # Most are sums, whose stored form is expensive and rarely needed.
            return Operand(places, valid, kind, form=Form.ROW, rows=value)
        array = array_slots(lambda binding: plain_numbers(value(binding)))
        numbers = assembler.emit(ops.ELEMENT, places, array=array, stride=1)
        if not kind.is_textual:
            return plain_operand(numbers, valid, kind)
        return Operand(numbers, valid, kind, form=Form.CODE, strings=lambda x: value(x).get_dictionary())


class HeldRows:
    """The rows that a scan has collected, each as the places of its parts. Its product is a matrix."""

    def __init__(self) -> None:
        self.n_rows_key = object()
        """The product that has the number of rows."""


class Part:
    """A relation within a scan. `locate` returns each row's place in it; an outer part may have -1."""

    def __init__(
        self, source: StoredTable | HeldGroups, locate: Callable[[], Linear], *, is_outer: bool = False
    ) -> None:
        self.source, self.is_outer, self._locate = source, is_outer, locate

    @cached_property
    def places(self) -> Linear:
        """The places, which are computed only once the rows that need them are known."""
        return self._locate()

    def column(self, assembler: Assembler, column: int, kind: DataType) -> Operand:
        """Return a column."""
        if not self.is_outer:
            return self.source.column(assembler, column, kind, self.places)
        is_present = assembler.within(self.places, 0, (1 << 63) - 1)
        found = self.source.column(assembler, column, kind, assembler.both(self.places, is_present))
        return found._replace(valid=assembler.both(found.valid, is_present))
