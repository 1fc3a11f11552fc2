"""Build read outcomes from rows that the client has, such as a transaction's own.

They have the format that storage processes send, so the usual merge combines local and stored results.
"""

import math
from collections.abc import Iterable, Sequence
from operator import add
from typing import TYPE_CHECKING, Any

import numpy as np

from crescando.catalog.datatypes.vardecimal import pack
from crescando.common.lazy import lazy_import
from crescando.compute.expressions.values import normalise_zero, to_column
from crescando.compute.expressions.wide_scalars import decimal_of
from crescando.compute.statement.shape import Column, Shape, Term
from crescando.engine.base import Partials
from crescando.roles.protocol.requests import GroupBlock, GroupsPage, ReadOutcome, SinglePageRead
from crescando.roles.protocol.result_block import TupleBlock
from crescando.schema import DIGITS_MAX, DataType
from crescando.types import Position

if TYPE_CHECKING:
    from crescando.compute.expressions.aggregate import accumulator_of
    from crescando.compute.expressions.constants import as_value
else:
    lazy_import(globals(), "crescando.compute.expressions.aggregate", "accumulator_of")
    lazy_import(globals(), "crescando.compute.expressions.constants", "as_value")

Values = tuple[Any, ...]


def hashable(values: Iterable[Any]) -> Values:
    """Return values as a dict key. Each NaN becomes `math.nan`, which matches itself by identity."""
    return tuple([each if each == each else math.nan for each in values])


def outputs_of(shape: Shape) -> list[Term]:
    """Return the expressions that a read evaluates on each matching row."""
    if shape.projections:
        return [each.term for each in shape.projections]
    return [*shape.group_by, *(each.term for each in shape.aggregates if each.term is not None)]


def outcome_of(shape: Shape, rows: list[Values], position: Position) -> ReadOutcome:
    """Return the outcome of a read, given the values of `outputs_of` for each matching row."""
    if shape.projections:
        return SinglePageRead((), TupleBlock(shape, rows), 0, len(rows), position)
    return GroupsPage((), LocalGroups(shape, rows), 0, position)


class LocalGroups(GroupBlock):
    """The input rows of a grouped read. Arrays cost more than a few rows do, so they are built on demand."""

    __slots__ = ("_partials", "_rows", "shape")

    def __init__(self, shape: Shape, rows: list[Values]) -> None:
        self.shape, self._rows = shape, rows
        self._partials: Partials | None = None

    @property
    def partials(self) -> Partials:  # type: ignore[override]
        """The partial aggregates, as a storage process would send them."""
        if self._partials is None:
            self._partials = _partials_of(self.shape, self._rows)
        return self._partials

    def count(self, index: int) -> int:
        """See `GroupBlock.count`."""
        if self.shape.aggregates[0].term is None:
            return len(self._rows)
        groups = self.finished()
        return GroupBlock(self.partials).count(index) if groups is None else int(groups[0][0])

    def finished(self) -> list[Values] | None:
        """Return the keys and aggregates of each group, or None if that needs the engine's arithmetic."""
        shape, rows = self.shape, self._rows
        width = index = len(shape.group_by)
        if any(each.type.is_float or each.type.is_packed for each in outputs_of(shape)):
            return None
        if not shape.aggregates:
            return list(dict.fromkeys(rows))
        groups: dict[Values, list[Values]] = {} if width else {(): rows}
        for row in rows if width else ():
            groups.setdefault(row[:width], []).append(row)
        results: list[list[Any]] = []
        for aggregate in shape.aggregates:
            if aggregate.term is None:
                results.append(list(map(len, groups.values())))
                continue
            if (function := _AGGREGATES.get(aggregate.function)) is None:
                return None
            inputs = [[x[index] for x in members if x[index] is not None] for members in groups.values()]
            results.append([function(each) if each or function is len else None for each in inputs])
            if function is sum and max(map(abs, filter(None, results[-1])), default=0) >= 10**DIGITS_MAX:
                return None
            if aggregate.function == "wide_sum":
                kind = aggregate.term.type
                results[-1] = [None if x is None else pack(decimal_of(x, kind)) for x in results[-1]]
            index += 1
        return list(map(add, groups, zip(*results, strict=True)))


_AGGREGATES: dict[str, Any] = {"count": len, "sum": sum, "wide_sum": sum, "min": min, "max": max}


def _partials_of(shape: Shape, rows: list[Values]) -> Partials:
    index = len(shape.group_by)
    numbers: dict[Values, int] = {} if index else {(): 0}
    groups = np.array([numbers.setdefault(hashable(row[:index]), len(numbers)) for row in rows], np.int64)
    states = []
    for aggregate in shape.aggregates:
        accumulator, value = accumulator_of(aggregate), None
        if aggregate.term is not None:
            value = as_value([row[index] for row in rows], aggregate.term.type)
            index += 1
        accumulator.add(groups, len(numbers), value)
        states.append(accumulator.states())
    keys = tuple(
        to_column(normalise_zero(as_value([key[at] for key in numbers], term.type)))
        for at, term in enumerate(shape.group_by)
    )
    zero = np.zeros(1, np.int64)
    return Partials(zero, zero, zero, ((),), np.array([0, len(numbers)]), keys, tuple(states))


def physical_rows(outcome: ReadOutcome) -> list[Values]:
    """Return the rows of a read as physical values."""
    rows: list[Values] = []
    for page in outcome.pages:
        if type(page.block) is TupleBlock:
            rows += page.block.tuples[page.start : page.stop]
        elif any(each.type.descriptor.to_python for each in page.block.columns):
            rows += zip(*map(Column.to_list, page.columns), strict=True)
        else:
            rows += page.rows()
    return rows


def columns_of(types: Iterable[DataType], rows: Sequence[Sequence[Any]]) -> tuple[Column, ...]:
    """Transpose rows into columns."""
    return tuple(to_column(as_value([row[at] for row in rows], kind)) for at, kind in enumerate(types))
