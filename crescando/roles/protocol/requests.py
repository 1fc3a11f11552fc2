"""Requests that the client API submits, and their outcomes.

They are the interface between `crescando.client` and the client core, for embedded and remote stores. Only
`Explanation` is sent as it is; the core packs requests into messages.
"""

import hashlib
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, Literal, overload

import msgspec

from crescando.catalog.constraints import Key
from crescando.catalog.jobs import Fingerprint
from crescando.compute.statement.shape import Shape
from crescando.engine.base import Explained
from crescando.engine.write_results import Count
from crescando.errors import ReadLostError
from crescando.roles.protocol.pins import PinReplicas
from crescando.roles.protocol.result_block import GroupBlock, ResultBlock, ResultPage
from crescando.schema import TableSchema
from crescando.types import KeyRange, LoadId, Position, ProcessId, Scope

__all__ = [
    "DIGEST_BYTES",
    "LOAD_REPEAT",
    "BatchStep",
    "Explanation",
    "Explanations",
    "GroupBlock",
    "GroupsPage",
    "Isolation",
    "LoadBegin",
    "LoadEnd",
    "MultiPartRead",
    "ReadInterruptedError",
    "ReadOutcome",
    "Request",
    "RequestBatch",
    "ResultBlock",
    "ResultPage",
    "SchemaChanged",
    "SinglePageRead",
    "StagedChunk",
    "WriteOutcome",
    "load_digest",
]

Isolation = Literal["sequential", "snapshot", "basic"]
"""Where a read runs: *sequential* at its own log position; *snapshot* at the leader's current position;
*basic* at each replica's position, but not before one that the session has observed.
"""


class ReadOutcome:
    """The result of a read. The scopes of its pages or groups partition the read's key ranges.

    A row query fills `pages`, and an aggregate `groups`. If a basic read ran at several log positions,
    `position` is the lowest.
    """

    __slots__ = ()

    position: Position

    @property
    def pages(self) -> tuple[ResultPage, ...]:
        """The rows of a row query."""
        return ()

    @property
    def groups(self) -> tuple[GroupsPage, ...]:
        """The partial results of an aggregate."""
        return ()

    @property
    def positions(self) -> tuple[tuple[Scope, Position], ...]:
        """The log position of each scope, or empty if all are `position`."""
        return ()

    @property
    def latest(self) -> Position:
        """The highest log position that the result reflects."""
        return max(self.position, *(at for _, at in self.positions)) if self.positions else self.position


class MultiPartRead(ReadOutcome, msgspec.Struct, frozen=True, gc=False):
    """A read result that consists of any number of pages or groups."""

    position: Position
    pages: tuple[ResultPage, ...] = ()
    groups: tuple[GroupsPage, ...] = ()
    positions: tuple[tuple[Scope, Position], ...] = ()


class SinglePageRead(ReadOutcome, ResultPage, frozen=True, gc=False):
    """A read result of one page, the common case. It is that page, so it is false if it has no rows."""

    position: Position

    @property
    def pages(self) -> tuple[ResultPage, ...]:
        """This result, as its only page."""
        return (self,)


class GroupsPage(ReadOutcome, msgspec.Struct, frozen=True, gc=False):
    """The groups of read `index` in `block`, for one scope; also the outcome of a read with one scope."""

    scope: Scope
    block: GroupBlock
    index: int
    position: Position

    @property
    def groups(self) -> tuple[GroupsPage, ...]:
        """This result, as its only part."""
        return (self,)


class WriteOutcome(msgspec.Struct, frozen=True, gc=False):
    """The result of a write. For each step, the ranges of its counts partition the ranges that it touched."""

    position: Position
    counts: tuple[Count, ...]

    @property
    def latest(self) -> Position:
        """The same as `position`; for symmetry with `ReadOutcome`."""
        return self.position


@dataclass(frozen=True, slots=True)
class BatchStep:
    """A further statement of a write batch, or a check or write of a transaction's commit."""

    shape: Shape
    parameters: tuple[Any, ...]
    schema: TableSchema | None = None


