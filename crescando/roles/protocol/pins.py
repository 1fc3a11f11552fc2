"""Tickets, parts and messages of pinned snapshots.

Invariants:

- All values except `PinReplicas` are immutable and serialisable.
  A ticket and a part suffice to read from any session.
- A part is one closed ring range. The parts of a table are disjoint and cover all of its rows.
- A part is divided arithmetically into sub-ranges of equal width (*strips*), so all replicas agree on
  the rows in each.
"""

from collections.abc import Sequence
from heapq import heapify, heapreplace
from typing import NamedTuple

import msgspec

from crescando.catalog.names import DATABASE_ENTRY, resolve_name
from crescando.common.scopes import covers, merged
from crescando.compute.statement.shape import Column, Scalar
from crescando.errors import SnapshotExpiredError, SpecError, UnknownTableError
from crescando.schema import TableSchema
from crescando.types import FULL_RING, KeyRange, Position, ProcessId, Scope

PART_BYTES = 128 << 20
"""Target size of a part if the user does not specify their number."""

STRIP_BYTES = 1 << 20
"""Target size of a strip, counting all columns."""

PARTS_MAX = 1 << 16
"""Maximum number of parts per table."""

STRIPS_MAX = 1 << 16
"""Maximum number of strips per part (64 GiB at `STRIP_BYTES`), since a reader keeps state for each."""

LEASE_S_MAX = 86_400.0
"""Maximum duration of a pin's lease."""


CLOSED = "it was closed"


class PinId(NamedTuple):
    """Identifies a pinned snapshot by the log message that created it. It is never reused."""

    client: ProcessId
    number: int


class PinTicket(msgspec.Struct, frozen=True, array_like=True, tag="pin/2"):
    """Identifies a pinned snapshot in any session or process.

    Attributes
    ----------
    pin : PinId
        The id of the message that created the pin.
    position : Position
        The log position. The snapshot includes all earlier writes and no later ones.
    tables : tuple of TableSchema
        The schemas of the pinned tables at that position.
    holders : tuple of ProcessId
        All processes that may hold the snapshot, including those that have not confirmed it.
    lease_s : float
        How long the snapshot is retained without reads, unless a client keeps it. Reading renews the lease.
    """

    pin: PinId
    position: Position
    tables: tuple[TableSchema, ...]
    holders: tuple[ProcessId, ...]
    lease_s: float

    def schema(self, table: str) -> TableSchema:
        """Return the schema of a table at the time it was pinned.

        Raises
        ------
        UnknownTableError
            If the table is not pinned. The error suggests the closest name.
        """
        # A pin lacks the entries of the schemas and databases that its tables are in.
        known: set[str] = set()
        for each in self.tables:
            known.update((each.name, each.namespace.entry, DATABASE_ENTRY + each.namespace.database))
        stored = resolve_name(table, known, ignores_case=True)
        for schema in self.tables:
            if schema.name == stored:
                return schema
        raise UnknownTableError(table, tuple(schema.name for schema in self.tables))

    def encode(self) -> bytes:
        """Serialise the ticket for use in another process."""
        return _ENCODER.encode(self)

    @classmethod
    def decode(cls, data: bytes) -> PinTicket:
        """Reconstruct a ticket from the result of `encode`.

        Raises
        ------
        SpecError
            If the bytes are not an encoded ticket.
        """
        return _decoded(_TICKETS, data, "the ticket of a pinned snapshot")


class PinnedPart(msgspec.Struct, frozen=True, array_like=True, tag="pinned-part/1"):
    """The rows of a pinned table in one ring range.

    Attributes
    ----------
    table : str
        The table name.
    index : int
        The index among the parts that were created together.
    key_range : KeyRange
        The ring range.
    owners : tuple of ProcessId
        The replicas to read from, in order of preference.
    n_strips : int
        The number of sub-ranges in which the part is read.
    n_rows : int
        The estimated number of rows.
    """

    table: str
    index: int
    key_range: KeyRange
    owners: tuple[ProcessId, ...]
    n_strips: int
    n_rows: int

    def encode(self) -> bytes:
        """Serialise the part for use in another process."""
        return _ENCODER.encode(self)

    @classmethod
    def decode(cls, data: bytes) -> PinnedPart:
        """Reconstruct a part from the result of `encode`.

        Raises
        ------
        SpecError
            If the bytes are not an encoded part.
        """
        return _decoded(_PARTS, data, "a part of a pinned snapshot")


