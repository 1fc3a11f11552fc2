"""Create and read pinned snapshots, which any session or process can use.

A pin is ordered in the log after its session's earlier operations; the storage processes then report
which ranges they hold. A part is read out of band, one sub-range (*strip*) at a time. Each is buffered
until it is complete, so that another replica can take over without missing or repeating rows.
"""

from __future__ import annotations

import time
from collections.abc import Iterator, Mapping, Sequence
from concurrent.futures import Future
from types import TracebackType
from typing import Any, Self, TypeVar

import numpy as np

from crescando.client.binder.arguments import Columns, Where, read_template
from crescando.client.binder.template import Params, Prepared
from crescando.client.data.answer import Answer
from crescando.client.execution.dispatcher import Desk
from crescando.client.futures.waiting import Steps, checked_timeout, wait
from crescando.engine.columns.dtypes import PHYSICAL
from crescando.engine.expressions.aggregate import column_bytes
from crescando.engine.statement.ranges import intersect
from crescando.engine.statement.shape import Column, Shape, encode_parameters
from crescando.errors import (
    CrescandoError,
    DeadlineError,
    InvariantError,
    ReadFailedError,
    ReadLostError,
    RefusedError,
    SnapshotExpiredError,
    SpecError,
    StatementError,
    UnknownTableError,
)
from crescando.protocol.pins import (
    LEASE_S_MAX,
    Fetch,
    Fetched,
    Hold,
    Holding,
    Kept,
    PinAnswer,
    PinFault,
    PinId,
    PinnedArc,
    PinnedPart,
    PinQuestion,
    PinTicket,
    Release,
    Renew,
    parts_of,
)
from crescando.schema import TableSchema
from crescando.scopes import covers, merged
from crescando.types import FULL_RING, KeyRange, ProcessId

T = TypeVar("T")

LEASE_S_DEFAULT = 600.0

STANDINS_S = 1.0
"""Once every range has a confirmed replica, how long to wait for the remaining replicas."""

OWNER_S = 10.0
"""How long to wait for one replica before trying another."""

CLOSE_S = 1.0
"""How long `close` waits for confirmations. The lease ends the pin on processes that miss the release."""

PAUSE_S = 0.05
"""Pause before retrying replicas that were unreachable or busy."""

TORN_BYTES = 64 << 20
"""Buffer limit for one sub-range. Beyond it, rows are streamed and the read cannot change replicas."""

_DROPPED = "table was dropped"
"""The start of the routers' refusal of a table id that no longer exists."""


class Pinned:
    """A leased snapshot of tables at one log position, returned by `Session.pin`.

    Leaving a ``with`` block closes it.

    Attributes
    ----------
    ticket : PinTicket
        Identifies the snapshot to `Session.read_pinned` in any session or process.
    """

    def __init__(
        self, desk: Desk, ticket: PinTicket, arcs: Sequence[PinnedArc] | Mapping[int, Sequence[PinnedArc]]
    ) -> None:
        self._desk = desk
        self._arcs = arcs if isinstance(arcs, Mapping) else {each.id: tuple(arcs) for each in ticket.tables}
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
        """
        return parts_of(self.ticket, self._arcs[self.ticket.schema(table).id], table, n)

    def renew(self, lease_s: float | None = None, *, timeout_s: float | None = None) -> None:
        """Renew the lease for `lease_s` seconds from now; by default, for its original duration.

        Reading a part renews the lease automatically.

        Raises
        ------
        SnapshotExpiredError
            If some key range is no longer held by any replica.
        """
        lease_s = self.ticket.lease_s if lease_s is None else checked_lease(lease_s)
        renew = Renew(self.ticket.pin, lease_s)
        answers = _ask_all(self._desk, self.ticket.holders, renew, timeout_s, OWNER_S)
        kept = {process for process, answer in answers.items() if isinstance(answer, Kept)}
        if not all(kept.intersection(arc.owners) for arcs in self._arcs.values() for arc in arcs):
            raise SnapshotExpiredError(_reasons(answers))

    def close(self, *, timeout_s: float | None = None) -> None:
        """Release the snapshot. Closing again has no effect."""
        if not self._is_closed and not self._desk.is_forked:
            self._is_closed = True
            release = Release(self.ticket.pin)
            _ask_all(self._desk, self.ticket.holders, release, timeout_s, CLOSE_S)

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


def pin(desk: Desk, tables: Sequence[str], lease_s: float, timeout_s: float | None) -> Pinned:
    """Pin tables at one position; see `Session.pin`."""
    desk.check_usable()
    lease_s = checked_lease(lease_s)
    deadline = _Deadline(desk, timeout_s, "the request to pin a snapshot")
    if not tables or not all(isinstance(name, str) for name in tables):
        raise StatementError("name the tables to be pinned, such as store.pin('flights', 'seats')")
    while True:
        catalog = deadline.wait(desk.backend.refresh_catalog())
        for name in tables:
            if name not in catalog:
                raise UnknownTableError(name, tuple(catalog))
        try:
            return _pin(desk, tuple(catalog[name].id for name in dict.fromkeys(tables)), lease_s, deadline)
        except RefusedError as error:
            # A name may denote a new table by now.
            if not error.reason.startswith(_DROPPED) or not deadline.left_s():
                raise


def pin_all(desk: Desk) -> Pinned:
    """Pin exactly the tables that exist at the pin's position; raises `SpecError` if there are none."""
    desk.check_usable()
    return _pin(desk, (), LEASE_S_DEFAULT, _Deadline(desk, None, "the request to pin all tables"))


