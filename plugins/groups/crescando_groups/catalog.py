"""Selects a protocol from the requested guarantees and validates a member's configuration."""

from __future__ import annotations

import inspect
import random
import time
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from importlib import import_module
from importlib.util import find_spec
from typing import Any

from crescando.errors import SpecError
from crescando_groups.contract import GroupMulticast
from crescando_groups.member import Member
from crescando_groups.settings import Settings
from crescando_groups.topology import Topology

_FAMILIES = [f"crescando_groups.{family}" for family in ("genuine", "rounds", "semantic")]

CATALOG: dict[str, type[GroupMulticast]] = {
    each.name: each for x in _FAMILIES if find_spec(x) for each in getattr(import_module(x), "PROTOCOLS", ())
}
"""The built-in protocols, by name."""

ORDERS = ("fifo", "causal", "total")

FAILURES = {
    "members": "the crash of any one member",
    "sites": "the loss of any one group",
    "any": "the crash of all members but one",
}

_OFFERS = {
    "fifo": "fifo genuine uniform",
    "causal": "fifo causal genuine uniform",
    "rounds-pipelined": "total uniform",
    "timestamps-local": "total genuine uniform",
    "tolerant-pipelined": "total uniform",
    "tolerant-majority": "total uniform",
    "fenced": "total genuine uniform",
    "semantic": "fifo purge",
    "semantic-uniform": "fifo purge uniform",
    "semantic-views": "fifo purge views",
    "semantic-causal": "fifo causal purge",
    "semantic-total": "total purge",
}
"""The protocols that guarantees can select, in order of preference. Others are selected by name only."""


def select(
    topology: Topology,
    *,
    order: str = "fifo",
    genuine: bool = False,
    survive: str | None = None,
    purge: bool = False,
    views: bool = False,
    uniform: bool = False,
) -> type[GroupMulticast]:
    """Return the preferred protocol that gives at least these guarantees, or raise `SpecError`.

    Parameters
    ----------
    topology : Topology
    order : {"fifo", "causal", "total"}
        Causal order includes FIFO order. Total order includes neither.
    genuine : bool
        Only the sender and the destination groups work on a message.
    survive : {"members", "sites", "any"}, optional
        Deliveries continue after the crash of any one member, any one group, or all members but one.
    purge : bool
        `Group.send` accepts ``obsoletes``.
    views : bool
        Membership changes are delivered between messages.
    uniform : bool
        Whatever a member delivers, the surviving addressees deliver too, even if that member crashes.
    """
    if order not in ORDERS:
        raise SpecError(f"order must be one of {', '.join(ORDERS)}, not {order!r}")
    if survive not in (None, *FAILURES):
        raise SpecError(f"survive must be one of {', '.join(FAILURES)}, not {survive!r}")
    flags = {"genuine": genuine, "purge": purge, "views": views, "uniform": uniform}
    for name, value in flags.items():
        if not isinstance(value, bool):
            raise SpecError(f"{name} must be True or False, not {value!r}")
    wanted = [name for name, value in flags.items() if value]
    asked = ", ".join([f"order={order!r}", *(f"{name}=True" for name in wanted)])
    candidates = [
        CATALOG[name]
        for name, offer in _OFFERS.items()
        if name in CATALOG
        and {order, *wanted} <= set(offer.split())
        # These change how the application must behave, so they are never a mere fallback.
        and ("purge" in offer.split()) == (purge or views)
        and (survive == "any" or not CATALOG[name].needs_fencing)
    ]
    if not candidates:
        raise SpecError(f"no protocol gives {asked}; drop one of these guarantees")
    for protocol in candidates:
        if survive is None or _survives(protocol, topology, survive):
            return protocol
    assert survive is not None
    sizes = ", ".join(f"{name}: {len(members)}" for name, members in topology.groups.items())
    fixes = {"members": "use three or more members per group", "sites": "use three or more groups"}
    fix = f"{fixes[survive]}, or " if survive in fixes else ""
    raise SpecError(
        f"no protocol with {asked} survives {FAILURES[survive]} with these group sizes ({sizes}); "
        f"{fix}ask for fewer guarantees"
    )


