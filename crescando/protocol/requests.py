"""Requests that the client API submits, and their outcomes.

`crescando.client.table` and `.store` are written against this module only, so
that the same verbs serve an embedded store and, later, a remote one.
"""

from __future__ import annotations

import hashlib
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, Literal, overload

import msgspec

from crescando.engine.base import Explained
from crescando.engine.statement.shape import Shape
from crescando.engine.write_results import Count
from crescando.errors import ReadLostError
from crescando.protocol.result_block import Block, GroupBlock, Piece
from crescando.schema import TableSchema
from crescando.types import KeyRange, LoadId, Position, ProcessId, Scope

__all__ = [
    "DIGEST_BYTES",
    "LOAD_REPEAT",
    "Alike",
    "Block",
    "Explanation",
    "Explanations",
    "GroupBlock",
    "Groups",
    "Isolation",
    "LoadBegin",
    "LoadEnd",
    "Piece",
    "ReadAtOnce",
    "ReadInParts",
    "ReadInterruptedError",
    "ReadOutcome",
    "Request",
    "SchemaChanged",
    "StagedChunk",
    "Step",
    "WriteOutcome",
    "load_digest",
]

Isolation = Literal["sequential", "snapshot", "basic"]
"""How a read is placed: *sequential* in its session's order; *snapshot* at the lead router's position;
*basic* wherever each of its owners is, behind what the session has seen."""


class ReadOutcome:
    """A complete read: its pieces' scopes partition the ranges it asked for.

    Exactly one of `pieces` and `groups` is filled, as the shape demands. Of a basic
    read whose parts were read at several positions `position` is the lowest of these.
    """

    __slots__ = ()

    position: Position

    @property
    def pieces(self) -> tuple[Piece, ...]:
        """The rows that were found."""
        return ()

    @property
    def groups(self) -> tuple[Groups, ...]:
        """The groups that were found."""
        return ()

    @property
    def places(self) -> tuple[tuple[Scope, Position], ...]:
        """Where each part was read, if not all at `position`."""
        return ()

    @property
    def latest(self) -> Position:
        """The highest position that shows in it."""
        return max(self.position, *(at for _, at in self.places)) if self.places else self.position


class ReadInParts(ReadOutcome, msgspec.Struct, frozen=True, gc=False):
    """A read that was answered in any number of pieces, or by groups."""

    position: Position
    pieces: tuple[Piece, ...] = ()
    groups: tuple[Groups, ...] = ()
    places: tuple[tuple[Scope, Position], ...] = ()


class ReadAtOnce(ReadOutcome, Piece, frozen=True, gc=False):
    """A read that was answered in one piece, as most are: that piece. As such, one of no rows is false."""

    position: Position

    @property
    def pieces(self) -> tuple[Piece, ...]:
        """Itself."""
        return (self,)


class Groups(ReadOutcome, msgspec.Struct, frozen=True, gc=False):
    """The groups of read `index` in `block`, for one scope; also the outcome of a read with one scope."""

    scope: Scope
    block: GroupBlock
    index: int
    position: Position

    @property
    def groups(self) -> tuple[Groups, ...]:
        """Itself."""
        return (self,)


class WriteOutcome(msgspec.Struct, frozen=True, gc=False):
    """A complete write: the counts' ranges partition the ranges it touched, for each step anew."""

    position: Position
    counts: tuple[Count, ...]

    @property
    def latest(self) -> Position:
        """The highest position that it tells of."""
        return self.position


@dataclass(frozen=True, slots=True)
class Step:
    """A further write of a transaction."""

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
        if self.explained.fault:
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
    """Some rows of an atomic load: every owner has their bytes before they are ordered.

    Attributes
    ----------
    load : LoadId
    partition, attempt, chunk : int
        Whose rows they are, and which of its chunks.
    n_rows : int
    digest : bytes
        `load_digest` of the payload.
    payload : bytes
        The columns, as `engine.statement.shape` encodes those of an insert.
    """

    load: LoadId
    partition: int
    attempt: int
    chunk: int
    n_rows: int
    digest: bytes
    payload: bytes


