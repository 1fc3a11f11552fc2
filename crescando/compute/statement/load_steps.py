"""The steps of an atomic bulk load, whose rows are staged and then become visible at one log position.

1. `Begin` opens the load.
2. `Stage` adds chunks, from any number of partitions and attempts, in any order. A *partition* is one
   writer's share of the input, and an *attempt* is one try at writing it.
3. `Commit` names the winning attempts and applies their rows. An insert that must fail on a duplicate key
   uses `Seal` and then `Publish` instead. Until then, `Abort` discards the load. Those two steps can carry
   a `Deletion`, so that the load replaces the rows that match a predicate.

Invariants:

- A step's effect depends only on the step and the state at its log position, so all replicas agree.
- Staged rows are invisible to reads, writes and table digests.
- `Stage` must reach every engine that owns one of its rows. Other steps must reach every engine that owns a
  key range, because each keeps the `LoadRecords` of all loads and transfers them with its ranges.
"""

from collections.abc import Sequence
from enum import Enum, IntEnum
from typing import Any

import msgspec

from crescando.compute.statement.shape import Column, Shape, decode_parameters, encode_parameters
from crescando.types import ProcessId, Scope

NO_EPOCH = -1
"""The epoch of a job without epochs; lower than all others."""

PARTITION_MAX = (1 << 20) - 1

REMOVALS = PARTITION_MAX + 1
"""The partition whose rows remove others from a table with a global key. Applications cannot stage it.

If a `Commit` does not name it, the table counts as one without a key. A commit that names it, even without
rows, identifies a row by its key and its ring position. It first drops the stored and the
staged rows that a row of this partition identifies, and counts the staged ones, including that, as `MISSING`.
An update then acts as an upsert, because a row that changes its partition is new there.
"""

ATTEMPT_MAX = (1 << 42) - 1
"""Large enough that randomly chosen attempt numbers do not collide in practice."""

NUMBER_MAX = (1 << 31) - 1
"""Maximum chunk number, and maximum row index within a chunk."""

NAME_MAX = 256
"""Maximum length of a load id or job name."""

JOBS_MAX = 1_024
"""Committed jobs that an engine remembers; the least recently committed is evicted first.

Must not exceed the number that the cluster's Config remembers to detect repeated loads.
"""

LOADS_MAX = 4_096
"""Maximum number of open loads; a further `Begin` is refused."""


class LoadWrite(Enum):
    """How a commit applies the staged rows.

    The result equals applying them one at a time at the commit's log position, in partition, chunk and row
    order.
    """

    INSERT = "insert"
    """Insert rows; `LoadRule` resolves duplicate keys."""
    UPSERT = "upsert"
    """Insert new rows, and update the supplied columns of existing ones."""
    UPDATE = "update"
    """Update the supplied columns of existing rows."""
    DELETE = "delete"
    """Delete rows; only key columns are supplied."""
    OVERWRITE = "overwrite"
    """Replace all rows of the table. Of rows with the same key, the last is kept."""


class LoadRule(Enum):
    """How an insert treats a row whose key already exists in the table or earlier in the load."""

    FAIL = "fail"
    """Discard the new row and report the conflict at the seal."""
    KEEP = "keep"
    """Keep the existing row."""
    REPLACE = "replace"
    """Replace the existing row; columns that are not supplied become NULL."""


class Deletion(msgspec.Struct, frozen=True, array_like=True):
    """The delete that selects the stored rows which a load replaces.

    It keeps a row on which its predicate fails, since a step cannot be refused because of stored rows.
    """

    shape: Shape
    parameters: tuple[Any, ...]

    def encode(self) -> bytes:
        """Return the form in which tickets and the Config hold it."""
        return msgspec.msgpack.encode((self.shape.encode(), encode_parameters(self.shape, self.parameters)))

    @classmethod
    def decode(cls, data: bytes) -> Deletion:
        """Decode the result of `encode`, or raise `ValueError`."""
        try:
            encoded, parameters = msgspec.msgpack.decode(data, type=tuple[bytes, bytes])
            shape = Shape.decode(encoded)
            return cls(shape, decode_parameters(shape, parameters))
        except (msgspec.MsgspecError, TypeError, IndexError, RecursionError) as error:
            raise ValueError(f"the predicate of a load is malformed: {error}") from error


class Begin(msgspec.Struct, frozen=True, array_like=True, tag="load-begin"):
    """Open a load.

    Attributes
    ----------
    load : str
        A unique id that is never reused.
    rule : LoadRule
        Applies only to inserts.
    columns : tuple of int
        Catalog ids of the columns that every chunk supplies.
    job : str
        Identifies the data across retries, so that it is committed at most once.
    epoch : int
        Numbers the loads of a recurring job. The load is refused as a repeat if this or a higher epoch was
        committed. `AT_COMMIT` defers the job and epoch to the final step.
    """

    load: str
    table: int
    write: LoadWrite
    rule: LoadRule
    columns: tuple[int, ...]
    job: str
    epoch: int = NO_EPOCH


