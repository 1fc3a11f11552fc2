"""Reads of rows by the values of a key, in a form that a round can combine and a commit can validate."""

from collections.abc import Callable, Collection, Iterable, Sequence
from itertools import chain
from typing import Any

from crescando.client.execution.local_rows import hashable
from crescando.client.integrity.keys import ComputedKey
from crescando.client.transactions.buffer.layout import (
    Parts,
    Predicate,
    TableLayout,
    Values,
    inputs_of,
    projector,
)
from crescando.client.transactions.buffer.reads import RecordedRead, check_shape
from crescando.compute.expressions.row_hash import hash_each
from crescando.compute.statement.ranges import key_ranges
from crescando.compute.statement.shape import Kind, Projection, Shape, Term
from crescando.expressions.binder.key_ranges import RangeResolver
from crescando.roles.protocol.requests import Request
from crescando.types import FULL_RING

Found = dict[Values, list[Values]]
"""The rows that have each combination of values."""

ROUTED_MAX = 1 << 16
"""More keys are read from the whole ring, since placing each would take longer than the scan."""

RANGE_MIN = 1 << 11
"""So many consecutive integers are read as a range."""


class Lookup:
    """Finds the rows of one table by their values of the key `indices`, and returns `outputs` of them."""

    def __init__(self, layout: TableLayout, indices: Parts, outputs: Sequence[int]) -> None:
        self.layout, self.indices, self.outputs = layout, indices, tuple(outputs)
        self._terms = [layout.refs[index] for index in outputs]
        self._projections = tuple(Projection(str(n), term) for n, term in enumerate(self._terms))
        self._positions, self._nothing = list(map(outputs.index, inputs_of(indices))), layout.nothing
        self._shapes: dict[Any, Any] = {}
        self._project: Callable[[Values], Values] | None = None
        self.of_one: Shape | None = None
        """The read of one combination of values, which are its parameters. A computed key has none."""
        if isinstance(indices, ComputedKey):
            self._project, self._equal = indices.of_inputs, None
            return
        if list(outputs) == list(range(len(layout.ids))):
            self._project = projector(layout, indices)
        self._equal = layout.equal(indices)
        self._resolver = RangeResolver(layout.schema, self._equal)
        self.of_one = self.statement([(None,) * len(indices)], 0)[0]

    @staticmethod
    def of(layout: TableLayout, indices: Parts, outputs: tuple[int, ...]) -> Lookup:
        """Return the one instance for these columns, by which a round groups its lookups."""
        found: Lookup | None = layout.lookups.get((indices, outputs))
        return found or layout.lookups.setdefault((indices, outputs), Lookup(layout, indices, outputs))

    @staticmethod
    def by_key(layout: TableLayout) -> Lookup:
        """Return the lookup of whole rows by their primary key."""
        if (found := layout.lookups.get("key")) is None:
            columns = tuple(range(len(layout.ids)))
            found = layout.lookups["key"] = Lookup.of(layout, tuple(layout.key_indices), columns)
        return found

    @staticmethod
    def probing(layout: TableLayout, indices: Parts) -> Lookup:
        """Return the lookup that returns only its columns, followed by the primary key."""
        return Lookup.of(layout, indices, (*inputs_of(indices), *layout.key_indices))

    def statement(
        self, values: Collection[Values], seed: int, *, is_check: bool = False
    ) -> tuple[Shape, Values]:
        """Return the read or check of distinct values. Without any, it only confirms the schema version."""
        layout = self.layout
        if not values:
            return self._nothing.shape, self._nothing.parameters
        where: Term | None
        if len(values) == 1 and self._equal is not None:
            (parameters,), where = values, self._equal
        else:
            columns = list(zip(*values, strict=True))
            where, parameters = self._consecutive(columns) or layout.among(self.indices, columns, seed)
        key = len(values) == 1, len(parameters), is_check
        if (shape := self._shapes.get(key)) is None:
            shape = layout.shape(Kind.READ, where, projections=self._projections)
            shape = self._shapes[key] = (
                check_shape(shape, where, self._terms, len(parameters)) if is_check else shape
            )
        return shape, (*parameters, seed) if is_check else parameters

    def _consecutive(self, columns: Sequence[Values]) -> Predicate | None:
        """Return the range that has exactly these values, if they are many integers without a gap."""
        if len(values := columns[0]) < RANGE_MIN or isinstance(self.indices, ComputedKey) or len(columns) > 1:
            return None
        if not self.layout.types[self.indices[0]].is_integer or set(map(type, values)) != {int}:
            return None
        low, high = min(values), max(values)
        return self.layout.between(self.indices[0], low, high) if high - low + 1 == len(set(values)) else None

    def read(
        self, values: Collection[Values], seed: int, *, is_check: bool = False, is_routed: bool = True
    ) -> Request:
        """Return the request of a `statement`. Unless it `is_routed`, it covers the whole ring."""
        if not values:
            return self._nothing
        (shape, parameters), schema = self.statement(values, seed, is_check=is_check), self.layout.schema
        if not is_routed or len(values) > ROUTED_MAX:
            return Request(shape, parameters, (FULL_RING,), schema=schema)
        if len(values) == 1 and self._equal is not None:
            return Request(shape, parameters, self._resolver.ranges_of(parameters), schema=schema)
        return Request(shape, parameters, key_ranges(schema, shape.where, parameters), schema=schema)

    def check(self, expected: Found, seed: int, *, is_routed: bool = True) -> RecordedRead:
        """Return what a commit must validate: that these values still have exactly these rows."""
        request = self.read(expected, seed, is_check=True, is_routed=is_routed)
        rows = [*chain.from_iterable(expected.values())]
        digest = sum(hash_each(seed, rows)) if rows else 0
        return RecordedRead(request, request, (), (), digest=digest)

    def grouped(self, rows: Iterable[Values]) -> Found:
        """Return the rows of a read by their values."""
        found: Found = {}
        for row in rows:
            values = self._project(row) if self._project else hashable(map(row.__getitem__, self._positions))
            found.setdefault(values, []).append(row)
        return found
