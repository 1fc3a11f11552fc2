"""Fill in the identity values of a write, which may have to wait for a counter."""

from collections.abc import Mapping, Sequence

import numpy as np
from msgspec.structs import replace

from crescando.client.execution.backend import Backend, Claim
from crescando.client.execution.claims import (
    furthest,
    furthest_of,
    identities_of,
    may_have_applied,
    values_of,
)
from crescando.client.execution.current_values import CurrentValues
from crescando.client.futures.promise import Promise
from crescando.client.futures.waiting import Steps
from crescando.compute.statement.partition import position_of, ring_positions, with_positions
from crescando.compute.statement.ranges import ranges_of_positions
from crescando.compute.statement.shape import Row
from crescando.roles.protocol.requests import Request
from crescando.schema import ColumnDef, TableSchema
from crescando.types import KeyRange

TENTATIVE_MIN = 64
"""A failed insert returns so many values or more. PostgreSQL would have used only those up to the failure."""


class Generation:
    """Reserves a value for each NULL in the identity columns of some writes.

    The values follow the keys that the writes have supplied so far, and the `earlier` ones of their
    transaction, by column id. Such values are only claimed (see `claims`), and the caller must `settle` them.
    If it `may_return` many values after a failure, the caller must also `conclude` it.

    Attributes
    ----------
    is_needed : bool
        Whether there is any NULL to replace.
    has_keys : bool
        Whether there is any supplied key that may move its counter.
    """

    def __init__(
        self,
        backend: Backend,
        current: CurrentValues,
        writes: Sequence[Request],
        earlier: Mapping[int, int] | None = None,
        *,
        may_return: bool = False,
    ) -> None:
        self._backend, self._writes = backend, writes
        self._wanted: list[tuple[int, TableSchema, ColumnDef, int, int | None]] = []
        self._promises: list[Promise[range]] | None = None
        self._claims: list[tuple[ColumnDef, Claim]] = []
        self.current, self.has_keys = current, False
        keys: dict[tuple[int, int], int | None] = {}
        for step, write in enumerate(writes):
            for column in identities_of(write):
                assert write.schema is not None
                key, at = furthest_of(write, column), (write.schema.id, column.id)
                keys[at] = key = furthest(column, (key, keys.get(at), (earlier or {}).get(column.id)))
                if key is not None and not current.may_advance(write.schema, column):
                    key = None
                self.has_keys |= key is not None
                if n := n_missing(write, column):
                    current.check_generation(write.schema, column)
                    self._wanted.append((step, write.schema, column, n, key))
        self.is_needed = bool(self._wanted)
        self.is_tentative = (
            may_return
            and self.is_needed
            and not self.has_keys
            and sum(x[3] for x in self._wanted) >= TENTATIVE_MIN
        )
        self._tentative: list[Claim] = []

    @property
    def is_started(self) -> bool:
        """Whether the values have been requested."""
        return self._promises is not None

    def start(self) -> list[Promise[range]]:
        """Request the values, once. The promises are already done if the store's reserve suffices."""
        if self._promises is None:
            self._promises = []
            for _, schema, column, n, beyond in self._wanted:
                if self.is_tentative:
                    self._tentative.append(
                        self._backend.sequences.claim_values(schema, column, n, None, is_tentative=True)
                    )
                    self._promises.append(self._tentative[-1].values)
                elif beyond is None:
                    self._promises.append(
                        self._backend.sequences.take_values(schema, column, n, None, is_exact=True)
                    )
                else:
                    self._claims.append(
                        (column, self._backend.sequences.claim_values(schema, column, n, beyond))
                    )
                    self._promises.append(self._claims[-1][1].values)
        return self._promises

    def writes(self) -> list[Request]:
        """Return the complete writes, once the promises are done. Raises `SchemaChanged` if one is stale."""
        for (_, schema, column, _, _), promise in zip(self._wanted, self.start(), strict=True):
            self.current.record(schema, column, promise.result()[-1])
        return self.with_values(self.values())

    def values(self) -> list[range]:
        """Return the values, once the promises are done."""
        return [each.result() for each in self.start()]

    def expected_values(self) -> list[range] | None:
        """Before `start`, predict `values` if that is possible."""
        expected: list[range] = []
        last: dict[tuple[int, int], int] = {}
        for _, schema, column, n, beyond in self._wanted:
            beyond = furthest(column, (beyond, last.get((schema.id, column.id))))
            if not (values := self._backend.sequences.expected_values(schema, column, n, beyond)):
                return None
            expected.append(values)
            last[schema.id, column.id] = values[-1]
        return expected

    def with_values(self, all_values: Sequence[range]) -> list[Request]:
        """Return the writes as they are with some `values`."""
        from crescando.client.execution.generated import with_generated

        writes = list(self._writes)
        for (step, schema, column, _, _), values in zip(self._wanted, all_values, strict=True):
            writes[step] = with_identities(writes[step], schema, column, values)
        for step in {step for step, schema, *_ in self._wanted if schema.has_generated}:
            writes[step] = with_generated(writes[step])
        return writes

    def steps(self) -> Steps[list[Request]]:
        """Wait for the values and return the complete writes."""
        yield from self.start()
        return self.writes()

    def settle(self, used: Mapping[int, int] | None = None) -> list[Promise[None]]:
        """Settle the claims: keep the values up to those `used`, by column id, and return the others."""
        claims, self._claims = self._claims, []
        return [claim.settle((used or {}).get(column.id)) for column, claim in claims]

    def conclude(self, error: BaseException | None) -> None:
        """Keep the tentative values, unless the writes have failed without effect."""
        claims, self._tentative = self._tentative, []
        for each in claims:
            is_used = may_have_applied(error) and each.values.done() and not each.values.exception()
            each.settle(each.values.result()[-1] if is_used else None)


def with_identities(write: Request, schema: TableSchema, column: ColumnDef, values: range) -> Request:
    """Return an insert with generated values in place of the NULLs of a column."""
    from crescando.client.execution.defaults import filled

    if type(write.parameters) is Row:
        return with_value(write, write.parameters, schema, column, values[0])
    index, columns, ranges = write.shape.columns.index(column.id), [*write.parameters], write.ranges
    columns[index] = filled(columns[index], values)
    if column.name == schema.partition_key:
        positions = ring_positions(schema, columns[index])
        columns = list(with_positions(schema, tuple(columns[: len(write.shape.columns)]), positions))
        ranges = ranges_of_positions(positions)
    return replace(write, parameters=tuple(columns), ranges=ranges)


def with_value(write: Request, row: Row, schema: TableSchema, column: ColumnDef, value: int) -> Request:
    """Return an insert of one row with a generated value filled in."""
    values, ranges = list(row.values), write.ranges
    values[write.shape.columns.index(column.id)] = value
    if column.name == schema.partition_key:
        ranges = (KeyRange(position := position_of(schema, value), position),)
    return replace(write, parameters=Row(row.types, tuple(values)), ranges=ranges)


def n_missing(write: Request, column: ColumnDef) -> int:
    """Return the number of rows of an insert that need a generated value."""
    if type(write.parameters) is Row:
        return int(furthest_of(write, column) is None)
    valid = values_of(write, column).valid
    return 0 if valid is None else len(valid) - int(np.count_nonzero(valid))
