"""Find the rows of a table that match a batch of keys, in one scan and without an index."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, NamedTuple

import numpy as np
from msgspec.structs import replace

from crescando.client.bulk.rows import Rows
from crescando.client.data.arrow_stored import expanded_bytes
from crescando.client.table import Table
from crescando.compute.columns.sort_keys import I64
from crescando.compute.expressions.constants import as_value
from crescando.compute.expressions.python_values import python_values
from crescando.compute.expressions.row_hash import hash_rows
from crescando.compute.expressions.values import from_column
from crescando.compute.statement.shape import Column
from crescando.errors import ReadFailedError, TypeMismatchError
from crescando.expressions.expression import Expr, call, col, connect, param
from crescando.expressions.values.columns import column_from_list
from crescando.expressions.values.fitting import normalised_column
from crescando.expressions.values.spellings import canonical_column
from crescando.roles.protocol.requests import Isolation
from crescando.schema import ColumnDef, DataType
from crescando.sql.column_input import precision_of

KEY_BYTES_MAX = 8 << 20
"""More keys than this are divided, to stay below the size limit of a request."""


class Matches(NamedTuple):
    """The matches of each key: `counts` consecutive `rows`, from `starts`."""

    rows: Rows
    starts: I64
    counts: I64


@dataclass(frozen=True, slots=True)
class Matcher:
    """Looks up `columns` by `keys`."""

    keys: tuple[str, ...]
    columns: tuple[str, ...]
    isolation: Isolation
    timeout_s: float | None

    def find(self, table: Table, values: Sequence[list[Any]]) -> Matches:
        """Return the matches of keys that are given as one list for each column."""
        pairs = zip(self.keys, values, strict=True)
        wanted = Rows({name: _key_column(each, table.schema.column(name)) for name, each in pairs})
        distinct = wanted.without_nulls()
        distinct = distinct.distinct() if len(distinct) else distinct
        found, numbers = self._read(table, distinct)
        # A NULL key has the number -1, and so gets the last count, which is 0.
        counts, wanted_numbers = np.bincount(numbers, minlength=len(distinct) + 1), wanted.find_in(distinct)
        rows = found.take(np.argsort(numbers, kind="stable"))
        return Matches(rows, (np.cumsum(counts) - counts)[wanted_numbers], counts[wanted_numbers])

    def _read(self, table: Table, keys: Rows) -> tuple[Rows, I64]:
        """Return the rows that match distinct keys, and the number of each row's key."""
        if not len(keys):
            return Rows.empty(table.schema, self.columns), np.zeros(0, np.int64)
        if len(keys) > 1 and expanded_bytes(keys.columns.values()) > KEY_BYTES_MAX:
            return self._read_halves(table, keys)
        names = list(dict.fromkeys([*self.keys, *self.columns]))
        try:
            answer = table.select(
                list(map(col, names)), *_predicate(keys), isolation=self.isolation, timeout_s=self.timeout_s
            )
        except ReadFailedError:  # The result is too large.
            if len(keys) == 1:
                raise
            return self._read_halves(table, keys)
        found = Rows(dict(zip(names, answer._columns, strict=True)))
        numbers = Rows({name: canonical_column(found.columns[name]) for name in self.keys}).find_in(keys)
        return found.only(self.columns).keep(numbers >= 0), numbers[numbers >= 0]

    def _read_halves(self, table: Table, keys: Rows) -> tuple[Rows, I64]:
        middle = len(keys) // 2
        first, first_numbers = self._read(table, keys.take(np.arange(middle)))
        second, second_numbers = self._read(table, keys.take(np.arange(middle, len(keys))))
        return Rows.join([first, second]), np.concatenate([first_numbers, second_numbers + middle])


def _predicate(keys: Rows) -> tuple[Expr, list[object]]:
    """Return a predicate, with its parameters, that holds for the rows with these keys and few others."""
    terms = list(map(col, keys.columns))
    lists: list[object] = [python_values(keys.only([name]).distinct().columns[name]) for name in keys.columns]
    # The lists alone would admit every combination of their values.
    hashed = {name: each for name, each in keys.columns.items() if not each.type.descriptor.canonical}
    if len(hashed) > 1:
        terms.append(call("hash_row", 0, *map(col, hashed)))
        lists.append(
            hash_rows([as_value([0], DataType.INT64), *map(from_column, hashed.values())]).data.tolist()
        )
    return connect("and", *(term.isin(param(index)) for index, term in enumerate(terms))), lists


def _key_column(values: list[Any], definition: ColumnDef) -> Column:
    """Convert keys to the form in which equal ones are identical. One that no row can have becomes NULL."""
    definition = replace(definition, nullable=True)
    try:
        return _converted(values, definition)
    except TypeMismatchError:
        return _converted([each if _is_valid(each, definition) else None for each in values], definition)


def _is_valid(value: object, definition: ColumnDef) -> bool:
    try:
        _converted([value], definition)
    except TypeMismatchError:
        return False
    return True


def _converted(values: list[Any], definition: ColumnDef) -> Column:
    column = column_from_list(values, definition)
    # Storing a float or a time may round it, but comparing must not.
    if column.type is DataType.FLOAT32:
        given = np.array([0.0 if each is None else each for each in values], np.float64)
        if not np.array_equal(given, column.values, equal_nan=True):
            raise TypeMismatchError(f"a key of column {definition.name!r} is no float32")
    if precision_of(definition) is None:
        column = normalised_column(definition, column)
    return canonical_column(column)
