"""Read a locked table, or the staged rows of a load, in pages and without blocking the thread.

Unlike `part_reader`, this does not resume on another replica: its caller starts again after any fault.
"""

from collections import deque
from collections.abc import Sequence
from functools import partial

from crescando.client.bulk.part_reader import response_of
from crescando.client.bulk.pin import bind_read
from crescando.client.bulk.replace_steps import within
from crescando.client.bulk.replace_where import ReplaceWhere
from crescando.client.bulk.snapshot import LEASE_S, release_pin
from crescando.client.bulk.snapshot_pages import parts_of
from crescando.client.data.answer import Answer
from crescando.client.data.paged import PagedBlock
from crescando.client.execution.dispatcher import Dispatcher
from crescando.client.futures.promise import resolve
from crescando.client.futures.waiting import Steps
from crescando.common.threads import Future
from crescando.compute.statement.shape import Column, encode_parameters
from crescando.errors import SnapshotExpiredError
from crescando.expressions.expression import Expr
from crescando.roles.protocol.pins import FetchPinned, PinFault, PinnedRows, PinReplicas, PinResponse
from crescando.roles.protocol.requests import Request
from crescando.schema import TableSchema
from crescando.types import LoadId

CHECK_S = 1.0
"""How often a wait for a page checks whether its replica still responds."""


class InterruptedReadError(Exception):
    """Some rows could not be read. Another attempt may find them."""


class PagedPin:
    """The pin of one table. It must be closed."""

    def __init__(self, dispatcher: Dispatcher, replicas: PinReplicas) -> None:
        self._dispatcher, self._replicas = dispatcher, replicas

    @property
    def schema(self) -> TableSchema:
        """The pinned table."""
        return self._replicas.tables[0]

    def read(
        self,
        schema: TableSchema,
        outputs: Sequence[Expr],
        where: Expr | None,
        params: Sequence[object] = (),
        replaced: ReplaceWhere | None = None,
    ) -> Pages:
        """Begin to read some expressions, which are bound to `schema`; with `replaced`, of its rows only."""
        named = [each.alias(f"c{index}") for index, each in enumerate(outputs)]
        request = bind_read(self._dispatcher, schema, named, where, params)
        return Pages(self._dispatcher, self._replicas, within(request, replaced))

    def close(self) -> None:
        """Release it, without waiting."""
        release_pin(self._dispatcher, self._replicas)


def pin_for_pages(dispatcher: Dispatcher, table: int, load: LoadId | None = None) -> Steps[PagedPin | None]:
    """Pin a table, or the rows that a load has staged for it. Return None if an engine has no pins."""
    taken = dispatcher.backend.snapshots.pin_for_pages(table, load, LEASE_S)
    yield taken
    try:
        replicas = taken.result()
    except SnapshotExpiredError as error:
        raise InterruptedReadError(error.reason) from None
    return None if replicas is None else PagedPin(dispatcher, replicas)


class Pages:
    """One read. It fetches the next page while its caller works on the previous one."""

    def __init__(self, dispatcher: Dispatcher, pin: PinReplicas, request: Request) -> None:
        self._dispatcher = dispatcher
        self._encoded = request.shape.encode(), encode_parameters(request.shape, request.parameters)
        self._ticket = pin.ticket()
        self._reader = int.from_bytes(dispatcher.nonce()[:7]) + 1
        try:
            self._parts = deque(parts_of(pin, request))
        except SnapshotExpiredError as error:
            raise InterruptedReadError(error.reason) from None
        self._fetched = self._fetch(0)

    def _fetch(self, offset: int) -> Future[PinResponse] | None:
        if not self._parts:
            return None
        part = self._parts[0]
        fetch = FetchPinned(self._ticket.pin, *self._encoded, part.key_range, 1, 0, offset, self._reader)
        return self._dispatcher.backend.snapshots.ask(part.owners[0], fetch)

    def next(self) -> Steps[tuple[Column, ...] | None]:
        """Return a page with at least one row, or None at the end."""
        while self._fetched is not None:
            reply = yield from self._reply(self._fetched)
            if reply.strip:
                self._parts.popleft()
            self._fetched = self._fetch(0 if reply.strip else reply.offset)
            position = self._ticket.position
            if len(page := Answer(position, position, PagedBlock.whole(reply.names, [reply.columns]))):
                return page._columns
        return None

    def _reply(self, fetched: Future[PinResponse]) -> Steps[PinnedRows]:
        backend, owner = self._dispatcher.backend, self._parts[0].owners[0]
        while not fetched.done():
            woken = Future[None]()
            fetched.add_done_callback(partial(_wake, woken))
            backend.call_later(CHECK_S, partial(_wake, woken))
            yield woken
            self._dispatcher.check_usable()
            if not fetched.done() and backend.is_silent(owner):
                raise InterruptedReadError(f"{owner} is not responding")
        reply = response_of(fetched)
        if isinstance(reply, PinnedRows):
            return reply
        self._dispatcher.check_usable()
        raise InterruptedReadError(f"{owner}: {reply.text if isinstance(reply, PinFault) else reply}")


def _wake(woken: Future[None], _: object = None) -> None:
    resolve(woken, None)
