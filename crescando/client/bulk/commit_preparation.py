"""Have storage prepare the commit of a large load, between the operations of other clients."""

from collections.abc import Callable, Iterable

from crescando.client.bulk.replace_steps import deletion_request
from crescando.client.bulk.tickets import LoadTicket
from crescando.client.execution.dispatcher import Dispatcher
from crescando.client.execution.preparation import Preparation
from crescando.client.futures.waiting import Steps
from crescando.compute.statement.load_steps import REMOVALS
from crescando.compute.statement.shape import Kind, MergeShape
from crescando.roles.protocol.requests import Request
from crescando.schema import TableSchema
from crescando.types import FULL_RING


class CommitPreparation:
    """The branches that match a load's keys and find the rows that it replaces. They last until `close`."""

    def __init__(
        self, dispatcher: Dispatcher, ticket: LoadTicket, schema: TableSchema, keep_alive: Callable[[], None]
    ) -> None:
        self._ticket, self._schema, self._keep_alive = ticket, schema, keep_alive
        self._keys, self._replaced = Preparation(dispatcher), Preparation(dispatcher)

    def steps(self, winners: Iterable[tuple[int, int, int, int]]) -> Steps[None]:
        """Wait until the branches are ready. A further call with the same `winners` only updates them."""
        ticket, schema = self._ticket, self._schema
        if schema.declared_key:
            attempts = tuple((x, attempt) for x, attempt, _, n_rows in winners if n_rows or x == REMOVALS)
            shape = MergeShape(Kind.UPDATE, ticket.table_id, ticket.version)
            request = Request(shape, (str(ticket.load), attempts), (FULL_RING,), schema=schema)
            yield from self._keys.steps([request], request, None, self._keep_alive)
        if ticket.replace_where is not None:
            request = deletion_request(ticket.replace_where, schema)
            yield from self._replaced.steps([request], request, None, self._keep_alive)

    def close(self) -> None:
        """Free the branches that the commit has not used."""
        self._keys.close()
        self._replaced.close()