class PinHolding(msgspec.Struct, frozen=True, array_like=True):
    """What one storage process holds of a pinned snapshot.

    Attributes
    ----------
    ranges : Scope
        The key ranges that it owned at `position`.
    rows, sizes : tuple of tuple of int
        Row counts and approximate bytes, by table and then by key range; empty for a transaction's pin.
    absent : tuple of int
        The ids of the pinned tables that the routing Config stores elsewhere.
    is_readable : bool
        Whether the process accepts `ReadPinned`. Nodes of version 0.1.0 omit this field.
    avoided : tuple of int
        The ids of the pinned tables that it stores, but whose reads the routing Config sends elsewhere.
    routing_state : bytes
        The routing plug-in's state at `position`, for backups; empty unless it derives from `BaseConfig`.
    blocks : tuple of tuple of tuple of bytes
        For backups, the stamps of its blocks of rows, by table and then by key range. Two blocks of one
        process with equal stamps have the same rows. It is empty if the engine has no blocks.
    store : str
        For backups, the id in the marker of its data directory; empty for a store in memory.
    """

    position: int
    ranges: Scope
    tables: tuple[TableSchema, ...]
    rows: tuple[tuple[int, ...], ...]
    sizes: tuple[tuple[int, ...], ...]
    absent: tuple[int, ...] = ()
    is_readable: bool = False
    avoided: tuple[int, ...] = ()
    routing_state: bytes = b""
    blocks: tuple[tuple[tuple[bytes, ...], ...], ...] = ()
    store: str = ""


class PinReplicas:
    """What a client knows of the holders of a pin. Once reads refer to it, only the loop's thread changes it.

    Attributes
    ----------
    is_kept : bool
        Whether this client keeps the pin for as long as this object exists and has references.
    is_shared : bool
        Whether other clients may read a transaction's pin, so that this one must not release or narrow it.
    holdings : dict
        The processes that have confirmed the pin and are not known to have lost it.
    unconfirmed : set of ProcessId
        The processes whose confirmation may still arrive.
    reason : str
        Why a range may have no holder.
    renewed_s : float or None
        When the lease was last renewed, by the loop's clock.
    n_references : int
        The snapshots that share the pin.
    streams : list of bytes
        For each of those that only a stream uses, the encoded shape of its read.
    """

    def __init__(self, pin: PinId, lease_s: float, *, is_transactional: bool = False) -> None:
        self.id, self.lease_s, self.is_transactional = pin, lease_s, is_transactional
        self.is_kept, self.is_shared = is_transactional, False
        self.position = -1
        self.tables: tuple[TableSchema, ...] = ()
        self.holdings: dict[ProcessId, PinHolding] = {}
        self.unconfirmed: set[ProcessId] = set()
        self.reason = "no storage process holds some of its rows"
        self.renewed_s: float | None = None
        self.n_references = 1
        self.streams: list[bytes] = []

    def add(self, process: ProcessId, holding: PinHolding) -> None:
        """Record a confirmation."""
        self.holdings[process], self.position, self.tables = holding, holding.position, holding.tables

    def lose(self, process: ProcessId, reason: str) -> None:
        """Record that a process no longer has the pin."""
        self.holdings.pop(process, None)
        self.reason = reason if self.n_references > 0 else CLOSED

    def ticket(self) -> PinTicket:
        """Return what a read of its pages needs, which includes no schemas."""
        holders = tuple(sorted({*self.unconfirmed.copy(), *self.holdings.copy()}))
        return PinTicket(self.id, Position(self.position), (), holders, self.lease_s)

    def encode(self) -> bytes:
        """Serialise what another client needs to read the pin. Call it in the loop's thread."""
        return _ENCODER.encode((self.id, self.lease_s, list(self.holdings.items())))

    @staticmethod
    def decode(data: bytes) -> PinReplicas:
        """Reconstruct a transaction's pin from the result of `encode`."""
        pin_id, lease_s, holdings = _decoded(_REPLICAS, data, "an exported snapshot")
        pin = PinReplicas(pin_id, lease_s, is_transactional=True)
        pin.is_shared = True
        for process, holding in holdings:
            pin.add(process, holding)
        return pin

    def error(self, reason: str = "") -> SnapshotExpiredError:
        """Return the error for a read that the pin cannot serve, by default because of `reason`."""
        return SnapshotExpiredError(reason or self.reason, self.is_transactional)

    @property
    def is_complete(self) -> bool:
        """Whether every range of every table has a holder."""
        return self._is_covered([(each.ranges, each.absent) for each in self.holdings.values()])

    @property
    def is_routed(self) -> bool:
        """Whether every range of every table has a holder to which the routing Config sends its reads."""
        holdings = self.holdings.values()
        return self._is_covered([(each.ranges, each.absent + each.avoided) for each in holdings])

    def _is_covered(self, holders: Sequence[tuple[Scope, tuple[int, ...]]]) -> bool:
        """Return whether holders, each given as its ranges and its excluded tables, cover all tables."""
        tables = {table for _, excluded in holders for table in excluded}
        if len(tables) < len(self.tables) or not tables:
            tables.add(-1)  # Stands for the tables that no holder excludes.
        return all(
            covers(merged(x for ranges, excluded in holders if table not in excluded for x in ranges), _RING)
            for table in tables
        )


