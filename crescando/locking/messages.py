"""The messages between a client's delegate and the lock manager.

A *session* begins with a `LockReport`, and lasts until the connection or the leader changes. Within it, the
messages of each direction arrive in order and without loss.
"""

from enum import IntEnum
from hashlib import blake2b
from typing import Any, NamedTuple
from zlib import crc32

import msgspec

from crescando.locking.modes import LockMode
from crescando.locking.queues import Activity, Name
from crescando.schema import TableSchema
from crescando.types import ProcessId

KEY_BYTES = 12

HOLDER_LOCKS_MAX = 100_000
"""The names that the manager records for one holder. Further ones are implicit, as in a large write."""


class Space(NamedTuple):
    """The unit of delegation: the names in a table, or the locks on the table itself."""

    table: int
    is_relation: bool


class Right(IntEnum):
    """What a client may do in a space without the manager."""

    COMMON = 1
    """Grant the weak locks, and write without locks. Several clients can have this right."""
    SOLE = 2
    """Grant all locks."""


class Lock(NamedTuple):
    """A `LockStrength` for the name with a `key` or, without a key, a `LockMode` for the table."""

    table: int
    key: bytes | None
    mode: int

    @property
    def space(self) -> Space:
        """The space of the lock."""
        return Space(self.table, self.key is None)


class Owner(NamedTuple):
    """The numbers and the flags of a `queues.Holder`."""

    holder: int
    party: int
    is_lasting: bool
    is_weak: bool


def is_weak(lock: Lock, has_weak_holder: bool) -> bool:
    """Return whether `Right.COMMON` covers a lock."""
    return lock.mode <= LockMode.ROW_EXCLUSIVE if lock.key is None else has_weak_holder


def key_of(name: Name) -> bytes:
    """Return the key under which the manager knows a name. It has a fixed size, and reveals no value."""
    _, columns, values = name
    if not values:
        return b""
    return blake2b(ascii((columns, tuple(map(_canonical, values)))).encode(), digest_size=KEY_BYTES).digest()


def _canonical(value: Any) -> Any:
    """Return one form for equal values, such as 0.0 and -0.0."""
    is_integer = isinstance(value, int) or (isinstance(value, float) and value.is_integer())
    return int(value) if is_integer else value


def marker_of(table: int) -> Name:
    """Return the name that a transaction holds while it has implicit locks in a table."""
    return table, (), ("implicit",)


MARKER_KEY = key_of(marker_of(0))


class _Item(msgspec.Struct, frozen=True, array_like=True):
    pass


class TableState(_Item, frozen=True, tag="table"):
    """A table's lock in the Config. The wait ends when that changes."""

    table: int
    digest: int

    @staticmethod
    def of(table: TableSchema) -> TableState:
        """Return the state of a table's lock."""
        state = table.version, table.locked_by, table.fence, table.pending is None
        return TableState(table.id, crc32(msgspec.msgpack.encode(state)))


class TableTurn(_Item, frozen=True, tag="turn"):
    """The wait of a client that will lock a table. It ends after the lock, and after the turns of others."""

    table: int


class NamedKey(_Item, frozen=True, tag="named"):
    """The wait for the advisory locks in the Config that conflict with a request of one `owner`."""

    name: bytes
    owner: int
    is_exclusive: bool


LoggedLock = TableState | TableTurn | NamedKey


# From a client.


class Acquire(_Item, frozen=True, tag="acquire"):
    """Requests a lock, for which the holder has waited `waited_s` so far."""

    number: int
    owner: Owner
    lock: Lock
    waited_s: float
    is_courteous: bool = False


class Attempt(_Item, frozen=True, tag="attempt"):
    """Requests up to `n_wanted` locks of one space, without waiting. A busy one ends it unless it `skips`."""

    number: int
    owner: Owner
    space: Space
    locks: tuple[Lock, ...]
    n_wanted: int
    skips: bool


class Watch(_Item, frozen=True, tag="watch"):
    """Begins a wait for a lock in the Config."""

    number: int
    owner: Owner
    lock: LoggedLock
    waited_s: float


class Hold(NamedTuple):
    """Locks that the client has granted."""

    owner: Owner
    locks: tuple[Lock, ...]


class Restate(_Item, frozen=True, tag="restate"):
    """Repeats locks that another holder has asked for, in case the manager has not recorded them."""

    hold: Hold


class Release(_Item, frozen=True, tag="release"):
    """Releases some locks, reduces others to the given strengths, and can withdraw a `request` first."""

    holder: int
    released: tuple[Lock, ...]
    weakened: tuple[Lock, ...]
    request: int = 0


class End(_Item, frozen=True, tag="end"):
    """Releases all locks of a holder, and withdraws its request."""

    holder: int


class Surrender(_Item, frozen=True, tag="surrender"):
    """Returns the right to a space, with the locks and the waits that the client has managed under it."""

    space: Space
    holds: tuple[Hold, ...]
    waits: tuple[Acquire, ...]
    is_voluntary: bool


class Keep(_Item, frozen=True, tag="keep"):
    """Exchanges the right to all spaces for `Right.SOLE` in those that the client is using."""

    spaces: tuple[Space, ...]


class Present(_Item, frozen=True, tag="present"):
    """The one reply to each `Wanted`, with the holders of those of its `tables` that a transaction has."""

    owners: tuple[tuple[TableState | TableTurn, Owner], ...]
    activities: tuple[tuple[int, Activity], ...] = ()
    """Those of the `Wanted.requests` that are still open."""


