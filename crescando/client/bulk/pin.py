"""Create and read pinned snapshots, which any session or process can use.

A pin is ordered in the log after its session's earlier operations, and the backend collects which ranges
each storage process holds (`composition.backend.snapshots`). `part_reader` reads the parts.
"""

from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from types import TracebackType
from typing import TYPE_CHECKING, Self

from msgspec import msgpack
from msgspec.structs import replace

from crescando.catalog.names import resolve_name
from crescando.client.bulk.part_reader import (
    PartReader,
    empty_answer,
    is_done_within,
    response_of,
)
from crescando.client.bulk.snapshot import release_pin, release_when_taken
from crescando.client.data.answer import Answer
from crescando.client.execution.dispatcher import Dispatcher
from crescando.client.execution.partitioners import require_partitioner
from crescando.client.futures.waiting import Deadline, checked_timeout, result_steps, wait
from crescando.common.clock import time
from crescando.common.signals import ends_work
from crescando.common.threads import Future
from crescando.compute.statement.ranges import intersect
from crescando.compute.statement.shape import Shape, decode_parameters, encode_parameters
from crescando.errors import (
    CrescandoError,
    DeadlineError,
    InvariantError,
    RefusedError,
    SnapshotExpiredError,
    SpecError,
    StatementError,
    UnknownTableError,
)
from crescando.expressions.binder.template import Params, Prepared
from crescando.roles.protocol.pins import (
    LEASE_S_MAX,
    PinCommand,
    PinFault,
    PinHeld,
    PinHolding,
    PinnedPart,
    PinnedRange,
    PinReplicas,
    PinResponse,
    PinTicket,
    ReleasePin,
    RenewPin,
    parts_of,
)
from crescando.roles.protocol.requests import Request
from crescando.schema import CustomPartition, TableSchema
from crescando.types import FULL_RING, KeyRange, Position, ProcessId, Scope

if TYPE_CHECKING:
    from crescando.expressions.binder.arguments import Columns, Where


RENEWAL_WAIT_S = 10.0
"""How long a renewal waits for a replica."""

LEASE_S_DEFAULT = 600.0
"""How long the holders of a ticket can leave a pin unread once its session no longer keeps it."""

CLOSE_TIMEOUT_S = 1.0
"""How long `close` waits for confirmations. The lease ends the pin on processes that miss the release."""

TABLE_DROPPED = "table was dropped"
"""The start of the routers' refusal of a table id that no longer exists."""


