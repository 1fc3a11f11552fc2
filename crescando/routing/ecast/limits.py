"""Memory, batch and time limits of a router, and the credit that it grants to senders.

When the router is full, logged messages wait, whereas snapshot reads are refused and the client retries them.
"""

from dataclasses import dataclass

from crescando.routing.batch import HEADER_BYTES

CONFIG_CREDIT_BYTES = 1 << 20
"""Extra credit for a sender's configuration messages; enough for several thousand votes."""

SENDER_BYTES = 4 << 20
"""A sender's credit when the window is empty; enough for several thousand operations in flight."""

CREDIT_BYTES_MIN = 64 << 10
"""A sender's credit when the window is full; enough for one reasonably sized batch."""


@dataclass(frozen=True, slots=True)
class RouterLimits:
    """Limits of one router.

    A message is *unstable* until its destinations have confirmed it.

    Parameters
    ----------
    batch_messages : int
        Maximum number of messages in one consensus instance.
    batch_bytes : int
        Maximum size of one consensus instance. A single larger message is still accepted.
    window_bytes : int
        Size of unstable data messages above which no more are proposed.
    reserve_bytes : int
        The same limit for configuration messages, which are counted separately from data.
    credit_bytes : int
        Sent but unconfirmed bytes above which sending to a destination pauses.
    sender_bytes : int
        Maximum unstable bytes granted to one sender. All senders share one window, and their grants
        shrink as it fills.
    lag_bytes : int
        Unconfirmed bytes above which nothing more is proposed for a destination. Whole instances
        count, because they are retained for it.
    max_lag_s : float
        Time after which a destination with overdue confirmations is reported to the supervisors.
    pulse_s : float
        Interval between the leader's heartbeats to application processes.
    leaderless_s : float
        Time without a majority-backed leader before application processes are notified, and the
        maximum time that snapshot reads are held. At least twice the election timeout.
    client_reads : int
        Maximum number of queued snapshot reads per client. The default is twice the client's own limit.
    client_read_bytes : int
        Maximum size of the queued snapshot reads per client. A single larger message is still accepted.
    reads : int
        Maximum number of queued snapshot reads for all clients.
    read_bytes : int
        Maximum size of the queued snapshot reads for all clients.
    queued_read_bytes : int
        Maximum size of the snapshot reads queued for a destination that has no credit left.
    eager_messages : int
        Queued messages required to propose an instance while another is open, so batches grow under load.
    eager_bytes : int
        The same threshold as `eager_messages`, in bytes.
    slice_instances : int
        Backlog instances that a new leader routes per turn. A turn takes about 10 ms by default, and
        must stay well below the election timeout.
    slice_messages : int
        Number of routed backlog messages after which a new leader ends its turn.
    """

    batch_messages: int = 8192
    batch_bytes: int = 4 << 20
    window_bytes: int = 256 << 20
    reserve_bytes: int = 16 << 20
    credit_bytes: int = 32 << 20
    sender_bytes: int = SENDER_BYTES
    lag_bytes: int = 64 << 20
    max_lag_s: float = 10.0
    pulse_s: float = 0.1
    leaderless_s: float = 2.0
    client_reads: int = 8192
    client_read_bytes: int = 4 << 20
    reads: int = 1 << 17
    read_bytes: int = 64 << 20
    queued_read_bytes: int = 4 << 20
    eager_messages: int = 256
    eager_bytes: int = 64 << 10
    slice_instances: int = 128
    slice_messages: int = 4096

    @property
    def undecided(self) -> int:
        """The maximum number of undecided messages per sender, twice what its credit allows.

        This bounds the refusals and losses that a router retains until it has reported them. The router
        closes the connection of a sender that exceeds it.
        """
        return 2 * (self.sender_bytes + CONFIG_CREDIT_BYTES) // HEADER_BYTES

    def credit(self, held_bytes: int, n_senders: int) -> int:
        """Return the number of unstable bytes granted to a sender.

        Parameters
        ----------
        held_bytes : int
            Queued and unstable bytes that the router holds.
        n_senders : int
            Number of senders that share the window.
        """
        share = self.window_bytes // max(1, n_senders)
        # Full credit until the window is half full, then decreasing linearly.
        room = max(0, min(self.window_bytes, 2 * (self.window_bytes - held_bytes)))
        squeezed = self.sender_bytes * room // self.window_bytes
        return max(min(CREDIT_BYTES_MIN, self.sender_bytes), min(share, squeezed))
