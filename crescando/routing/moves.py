"""The kinds of ring change (*moves*) and their range transfers, as they appear in messages and events.

A storage process's position on the ring determines which key ranges it stores. A standby has no position.
"""

import msgspec

from crescando.types import ProcessId, Scope


class Expand(msgspec.Struct, frozen=True, array_like=True, tag="expand"):
    """Place a standby process on the ring, at position `at`. A `replication` replaces the current one."""

    process: ProcessId
    at: int
    replication: int = 0


class Contract(msgspec.Struct, frozen=True, array_like=True, tag="contract"):
    """Remove a process from the ring.

    With `force`, a range may be left with fewer replicas than are configured or currently live, but never
    with none. A `replication` replaces the current one.
    """

    process: ProcessId
    force: bool = False
    replication: int = 0


class Replace(msgspec.Struct, frozen=True, array_like=True, tag="replace"):
    """Replace a process with the standby `by`, at the same position."""

    process: ProcessId
    by: ProcessId


class Rebalance(msgspec.Struct, frozen=True, array_like=True, tag="rebalance"):
    """Move a process to the position `at`."""

    process: ProcessId
    at: int


class Replicate(msgspec.Struct, frozen=True, array_like=True, tag="replicate"):
    """Change the number of replicas of every range."""

    replication: int


class ShareReferences(msgspec.Struct, frozen=True, array_like=True, tag="share"):
    """Make every process on the ring an owner of the reference tables. A supervisor begins this."""


Transformation = Expand | Contract | Replace | Rebalance | Replicate | ShareReferences


class Copy(msgspec.Struct, frozen=True, array_like=True):
    """One range transfer: the sender copies its rows in `scope` to the receiver."""

    sender: ProcessId
    receiver: ProcessId
    scope: Scope
