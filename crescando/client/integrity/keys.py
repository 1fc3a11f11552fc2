"""Unique keys that are computed from a row: by expressions, under a predicate, or with NULL as a value."""

from collections.abc import Mapping, Sequence
from typing import Any

import numpy as np

from crescando.catalog.constraints import Unique
from crescando.client.data.column_rows import ColumnRows
from crescando.client.execution.local_rows import hashable
from crescando.compute.columns.sort_keys import I64
from crescando.compute.expressions.evaluate import matches
from crescando.compute.expressions.row_hash import hash_each
from crescando.compute.expressions.values import to_column
from crescando.compute.scalar.terms import compile_term
from crescando.compute.statement.functions import Cause
from crescando.compute.statement.shape import Apply, Column, Parameter, Term
from crescando.expressions.binder.bind import Binder
from crescando.expressions.parameters import literal_type
from crescando.expressions.parser import parse_where
from crescando.expressions.values.columns import take
from crescando.schema import DataType, TableSchema

NULL = ()
"""Stands for a NULL that equals itself, since None among a key's values exempts the row."""

_EXEMPT = (None,)


class ComputedKey:
    """Such a key, bound to one version of its table. A `BoundCheck` rejects the rows on which it fails.

    Attributes
    ----------
    indices : tuple of int
        The positions in a row of the columns that it depends on.
    expressions, where
        Its parts and its predicate, if any.
    types : list of DataType
        The type of each part.
    """

    def __init__(self, unique: Unique, schema: TableSchema) -> None:
        self.unique, binder = unique, Binder(schema, {})
        self.indices = tuple(map(schema.column_names.index, unique.columns))
        self.expressions = list(map(parse_where, unique.index.keys))
        self.where = parse_where(unique.where) if unique.where else None
        self._terms = list(map(binder.key, self.expressions))
        self.types = [each.type for each in self._terms]
        self._where = None if self.where is None else binder.predicate(self.where)
        self._parameters = parameters = tuple(slot.stored for slot in binder.slots)
        self._ids = [schema.columns[index].id for index in self.indices]
        positions = {column: at for at, column in enumerate(self._ids)}
        self._parts = [compile_term(each, positions, parameters) for each in self._terms]
        self._test = None if self._where is None else compile_term(self._where, positions, parameters)

    def of_inputs(self, inputs: Sequence[Any]) -> tuple[Any, ...]:
        """Return the key's values for a tuple that begins with the columns `indices`."""
        if self._test is not None and self._test(inputs) is not True:
            return _EXEMPT
        values = hashable([part(inputs) for part in self._parts])
        if Cause in map(type, values):
            return _EXEMPT
        return values if self.unique.are_nulls_distinct else tuple([NULL if x is None else x for x in values])

    def of_row(self, row: Sequence[Any]) -> tuple[Any, ...]:
        """Return the key's values for a complete row."""
        return self.of_inputs([row[index] for index in self.indices])

    def of_columns(self, columns: Mapping[str, Column]) -> list[Column]:
        """Return the key's values for those rows that are not exempt."""
        return self.with_rows(columns)[0]

    def with_rows(self, columns: Mapping[str, Column]) -> tuple[list[Column], I64]:
        """Like `of_columns`, with the numbers of those rows."""
        inputs = [columns[name] for name in self.unique.columns]
        n_rows = len(next(iter(columns.values())))
        rows = ColumnRows(dict(zip(self._ids, inputs, strict=True)), n_rows)
        kept = np.arange(n_rows)
        if self._where is not None:
            kept = matches(rows.evaluated(self._where, self._parameters), n_rows)[0].nonzero()[0]
            rows = ColumnRows({key: take(each, kept) for key, each in rows.columns.items()}, len(kept))
        parts = [to_column(rows.evaluated(each, self._parameters)) for each in self._terms]
        masks = [each.valid for each in parts if each.valid is not None and self.unique.are_nulls_distinct]
        if not masks:
            return parts, kept
        is_complete = np.all(masks, axis=0)
        return [each.keep(is_complete) for each in parts], kept[is_complete]

    def among(self, columns: Sequence[Sequence[Any]], seed: int) -> tuple[Term, tuple[Any, ...]]:
        """Like `TableLayout.among`. Only the parameters of the predicate depend on the values."""
        parameters, are_nulls_distinct = list(self._parameters), self.unique.are_nulls_distinct

        def parameter(value: Any, kind: DataType) -> Parameter:
            parameters.append(value)
            return Parameter(len(parameters) - 1, kind, type(value) is tuple)

        tests = [] if self._where is None else [self._where]
        for term, values in zip(self._terms, columns, strict=True):
            listed = tuple(each for each in dict.fromkeys(values) if each != NULL)
            test = _test("in", term, parameter(listed, literal_type(term.type)))
            tests.append(test if are_nulls_distinct else _test("or", test, _test("is_null", term)))
        if len(columns) > 1 or not are_nulls_distinct:
            hashes = hash_each(seed, list(map(with_nulls, zip(*columns, strict=True))))
            hashed = Apply("hash_row", (parameter(seed, DataType.INT64), *self._terms), DataType.INT64)
            tests.append(_test("in", hashed, parameter(tuple(hashes), DataType.INT64)))
        return _test("and", *tests) if len(tests) > 1 else tests[0], tuple(parameters)


def with_nulls(values: Sequence[Any]) -> tuple[Any, ...]:
    """Return a key's values with None in place of `NULL`."""
    return tuple([None if each == NULL else each for each in values])


def _test(op: str, *args: Term) -> Term:
    return Apply(op, args, DataType.BOOL)