class Explanation(msgspec.Struct, frozen=True, array_like=True):
    """One storage process's plan and time estimate for an operation, without executing it.

    Attributes
    ----------
    process : ProcessId
        The storage process.
    explained : Explained
        The engine's access paths; ``paths[0]`` is the one that it would use.
    cycle_s, cycle_operations : float
        The duration of recent scan cycles, and the number of operations per cycle.
    queued : int
        The number of operations waiting for a cycle.
    backlog_s : float
        The estimated time to execute them.
    scan_s, each_s : float
        The learned cost of this statement per cycle and per operation, without a deferred scan.
    """

    process: ProcessId
    explained: Explained
    cycle_s: float
    cycle_operations: float
    queued: int
    backlog_s: float
    scan_s: float
    each_s: float

    @property
    def expected_s(self) -> float:
        """The estimated time to the result, including the running cycle and the backlog."""
        return self.cycle_s + self.backlog_s + self.scan_s + self.each_s

    def __str__(self) -> str:
        plan = f"{self.process}: {self.explained}"
        if self.explained.fault or self.explained.is_program:  # The estimates are those of cycles.
            return plan
        return (
            f"{plan}\n  {self.cycle_operations:.0f} operations per {1000.0 * self.cycle_s:.1f} ms cycle; "
            f"{self.queued:,} queued; result expected in {1000.0 * self.expected_s:.1f} ms"
        )


class Explanations(tuple[Explanation, ...]):
    """The plans of all storage processes. It prints one plan after another."""

    __slots__ = ()

    def __repr__(self) -> str:
        return "\n".join(map(str, self)) or "no storage process is reachable"


class StagedChunk(msgspec.Struct, frozen=True, gc=False):
    """A chunk of a bulk load. Every replica receives its bytes before it is logged.

    Attributes
    ----------
    partition, attempt, chunk : int
        The writer that produced the chunk, and the chunk's number within that attempt.
    digest : bytes
        `load_digest` of the payload.
    payload : bytes
        The columns, encoded like those of an insert by `compute.statement.shape`.
    """

    load: LoadId
    partition: int
    attempt: int
    chunk: int
    n_rows: int
    digest: bytes
    payload: bytes


class LoadEnd(msgspec.Struct, frozen=True, gc=False):
    """A request that commits a bulk load: ``commit``, or ``seal`` followed by ``publish``.

    Attributes
    ----------
    job, epoch
        As in `LoadBegin`.
    winners : tuple of (int, int, int, int)
        The partition, attempt, chunk count and row count of each attempt to commit.
    staged : int
        The log position of the last chunk of those attempts.
    lock : int
        The table's version while this commit has locked it, or 0.
    fingerprint : Fingerprint or None
        What the load writes, unless its job name was generated.
    """

    kind: Literal["commit", "seal", "publish"]
    load: LoadId
    table: int
    job: str
    epoch: int
    winners: tuple[tuple[int, int, int, int], ...] = ()
    staged: int = -1
    lock: int = 0
    fingerprint: Fingerprint | None = None


class LoadBegin(msgspec.Struct, frozen=True, gc=False):
    """A request that begins a bulk load. It is passed to `Loads.begin`, not within a `Request`.

    `table` and `columns` are catalog ids, and `version` is the schema version. `job` names the data and
    `epoch` numbers the loads of a recurring job, so that a repeat is detected. `write` is a `LoadWrite`
    value, such as ``insert``, and `rule` a `LoadRule` value, which resolves key conflicts. `schema` is the
    definition at that version, and `fingerprint` is compared with that of a committed epoch; neither is sent.
    `deletion` and `tested` are as in `BeginLoad`.
    """

    table: int
    version: int
    job: str
    epoch: int
    write: str
    rule: str
    columns: tuple[int, ...]
    lease_ms: int
    schema: TableSchema | None = None
    fingerprint: Fingerprint | None = None
    deletion: bytes = b""
    tested: tuple[int, ...] = ()