class Pinned:
    """A pin's ticket, parts and lease. The public `crescando.Pinned` adds queries."""

    _kept: PinReplicas | None = None
    """The session keeps the pin while this exists."""

    _backup_time = 0
    """See `ReleasePin.backup_time`."""

    def __init__(
        self,
        dispatcher: Dispatcher,
        ticket: PinTicket,
        arcs: Sequence[PinnedRange] | Mapping[int, Sequence[PinnedRange]],
        holdings: Mapping[ProcessId, PinHolding] | None = None,
    ) -> None:
        self._holdings = holdings or {}
        self._dispatcher = dispatcher
        self._ranges = arcs if isinstance(arcs, Mapping) else {each.id: tuple(arcs) for each in ticket.tables}
        self._is_closed = False
        self.ticket = ticket

    @property
    def position(self) -> int:
        """The snapshot's log position. It includes all earlier writes and no later ones."""
        return self.ticket.position

    def parts(self, table: str, n: int | None = None) -> tuple[PinnedPart, ...]:
        """Split a table into parts that can be read in parallel. Each row is in exactly one.

        Parameters
        ----------
        table : str
            The name of a pinned table.
        n : int, optional
            The desired number of parts; there is at least one per key range. By default it depends on the
            table's size.

        Raises
        ------
        UnknownTableError
            If the table is not in the snapshot.
        SpecError
            If `n` is not a valid number of parts.
        StatementError
            If `table` is a view.
        """
        return self._parts_within(table, n, (FULL_RING,))

    def _parts_within(self, table: str, n: int | None, scope: Scope) -> tuple[PinnedPart, ...]:
        """Like `parts`, but divide only what covers `scope`. There is always at least one part."""
        if self.ticket.schema(table).view:
            raise StatementError(
                f"{table!r} is a view and stores no rows; query it with SQL", sqlstate="42809"
            )
        table_id = self.ticket.schema(table).id
        avoided = {process for process, holding in self._holdings.items() if table_id in holding.avoided}
        narrowed = [
            each._replace(key_range=KeyRange(common[0].low, common[-1].high))
            for each in self._ranges[table_id]
            if (common := intersect(scope, (each.key_range,)))
        ]
        parts = parts_of(self.ticket, narrowed or self._ranges[table_id], table, n)
        needed = [each for each in parts if intersect(scope, (each.key_range,))] or parts[:1]
        # The replicas to which a routing plug-in sends no reads are the last resort.
        return tuple(
            replace(part, owners=tuple(sorted(part.owners, key=avoided.__contains__))) for part in needed
        )

    def sizes(self) -> dict[str, tuple[int, int]]:
        """Return the number of rows of each table, and the approximate bytes of one replica, by name."""
        return {
            table.name: (
                sum(each.n_rows[at] for each in self._ranges[table.id]),
                sum(each.n_bytes[at] for each in self._ranges[table.id]),
            )
            for at, table in enumerate(self.ticket.tables)
        }

    def renew(self, lease_s: float | None = None, *, timeout_s: float | None = None) -> None:
        """Renew the lease for `lease_s` seconds from now; by default, for its original duration.

        Reading renews the lease automatically. Only a pin with an explicit `lease_s` needs this.

        Raises
        ------
        SnapshotExpiredError
            If some key range is no longer held by any replica.
        """
        lease_s = self.ticket.lease_s if lease_s is None else checked_lease(lease_s)
        renew = RenewPin(self.ticket.pin, lease_s)
        answers = _broadcast(self._dispatcher, self.ticket.holders, renew, timeout_s, RENEWAL_WAIT_S)
        holders = {process for process, answer in answers.items() if isinstance(answer, PinHeld)}
        if not all(
            holders.intersection(key_range.owners) for ranges in self._ranges.values() for key_range in ranges
        ):
            raise SnapshotExpiredError(_reasons(answers))

    @ends_work
    def close(self, *, timeout_s: float | None = None) -> None:
        """Release the snapshot. Closing again has no effect."""
        if not self._is_closed and not self._dispatcher.is_forked:
            self._is_closed = True
            if self._kept is not None:
                release_pin(self._dispatcher, self._kept)
            release = ReleasePin(self.ticket.pin, self._backup_time)
            _broadcast(self._dispatcher, self.ticket.holders, release, timeout_s, CLOSE_TIMEOUT_S)

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        try:
            self.close()
        except CrescandoError:
            # Do not mask the block's own error; the lease will end the pin.
            if error is None:
                raise

    def __repr__(self) -> str:
        names = ", ".join(schema.name for schema in self.ticket.tables)
        state = ", closed" if self._is_closed else ""
        return f"<pinned snapshot of {names} at position {self.position}{state}>"


def checked_lease(lease_s: float) -> float:
    """Validate the duration of a pin's lease and return it as a float."""
    if isinstance(lease_s, bool) or not isinstance(lease_s, int | float) or not 0 < lease_s <= LEASE_S_MAX:
        raise StatementError(f"lease_s must be above 0 and at most {LEASE_S_MAX:.0f}, not {lease_s!r}")
    return float(lease_s)


def pin(
    dispatcher: Dispatcher, tables: Sequence[str], lease_s: float | None, timeout_s: float | None
) -> Pinned:
    """Pin tables at one position; see `Session.pin`."""
    dispatcher.check_entry()
    lease_s = None if lease_s is None else checked_lease(lease_s)
    deadline = _Deadline(dispatcher, timeout_s, "the request to pin a snapshot")
    if not tables or not all(isinstance(name, str) for name in tables):
        raise StatementError("name the tables to be pinned, such as store.pin('flights', 'seats')")
    while True:
        catalog = deadline.wait(dispatcher.backend.catalog.refresh())
        names = list(dict.fromkeys(resolve_name(name, catalog, ignores_case=True) for name in tables))
        for name in names:
            if name not in catalog:
                raise UnknownTableError(name, tuple(catalog))
        for name in names:  # Grows by what views use.
            names += [each.table for each in catalog[name].view_sources if each.table not in names]
        try:
            return _pin(
                dispatcher, tuple(catalog[name].id for name in dict.fromkeys(names)), lease_s, deadline
            )
        except RefusedError as error:
            # A name may denote a new table by now.
            if not error.reason.startswith(TABLE_DROPPED) or not deadline.left_s():
                raise


