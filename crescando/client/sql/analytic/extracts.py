"""Reads the rows and columns that a query needs, all at one log position."""

from __future__ import annotations

import time
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass

from crescando.client.binder.arguments import read_template
from crescando.client.bulk.pin import pin, read_pinned
from crescando.client.data.answer import Answer
from crescando.client.execution.dispatcher import Desk
from crescando.client.execution.handles import read_together
from crescando.client.execution.merge import rows_answer
from crescando.client.expressions.expression import Expr
from crescando.client.sql.analytic.cancellation import Cancellation
from crescando.client.sql.plans import Binding
from crescando.errors import CrescandoError, ReadFailedError, ReadLostError
from crescando.protocol.requests import ReadOutcome, Request, SchemaChanged
from crescando.schema import TableSchema

LEASE_S = 60.0
"""Reading renews the lease, so it only bounds how long the pin of a failed client remains."""

Pages = list[Answer]
"""The rows of one extract; there is at least one page."""


@dataclass(frozen=True, eq=False)
class Extract:
    """Columns of the rows of a table that satisfy a predicate, which cannot fail."""

    schema: TableSchema
    columns: tuple[str, ...]
    where: Expr | None

    def check(self, schema: TableSchema) -> None:
        """Raise `SchemaChanged` unless the table was read with the schema that the query assumes."""
        if schema != self.schema:
            raise SchemaChanged

    def __str__(self) -> str:
        where = "" if self.where is None else f" where {self.where!r}"
        return f"scan {self.schema.name} ({', '.join(self.columns)}){where}"


@dataclass(frozen=True)
class Fetch:
    """The extracts of one query. `Desk.fetch_tables` chooses how they are read."""

    extracts: Sequence[Extract]
    end_s: float
    cancellation: Cancellation

    def at_one_position(self, desk: Desk) -> list[Pages]:
        """Use an ordinary read, which shares a scan, if one suffices; otherwise a pinned snapshot."""
        if len(self.extracts) == 1:
            # The predicate cannot fail, so a failed read has exceeded a size limit.
            with suppress(ReadFailedError, ReadLostError):
                return self.by_reads(desk)
        return self._by_pin(desk)

    def by_reads(self, desk: Desk) -> list[Pages]:
        """Use one ordinary read per table, at consecutive log positions."""
        left_s, handle = self._left_s(), read_together(desk, self.requests(desk.home))
        with self.cancellation.calling(handle.cancel):
            return self.pages(handle.only_result(left_s))

    def requests(self, home: Desk) -> list[Request]:
        """Return the read of each extract."""
        return [
            Binding(home, read_template(x.columns, x.where, x.schema.column_names), x.schema).request(())
            for x in self.extracts
        ]

    @staticmethod
    def pages(outcomes: Sequence[ReadOutcome]) -> list[Pages]:
        """Return the outcomes of `requests` as pages."""
        return [[rows_answer()(outcome)] for outcome in outcomes]

    def _by_pin(self, desk: Desk) -> list[Pages]:
        pinned = pin(desk, [extract.schema.name for extract in self.extracts], LEASE_S, self._left_s())
        try:
            tables: list[Pages] = []
            for extract in self.extracts:
                extract.check(pinned.ticket.schema(extract.schema.name))
                tables.append([])
                for part in pinned.parts(extract.schema.name, 1):
                    for page in read_pinned(
                        desk, pinned.ticket, part, extract.columns, extract.where, (), self._left_s()
                    ):
                        self.cancellation.check()
                        tables[-1].append(page)
            return tables
        finally:
            with suppress(CrescandoError):  # The lease ends it too.
                pinned.close(timeout_s=0)

    def _left_s(self) -> float:
        self.cancellation.check()
        return max(0.0, self.end_s - time.monotonic())