class Ask(_Item, frozen=True, tag="ask"):
    """Passes a question to some `clients` or, if there are none, to all others that have a session."""

    number: int
    clients: tuple[ProcessId, ...]
    topic: str
    body: bytes


class Answer(_Item, frozen=True, tag="answer", omit_defaults=True):
    """Answers a question of `client`. When the manager passes it on, `client` is its sender.

    It has an `error` if the responder has failed. If it `is_partial`, further parts follow.
    """

    number: int
    client: ProcessId
    body: bytes | None
    error: str = ""
    is_partial: bool = False


class ListWaits(_Item, frozen=True, tag="list-waits"):
    """Requests a `WaitList`."""

    number: int


ClientItem = (
    Acquire
    | Attempt
    | Watch
    | Restate
    | Release
    | End
    | Surrender
    | Keep
    | Present
    | Ask
    | Answer
    | ListWaits
)


class LockReport(msgspec.Struct, frozen=True, array_like=True, tag="lock-report"):
    """Begins session number `epoch` with the client's rights, and the locks that they do not cover.

    It `is_successor` if the client has joined the cluster again since its last accepted report. It
    `had_company` if other clients may have held locks when it left.
    """

    epoch: int
    is_successor: bool
    owns_all: bool
    rights: tuple[tuple[Space, Right], ...]
    holds: tuple[Hold, ...]
    had_company: bool = False


class LockRequests(msgspec.Struct, frozen=True, array_like=True, tag="lock-requests"):
    """The items that a client sends in one turn."""

    items: tuple[ClientItem, ...]


# From the manager.


class Granted(_Item, frozen=True, tag="granted"):
    """The outcome of a request.

    Attributes
    ----------
    indexes : tuple of int
        The locks of an `Attempt` that it has taken.
    has_waited : bool
        Whether another holder was in the way.
    n_locked : int
        The number of locked names in the table.
    others : tuple of ProcessId
        The other clients with locks in the space, if an `Attempt` is empty or has met a busy lock.
    examiners : tuple of ProcessId
        The other clients with implicit locks in the table. The lock counts only once they have agreed.
    """

    number: int
    indexes: tuple[int, ...] = ()
    has_waited: bool = False
    n_locked: int = 0
    others: tuple[ProcessId, ...] = ()
    examiners: tuple[ProcessId, ...] = ()


class Deadlocked(_Item, frozen=True, tag="deadlocked"):
    """Ends a wait that is the victim of a deadlock. That `is_lasting` if a retry would meet it again."""

    number: int
    is_lasting: bool
    cycle: tuple[Activity, ...]
    """Begins with the victim. Each waits for the next."""


class Delegate(_Item, frozen=True, tag="delegate"):
    """Confers a right to a space or, with None, to all. The client decides its open requests under it."""

    space: Space | None
    right: Right


class Recall(_Item, frozen=True, tag="recall"):
    """Requests a `Surrender` or, with None, a `Keep`."""

    space: Space | None


class Wanted(_Item, frozen=True, tag="wanted"):
    """Names the client's holders, and its tables in the Config, for which others are waiting."""

    holders: tuple[int, ...]
    tables: tuple[TableState | TableTurn, ...]
    requests: tuple[int, ...] = ()
    """The client's waits that appear to be part of a deadlock."""


class Accepted(_Item, frozen=True, tag="accepted"):
    """Confirms a report, except for the holders that have `lost` their locks to other clients.

    The manager vouches for no lock from before the log position `doubt`; see `LockReplies`.
    """

    lost: tuple[int, ...]
    doubt: int


class Rejected(_Item, frozen=True, tag="rejected"):
    """Ends a session, or refuses a report whose rights have passed to others.

    The client reports again without any rights. It first `aborts` the holders that the manager knew, if they
    were too large or its message was invalid.
    """

    aborts: bool = False


class Asked(_Item, frozen=True, tag="asked"):
    """Names the clients that have received a question."""

    number: int
    clients: tuple[ProcessId, ...]


class Question(_Item, frozen=True, tag="question"):
    """The `Ask` of another client."""

    number: int
    client: ProcessId
    topic: str
    body: bytes


class Gone(_Item, frozen=True, tag="gone"):
    """Reports that a client will not answer the questions that it has received. It may reconnect."""

    client: ProcessId


class Blocker(NamedTuple):
    """A party in the way of a wait, with its strength if it holds the awaited name."""

    client: ProcessId
    party: int
    strength: int | None


class ListedWait(NamedTuple):
    """A wait in the manager. The `key` is that of an awaited name."""

    client: ProcessId
    party: int
    key: bytes | None
    blockers: tuple[Blocker, ...]


class WaitList(_Item, frozen=True, tag="wait-list"):
    """The reply to `ListWaits`."""

    number: int
    waits: tuple[ListedWait, ...]


ManagerItem = (
    Granted
    | Deadlocked
    | Delegate
    | Recall
    | Wanted
    | Accepted
    | Rejected
    | Asked
    | Question
    | Answer
    | Gone
    | WaitList
)


class LockReplies(msgspec.Struct, frozen=True, array_like=True, tag="lock-replies"):
    """The items that the manager sends to a session in one turn.

    It also vouches that no other client has committed a lock that conflicts with one of the session, after
    the log position `doubt` and up to `position`. A client that does not use the manager keeps these equal.
    """

    epoch: int
    doubt: int
    position: int
    items: tuple[ManagerItem, ...]
