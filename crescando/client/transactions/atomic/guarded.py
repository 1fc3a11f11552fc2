"""Guarded writes: writes that take effect only if certain rows exist, and others do not, at their position.

A guarded write is a commit whose checks count the rows that match its guards. Unlike a transaction, it
depends on no earlier read, so it does not conflict with concurrent writes and transfers no rows to the
client.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from itertools import chain
from typing import TYPE_CHECKING, Any

from crescando.common.scopes import merged
from crescando.compute.expressions.row_hash import WORD
from crescando.compute.statement.ranges import ranges_of_table
from crescando.compute.statement.shape import Aggregate, CopyShape, Kind, Parameter, Term
from crescando.roles.protocol.commits import CommitCertificate, encode_certificate
from crescando.roles.protocol.requests import BatchStep, Request
from crescando.schema import DataType, TableSchema
from crescando.types import Scope

if TYPE_CHECKING:
    from crescando.client.transactions.buffer.layout import TableLayout, Values


@dataclass(frozen=True, slots=True)
class Guard:
    """A predicate that exactly `n_rows` rows in `ranges` must match, before any of the writes.

    If `n_rows` is not 0, no more than that many rows can match, as with the values of a unique key.
    """

    layout: TableLayout
    where: Term | None
    parameters: Values
    ranges: Scope
    n_rows: int = 0

    def read(self, *more: Any, **clauses: Any) -> Request:
        """Return a read of the matching rows; `more` are the parameters of its other clauses."""
        shape = self.layout.shared_shape(Kind.READ, self.where, **clauses)
        return Request(shape, (*self.parameters, *more), self.ranges, schema=self.layout.schema)

    def check(self) -> Request:
        """Return the read whose digest counts the matching rows, negatively if they must exist.

        Any deviation thus raises the sum of all digests, and two cannot cancel out.
        """
        weight = Parameter(len(self.parameters), DataType.INT64)
        return self.read(-1 if self.n_rows else 1, aggregates=(Aggregate("sum", weight, "digest"),))


def guarded_write(guards: Sequence[Guard], writes: Sequence[Request], *, is_mirror: bool = False) -> Request:
    """Return the commit that applies all `writes` if all guards hold."""
    steps = [*(guard.check() for guard in guards), *writes]
    ranges = tuple(each.ranges for each in steps)
    expected = -sum(each.n_rows for each in guards) & WORD
    return Request(
        writes[0].shape,
        (),
        merged(chain.from_iterable(ranges)),
        steps=tuple(BatchStep(each.shape, each.parameters, each.schema) for each in steps),
        entry=encode_certificate(CommitCertificate(expected, ranges, (), is_mirror)),
    )


def fork_write(table: TableSchema, source: int) -> Request:
    """Return the step of a commit that replaces the rows of a table by those of the table `source`."""
    shape = CopyShape(Kind.UPDATE, table.id, table.version, source=source)
    return Request(shape, (), ranges_of_table(table), schema=table)
