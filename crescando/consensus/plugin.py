"""What a consensus plug-in receives, and its completion to the full `AtomicBroadcast` interface."""

from __future__ import annotations

import random
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from crescando.consensus.base import AtomicBroadcast
from crescando.consensus.multipaxos.timing import PaxosTiming
from crescando.consensus.quorum import Membership
from crescando.registry import Plugin
from crescando.types import ProcessId


@dataclass(frozen=True, slots=True)
class ConsensusContext:
    """The argument of a consensus factory.

    Parameters
    ----------
    me : ProcessId
        This router. One that joins later is not in `membership`.
    membership : Membership
        The routers, as far as they are known.
    rng : random.Random
        The only permitted source of randomness.
    timing : PaxosTiming
        The cluster's heartbeat and election settings.
    epoch : int
        Increases when a lost router group is replaced.
    learned : int
        The last instance contained in recovered data; the first proposal takes the next one.
    """

    me: ProcessId
    membership: Membership
    rng: random.Random
    timing: PaxosTiming
    epoch: int = 0
    learned: int = 0


@dataclass(frozen=True, slots=True)
class Payloads:
    """The types that consensus messages carry; the argument of a factory's ``messages``.

    Parameters
    ----------
    value, snapshot : type
        The types of proposed values and of snapshots, for use as arguments of generic structs.
    packed : type
        A form of `value` that is faster to encode. Its use is optional.
    pack, unpack : callable
        Convert between `value` and `packed`, and return other objects unchanged.
    """

    value: Any
    snapshot: Any
    packed: Any
    pack: Callable[[Any], Any]
    unpack: Callable[[Any], Any]


def create_member(plugin: Plugin, context: ConsensusContext) -> AtomicBroadcast[Any]:
    """Create one member."""
    return plugin.call(context)