_RING = (FULL_RING,)


class HoldingRequest(msgspec.Struct, frozen=True, array_like=True, tag="hold"):
    """Asks a storage process for its `PinHolding`."""

    pin: PinId


class FetchPinned(msgspec.Struct, frozen=True, array_like=True, tag="fetch"):
    """Requests the next rows of a part, starting at `strip` and `offset`; see `engine.base.PinnedRead`.

    `shape` and `parameters` are the read, encoded by `compute.statement.shape`. A client that numbers its
    reads in `reader` needs to send the parameters of a join only with the first request. `block` restricts
    the read to one of the key range's `PinHolding.blocks`.
    """

    pin: PinId
    shape: bytes
    parameters: bytes
    key_range: KeyRange
    n_strips: int
    strip: int
    offset: int
    reader: int = 0
    block: int | None = None


class RenewPin(msgspec.Struct, frozen=True, array_like=True, tag="renew"):
    """Renews a pin's lease for `lease_s` from now."""

    pin: PinId
    lease_s: float


class KeepPin(msgspec.Struct, frozen=True, array_like=True, tag="keep"):
    """Suspends a pin's lease while the sender is connected, or withdraws that. The reply is `PinHeld`."""

    pin: PinId
    is_kept: bool = True


class ReleasePin(msgspec.Struct, frozen=True, array_like=True, tag="release"):
    """Releases a pin. If a backup of it is complete, `backup_time` is its time in seconds since 1970."""

    pin: PinId
    backup_time: int = 0


class NarrowPin(msgspec.Struct, frozen=True, array_like=True, tag="narrow"):
    """Releases what some reads do not need of a transactional pin, because no other read will follow."""

    pin: PinId
    shapes: tuple[bytes, ...]


PinCommand = HoldingRequest | FetchPinned | RenewPin | KeepPin | ReleasePin | NarrowPin
"""The requests that a storage process accepts about a pinned snapshot."""


class PinHeld(msgspec.Struct, frozen=True, array_like=True, tag="kept"):
    """Confirms that the process holds the pin."""

    holding: PinHolding


class PinnedRows(msgspec.Struct, frozen=True, array_like=True, tag="fetched"):
    """The reply to `FetchPinned`: rows (see `narrowing`), and the strip and offset at which to continue."""

    names: tuple[str, ...]
    columns: tuple[Column, ...]
    strip: int
    offset: int
    share_done: float = 0.0


class PinFault(msgspec.Struct, frozen=True, array_like=True, tag="fault"):
    """An error reply to a request about a pin.

    Attributes
    ----------
    kind : str
        ``unknown`` (to this process), ``over`` (the pin has ended), ``busy`` (retry later), ``read`` (the
        read failed on a row), ``restarted`` (the read must be repeated from the start of its strip) or
        ``invalid`` (a malformed request).
    key : tuple of scalar
        The key of the row on which the read failed.
    """

    kind: str
    text: str
    key: tuple[Scalar, ...] = ()

    @property
    def is_unsupported(self) -> bool:
        """Whether the process's engine cannot serve pins; the wording is the same in all versions."""
        return self.kind == "over" and "lacks the pins capability" in self.text


