"""Guarded writes: writes that take effect only if certain rows do not exist at their own log position.

A guarded write is a commit whose checks count the rows that match its guards, with an expected sum of 0.
Unlike a transaction, it depends on no earlier read, so it does not conflict with concurrent writes and
transfers no rows to the client.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from itertools import chain
from typing import Any

from crescando.client.binder.sizes import checked_size
from crescando.client.execution.dispatcher import Dispatcher
from crescando.client.execution.together import TableChangedError
from crescando.client.futures.pending import Pending
from crescando.client.futures.waiting import Steps
from crescando.engine.statement.shape import Aggregate, Kind, Parameter, Shape, Term
from crescando.engine.validate import validate_shape
from crescando.errors import CountUnknownError, OperationError, RefusedError
from crescando.protocol.commits import CommitCertificate, encode_certificate
from crescando.protocol.requests import BatchStep, Request, SchemaChanged, WriteOutcome
from crescando.schema import DataType, TableSchema
from crescando.scopes import merged
from crescando.types import Scope


@dataclass(frozen=True, slots=True)
class Guard:
    """A predicate that no row in `ranges` may match. It sees the table as it is before any of the writes."""

    schema: TableSchema
    where: Term | None
    parameters: tuple[Any, ...]
    ranges: Scope

    def read(self, *more: Any, **clauses: Any) -> Request:
        """Return a read of the matching rows; `more` are the parameters of its other clauses."""
        shape = Shape(Kind.READ, self.schema.id, self.schema.version, self.where, names=-1, **clauses)
        validate_shape(shape, self.schema)
        return Request(shape, (*self.parameters, *more), self.ranges, schema=self.schema)

    def check(self) -> Request:
        """Return the read whose digest is the number of matching rows."""
        one = Parameter(len(self.parameters), DataType.INT64)
        return self.read(1, aggregates=(Aggregate("sum", one, "digest"),))


def guarded_write(guards: Sequence[Guard], writes: Sequence[Request], bytes_max: int) -> Request:
    """Return the commit that applies all `writes` unless a row matches a guard."""
    steps = [*(guard.check() for guard in guards), *writes]
    ranges = tuple(each.ranges for each in steps)
    request = Request(
        writes[0].shape,
        (),
        merged(chain.from_iterable(ranges)),
        steps=tuple(BatchStep(each.shape, each.parameters, each.schema) for each in steps),
        entry=encode_certificate(CommitCertificate(0, ranges)),
    )
    return checked_size(request, bytes_max)


def send_guarded(dispatcher: Dispatcher, request: Request) -> Steps[WriteOutcome]:
    """Send a `guarded_write` and return its outcome, which has the counts of all its writes.

    Nothing was written if this raises `TableChangedError` or `ConflictError`. The latter means that a row
    matched a guard, that votes were overdue, or that a sealed load has reserved keys of the table.
    """
    dispatcher.check_usable()
    pending = Pending()
    dispatcher.backend.submit_batch((request,), (pending,))
    yield pending
    try:
        outcome: WriteOutcome = pending.result()
    except CountUnknownError as error:
        # An ordinary write has taken effect once it is in the log, but a commit may have been aborted.
        raise OperationError(f"it is unknown whether the statement took effect: {error}") from None
    except (SchemaChanged, RefusedError) as error:
        yield (refreshed := dispatcher.backend.refresh_catalog())
        known = list(refreshed.result().values())
        if isinstance(error, RefusedError) and all(each.schema in known for each in request.steps):
            raise
        raise TableChangedError from None
    return outcome
