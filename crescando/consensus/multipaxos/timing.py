"""Timeouts and limits of Multi-Paxos."""

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class PaxosTiming:
    """Timeouts and limits of one Multi-Paxos member.

    Parameters
    ----------
    heartbeat_s : float
        Interval between the leader's heartbeats, in seconds.
    election_s : float
        Time without a heartbeat before a follower suspects the leader; extended if heartbeats are
        irregular. A leader steps down if no majority replies for this long.
    removal_s : float
        Time after which an unresponsive member is removed.
    minimum : int
        Group size at or below which unresponsive members are not removed. Two members are as fault-tolerant
        as three of which one has failed, and leave room for a replacement.
    window : int
        Maximum number of open instances. A membership change takes effect this many instances later,
        so the value must be the same on all members.
    lag : int
        Maximum number of learned instances retained for lagging members. A member that lags further
        receives a snapshot.
    lag_bytes : int
        Maximum total size of the retained instances.
    """

    heartbeat_s: float = 0.1
    election_s: float = 1.0
    removal_s: float = 5.0
    minimum: int = 2
    window: int = 8
    lag: int = 1024
    lag_bytes: int = 64 << 20