def pin_all(dispatcher: Dispatcher) -> Pinned:
    """Pin all tables for a backup, and list their blocks; raises `SpecError` if there are none."""
    dispatcher.check_entry()
    return _pin(dispatcher, (), None, _Deadline(dispatcher, None, "the request to pin all tables"))


def _pin(dispatcher: Dispatcher, ids: tuple[int, ...], lease_s: float | None, deadline: _Deadline) -> Pinned:
    """Pin tables by id; without ids, all of them."""
    while True:
        with suppress(SnapshotExpiredError):  # Nothing has been read yet, so a later state will do.
            return _try_to_pin(dispatcher, ids, lease_s, deadline)


def _try_to_pin(
    dispatcher: Dispatcher, ids: tuple[int, ...], lease_s: float | None, deadline: _Deadline
) -> Pinned:
    backend = dispatcher.backend
    taken = backend.snapshots.pin(ids, lease_s or LEASE_S_DEFAULT, b"" if ids else dispatcher.nonce())
    try:
        replicas, members = deadline.wait(taken), deadline.wait(backend.config.holders())
        replicas.is_kept = lease_s is None
        if not is_done_within(confirmed := backend.snapshots.confirm(replicas), deadline.left_s()):
            missing = ", ".join(str(each) for each in members if each not in replicas.holdings)
            raise DeadlineError(
                "timed out waiting for a replica of every range to confirm the pin: "
                + (f"no response from {missing}" if missing else replicas.reason)
            )
        confirmed.result()
        holdings, schemas = replicas.holdings.copy(), replicas.tables
        if not schemas:
            raise SpecError("the store has no tables; check that it is the intended one")
        if dispatcher.draft is not None:  # The store does not know the transaction's definitions.
            private = {each.id: each for each in backend.catalog.tables.values()}
            schemas = tuple(private.get(each.id, each) for each in schemas)
        possible_holders = tuple(sorted({*members, *holdings}))
        ticket = PinTicket(replicas.id, _position_of(holdings), schemas, possible_holders, replicas.lease_s)
        # A merge takes time for each table, so those with the same holders share one.
        holders = {x.id: tuple(y for y in holdings if x.id not in holdings[y].absent) for x in schemas}
        ranges = {x: _merge_holdings({y: holdings[y] for y in x}) for x in dict.fromkeys(holders.values())}
        pinned = Pinned(dispatcher, ticket, {table: ranges[x] for table, x in holders.items()}, holdings)
        pinned._kept = replicas if replicas.is_kept else None
        return pinned
    except BaseException:
        release_when_taken(dispatcher, taken)
        raise


def _position_of(holdings: Mapping[ProcessId, PinHolding]) -> Position:
    positions = {holding.position for holding in holdings.values()}
    if len(positions) != 1:
        raise InvariantError(f"a snapshot was pinned at several positions: {sorted(positions)}")
    return Position(positions.pop())


def _merge_holdings(holdings: Mapping[ProcessId, PinHolding]) -> list[PinnedRange]:
    """Return every key range with its replicas and size."""
    ranges: dict[KeyRange, PinnedRange] = {}
    for process, holding in sorted(holdings.items()):
        for index, key_range in enumerate(holding.ranges):
            known = ranges.get(key_range)
            if known is not None:
                ranges[key_range] = known._replace(owners=(*known.owners, process))
                continue
            n_rows = tuple(of_table[index] for of_table in holding.rows)
            n_bytes = tuple(of_table[index] for of_table in holding.sizes)
            ranges[key_range] = PinnedRange(key_range, (process,), n_rows, n_bytes)
    return [ranges[key_range] for key_range in sorted(ranges)]


