"""The values that describe a move, as they appear in messages and events."""

from __future__ import annotations

import msgspec

from crescando.types import ProcessId, Scope


class Expand(msgspec.Struct, frozen=True, array_like=True, tag="expand"):
    """Give a standby process a position on the ring."""

    process: ProcessId
    at: int


class Contract(msgspec.Struct, frozen=True, array_like=True, tag="contract"):
    """Take a process off the ring.

    Attributes
    ----------
    process : ProcessId
    force : bool
        Whether fewer copies may be left of a range than are promised, or than live now; one is
        left in any case.
    """

    process: ProcessId
    force: bool = False


class Replace(msgspec.Struct, frozen=True, array_like=True, tag="replace"):
    """Give a process's position to a standby process."""

    process: ProcessId
    by: ProcessId


class Rebalance(msgspec.Struct, frozen=True, array_like=True, tag="rebalance"):
    """Give a process another position."""

    process: ProcessId
    at: int


Transformation = Expand | Contract | Replace | Rebalance


class Copy(msgspec.Struct, frozen=True, array_like=True):
    """One instruction: the sender copies its rows of some ranges to the receiver."""

    sender: ProcessId
    receiver: ProcessId
    scope: Scope