class LoadEnd(msgspec.Struct, frozen=True, gc=False):
    """A step that ends an atomic load, or prepares its end.

    Attributes
    ----------
    kind : str
        ``commit``; or ``seal``, then ``publish``.
    load : LoadId
    table : int
    job : str
    epoch : int
    winners : tuple of (int, int, int, int)
        Partition, attempt, chunks and rows of each attempt that counts.
    staged : int
        The position of the last chunk that counts.
    """

    kind: Literal["commit", "seal", "publish"]
    load: LoadId
    table: int
    job: str
    epoch: int
    winners: tuple[tuple[int, int, int, int], ...] = ()
    staged: int = -1


class LoadBegin(msgspec.Struct, frozen=True, gc=False):
    """What is said of an atomic load when it begins.

    Attributes
    ----------
    table, version : int
        Catalog id, and the schema's version.
    job : str
    epoch : int
    write, rule : str
    columns : tuple of int
        Catalog ids of the columns that its rows give.
    lease_ms : int
    """

    table: int
    version: int
    job: str
    epoch: int
    write: str
    rule: str
    columns: tuple[int, ...]
    lease_ms: int


LOAD_REPEAT = "the job has committed this epoch, or a later one, before"
"""Why a step that ends a load has changed nothing."""

DIGEST_BYTES = 16


def load_digest(payload: bytes) -> bytes:
    """Give what names the bytes of a chunk."""
    return hashlib.blake2b(payload, digest_size=DIGEST_BYTES).digest()


REQUEST_BYTES_MAX = 64 << 20
"""How long a request may be if nobody says otherwise, be it one insert or a transaction. It is one message
of the order, and whoever takes messages of clients has to have room for it."""


class Request(msgspec.Struct, frozen=True, gc=False):
    """One data operation, or the writes of one transaction, ready to be submitted."""

    shape: Shape
    parameters: Any
    """A tuple of constants or columns, or one `Row`."""
    ranges: tuple[KeyRange, ...]
    """Disjoint, ascending ring ranges that the operation can touch; never empty."""
    isolation: Isolation = "sequential"
    """Of a read; a write is always sequential."""
    then: tuple[Step, ...] = ()
    """The writes of a transaction after its first."""
    load: StagedChunk | LoadEnd | None = None
    """Of a step of an atomic load: what it is; the shape tells the table and nothing else."""
    order: bytes = b""
    """Of such a step when it can be ordered: what its message says, instead of shape and parameters.
    Also the certificate of a commit, whose steps are all in `then`, and the cut of a feed (a read)."""
    is_config: bool = False
    """Whether that is a configuration message."""
    schema: TableSchema | None = None
    """The table it was bound to. Not sent; the client checks it, since a new cluster reuses ids."""


@dataclass(frozen=True, slots=True, eq=False)
class Alike(Sequence[Request]):
    """Data operations of one shape, none a transaction or a step of a load.

    Each becomes a `Request` where somebody looks at it.

    Attributes
    ----------
    shape : Shape
    parameters : list of tuple
    ranges : list of tuple of KeyRange
        Of each operation.
    isolation : Isolation
    """

    shape: Shape
    parameters: list[tuple[Any, ...]]
    ranges: list[tuple[KeyRange, ...]]
    isolation: Isolation
    schema: TableSchema | None = None

    def __len__(self) -> int:
        return len(self.parameters)

    @overload
    def __getitem__(self, place: int) -> Request: ...
    @overload
    def __getitem__(self, place: slice) -> Alike: ...
    def __getitem__(self, place: int | slice) -> Request | Alike:
        if isinstance(place, slice):
            return Alike(self.shape, self.parameters[place], self.ranges[place], self.isolation, self.schema)
        return Request(
            self.shape, self.parameters[place], self.ranges[place], self.isolation, schema=self.schema
        )


class ReadInterruptedError(ReadLostError):
    """The session lost its membership during the read. A blocking call retries it."""


class SchemaChanged(Exception):  # noqa: N818  # A signal to prepare again, not an error.
    """The statement was prepared against a schema that changed; applied `no`."""
