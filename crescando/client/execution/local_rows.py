"""Build read outcomes from rows that the client has, such as a transaction's own.

They have the format that storage processes send, so the usual merge combines local and stored results.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Sequence
from typing import Any

import numpy as np

from crescando.engine.base import Partials
from crescando.engine.expressions.aggregate import accumulator_of
from crescando.engine.expressions.constants import as_value
from crescando.engine.expressions.values import normalise_zero, to_column
from crescando.engine.statement.shape import Column, Shape, Term
from crescando.protocol.requests import GroupBlock, GroupsPage, ReadOutcome, SinglePageRead
from crescando.protocol.result_block import TupleBlock
from crescando.schema import DataType
from crescando.types import Position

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
    partials = Partials(zero, zero, zero, ((),), np.array([0, len(numbers)]), keys, tuple(states))
    return GroupsPage((), GroupBlock(partials), 0, position)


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
