"""Fill in the identity values of a write, which may have to wait for a counter."""

from __future__ import annotations

from msgspec.structs import replace

from crescando.client.execution.backend import Backend
from crescando.client.execution.batches import combine_writes, writes_of
from crescando.client.execution.defaults import filled, reserve
from crescando.client.futures.waiting import Steps
from crescando.engine.statement.partition import ring_positions, with_positions
from crescando.engine.statement.ranges import ranges_of_positions
from crescando.protocol.requests import BatchStep, Request
from crescando.schema import ColumnDef


def identities_of(write: Request | BatchStep) -> list[ColumnDef]:
    """Return the identity columns of an insert or upsert."""
    schema, ids = write.schema, write.shape.columns
    if schema is None or not (schema.has_rules and ids):
        return []
    return [each for each in schema.columns if each.identity and each.id in ids]


class Generation:
    """Reserves a value for each NULL in a write's identity columns, and moves the counters past the others.

    It starts at once, so a session's writes get their values in order.

    Attributes
    ----------
    promises : list of Promise
        One per identity column of each step. They are already done if the store's reserve suffices.
    """

    def __init__(self, backend: Backend, request: Request) -> None:
        self._request = request
        self._wanted = [
            (step, write.shape.columns.index(column.id), column, write)
            for step, write in enumerate(writes_of(request))
            for column in identities_of(write)
        ]
        self.promises = [
            reserve(backend, write.schema, column, write.parameters[index], is_exact=True)
            for _, index, column, write in self._wanted
            if write.schema is not None
        ]

    def request(self) -> Request:
        """Return the complete write, once the promises are done. Raises `SchemaChanged` if it is stale."""
        values = [each.result() for each in self.promises]
        if not any(values):
            return self._request
        writes = writes_of(self._request)
        for (step, index, column, _), new in zip(self._wanted, values, strict=True):
            write = writes[step]
            schema, columns, ranges = write.schema, list(write.parameters), write.ranges
            columns[index] = filled(columns[index], new)
            if schema is not None and column.name == schema.partition_key:
                positions = ring_positions(schema, columns[index])
                columns = list(with_positions(schema, tuple(columns[: len(write.shape.columns)]), positions))
                ranges = ranges_of_positions(positions)
            writes[step] = replace(write, parameters=tuple(columns), ranges=ranges)
        return combine_writes(writes) if self._request.steps else writes[0]

    def steps(self) -> Steps[Request]:
        """Wait for the values and return the complete write."""
        yield from self.promises
        return self.request()
