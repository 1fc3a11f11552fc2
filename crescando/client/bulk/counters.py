"""Move identity counters past the keys that the commit of a load publishes; see `execution.claims`."""

from collections.abc import Sequence
from contextlib import suppress

import numpy as np

from crescando.client.bulk.tickets import PartReceipt
from crescando.client.execution.claims import (
    Claims,
    SuppliedKey,
    direction,
    furthest_in,
    furthest_keys,
    keys_by_id,
)
from crescando.client.execution.defaults import next_value
from crescando.client.execution.dispatcher import Dispatcher
from crescando.client.execution.merge import rows_answer
from crescando.client.futures.pending import Pending
from crescando.client.futures.waiting import Steps
from crescando.compute.statement.shape import Column, Kind
from crescando.errors import CrescandoError
from crescando.expressions.binder.template import Prepared, Template
from crescando.expressions.expression import ColumnName
from crescando.roles.protocol.requests import SchemaChanged
from crescando.schema import TableSchema


class LoadCounters:
    """The claims of one commit. If `may_skip`, the load keeps existing rows in place of its own."""

    def __init__(
        self, dispatcher: Dispatcher, schema: TableSchema, receipts: Sequence[PartReceipt], *, may_skip: bool
    ) -> None:
        self._dispatcher, self._may_skip = dispatcher, may_skip
        keys = furthest_keys(schema, *(dict(each.supplied) for each in receipts))
        self._claims = Claims(dispatcher.backend, keys_by_id(schema, keys), dispatcher.home.current_values)
        self._first: dict[int, int] = {}
        """The value with which each counter continued before the claim, by column id."""
        self._existing: dict[int, Column | None] = {}

    @property
    def are_needed(self) -> bool:
        """Whether the load may move a counter."""
        return bool(self._claims.keys)

    def claim(self) -> Steps[None]:
        """Claim the keys, just before the rows are published."""
        for each in self._claims.keys:
            self._first[each.column.id] = yield from next_value(
                self._dispatcher.backend, each.schema, each.column
            )
            if self._may_skip:
                self._existing[each.column.id] = yield from self._ahead(each, self._first[each.column.id])
        with suppress(SchemaChanged):  # The commit reports that the table is gone.
            yield from self._claims.take_steps()

    def abandon(self, *, may_be_stored: bool) -> Steps[None]:
        """Settle the claims of a commit that has failed or was a repeat."""
        yield from self._claims.settle(is_stored=may_be_stored)

    def settle(self, *, is_complete: bool) -> Steps[None]:
        """Settle the claims of a commit that has published all its rows, or only some."""
        stored: dict[int, int | None] = {}
        for each in () if is_complete else self._claims.keys:
            if (now := (yield from self._ahead(each, self._first[each.column.id]))) is not None:
                before = self._existing.get(each.column.id)
                new = now.values if before is None else np.setdiff1d(now.values, before.values)
                stored[each.column.id] = furthest_in(each.column, Column(now.type, new))
        yield from self._claims.settle_each(lambda each: stored.get(each.column.id, each.key))

    def _ahead(self, supplied: SuppliedKey, first: int) -> Steps[Column | None]:
        """Read the stored values from `first` up to a supplied key; return None if that fails."""
        column, backend, pending = supplied.column, self._dispatcher.backend, Pending()
        bounds = (first, supplied.key)[:: direction(column)]
        if bounds[0] > bounds[1]:
            return None
        term = ColumnName(column.name)
        # A lock has changed the table's version.
        schema = next(
            (x for x in backend.catalog.tables.values() if x.id == supplied.schema.id), supplied.schema
        )
        try:
            template = Template(Kind.READ, term.between(*bounds), ((column.name, term),))
            request = Prepared(template, schema, backend.request_bytes_max).request(())
            backend.submit_batch((request,), (pending,))
            yield pending
            return rows_answer()(pending.result())._columns[0]
        except CrescandoError, SchemaChanged:
            return None
