"""Turns the result of one part of a cut into a condition on the read of another."""

from collections.abc import Sequence
from enum import Enum, auto
from typing import Any, NamedTuple

import numpy as np

from crescando.catalog.datatypes.arrays import array_type
from crescando.compute.expressions.python_values import python_value, python_values
from crescando.compute.expressions.values import from_column, to_column
from crescando.compute.statement.shape import Column
from crescando.errors import StatementError
from crescando.expressions.expression import Expr, InList, Literal, Placeholder, call, connect
from crescando.expressions.parameters import type_constant
from crescando.query.cut.edges import NULL_SAFE, KeyTest, has_ranges
from crescando.query.cut.remainder import Answers, Remainder
from crescando.query.execute.interpreter.lists import elements_of
from crescando.query.execute.interpreter.vectors import DeclinedError
from crescando.query.execute.plans import ParamValues
from crescando.query.execute.running import StatementRun
from crescando.query.logical import plan, walk
from crescando.query.logical.building import selecting
from crescando.query.rewrite.first_rows import RowsWanted
from crescando.query.typer import KeptTypes, TypedColumn
from crescando.schema import DataType
from crescando.sql.constant import StoredList

_KEY_BYTES = 10
"""What a key adds to a request, apart from its characters."""

_BUCKET_ROWS_MIN = 8
"""Ranking the rows of smaller buckets costs more than returning them."""


class KeyForm(Enum):
    """How a read receives keys."""

    LIST = auto()
    BOUNDS = auto()
    """As their least and their greatest."""
    BUCKETS = auto()
    """As bounds, and as the borders of `edges.Buckets`."""


class KeyFilter:
    """A `KeyTest` with its parameters, whose names have a `number`. It is thread-safe.

    In ``orders JOIN (SELECT ...) top ON orders.customer = top.id``, the subquery is the source, and its ids
    are the keys. The read of ``orders`` is the target. It gains the condition ``customer IN :keys``, or
    ``customer BETWEEN :low AND :high`` if the keys are too many to send.

    Attributes
    ----------
    source, target : plan.Query
        The query whose result has the keys, and the fragment that they restrict.
    """

    def __init__(self, test: KeyTest, number: int, columns: Sequence[TypedColumn], types: KeptTypes) -> None:
        self.test, self.source, self.target = test, test.keys.scan.query, test.fragment
        self._listed, self._low, self._high = (f"\0{name} {number}" for name in ("keys", "low", "high"))
        self._borders = f"\0borders {number}"
        scan, term = test.keys.scan, test.keys.term
        self._key: int | Remainder
        if field := walk.as_field(term):
            self._key = scan.positions[scan.fields.index(field)]
        else:
            rows: plan.Operator = plan.SubqueryScan(scan.fields, scan.query, scan.positions)
            if test.keys.has_null_row:
                rows = plan.Join(rows, plan.OneRow(()), "FULL", Literal(False))
            self._key = Remainder(selecting(rows, [term], scan.query.location), {self.source: columns}, types)

    @property
    def is_equality(self) -> bool:
        """Whether a row must equal one of the keys."""
        return self.test.op in ("=", NULL_SAFE)

    def condition(self, form: KeyForm) -> Expr:
        """Return the condition on the rows of its fragment."""
        probe, op = self.test.probe, self.test.op
        if form is KeyForm.LIST:
            test: Expr = InList(probe, Placeholder(self._listed))
        elif self.is_equality:
            test = probe.between(Placeholder(self._low), Placeholder(self._high))
        else:
            test = call(op, probe, Placeholder(self._low if op in (">", ">=") else self._high))
        return connect("or", test, probe.is_null()) if op == NULL_SAFE else test

    def bucket(self) -> Expr:
        """Return the number of a row's bucket."""
        probe, kind = self.test.probe, self._border_type
        return call(
            "array_bucket", probe.engine_cast(kind), Placeholder(self._borders).engine_cast(array_type(kind))
        )

    @property
    def _border_type(self) -> DataType:
        return DataType.INT64 if self.test.probe_type.is_integer else self.test.probe_type

    def borders(self, keys: Column) -> dict[int | str, Any] | None:
        """Return the parameter of `bucket`, the first value of each bucket, unless one is out of range."""
        firsts = keys.values + 1 if self.test.op in (">", "<=") else keys.values
        borders = Column(self._border_type, firsts)
        if firsts[-1] < keys.values[-1] or _constant(borders, -1) is None:
            return None
        return {self._borders: tuple(python_values(borders))}

    def keys(self, run: StatementRun, values: ParamValues, answers: Answers) -> Column | None:
        """Return the distinct keys without NULL, or None if they cannot be computed."""
        if isinstance(self._key, int):
            column = answers[self.source]._columns[self._key]
        elif (computed := self._key.interpreted(run, values, answers)) is not None:
            (column,) = computed._columns
        else:
            return None
        if self.test.keys.are_elements:
            try:
                column = to_column(elements_of(from_column(column))[0])
            except DeclinedError:
                return None
        known = column.values if column.valid is None else column.values[column.valid]
        if column.type.is_float and np.isnan(known).any():
            return None
        known = np.sort(known)  # `np.unique` hashes first, which takes several times as long.
        is_first = np.append(True, known[1:] != known[:-1])[: len(known)]
        return Column(column.type, known[is_first], None, column.dictionary)

    def restriction(self, keys: Column, keys_max: int, bytes_max: int) -> Restriction | None:
        """Return the keys as a list within some limits, or else as bounds if their type has any."""
        n_bytes = _KEY_BYTES * len(keys)
        if keys.type.is_textual and len(keys):
            n_bytes += int(keys.strings.lengths[keys.values].sum())
        if not len(keys) or (self.is_equality and len(keys) <= keys_max and n_bytes <= bytes_max):
            return Restriction(self, KeyForm.LIST, {self._listed: self._as_list(keys)}, keys)
        if not (has_ranges(keys.type) and has_ranges(self.test.probe_type)):
            return None
        low, high = (_constant(keys, at) for at in (0, -1))
        if low is None or high is None:
            return None
        return Restriction(self, KeyForm.BOUNDS, {self._low: low, self._high: high}, keys)

    def _as_list(self, keys: Column) -> tuple[Any, ...]:
        probe, kind = self.test.probe_type, keys.type
        if probe.is_numeric and not (probe is kind or (probe.is_integer and kind.is_integer)):
            return tuple(python_values(keys))
        stored: list[Any] = keys.to_list()
        canonical = kind.descriptor.canonical
        return StoredList(map(canonical, stored) if canonical else stored)


