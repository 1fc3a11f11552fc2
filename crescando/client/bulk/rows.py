"""Vectorized set operations on rows of typed columns, and lookups of stored rows, for validating loads."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass

import numpy as np

from crescando.client.execution.dispatcher import Dispatcher
from crescando.client.execution.merge import merged_groups, rows_answer
from crescando.client.futures.pending import Pending
from crescando.client.futures.waiting import Steps
from crescando.client.integrity.keys import ComputedKey
from crescando.engine.columns.dtypes import PHYSICAL
from crescando.engine.columns.sort_keys import I64, Mask
from crescando.engine.expressions.distinct import equality_keys, factorise
from crescando.engine.expressions.python_values import python_values
from crescando.engine.expressions.values import from_column
from crescando.engine.statement.shape import Column, Kind, Shape, decode_parameters, encode_parameters
from crescando.errors import ReadFailedError
from crescando.expressions.binder.template import Prepared, Template
from crescando.expressions.expression import ColumnName, Expr, call, param
from crescando.expressions.values.columns import concatenate, take
from crescando.schema import TableSchema

LISTED_MAX = 262_144
"""Up to this many values are looked up with an IN list. For more, storage returns the whole column."""

SLICES_MAX = 4_096
"""A read that exceeds the size limit of a result is split by hash, into at most this many."""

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


def stored_rows(
    dispatcher: Dispatcher,
    table: TableSchema,
    names: Sequence[str],
    matching: Rows | None = None,
    *,
    is_distinct: bool = False,
    key: ComputedKey | None = None,
) -> Steps[Rows]:
    """Read columns of a table: all rows, or those whose first columns equal a row of `matching`.

    `matching` must have no NULLs. With `is_distinct`, storage may omit repeated rows. With `key`,
    `matching` has values of that key instead, and further rows may be returned.
    """
    names = tuple(dict.fromkeys(names))
    parts = [Rows.empty(table, names)]
    if matching is not None and not len(matching):
        return parts[0]
    outputs = tuple((name, ColumnName(name)) for name in names)
    bytes_max = dispatcher.backend.request_bytes_max
    terms = key.expressions if key else [term for _, term in outputs]
    restricted, params = (None, []) if matching is None else _filter(terms, matching, bytes_max)
    if key and key.where is not None:
        restricted = key.where if restricted is None else key.where & restricted
    slices = [(0, 1)]
    while slices:
        number, n_slices = slices.pop()
        where = restricted
        if n_slices > 1:
            hashed = abs(call("hash_row", 0, *(term for _, term in outputs)) % n_slices) == number
            where = hashed if where is None else where & hashed
        template = (
            Template(Kind.READ, where, group_by=outputs)
            if is_distinct
            else Template(Kind.READ, where, outputs)
        )
        pending = Pending()
        dispatcher.backend.submit_batch((Prepared(template, table, bytes_max).request(params),), (pending,))
        yield pending.outcome
        if isinstance(pending.exception(), ReadFailedError) and n_slices < SLICES_MAX:
            slices += [(number + index * n_slices, 4 * n_slices) for index in range(4)]
            continue
        outcome = pending.result()
        columns = merged_groups(outcome) if is_distinct else rows_answer()(outcome)._columns
        part = Rows(dict(zip(names, columns, strict=True)))
        if matching is not None and key is None:
            part = part.keep(part.only(names[: len(matching.columns)]).find_in(matching) >= 0)
        parts.append(part)
    return Rows.join(parts)


def _filter(terms: Sequence[Expr], matching: Rows, bytes_max: int) -> tuple[Expr | None, list[object]]:
    """Return a predicate, with its parameters, that holds for at least the matching rows."""
    where: Expr | None = None
    params: list[object] = []
    for term, column in zip(terms, matching.columns.values(), strict=False):
        first = len(params)
        if column.type.is_float or not (column.valid is None or column.valid.all()):
            continue  # NaN equals NaN in a constraint, and NULL may equal NULL.
        if len(column) <= LISTED_MAX and _listed_bytes(column) <= bytes_max // 4:
            condition = term.isin(param(first))
            params.append(python_values(column))
        elif not column.type.is_textual:
            condition = term.between(param(first), param(first + 1))
            params += python_values(take(column, np.array([column.values.argmin(), column.values.argmax()])))
        else:
            continue
        where = condition if where is None else where & condition
        if len(params) > 2:
            break
    return where, params


def _listed_bytes(column: Column) -> int:
    """Return at least the encoded size of a column's values."""
    n_bytes = 16 * len(column)
    return (
        n_bytes + int(np.diff(column.strings.offsets)[column.values].sum())
        if column.type.is_textual
        else n_bytes
    )
