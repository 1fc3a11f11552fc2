"""Requests that consist of several writes, which take effect at one log position."""

from collections.abc import Mapping, Sequence
from typing import Any, Protocol

from msgspec import Struct
from msgspec.structs import replace

from crescando.client.execution.merge import Finish
from crescando.compute.statement.ranges import merge_neighbours, union
from crescando.compute.statement.shape import Column, Kind, Row
from crescando.roles.protocol.requests import BatchStep, Request
from crescando.schema import TableSchema

Catalog = Mapping[str, TableSchema]


class Rebindable(Protocol):
    """The statement that an operation came from, bound to `schemas`."""

    @property
    def schemas(self) -> Sequence[TableSchema]: ...

    def rebind(self, inputs: Any, catalog: Catalog, /) -> tuple[Request, Finish[Any] | None]:
        """Return the request for a newer catalog and, for a read, the function that builds its result."""
        ...


class BatchSource(Struct, frozen=True):
    """The `Rebindable` of combined writes, whose inputs are a list."""

    sources: Sequence[Rebindable]

    @property
    def schemas(self) -> list[TableSchema]:
        return [schema for source in self.sources for schema in source.schemas]

    def rebind(self, inputs: Any, catalog: Catalog) -> tuple[Request, None]:
        writes = zip(self.sources, inputs, strict=True)
        return combine_writes([source.rebind(each, catalog)[0] for source, each in writes]), None


def combine_writes(requests: Sequence[Request]) -> Request:
    """Combine writes into one request that covers all their key ranges."""
    first, *others = requests
    ranges = union(first.ranges, tuple(each for other in others for each in other.ranges))
    then = tuple(BatchStep(other.shape, other.parameters, other.schema) for other in others)
    is_atomic = any(each.is_atomic for each in requests)
    return replace(first, ranges=merge_neighbours(ranges), steps=then, is_atomic=is_atomic)


def writes_of(request: Request) -> list[Request]:
    """Split a request into its writes. Each keeps the key ranges of the whole."""
    if not request.steps:
        return [request]
    others = (Request(x.shape, x.parameters, request.ranges, schema=x.schema) for x in request.steps)
    return [replace(request, steps=()), *others]


def statements_of(parts: Sequence[Sequence[Request]], sources: Sequence[Rebindable]) -> list[list[Request]]:
    """Group the writes of several requests by statement, which only a large insert spreads over requests."""
    statements: list[list[Request]] = []
    for index, (writes, source) in enumerate(zip(parts, sources, strict=True)):
        # Inserts of single rows share their source too.
        is_part = getattr(source, "may_be_split", False) and type(writes[0].parameters) is not Row
        if is_part and index and source is sources[index - 1]:
            statements[-1] += writes
        else:
            statements.append(list(writes))
    return statements


def rows_of(request: Request) -> int:
    """Return the number of rows that a request supplies."""
    if type(request.parameters) is Row:
        return 1
    has_rows = request.shape.kind in (Kind.INSERT, Kind.UPSERT)
    return len(request.parameters[0]) if has_rows and isinstance(request.parameters[0], Column) else 0
