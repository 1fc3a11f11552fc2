"""The interface of uniform FIFO atomic broadcast among routers.

``V`` is the type of the proposed values, which are opaque to this layer. An implementation performs no
I/O: its inputs are messages, connection events and the time, and the owning router collects its outputs.
"""

from typing import Any, NamedTuple, Protocol

import msgspec

from crescando.consensus.membership import Change
from crescando.consensus.quorum import Membership
from crescando.types import ProcessId

EPOCH_SHIFT = 40
"""Bit position of the cluster epoch in an attempt, which allows a trillion elections per epoch."""


class Ballot(NamedTuple):
    """A proposal number that only one member can use.

    Ballots are ordered by `attempt`. Its high bits hold the cluster epoch, so every ballot exceeds those of
    earlier epochs. `node`, which includes the incarnation, breaks ties.
    """

    attempt: int
    node: ProcessId

    @property
    def epoch(self) -> int:
        """The cluster epoch that this ballot belongs to."""
        return self.attempt >> EPOCH_SHIFT


NO_BALLOT = Ballot(0, ProcessId("", "", 0))
"""A ballot lower than any that a member can use."""


class BroadcastOutput[V](msgspec.Struct, eq=False):
    """The output of one turn of an atomic broadcast member.

    Attributes
    ----------
    send : list of (ProcessId, message)
        Messages to send.
    learned : list of (int, V or None)
        Decided instances, in order and without gaps. None is a no-op.
    install : tuple of (int, Any) or None
        An instance and its snapshot, which replaces the state machine before `learned` is applied.
    snapshot_for : list of ProcessId
        Lagging members that need a snapshot of the state machine.
    membership : Membership or None
        The newest membership, if a change was learned in this turn.
    stop : str
        If not empty, the reason why this member must stop permanently.
    wake_at_s : float or None
        When to call ``flush`` again if no input arrives.
    """

    # A Struct, because every turn creates one and its constructor runs in C.
    send: list[tuple[ProcessId, Any]] = []
    learned: list[tuple[int, V | None]] = []
    install: tuple[int, Any] | None = None
    snapshot_for: list[ProcessId] = []
    membership: Membership | None = None
    stop: str = ""
    wake_at_s: float | None = None


class BasicBroadcast[V](Protocol):
    """One member of an atomic broadcast group: all that a consensus plug-in must implement.

    An implementation guarantees that:

    - All members learn the same values in the same instances.
    - A value learned by one member is learned by every correct member.
    - Only proposed values are learned.
    - A leader's values are learned in the order proposed, as long as it remains the leader.

    The optional attribute ``is_quiet`` is true if the last message added no output for `flush`. If the
    attribute exists, the router may skip `flush` until other input arrives or the wake-up time is reached.

    The optional method ``on_progress(peer, now_s)`` reports that a long message to or from a member is making
    progress. It should only postpone timeouts, because no `flush` follows.
    """

    @property
    def ballot(self) -> Ballot:
        """The highest ballot this member has promised or opened."""
        ...

    @property
    def leader(self) -> ProcessId | None:
        """The presumed leader, or None."""
        ...

    @property
    def learned(self) -> int:
        """The last instance that has been output as learned."""
        ...

    def can_propose(self) -> bool:
        """Return whether this member is the leader and has room in its window."""
        ...

    def propose(self, value: V) -> int:
        """Propose a value in the next instance and return the instance number."""
        ...

    def open_values(self) -> list[V]:
        """Return the values that this leader has proposed but not yet learned."""
        ...

    def is_backed(self, now_s: float) -> bool:
        """Return whether a majority has replied to this leader within the election timeout.

        Safety must not depend on the result: another leader may have been elected since, and a new
        leader does not wait for the timeout.
        """
        ...

    def on_message(self, peer: ProcessId, message: Any, now_s: float) -> None:
        """Handle a message from a member."""
        ...

    def flush(self, now_s: float) -> BroadcastOutput[V]:
        """End the turn and return its output."""
        ...


class Reconfiguration(Protocol):
    """Optional capability: routers can be added, removed and restarted."""

    @property
    def membership(self) -> Membership:
        """The newest membership that this member has learned, which may not be in effect yet."""
        ...

    @property
    def peers(self) -> tuple[ProcessId, ...]:
        """The other routers that this member needs a connection to."""
        ...

    @property
    def former(self) -> tuple[ProcessId, ...]:
        """Former members that may not know of their removal yet."""
        ...

    @property
    def is_dismissed(self) -> bool:
        """Whether this member was removed. Its node may rejoin as a new incarnation."""
        ...

    def request_change(self, change: Change) -> str:
        """Propose a membership change.

        Returns
        -------
        str
            The reason for rejecting the change, or an empty string if it was proposed. `membership`
            reflects the change once it is learned.
        """
        ...


class ReadRounds(Protocol):
    """Optional capability: leadership can be confirmed, which snapshot and basic reads require."""

    @property
    def round(self) -> int:
        """The number of the last leadership confirmation round that this member started."""
        ...

    def begin_round(self, now_s: float) -> None:
        """Start a leadership confirmation round. Only a leader does this."""
        ...

    @property
    def answered_round(self) -> int:
        """The highest round that a majority has confirmed under the current ballot, or 0.

        When that round started, no majority had promised a higher ballot, so no later leader had
        decided a value.
        """
        ...


class AtomicBroadcast[V](BasicBroadcast[V], Reconfiguration, ReadRounds, Protocol):
    """The full interface that a router uses. A plug-in may omit any of the members added here."""

    @property
    def is_leader(self) -> bool:
        """Whether this member considers itself the leader. It is safe for two members to do so."""
        ...

    @property
    def epoch(self) -> int:
        """The cluster epoch, which increases when a lost group is restarted."""
        ...

    @property
    def n_open(self) -> int:
        """The number of instances that this leader has proposed but not yet learned."""
        ...

    def observe(self, ballot: Ballot, now_s: float) -> None:
        """Record a ballot seen outside the group. A leader with a lower ballot steps down."""
        ...

    def attest(self, instance: int, digest: bytes) -> None:
        """Report the digest of this member's state machine after an instance.

        A member stops if its digest differs from the majority's.
        """
        ...

    def provide_snapshot(self, peer: ProcessId, instance: int, state: Any) -> None:
        """Send a snapshot to a member listed in `BroadcastOutput.snapshot_for`."""
        ...

    def on_start(self, now_s: float) -> None:
        """Start the member."""
        ...

    def on_connected(self, peer: ProcessId, now_s: float) -> None:
        """Handle a new connection to a member."""
        ...

    def on_disconnected(self, peer: ProcessId, now_s: float) -> None:
        """Handle the loss of a connection to a member."""
        ...

    def on_refused(self, peer: ProcessId, now_s: float) -> None:
        """Handle a failed attempt to connect to a member."""
        ...
