"""Move identity counters past the keys that a write supplies, but only if it stores them.

A write *claims* its furthest key before it is sent, so the counter in the catalog covers the key even if the
client then fails. It *settles* the claim once its outcome is known, which returns what it did not store.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import NamedTuple, cast

import numpy as np
from msgspec.structs import replace

from crescando.client.execution.backend import Backend, Claim
from crescando.client.execution.batches import rows_of
from crescando.client.execution.current_values import CurrentValues
from crescando.client.futures.promise import Promise
from crescando.client.futures.waiting import Steps
from crescando.compute.statement.shape import Column, ColumnRef, Returned, Row
from crescando.roles.protocol.requests import BatchStep, Request, SchemaChanged, WriteOutcome
from crescando.schema import ColumnDef, TableSchema


class SuppliedKey(NamedTuple):
    """The furthest value that one step of a write has in an identity column."""

    schema: TableSchema
    column: ColumnDef
    key: int
    step: int = 0


def identities_of(write: Request | BatchStep) -> list[ColumnDef]:
    """Return the identity columns of an insert or upsert."""
    schema, ids = write.schema, write.shape.columns
    if schema is None or not (schema.has_rules and ids):
        return []
    return [each for each in schema.columns if each.identity and each.id in ids]


def direction(column: ColumnDef) -> int:
    """Return 1 for an ascending identity column, and -1 for a descending one."""
    assert column.identity is not None
    return 1 if column.identity.step > 0 else -1


def furthest(column: ColumnDef, keys: Iterable[int | None]) -> int | None:
    """Return the key that an identity column would generate last, ignoring None."""
    return (max if direction(column) > 0 else min)((x for x in keys if x is not None), default=None)


def furthest_keys(schema: TableSchema, *found: Mapping[int, int | None]) -> dict[int, int]:
    """Merge mappings from the ids of identity columns to their furthest keys."""
    keys = ((x.id, furthest(x, (each.get(x.id) for each in found))) for x in schema.columns if x.identity)
    return {column: key for column, key in keys if key is not None}


def furthest_in(column: ColumnDef, values: Column) -> int | None:
    """Like `furthest`, for a column of values."""
    keys = values.values if values.valid is None else values.values[values.valid]
    return int(keys.max() if direction(column) > 0 else keys.min()) if len(keys) else None


def values_of(write: Request, column: ColumnDef) -> Column:
    """Return one column of an insert or upsert."""
    values: Column = write.parameters[write.shape.columns.index(column.id)]
    return values


def furthest_of(write: Request, column: ColumnDef) -> int | None:
    """Like `furthest`, for one column of an insert or upsert."""
    if type(write.parameters) is Row:
        return cast("int | None", write.parameters.values[write.shape.columns.index(column.id)])
    return furthest_in(column, values_of(write, column))


def supplied_keys(writes: Sequence[Request]) -> Iterator[SuppliedKey]:
    """Yield the furthest value in each identity column of each write."""
    for step, write in enumerate(writes):
        for column in identities_of(write):
            if write.schema is not None and (key := furthest_of(write, column)) is not None:
                yield SuppliedKey(write.schema, column, key, step)


def keys_by_id(schema: TableSchema, keys: Mapping[int, int]) -> list[SuppliedKey]:
    """Convert the result of `furthest_keys`."""
    return [SuppliedKey(schema, column, keys[column.id]) for column in schema.columns if column.id in keys]


def logged_keys(writes: Sequence[Request], log: Sequence[Request]) -> dict[int, int]:
    """Return the furthest values of `writes` that a transaction has added to its `log`, by column id."""
    found: dict[int, int] = {}
    unchanged = set(map(id, log))
    for column in {each.id: each for write in writes for each in identities_of(write)}.values():
        proposed = [each for each in writes if column.id in each.shape.columns]
        keys = [furthest_of(each, column) for each in proposed if id(each) in unchanged]
        # The log has rewritten the others, and also holds the rows that updates have moved.
        others = [values_of(each, column).values for each in proposed if id(each) not in unchanged]
        if others and (logged := [values_of(x, column).values for x in log if column.id in x.shape.columns]):
            common = np.intersect1d(np.concatenate(others), np.concatenate(logged))
            keys.append(furthest_in(column, Column(column.type, common)))
        if (key := furthest(column, keys)) is not None:
            found[column.id] = key
    return found


def may_have_applied(error: BaseException | None) -> bool:
    """Return whether a write that ended with this error, or with none, may have stored rows."""
    return not isinstance(error, SchemaChanged) and getattr(error, "applied", "unknown") != "no"


class Claims:
    """The claims of one write, which can be taken again for another attempt after they are settled.

    Attributes
    ----------
    keys : list of SuppliedKey
        Those that a counter is not known to have passed, and that the session of `current` may move it to.
    """

    def __init__(
        self, backend: Backend, keys: Iterable[SuppliedKey], current: CurrentValues | None = None
    ) -> None:
        self._backend = backend
        if current is not None:
            keys = (each for each in keys if current.may_advance(each.schema, each.column))
        self.keys = [each for each in keys if not self._is_covered(each, is_issued=True)]
        # The furthest claim covers the others.
        self.keys.sort(key=lambda each: -each.key * direction(each.column))
        self._taken: list[Claim] = []

    def _is_covered(self, supplied: SuppliedKey, *, is_issued: bool) -> bool:
        reserved = self._backend.sequences.reserved(supplied.schema, supplied.column)
        limit = reserved and reserved[0 if is_issued else 1]
        return limit is not None and (limit - supplied.key) * direction(supplied.column) >= 0

    @property
    def are_reserved(self) -> bool:
        """Whether the store's reserves cover the keys, so that no counter in the catalog has to move."""
        return all(self._is_covered(each, is_issued=False) for each in self.keys)

    def take(self) -> bool:
        """Request the claims, unless that was done; return whether all have been granted."""
        if not self._taken:
            self._taken = [
                self._backend.sequences.claim_values(x.schema, x.column, 0, x.key) for x in self.keys
            ]
        return all(each.values.done() and not each.values.exception() for each in self._taken)

    def take_steps(self) -> Steps[None]:
        """Wait until the claims are granted. They must be settled even if this raises an error."""
        self.take()
        for each in self._taken:
            yield each.values
            each.values.result()

    def settle(self, *, is_stored: bool) -> list[Promise[None]]:
        """Settle the claims of a write that stored all its rows or none."""
        return self.settle_each(lambda supplied: supplied.key if is_stored else None)

    def settle_each(self, stored: Callable[[SuppliedKey], int | None]) -> list[Promise[None]]:
        """Settle the claims that have been taken; `stored` returns the furthest value that was written."""
        taken, self._taken = self._taken, []
        return [claim.settle(stored(key)) for claim, key in zip(taken, self.keys, strict=False)]

    def reporting(self, writes: Sequence[Request]) -> list[Request]:
        """Return writes that also return their keys, for `stored_key`, if they have several rows."""
        writes = list(writes)
        for each in self.keys:
            write, column = writes[each.step], each.column
            if rows_of(write) > 1:
                returned = Returned(f"~{column.id}", ColumnRef(column.id, column.type), False)
                shape = replace(write.shape, returning=(*write.shape.returning, returned))
                writes[each.step] = replace(write, shape=shape)
        return writes


def stored_key(writes: Sequence[Request], outcome: WriteOutcome, supplied: SuppliedKey) -> int | None:
    """Return the furthest value that one of `writes` has stored; see `Claims.reporting`."""
    column, write = supplied.column, writes[supplied.step]
    counts = [each for each in outcome.counts if each.step == supplied.step and each.affected]
    names = [each.name for each in write.shape.returning]
    if f"~{column.id}" not in names or not all(each.returned for each in counts):
        return supplied.key if counts else None
    index = names.index(f"~{column.id}")
    return furthest(column, (furthest_in(column, each.returned[index]) for each in counts))
