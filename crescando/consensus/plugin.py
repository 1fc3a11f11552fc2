"""The arguments of a consensus plug-in, and `create_member`, which builds a router's member from one.

A plug-in need only implement `BasicBroadcast`. An adapter supplies defaults for the rest of
`AtomicBroadcast`; requests that need a missing capability are refused.
"""

import random
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from functools import partial
from typing import Any, cast

from crescando.consensus.base import AtomicBroadcast, BasicBroadcast, ReadRounds, Reconfiguration
from crescando.consensus.multipaxos.timing import PaxosTiming
from crescando.consensus.quorum import Membership
from crescando.errors import PluginError, RemoteProtocolError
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
    labels : mapping
        The labels of each node.
    """

    me: ProcessId
    membership: Membership
    rng: random.Random
    timing: PaxosTiming
    epoch: int = 0
    learned: int = 0
    labels: Mapping[str, Mapping[str, str]] = field(default_factory=dict, hash=False)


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


_CAPABILITIES: dict[type, str] = {
    Reconfiguration: "the reconfiguration capability, so routers cannot be added, removed or restarted",
    ReadRounds: "the read rounds capability, which snapshot and basic reads need; use isolation='sequential'",
}
_NOTIFICATIONS = ("observe", "attest", "on_start", "on_connected", "on_disconnected", "on_refused")


def create_member(plugin: Plugin, context: ConsensusContext) -> AtomicBroadcast[Any]:
    """Create one member; raises `PluginError` if the plug-in fails, is incomplete or cannot join late."""
    member = plugin.call(context)
    if plugin.name != "multipaxos":  # The built-in member is complete and needs no adapter.
        if missing := _missing(member, BasicBroadcast):
            raise PluginError(
                f"{plugin} lacks {', '.join(missing)}; implement crescando.consensus.BasicBroadcast"
            )
        member = _PluginAdapter(member, plugin, context)
    if context.me not in context.membership.members and (reason := refusal(member, Reconfiguration)):
        raise PluginError(reason)
    return cast("AtomicBroadcast[Any]", member)


def refusal(member: object, capability: type) -> str:
    """Return the error message if a member lacks `Reconfiguration` or `ReadRounds`, or an empty string."""
    return member.refusals.get(capability, "") if isinstance(member, _PluginAdapter) else ""


def _missing(member: object, contract: type) -> list[str]:
    return [name for name in vars(contract) if name[0] != "_" and not hasattr(member, name)]


def _ignore(*arguments: object) -> None:
    pass


class _PluginAdapter:
    """Supplies defaults for optional members and names the plug-in in its exceptions."""

    def __init__(self, inner: Any, plugin: Plugin, context: ConsensusContext) -> None:
        self._inner, self._plugin, self._me = inner, plugin, context.me
        self.refusals = {
            each: f"{plugin} lacks {what}" for each, what in _CAPABILITIES.items() if _missing(inner, each)
        }
        defaults = {"epoch": context.epoch, **dict.fromkeys(_NOTIFICATIONS, _ignore)}
        vars(self).update({name: value for name, value in defaults.items() if not hasattr(inner, name)})
        if Reconfiguration in self.refusals:
            self.membership = context.membership
            self.peers = tuple(each for each in context.membership.members if each != context.me)
            self.former, self.is_dismissed = (), False
            self.request_change = lambda _: self.refusals[Reconfiguration]
        if ReadRounds in self.refusals:
            # The round is never confirmed, so no lease is granted and no read bypasses the log.
            self.round, self.answered_round, self.begin_round = 1, 0, _ignore

    @property
    def is_leader(self) -> bool:
        return bool(getattr(self._inner, "is_leader", self._inner.leader == self._me))

    @property
    def n_open(self) -> int:
        return int(self._inner.n_open) if hasattr(self._inner, "n_open") else len(self.open_values())

    def provide_snapshot(self, peer: ProcessId, instance: int, state: Any) -> None:
        self._call("provide_snapshot", peer, instance, state)

    def __getattr__(self, name: str) -> Any:
        member = getattr(self._inner, name)
        if callable(member):
            member = vars(self)[name] = partial(self._call, name)
        return member

    def _call(self, name: str, *arguments: Any) -> Any:
        try:
            return getattr(self._inner, name)(*arguments)
        except RemoteProtocolError:
            raise
        except Exception as error:
            raise PluginError(
                f"{self._plugin} failed in {name}(): {type(error).__name__}: {error}"
            ) from error