def _pin(desk: Desk, ids: tuple[int, ...], lease_s: float, deadline: _Deadline) -> Pinned:
    """Pin tables by id; without ids, all of them."""
    ordered = desk.backend.pin(ids, lease_s)
    try:
        pin_id = deadline.wait(ordered)
        asked: set[ProcessId] = set()
        holdings = _gather(desk, pin_id, asked, deadline)
        schemas = _tables_of(holdings)
        if not schemas:
            raise SpecError("the store has no tables; check that it is the intended one")
        ticket = PinTicket(pin_id, _united(holdings)[0], schemas, tuple(sorted(asked)), lease_s)
        return Pinned(desk, ticket, {each.id: _united(_storing(holdings, each.id))[1] for each in schemas})
    except BaseException:
        # The lease ends the pin on any process that the release does not reach.
        ordered.add_done_callback(lambda ordered: _release(desk, ordered))
        raise


def _release(desk: Desk, ordered: Future[PinId]) -> None:
    """Release a pin whose creation failed on all storage processes, without waiting."""

    def known(found: Future[tuple[ProcessId, ...]]) -> None:
        if not found.exception():
            for process in found.result():
                desk.backend.ask_pinned(process, Release(ordered.result()))

    if not ordered.exception():
        desk.backend.holders().add_done_callback(known)


def _gather(
    desk: Desk, pin_id: PinId, everybody: set[ProcessId], deadline: _Deadline
) -> dict[ProcessId, Holding]:
    """Ask all storage processes which ranges they hold, until every range has a replica.

    Further replicas get `EXTRA_REPLICAS_S` to reply. Every process that is asked is added to `contacted`.
    """
    backend = desk.backend
    holdings: dict[ProcessId, Holding] = {}
    faults: dict[ProcessId, str] = {}
    asked = {
        process: backend.ask_pinned(process, Hold(pin_id)) for process in deadline.wait(backend.holders())
    }
    everybody.update(asked)
    covered_s: float | None = None
    while True:
        for process, future in list(asked.items()):
            if not future.done():
                continue
            del asked[process]
            answer = _answer_of(future)
            if isinstance(answer, Kept):
                holdings[process] = answer.holding
            elif isinstance(answer, PinFault) and answer.kind == "over":
                raise RefusedError(f"could not pin the tables: {answer.text}")
            else:
                faults[process] = answer.text if isinstance(answer, PinFault) else str(answer)
        now_s = time.monotonic()
        tables = _tables_of(holdings)
        is_covered = all(covers(_arcs_of(_storing(holdings, each.id)), (FULL_RING,)) for each in tables)
        if covered_s is None and holdings and is_covered:
            covered_s = now_s
        if covered_s is not None and (not asked or now_s > covered_s + STANDINS_S):
            return holdings
        if not deadline.left_s():
            told = "; ".join(faults.values()) or "no storage process responded"
            raise DeadlineError(f"timed out waiting for a replica of every range to confirm the pin: {told}")
        if asked:
            _is_done(next(iter(asked.values())), PAUSE_S)
        else:
            time.sleep(PAUSE_S)
            again = [process for process in deadline.wait(backend.holders()) if process not in holdings]
            asked = {process: backend.ask_pinned(process, Hold(pin_id)) for process in again}
            everybody.update(asked)


def _tables_of(holdings: dict[ProcessId, Holding]) -> tuple[TableSchema, ...]:
    """Return the pinned tables, which are the same in every report."""
    return next((holding.tables for holding in holdings.values()), ())


def _storing(holdings: dict[ProcessId, Holding], table: int) -> dict[ProcessId, Holding]:
    """Return the reports of the processes that store `table`."""
    return {process: holding for process, holding in holdings.items() if table not in holding.absent}


def _arcs_of(holdings: dict[ProcessId, Holding]) -> tuple[KeyRange, ...]:
    return merged(tuple(sorted({arc for holding in holdings.values() for arc in holding.arcs})))