LOAD_REPEAT = "the job has committed this epoch, or a later one, before"
"""The refusal of a load that repeats a committed epoch of its job."""

DIGEST_BYTES = 16


def load_digest(payload: bytes) -> bytes:
    """Return the digest that identifies a chunk's bytes."""
    return hashlib.blake2b(payload, digest_size=DIGEST_BYTES).digest()


RETURNED_BYTES_MAX = 256 << 20
"""Limit on the RETURNING rows that a storage process caches per client.

Above it, only the counts are cached. The first report is never truncated. A client misses rows only if the
reporter fails, and is notified of it.
"""

REQUEST_BYTES_MAX = 64 << 20
"""Default size limit of a request, such as an insert or a write batch. A request is one log message, for
which every process that accepts client messages needs room.
"""


class Arbiters(msgspec.Struct, frozen=True, gc=False):
    """A proposed row that equals another row in one of the unique `keys` is skipped, or `replaces` it."""

    keys: tuple[Key, ...]
    replaces: bool = False


class Request(msgspec.Struct, frozen=True, gc=False):
    """An operation that is ready to be submitted, in one of these forms:

    - A read or write: `shape` and `parameters`.
    - A write batch: its first write as above, and the others in `steps`.
    - A transaction's commit: all checks and writes in `steps`, and its `CommitCertificate` in `entry`.
    - A change feed's read: the feed's encoded request in `entry`.
    - A load step: `load`, which the client core replaces with the `entry` to log.
    """

    shape: Shape
    parameters: Any
    """A tuple of constants or columns, or the `compute.statement.shape.Row` of a one-row insert."""
    ranges: tuple[KeyRange, ...]
    """Disjoint, ascending ring ranges that the operation can touch; never empty."""
    isolation: Isolation = "sequential"
    """Applies to reads; a write is always sequential."""
    steps: tuple[BatchStep, ...] = ()
    load: StagedChunk | LoadEnd | None = None
    """Set for a step of a bulk load. `shape` then only identifies the table."""
    entry: bytes = b""
    """An encoded payload that is logged in place of the shape and parameters."""
    is_config: bool = False
    """Whether `entry` is a configuration message, as it is for a `LoadEnd`."""
    schema: TableSchema | None = None
    """The schema to which it was bound. Not sent; the client checks it, since a new cluster reuses ids."""
    pin: PinReplicas | None = None
    """The pin that a read sees instead of the live tables; `isolation` is then ignored."""
    is_atomic: bool = False
    """Whether a write is one statement that must change all its rows or none. The dispatcher ensures that."""
    arbiters: Arbiters | None = None
    """Set on an insert statement whose conflicts the client resolves; see `serializable.conflicts`."""
    numbered: Request | None = None
    """The form of an update or delete that distinguishes equal rows.

    See `client.transactions.buffer.equal_rows`.
    """


@dataclass(frozen=True, slots=True, eq=False)
class RequestBatch(Sequence[Request]):
    """Operations of one shape, stored as lists of parameters and key ranges; indexing creates a `Request`.

    It holds no write batches or load steps.
    """

    shape: Shape
    parameters: list[tuple[Any, ...]]
    ranges: list[tuple[KeyRange, ...]]
    isolation: Isolation
    schema: TableSchema | None = None

    def __len__(self) -> int:
        return len(self.parameters)

    @overload
    def __getitem__(self, index: int) -> Request: ...
    @overload
    def __getitem__(self, index: slice) -> RequestBatch: ...
    def __getitem__(self, index: int | slice) -> Request | RequestBatch:
        if isinstance(index, slice):
            return RequestBatch(
                self.shape, self.parameters[index], self.ranges[index], self.isolation, self.schema
            )
        return Request(
            self.shape, self.parameters[index], self.ranges[index], self.isolation, schema=self.schema
        )


class ReadInterruptedError(ReadLostError):
    """The session lost its membership during the read. A blocking call retries it."""


class SchemaChanged(Exception):  # noqa: N818  # A signal to prepare again, not an error.
    """The statement was prepared against a schema that has since changed. Nothing was applied."""