def _constant(keys: Column, at: int) -> object:
    """Return a key as a Python value, unless that has another meaning, as for an infinite timestamp."""
    stored = keys.values[at].item()
    try:
        value: Any = python_value(keys.type, stored)
        return value if type_constant(value, keys.type)[1] == stored else None
    except StatementError, OverflowError, ValueError:
        return None


class Restriction(NamedTuple):
    """The condition that one execution adds to a read, with its `parameters`."""

    filter: KeyFilter
    form: KeyForm
    parameters: dict[int | str, Any]
    keys: Column

    def covers(self, keys: Column | None) -> bool:
        """Return whether it also keeps the rows for other keys."""
        if keys is None or not len(keys):
            return keys is not None
        if self.form is not KeyForm.BOUNDS:
            return set(keys.to_list()).issubset(self.keys.to_list())
        return bool(self.keys.values[0] <= keys.values[0] and keys.values[-1] <= self.keys.values[-1])


def with_buckets(restrictions: list[Restriction], keys_max: int, bytes_max: int) -> list[Restriction]:
    """Add borders to the restrictions of one read, if all inequalities have keys, but not too many."""
    bounds = [each for each in restrictions if each.filter.test.buckets and each.form is KeyForm.BOUNDS]
    if not bounds or not (buckets := bounds[0].filter.test.buckets) or len(bounds) < buckets.n_tests:
        return restrictions
    n_borders = sum(len(each.keys) for each in bounds)
    n_partitions = max((len(each.keys) for each in restrictions if each.filter.is_equality), default=1)
    if n_borders * n_partitions * _BUCKET_ROWS_MIN > keys_max or n_borders * _KEY_BYTES > bytes_max:
        return restrictions
    found = [each for each in restrictions if not each.filter.test.buckets]
    for each in bounds:
        if (borders := each.filter.borders(each.keys)) is None:
            return restrictions
        found.append(each._replace(form=KeyForm.BUCKETS, parameters=each.parameters | borders))
    return found


def first_rows_of(restrictions: Sequence[Restriction]) -> RowsWanted | None:
    """Return the rows that a read needs, if its restrictions have buckets."""
    filters = [each.filter for each in restrictions if each.form is KeyForm.BUCKETS]
    if not filters or not (buckets := filters[0].test.buckets):
        return None
    return buckets.wanted._replace(
        partition=[*buckets.wanted.partition, *(each.bucket() for each in filters)]
    )
