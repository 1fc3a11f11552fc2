"""Many rows in memory, in the narrowest integers that their domains allow."""

from __future__ import annotations

from collections.abc import Set as AbstractSet
from functools import cached_property
from typing import Any, NamedTuple

import numpy as np
from numpy.typing import NDArray

from crescando.engine.columns.sort_keys import I64
from crescando.engine.expressions.values import Value
from crescando.engine.join_plan import Types
from crescando.engine.kernels.base import U64
from crescando.engine.kernels.pipelines import Lane
from crescando.engine.scan.pipeline.program import Linear, Program
from crescando.engine.scan.pipeline.rows import Domain, HeldRows
from crescando.engine.scan.pipeline.stages import Operand, Pipeline
from crescando.schema import DataType

_MAGNITUDE_MAX = 1 << 62


class Encoding(NamedTuple):
    """Stores the values of a column as numbers from 1 on, and NULL as 0."""

    operand: Operand
    type: DataType

    @property
    def base(self) -> int:
        """The difference between a value and its number."""
        return self.operand.low - 1

    @property
    def dtype(self) -> np.dtype[Any]:
        """The type of the numbers."""
        return np.min_scalar_type(self.operand.high - self.base)

    def emit(self, program: Program) -> Linear:
        """Return the number of each row."""
        return program.both(self.operand.numbers.plus(-self.base), self.operand.valid)


def encodings_of(pipeline: Pipeline, types: Types) -> dict[int, Encoding] | None:
    """Return the encodings of some columns, if all have one."""
    encodings = {}
    for column, kind in types.items():
        operand = None if kind.is_float else pipeline.column(column)
        if operand is None or operand.magnitude >= _MAGNITUDE_MAX:
            return None
        encodings[column] = Encoding(operand, kind)
    return encodings


class NarrowRows(HeldRows):
    """Encoded columns. Each array ends with a 0, which is a row of NULLs if they are `is_outer`."""

    is_compact = False

    def __init__(
        self,
        encodings: dict[int, Encoding],
        arrays: dict[int, NDArray[Any]],
        sets: U64,
        n_rows: int,
        *,
        is_outer: bool = False,
    ) -> None:
        self._encodings, self._arrays, self._is_outer = encodings, arrays, is_outer
        self.sets, self.n_rows = sets, n_rows

    @property
    def column_ids(self) -> AbstractSet[int]:
        return self._arrays.keys()

    @cached_property
    def columns(self) -> dict[int, Value]:  # type: ignore[override]
        """The decoded columns."""
        return {column: self.take(column, None) for column in self._arrays}

    def has(self, column: int) -> bool:
        return column in self._arrays

    def take(self, column: int, rows: I64 | None) -> Value:
        encoding, stored = self._encodings[column], self._arrays[column]
        if rows is None:
            stored = stored[: self.n_rows]
        else:
            stored = stored.take(np.minimum(rows.view(np.uint64), len(stored) - 1).view(np.int64))
        numbers = np.maximum(stored, 1).astype(np.int64)
        numbers += encoding.base
        return encoding.operand.value(
            encoding.type, numbers, stored != 0 if self.domain(column).is_nullable else None
        )

    def domain(self, column: int) -> Domain:
        each = self._encodings[column].operand
        return Domain(each.low, each.high, each.is_nullable or self._is_outer, each.scale, each.dictionary)

    def lane(self, column: int) -> Lane:
        return Lane(self._arrays[column], self._encodings[column].base)

    @cached_property
    def with_null_row(self) -> HeldRows:
        return NarrowRows(self._encodings, self._arrays, self.sets[:1], self.n_rows + 1, is_outer=True)