def _survives(protocol: type[GroupMulticast], topology: Topology, survive: str) -> bool:
    everyone = set(topology.members)
    survivors = {
        "members": [everyone - {member} for member in everyone],
        "sites": [everyone - set(members) for members in topology.groups.values()],
        "any": [{member} for member in everyone],
    }
    return all(
        alive and protocol.survives(topology, alive) and alive <= set(protocol.serves(topology, alive))
        for alive in survivors[survive]
    )


_GUARANTEES = tuple(inspect.signature(select).parameters)[1:]


@dataclass(frozen=True, slots=True)
class Configuration:
    """Everything that the members must agree on. `options` includes the protocol's defaults."""

    topology: Topology
    protocol: type[GroupMulticast]
    options: dict[str, Any]
    settings: Settings

    def member(self, me: str) -> Member[Any]:
        """Create the core of one member."""
        protocol = partial(self.protocol, **self.options)
        return Member(me, self.topology, protocol, self.settings, random.Random(), time.monotonic())

    def terms(self) -> dict[str, str]:
        """Return descriptions that are equal in all processes with this configuration."""
        return {
            "topology": _describe(self.topology.groups),
            "protocol": repr(self.protocol.name),
            "options": _describe(self.options),
            "settings": _describe({x: getattr(self.settings, x) for x in Settings.__dataclass_fields__}),
        }


def _describe(value: Any) -> str:
    """Like `repr`, but independent of hash order, memory addresses and the spelling of numbers."""
    if isinstance(value, Mapping):
        return "{" + ", ".join(sorted(f"{_describe(k)}: {_describe(v)}" for k, v in value.items())) + "}"
    if isinstance(value, set | frozenset):
        return "{" + ", ".join(sorted(map(_describe, value))) + "}"
    if isinstance(value, list | tuple):
        return "[" + ", ".join(map(_describe, value)) + "]"
    if isinstance(value, float) and value.is_integer():
        return repr(int(value))
    if isinstance(value, str | bytes) or " at 0x" not in repr(value):
        return repr(value)
    return getattr(value, "__qualname__", type(value).__qualname__)


def configure(
    groups: Mapping[str, Sequence[str]],
    *,
    protocol: str | type[GroupMulticast] | None = None,
    settings: Settings | None = None,
    **keywords: Any,
) -> Configuration:
    """Validate the arguments that `local` and `join` share.

    Parameters
    ----------
    groups : mapping
        The member names of each group.
    protocol : str or class, optional
        A name in `CATALOG` or a subclass of `GroupMulticast`, instead of guarantees.
    settings : Settings, optional
    **keywords
        The guarantees that `select` takes, and the protocol's options.
    """
    topology = Topology(groups)
    guarantees = {name: keywords.pop(name) for name in _GUARANTEES if name in keywords and protocol is None}
    if protocol is None:
        protocol = select(topology, **guarantees)
    elif isinstance(protocol, str) and protocol in CATALOG:
        protocol = CATALOG[protocol]
    if not (isinstance(protocol, type) and issubclass(protocol, GroupMulticast)):
        raise SpecError(
            f"there is no protocol {protocol!r}; use a subclass of GroupMulticast or one of "
            f"{', '.join(CATALOG)}"
        )
    if not isinstance(settings, Settings | None):
        raise SpecError(f"settings must be a crescando_groups.Settings, not {type(settings).__name__}")
    return Configuration(topology, protocol, _options(protocol, keywords), settings or Settings())


def _options(protocol: type[GroupMulticast], given: dict[str, Any]) -> dict[str, Any]:
    parameters: Collection[inspect.Parameter] = list(inspect.signature(protocol).parameters.values())[1:]
    known = {x.name: x.default for x in parameters if x.kind not in (x.VAR_POSITIONAL, x.VAR_KEYWORD)}
    takes_any = any(x.kind is x.VAR_KEYWORD for x in parameters)
    for name in given:
        if name in _GUARANTEES and name not in known:
            raise SpecError(f"protocol= already determines the guarantees; omit it or {name}=")
        if name not in known and not takes_any:
            raise SpecError(
                f"protocol {protocol.name!r} has no option {name!r}; its options are: "
                f"{', '.join(known) or 'none'}; the guarantees are: {', '.join(_GUARANTEES)}"
            )
    options = known | given
    for name, value in options.items():
        if value is inspect.Parameter.empty:
            raise SpecError(f"protocol {protocol.name!r} requires the option {name}=")
    return options