def _united(holdings: dict[ProcessId, Holding]) -> tuple[Any, list[PinnedArc]]:
    """Return the pin's log position, and every key range with its replicas and size."""
    positions = {holding.position for holding in holdings.values()}
    if len(positions) != 1:
        raise InvariantError(f"a snapshot was pinned at several positions: {sorted(positions)}")
    arcs: dict[KeyRange, PinnedArc] = {}
    for process, holding in sorted(holdings.items()):
        for place, key_range in enumerate(holding.arcs):
            known = arcs.get(key_range)
            if known is not None:
                arcs[key_range] = known._replace(owners=(*known.owners, process))
                continue
            n_rows = tuple(of_table[place] for of_table in holding.rows)
            n_bytes = tuple(of_table[place] for of_table in holding.sizes)
            arcs[key_range] = PinnedArc(key_range, (process,), n_rows, n_bytes)
    return positions.pop(), [arcs[key_range] for key_range in sorted(arcs)]


def read_pinned(
    desk: Desk,
    ticket: PinTicket,
    part: PinnedPart,
    columns: Columns,
    where: Where,
    params: Params,
    timeout_s: float | None,
) -> Iterator[Answer]:
    """Read a part page by page; see `Session.read_pinned`."""
    desk.check_usable()
    seconds = checked_timeout(timeout_s, desk.timeout_s)
    if not isinstance(ticket, PinTicket) or not isinstance(part, PinnedPart):
        raise StatementError(
            "pass the ticket of a pinned snapshot and one of its parts, from pinned.ticket and "
            "pinned.parts(table); decode bytes with PinTicket.decode and PinnedPart.decode"
        )
    schema = ticket.schema(part.table)
    prepared = Prepared(
        read_template(columns, where, schema.column_names), schema, desk.backend.request_bytes_max
    )
    request = prepared.request(params)
    if not intersect(request.ranges, (part.key_range,)):
        return iter((_nothing(ticket, request.shape),))
    return _Reading(desk, ticket, part, request.shape, request.parameters, seconds).pieces()


class _Reading:
    """One read of one part, with failover. The first of `_owners` is the replica in use."""

    def __init__(
        self,
        desk: Desk,
        ticket: PinTicket,
        part: PinnedPart,
        shape: Shape,
        parameters: tuple[Any, ...],
        timeout_s: float,
    ) -> None:
        self._desk = desk
        self._ticket = ticket
        self._part = part
        self._shape = shape
        self._encoded = shape.encode(), encode_parameters(shape, parameters)
        self._timeout_s = timeout_s
        self._owners = list(part.owners)
        self._faults: dict[ProcessId, str] = {}
        self._gone: set[ProcessId] = set()
        """Replicas that no longer hold the pin."""
        self._is_busy = False
        """Whether the latest reply was "busy"."""

    def _ask(self, strip: int, offset: int) -> Future[PinAnswer]:
        self._keep_alive()
        part = self._part
        fetch = Fetch(self._ticket.pin, *self._encoded, part.key_range, part.n_strips, strip, offset)
        return self._desk.backend.ask_pinned(self._owners[0], fetch)

    def _keep_alive(self) -> None:
        """Renew the lease, if due, on all holders, so that parts that are still unread do not expire."""
        ticket = self._ticket
        if self._desk.progress.is_due(ticket.pin, ticket.lease_s):
            for holder in ticket.holders:
                # Replies are ignored: a fetch reports a lost pin anyway.
                self._desk.backend.ask_pinned(holder, Renew(ticket.pin, ticket.lease_s))

    def pieces(self) -> Iterator[Answer]:
        """Yield the rows in pages of bounded size, or one empty page if there are none."""
        strip, offset = 0, 0
        held: list[Answer] = []
        held_bytes, n_given, is_torn = 0, 0, False
        progress_s = time.monotonic()
        asked = self._ask(strip, offset)
        while strip < self._part.n_strips:
            answer = self._wait(asked, progress_s, is_torn=is_torn)
            if not isinstance(answer, Fetched):
                if is_torn and self._is_busy and time.monotonic() < progress_s + self._timeout_s:
                    # No other replica can resume in the middle of a sub-range.
                    time.sleep(PAUSE_S)
                    asked = self._ask(strip, offset)
                    continue
                if is_torn:
                    raise ReadLostError(
                        f"{self._owners[0]} failed after returning part of a sub-range larger than "
                        f"{TORN_BYTES >> 20} MiB ({self._faults[self._owners[0]]}); "
                        "discard the rows and read the part again"
                    )
                self._turn(progress_s)
                offset, held, held_bytes = 0, [], 0
                asked = self._ask(strip, offset)
                continue
            progress_s = time.monotonic()
            if (answer.strip, answer.offset) <= (strip, offset):
                raise InvariantError(
                    f"{self._owners[0]} returned rows from before the point at which the read resumed"
                )
            strip, offset = answer.strip, answer.offset
            if strip < self._part.n_strips:
                # Prefetch while the caller consumes this page.
                asked = self._ask(strip, offset)
            held.append(Answer.of(self._ticket.position, answer.names, answer.columns))
            held_bytes += sum(map(column_bytes, answer.columns))
            is_torn = bool(offset) and (is_torn or held_bytes > TORN_BYTES)
            if not offset or is_torn:
                for piece in held:
                    if len(piece):
                        n_given += 1
                        yield piece
                held, held_bytes = [], 0
                # Time spent in the caller does not count towards the timeout.
                progress_s = time.monotonic()
        if not n_given:
            yield _nothing(self._ticket, self._shape)

    def _wait(self, asked: Future[PinAnswer], progress_s: float, *, is_torn: bool) -> Fetched | None:
        """Return the fetched rows, or record the replica's fault and return None."""
        owner = self._owners[0]
        self._is_busy = False
        left_s = max(0.0, progress_s + self._timeout_s - time.monotonic())
        patience_s = min(left_s, OWNER_S) if len(self._owners) > 1 and not is_torn else left_s
        if not _is_done(asked, patience_s):
            self._faults[owner] = f"{owner} is not responding"
            return None
        answer = _answer_of(asked)
        if isinstance(answer, Fetched):
            return answer
        if isinstance(answer, Exception):
            self._faults[owner] = str(answer)
            return None
        if not isinstance(answer, PinFault):
            raise InvariantError(f"{owner} returned {answer!r} instead of rows")
        if answer.kind == "read":
            raise ReadFailedError(f"{answer.text} (smallest key {answer.key!r})")
        if answer.kind == "invalid":
            raise StatementError(f"{owner}: {answer.text}")
        self._is_busy = answer.kind == "busy"
        if not self._is_busy:
            self._gone.add(owner)
        self._faults[owner] = answer.text
        return None

    def _turn(self, progress_s: float) -> None:
        """Switch to the next replica, or raise `SnapshotExpiredError` if none is left or time has run out."""
        left = [owner for owner in self._owners if owner not in self._gone]
        tried = all(owner in self._faults for owner in left)
        if not left or (tried and time.monotonic() >= progress_s + self._timeout_s):
            raise SnapshotExpiredError("; ".join(self._faults.values()))
        self._owners.append(self._owners.pop(0))
        while self._owners[0] in self._gone:
            self._owners.append(self._owners.pop(0))
        if tried:
            time.sleep(PAUSE_S)


