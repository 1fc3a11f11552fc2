"""Vectorized set operations on rows of typed columns."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass

import numpy as np

from crescando.compute.columns.dtypes import PHYSICAL
from crescando.compute.columns.sort_keys import I64, Mask
from crescando.compute.expressions.distinct import equality_keys, factorise
from crescando.compute.expressions.values import from_column
from crescando.compute.statement.shape import Column, Kind, Shape, decode_parameters, encode_parameters
from crescando.expressions.values.columns import concatenate, take
from crescando.schema import TableSchema

_COLUMNS = Shape(Kind.INSERT, 0, 0)
"""Selects the encoding of parameters as columns."""


def encode_columns(columns: tuple[Column, ...]) -> bytes:
    """Serialise columns for another process."""
    return encode_parameters(_COLUMNS, columns)


def decode_columns(data: bytes) -> tuple[Column, ...]:
    """Decode the result of `encode_columns`."""
    return decode_parameters(_COLUMNS, data)


@dataclass(frozen=True, slots=True)
class Rows:
    """One or more columns of equal length, by name. Two sets of rows are compared column by column."""

    columns: Mapping[str, Column]

    @staticmethod
    def empty(table: TableSchema, names: Sequence[str]) -> Rows:
        """Return no rows with some of a table's columns."""
        kinds = {name: table.column(name).type for name in names}
        return Rows({name: Column(kind, np.zeros(0, PHYSICAL[kind])) for name, kind in kinds.items()})

    @staticmethod
    def join(parts: Sequence[Rows]) -> Rows:
        """Concatenate rows; the first part determines the columns."""
        return Rows({name: concatenate([x.columns[name] for x in parts]) for name in parts[0].columns})

    def __len__(self) -> int:
        return len(next(iter(self.columns.values())))

    def only(self, names: Sequence[str]) -> Rows:
        """Return these columns, in this order."""
        return Rows({name: self.columns[name] for name in names})

    def take(self, rows: I64) -> Rows:
        """Return the rows with these numbers."""
        return Rows({name: take(column, rows) for name, column in self.columns.items()})

    def keep(self, kept: Mask) -> Rows:
        """Return the rows that a mask selects."""
        return self if kept.all() else self.take(kept.nonzero()[0])

    def row(self, number: int) -> tuple[object, ...]:
        """Return one row as physical values."""
        return tuple(column.to_list()[0] for column in self.take(np.array([number])).columns.values())

    def without_nulls(self) -> Rows:
        """Return the rows without a NULL, which are those that UNIQUE and FOREIGN KEY apply to."""
        masks = [column.valid for column in self.columns.values() if column.valid is not None]
        return self.keep(np.all(masks, axis=0)) if masks else self

    def groups(self) -> tuple[I64, I64]:
        """Return the first row of each group of equal rows, and each row's group. NULL equals NULL."""
        return factorise([key for x in self.columns.values() for key in equality_keys(from_column(x))])

    def distinct(self) -> Rows:
        """Return each row once."""
        return self.take(self.groups()[0])

    def find_in(self, other: Rows) -> I64:
        """Return, for each row, the number of the first equal row of `other`, or -1."""
        if not len(self) or not len(other):
            return np.full(len(self), -1)
        pairs = zip(other.columns.items(), self.columns.values(), strict=True)
        first, groups = Rows({name: concatenate([theirs, own]) for (name, theirs), own in pairs}).groups()
        found = first[groups[len(other) :]]
        return np.where(found < len(other), found, -1)