PinResponse = PinHeld | PinnedRows | PinFault


class PinnedRange(NamedTuple):
    """A key range of a pin, with its replicas, and the rows and approximate bytes of each table."""

    key_range: KeyRange
    owners: tuple[ProcessId, ...]
    n_rows: tuple[int, ...]
    n_bytes: tuple[int, ...]


def parts_of(
    ticket: PinTicket, ranges: Sequence[PinnedRange], table: str, n: int | None
) -> tuple[PinnedPart, ...]:
    """Divide a pinned table into at least one part per key range, and more where there are more rows.

    `ranges` must be in ascending order. The result has `n` parts unless there are more ranges
    than that. If `n` is None, the parts have about `PART_BYTES`.

    Raises
    ------
    UnknownTableError
        If the table is not pinned.
    SpecError
        If `n` is out of range.
    """
    schema = ticket.schema(table)
    if n is not None and (isinstance(n, bool) or not isinstance(n, int) or not 1 <= n <= PARTS_MAX):
        raise SpecError(f"a table must be read in at least one part and at most {PARTS_MAX:,}, not {n!r}")
    table_index = ticket.tables.index(schema)
    counts = _part_counts(
        [pinned.n_rows[table_index] for pinned in ranges],
        [pinned.n_bytes[table_index] for pinned in ranges],
        n,
    )
    parts: list[PinnedPart] = []
    for pinned, count in zip(ranges, counts, strict=True):
        for nth, (low, high) in enumerate(strips_of(pinned.key_range, count)):
            # Rotate the preferred replica, so that reading all parts spreads the load.
            rotation = len(parts) % len(pinned.owners)
            owners = pinned.owners[rotation:] + pinned.owners[:rotation]
            n_strips = max(-(-pinned.n_bytes[table_index] // (count * STRIP_BYTES)), 1)
            n_rows = (
                pinned.n_rows[table_index] * (nth + 1) // count - pinned.n_rows[table_index] * nth // count
            )
            n_strips = min(n_strips, high - low + 1, STRIPS_MAX)
            parts.append(PinnedPart(schema.name, len(parts), KeyRange(low, high), owners, n_strips, n_rows))
    return tuple(parts)


def strip_width(key_range: KeyRange, n_strips: int) -> int:
    """Return the number of ring positions per strip; the last strips may have fewer."""
    return -(-(key_range.high - key_range.low + 1) // n_strips)


def strips_of(key_range: KeyRange, n_strips: int) -> list[KeyRange]:
    """Split a key range into strips of equal width, or into fewer if it is too narrow."""
    low, high = key_range
    width = strip_width(key_range, n_strips)
    return [KeyRange(start, min(start + width - 1, high)) for start in range(low, high + 1, width)]


def _part_counts(n_rows: Sequence[int], n_bytes: Sequence[int], n: int | None) -> list[int]:
    """Return the number of parts for each key range."""
    if n is None:
        return [max(-(-each // PART_BYTES), 1) for each in n_bytes]
    counts = [1] * len(n_rows)
    largest: list[tuple[float, int]] = [(-rows, index) for index, rows in enumerate(n_rows)]
    heapify(largest)
    for _ in range(n - len(n_rows)):
        # Add a part to the range whose parts are largest.
        _, index = largest[0]
        counts[index] += 1
        heapreplace(largest, (-n_rows[index] / counts[index], index))
    return counts


_ENCODER = msgspec.msgpack.Encoder(order="deterministic")
_TICKETS = msgspec.msgpack.Decoder(PinTicket)
_REPLICAS = msgspec.msgpack.Decoder(tuple[PinId, float, list[tuple[ProcessId, PinHolding]]])
_PARTS = msgspec.msgpack.Decoder(PinnedPart)


def _decoded[T](decoder: msgspec.msgpack.Decoder[T], data: bytes, what: str) -> T:
    try:
        return decoder.decode(data)
    except (msgspec.MsgspecError, ValueError, TypeError, RecursionError) as error:
        raise SpecError(
            f"these bytes are not {what}; pass the result of its encode() method ({error})"
        ) from None