def read_pinned(
    dispatcher: Dispatcher,
    ticket: PinTicket,
    part: PinnedPart,
    columns: Columns,
    where: Where,
    params: Params,
    timeout_s: float | None,
) -> Iterator[Answer]:
    """Read a part page by page; see `Session.read_pinned`."""
    dispatcher.check_entry()
    seconds = checked_timeout(timeout_s, dispatcher.timeout_s)
    if not isinstance(ticket, PinTicket) or not isinstance(part, PinnedPart):
        raise StatementError(
            "pass the ticket of a pinned snapshot and one of its parts, from pinned.ticket and "
            "pinned.parts(table); decode bytes with PinTicket.decode and PinnedPart.decode"
        )
    request = bind_read(dispatcher, ticket.schema(part.table), columns, where, params)
    return read_part(dispatcher, ticket, part, request, seconds)


def bind_read(
    dispatcher: Dispatcher, schema: TableSchema, columns: Columns, where: Where, params: Params = ()
) -> Request:
    """Bind a read of a pinned table, which fixes the current time and the seeds of random values."""
    from crescando.expressions.binder.arguments import read_template

    template = read_template(columns, where, schema.column_names)
    request = Prepared(template, schema, dispatcher.backend.request_bytes_max).request(params)
    if type(schema.partition) is CustomPartition and request.ranges != (FULL_RING,):
        require_partitioner(dispatcher, schema, is_fresh=False)
    return request


def encode_read(request: Request) -> bytes:
    """Serialise the result of `bind_read`, so that other processes can read the same rows."""
    shape = request.shape
    return msgpack.encode((shape.encode(), encode_parameters(shape, request.parameters), request.ranges))


def decode_read(data: bytes) -> Request:
    """Decode the output of `encode_read`."""
    encoded, parameters, ranges = msgpack.decode(data, type=tuple[bytes, bytes, tuple[KeyRange, ...]])
    shape = Shape.decode(encoded)
    return Request(shape, decode_parameters(shape, parameters), ranges)


def read_part(
    dispatcher: Dispatcher, ticket: PinTicket, part: PinnedPart, request: Request, timeout_s: float
) -> Iterator[Answer]:
    """Read a part page by page with the result of `bind_read`. If it has no rows, yield one empty page."""
    is_empty = True
    if intersect(request.ranges, (part.key_range,)):
        for page in PartReader(dispatcher, ticket, part, request, timeout_s).pages():
            is_empty = False
            yield page
    if is_empty:
        yield empty_answer(ticket, request.shape)


class _Deadline(Deadline):
    """The deadline shared by all waits of one call."""

    def __init__(self, dispatcher: Dispatcher, timeout_s: float | None, what: str) -> None:
        super().__init__(checked_timeout(timeout_s, dispatcher.timeout_s))
        self._what = what

    def wait[T](self, future: Future[T]) -> T:
        return wait(result_steps(future), self.left_s(), what=self._what)


def _broadcast(
    dispatcher: Dispatcher,
    processes: Sequence[ProcessId],
    command: PinCommand,
    timeout_s: float | None,
    wait_s: float,
) -> dict[ProcessId, PinResponse | CrescandoError]:
    """Send a command to all `processes`; return each one's response, or its error or timeout."""
    end_s = time.monotonic() + min(checked_timeout(timeout_s, dispatcher.timeout_s), wait_s)
    dispatcher.check_entry()
    futures = {process: dispatcher.backend.snapshots.ask(process, command) for process in processes}
    answers: dict[ProcessId, PinResponse | CrescandoError] = {}
    for process, future in futures.items():
        if is_done_within(future, end_s - time.monotonic()):
            answers[process] = response_of(future)
        else:
            answers[process] = DeadlineError(f"{process} is not responding")
    return answers


def _reasons(answers: dict[ProcessId, PinResponse | CrescandoError]) -> str:
    reasons = [each.text if isinstance(each, PinFault) else str(each) for each in answers.values()]
    return "; ".join(reasons)