class Stage(msgspec.Struct, frozen=True, array_like=True, tag="load-stage"):
    """Stage one chunk of an attempt; `columns` are in the order of `Begin.columns`.

    A row that violates a constraint is rejected on its own. A repeated chunk is stored once and reports the
    same counts again.
    """

    load: str
    partition: int
    attempt: int
    chunk: int
    columns: Sequence[Column]


class Commit(msgspec.Struct, frozen=True, array_like=True, tag="load-commit"):
    """Apply the rows of the winning attempts, discard all others and close the load.

    Attributes
    ----------
    job, epoch
        As in `Begin`, unless it deferred them. They distinguish a repeated commit from an unknown load.
    winners : tuple of (int, int)
        The (partition, attempt) of each partition that has rows.
    """

    load: str
    job: str
    epoch: int
    winners: tuple[tuple[int, int], ...]

    @property
    def has_removals(self) -> bool:
        """Whether it names the partition `REMOVALS`, and so matches rows by a global key."""
        return any(partition == REMOVALS for partition, _ in self.winners)


class Seal(msgspec.Struct, frozen=True, array_like=True, omit_defaults=True, tag="load-seal"):
    """Reserve the keys of the winning attempts, discard other attempts and report conflicts.

    A row is rejected if its key is in the table, earlier in the load, or reserved by another load. Other
    writes cannot insert a reserved key until the load ends. A repeated seal changes nothing and reports the
    reserved rows again. The first fields are those of `Commit`.

    The rows that `deletion` matches do not count as being in the table. The table must then be locked until
    the load ends, so that they still match at the `Publish`.
    """

    load: str
    job: str
    epoch: int
    winners: tuple[tuple[int, int], ...]
    deletion: Deletion | None = None


class Publish(msgspec.Struct, frozen=True, array_like=True, omit_defaults=True, tag="load-publish"):
    """Execute the `deletion` of a sealed load, apply its rows and close it. The fields are as in `Seal`."""

    load: str
    job: str
    epoch: int
    deletion: Deletion | None = None


class Abort(msgspec.Struct, frozen=True, array_like=True, tag="load-abort"):
    """Discard a load and its staged rows; does nothing if the load is not open."""

    load: str


LoadWork = Begin | Stage | Commit | Seal | Publish | Abort


def deletion_of(work: LoadWork) -> Deletion | None:
    """Return the deletion that a step carries, if any."""
    return work.deletion if isinstance(work, Seal | Publish) else None


class LoadStep(msgspec.Struct, frozen=True, gc=False):
    """A delivered step of a bulk load, executed in log order among other operations.

    A refused step is reported as `Failed`, with kind ``repeat`` if the job's epoch was already committed,
    ``load`` if the load is in the wrong state, or ``schema`` or ``invalid``. Any other step is reported as a
    `Written` with one entry per `LoadCount`, which is stored in ``Written.step``.

    Attributes
    ----------
    position, sender, number, scope
        As in `Operation`.
    work : Begin, Stage, Commit, Seal, Publish or Abort
    """

    position: int
    sender: ProcessId
    number: int
    scope: Scope
    work: LoadWork


class LoadCount(IntEnum):
    """The row counts that a load step reports, used as the `step` values of its `Written`.

    A commit or publish reports `INSERTED` to `MISSING`, which add up to the staged rows, except that
    `OVERWRITE` and a `Deletion` also count the old rows as `DELETED`. A seal reports `RESERVED`, `CLASHING`
    and `DUPLICATE`. Other steps report one count.
    """

    STAGED = 0
    """Rows staged (0 for `Begin`). Invalid rows are reported as rejected."""
    INSERTED = 1
    """New rows. Rows that violate a constraint or a reservation are reported as rejected."""
    REPLACED = 2
    KEPT = 3
    """Staged rows skipped because their key already existed."""
    UPDATED = 4
    DELETED = 5
    MISSING = 6
    """Staged rows of an update or delete that matched no row."""
    RESERVED = 7
    CLASHING = 8
    """Rows whose key is in the table or reserved by another load; reported as rejected."""
    DUPLICATE = 9
    """Rows whose key occurs earlier in the same load; reported as rejected."""
    DISCARDED = 10
    """Staged rows dropped by an abort."""


class OpenLoad(msgspec.Struct, frozen=True, array_like=True):
    """The record of an open load, with the log positions of its `Begin` and its `Seal` (-1 if unsealed)."""

    begin: Begin
    position: int
    sealed_at: int = -1


class CommittedJob(msgspec.Struct, frozen=True, array_like=True):
    """The highest committed epoch of a job, and the log position of that commit."""

    job: str
    epoch: int
    position: int


class LoadRecords(msgspec.Struct, frozen=True, array_like=True):
    """The open loads, oldest first, and committed jobs; identical in all engines that own a key range."""

    loads: tuple[OpenLoad, ...] = ()
    jobs: tuple[CommittedJob, ...] = ()

    @property
    def is_empty(self) -> bool:
        """Whether there are no open loads or committed jobs."""
        return not (self.loads or self.jobs)
