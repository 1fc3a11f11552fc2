"""Sums the row counts of a write's key ranges and operations into the `WriteResult` of its handle."""

from collections.abc import Sequence
from dataclasses import dataclass
from operator import attrgetter
from typing import Any

import msgspec
import numpy as np

from crescando.client.data.answer import Answer
from crescando.compute.columns.dtypes import PHYSICAL
from crescando.compute.expressions.python_values import python_value
from crescando.compute.statement.row_errors import rows_rejected
from crescando.compute.statement.shape import Column, Returned, Shape
from crescando.engine.write_results import Count, Rejection
from crescando.errors import ReturnedLostError, RowsRejectedError
from crescando.expressions.values.columns import concatenate
from crescando.roles.protocol.requests import RETURNED_BYTES_MAX, WriteOutcome
from crescando.schema import TableSchema
from crescando.types import Position

_NAME = attrgetter("name")


@dataclass(frozen=True, slots=True)
class RejectedRow:
    """The smallest key that a write rejected, and the cause."""

    key: tuple[object, ...]
    """Values of the primary key; (position, ordinal) in a table without one."""
    cause: str


class WriteResult(msgspec.Struct, frozen=True, gc=False):
    """The result of a write.

    Attributes
    ----------
    position : int
        The write's log position; that of its last operation if it was split.
    affected : int
        The number of rows written.
    rejected : int
        The number of rows left unchanged because of an error.
    rejection : RejectedRow or None
        The smallest rejected key and the cause, if any.
    positions : tuple of int
        The log positions of all the write's operations.
    returned : Answer or None
        The ``returning`` columns of each written row, in unspecified order; None if not requested.
    """

    position: int
    affected: int
    rejected: int
    rejection: RejectedRow | None
    positions: tuple[int, ...]
    returned: Answer | None = None

    def rows(self) -> list[tuple[Any, ...]]:
        """Return the returned rows as tuples; none if the write returns nothing."""
        return [] if self.returned is None else self.returned.rows()

    def dicts(self) -> list[dict[str, Any]]:
        """Return the returned rows as dicts keyed by column name."""
        return [] if self.returned is None else self.returned.dicts()


class MergeWriteResult(WriteResult, frozen=True, gc=False):
    """The result of a MERGE. `by_action` divides `affected` into ``insert``, ``update`` and ``delete``."""

    by_action: tuple[tuple[str, int], ...] = ()


def summarise(
    schema: TableSchema, outcomes: Sequence[WriteOutcome], returning: Sequence[Returned] = ()
) -> WriteResult:
    """Combine the outcomes of one write's operations.

    Raises `ReturnedLostError` if the first report was lost, and no replica has retained the returned rows.
    """
    # A write by key has one count. This path takes 0.3 µs and the general one 2.5 µs (AMD EPYC, Python 3.11).
    if len(outcomes) == 1 and len(outcomes[0].counts) == 1:
        position, (count,) = outcomes[0].position, outcomes[0].counts
        if count.rejection is None and (not returning or (count.affected and count.returned)):
            rows = Answer.of(position, tuple(map(_NAME, returning)), count.returned) if returning else None
            return WriteResult(position, count.affected, count.rejected, None, (position,), rows)
    counts = [count for outcome in outcomes for count in outcome.counts]
    rejections = [count.rejection for count in counts if count.rejection is not None]
    smallest = min(rejections, key=rank_of, default=None)
    positions = tuple(int(outcome.position) for outcome in outcomes)
    return WriteResult(
        position=positions[-1],
        affected=sum(count.affected for count in counts),
        rejected=sum(count.rejected for count in counts),
        rejection=None if smallest is None else RejectedRow(key_of(schema, smallest), smallest.cause),
        positions=positions,
        returned=_returned(positions[-1], counts, returning) if returning else None,
    )


def rejection_error(schema: TableSchema, shape: Shape | None, result: WriteResult) -> RowsRejectedError:
    """Return the error of a write that has rejected rows."""
    rejection = result.rejection
    key, cause = ((), "") if rejection is None else (rejection.key, rejection.cause)
    return rows_rejected(schema, shape, result.affected, result.rejected, key, cause)


def _returned(position: int, counts: Sequence[Count], returning: Sequence[Returned]) -> Answer:
    parts = [count.returned for count in counts if count.affected]
    if not all(parts):
        raise ReturnedLostError(sum(count.affected for count in counts), RETURNED_BYTES_MAX)
    columns = [
        concatenate([part[index] for part in parts])
        if parts
        else Column(each.column.type, np.zeros(0, PHYSICAL[each.column.type]))
        for index, each in enumerate(returning)
    ]
    return Answer.of(Position(position), tuple(each.name for each in returning), columns)


def rank_of(rejection: Rejection) -> tuple[tuple[int, Any], ...]:
    """Order keys as the engine does: NULL first, NaN last."""
    return tuple(
        (0, 0) if value is None else (2, 0) if value != value else (1, value) for value in rejection.key
    )


def key_of(schema: TableSchema, rejection: Rejection) -> tuple[object, ...]:
    """Return a rejected key as Python values."""
    if len(schema.declared_key) != len(rejection.key):  # It is a hidden key.
        return tuple(rejection.key)
    kinds = [schema.column(name).type for name in schema.declared_key]
    return tuple(python_value(kind, value) for kind, value in zip(kinds, rejection.key, strict=True))