def _nothing(ticket: PinTicket, shape: Shape) -> Answer:
    """Return an empty answer with the read's columns."""
    outputs = shape.projections
    columns = [Column(each.term.type, np.zeros(0, PHYSICAL[each.term.type]), None) for each in outputs]
    return Answer.of(ticket.position, tuple(each.name for each in outputs), columns)


class _Deadline:
    """The deadline shared by all waits of one call."""

    def __init__(self, desk: Desk, timeout_s: float | None, what: str) -> None:
        self._seconds = checked_timeout(timeout_s, desk.timeout_s)
        self._end_s = time.monotonic() + self._seconds
        self._what = what

    def left_s(self) -> float:
        return max(0.0, self._end_s - time.monotonic())

    def wait(self, future: Future[T]) -> T:
        return wait(_result_of(future), self.left_s(), what=self._what)


def _result_of(future: Future[T]) -> Steps[T]:
    yield future
    return future.result()


def _is_done(future: Future[Any], timeout_s: float) -> bool:
    """Wait up to `timeout_s` for a future; return whether it is done."""

    def steps() -> Steps[None]:
        yield future

    try:
        wait(steps(), max(0.0, timeout_s), what="a pinned snapshot")
    except DeadlineError:
        return False
    return True


def _answer_of(future: Future[PinAnswer]) -> PinAnswer | CrescandoError:
    try:
        return future.result()
    except CrescandoError as error:
        return error


def _ask_all(
    desk: Desk,
    processes: Sequence[ProcessId],
    question: PinQuestion,
    timeout_s: float | None,
    patience_s: float,
) -> dict[ProcessId, PinAnswer | CrescandoError]:
    """Send a command to all `processes`; return each one's response, or its error or timeout."""
    end_s = time.monotonic() + min(checked_timeout(timeout_s, desk.timeout_s), patience_s)
    desk.check_usable()
    futures = {process: desk.backend.ask_pinned(process, question) for process in processes}
    answers: dict[ProcessId, PinAnswer | CrescandoError] = {}
    for process, future in futures.items():
        if _is_done(future, end_s - time.monotonic()):
            answers[process] = _answer_of(future)
        else:
            answers[process] = DeadlineError(f"{process} is not responding")
    return answers


def _reasons(answers: dict[ProcessId, PinAnswer | CrescandoError]) -> str:
    told = [each.text if isinstance(each, PinFault) else str(each) for each in answers.values()]
    return "; ".join(told)
