"""The messages with which a client has a large write prepared. They bypass the log, and change no row."""

from typing import Literal

import msgspec

from crescando.engine.preparing import LongTable

POLL_S = 0.25
"""A storage process replies to `Prepare` when it is ready, or else after this time."""

LEASE_S = 15.0
"""A preparation ends if its client sends no request for this long."""

WAIT_S = 1.0
"""How long a client counts as `Waiting` after its last report."""

EncodedStatement = tuple[bytes, bytes]
"""A shape and its parameters."""


class LongTables(msgspec.Struct, frozen=True, array_like=True, tag="long-tables"):
    """All long tables of a storage process. It sends them to new clients, and after each change."""

    tables: tuple[LongTable, ...]


class Estimate(msgspec.Struct, frozen=True, array_like=True, tag="estimate-write"):
    """Asks whether a write is large."""

    request: int
    write: EncodedStatement


class Prepare(msgspec.Struct, frozen=True, array_like=True, tag="prepare-branch"):
    """Begins the preparation `token` or, without `writes`, asks for its progress and renews its lease.

    Attributes
    ----------
    writes : tuple
        Several are only measured, since each would outdate the branches of the later ones.
    turn : int or None
        For a large write, the log position of its estimate. Those of one table are prepared in this order.
    """

    request: int
    token: bytes
    writes: tuple[EncodedStatement, ...] = ()
    check: EncodedStatement | None = None
    turn: int | None = None


class EndPreparation(msgspec.Struct, frozen=True, array_like=True, tag="end-preparation"):
    """Frees a branch, unless a write that has been delivered uses it."""

    request: int
    token: bytes


class Waiting(msgspec.Struct, frozen=True, array_like=True, tag="waiting-for-table"):
    """Reports that the client waits for the transaction that has fenced one of some tables.

    An idle holder of release 0.8.0 sends it with `is_holder`, and rolls back if the reply `is_waiting`.
    """

    request: int
    tables: tuple[int, ...]
    is_holder: bool = False


BranchRequest = Estimate | Prepare | EndPreparation | Waiting

State = Literal["ready", "unprepared", "full", "exhausted"]


class BranchReply(msgspec.Struct, frozen=True, array_like=True, tag="branch-reply"):
    """The reply to each `BranchRequest`.

    Attributes
    ----------
    state : str
        ``ready`` if waiting would not help, or else ``unprepared``. The write must not be sent if the
        process would be ``full``, or its free memory ``exhausted``; `reason` then has the details.
    position : int
        The last log position that the process has received.
    share_done, is_waiting
        See `PreparationProgress`.
    n_rows : int
        In the reply to an `Estimate`, how many rows of the process the write is expected to match.
    """

    request: int
    state: State
    position: int = -1
    reason: str = ""
    share_done: float = 0.0
    is_waiting: bool = False
    n_rows: int = 0


class PreparationProgress(msgspec.Struct, frozen=True, array_like=True):
    """A statement that a storage process is preparing, for monitoring. It contains no values.

    Attributes
    ----------
    token : bytes
        The same in all processes.
    kind : str
        ``update``, ``delete``, ``merge``, ``load`` or ``column change``; ``write`` for a `waiter`.
    is_waiting : bool
        Whether another large write of the table has its turn.
    waiter, holder : str
        If set, a client that waits for a transaction, and the client of that.
    """

    token: bytes
    table: str
    kind: str
    share_done: float
    is_waiting: bool
    waiter: str = ""
    holder: str = ""
