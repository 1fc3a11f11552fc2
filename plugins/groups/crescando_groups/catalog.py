"""Select the first protocol in `_PREFERRED` that gives the requested guarantees, and validate options."""

import inspect
import random
import time
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any

from crescando.errors import SpecError
from crescando_groups import certification, genuine, rounds, semantic
from crescando_groups.contract import GroupMulticast
from crescando_groups.member import Member
from crescando_groups.settings import Settings
from crescando_groups.topology import Topology

_FAMILIES: list[Sequence[type[GroupMulticast]]] = [genuine.PROTOCOLS, rounds.PROTOCOLS, semantic.PROTOCOLS]

CATALOG = {each.name: each for family in _FAMILIES for each in family}
"""The built-in multicast protocols, by name."""

_NAMED = CATALOG | {each.name: each for each in certification.PROTOCOLS}

ORDERS = ("fifo", "causal", "total")

FAILURES = {
    "members": "the crash of any one member",
    "sites": "the loss of any one group",
    "any": "the crash of all members but one",
}

_PREFERRED = (
    "fifo",
    "causal",
    "rounds",
    "timestamps-local",
    "tolerant",
    "tolerant-majority",
    "fenced",
    "semantic",
    "semantic-uniform",
    "semantic-views",
    "semantic-causal",
    "semantic-total",
)
"""The protocols that guarantees can select. The others need tuning or suit special cases."""

_LARGE_TOPOLOGY = Topology({group: [f"{group}{n}" for n in range(3)] for group in "abc"})
"""Distinguishes a topology that is too small from guarantees that no topology can give."""


def _offers(protocol: type[GroupMulticast]) -> set[str]:
    # A semantic guarantee equals the plain one for messages that nothing makes obsolete.
    offers = {name.removeprefix("semantic_") for name in protocol.guarantees}
    if "view_synchrony" in offers:
        offers.add("views")
    if issubclass(protocol, semantic.SemanticMulticast):
        offers.add("purge")
    return offers


def select(
    topology: Topology,
    *,
    order: str | None = None,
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
    order : {"fifo", "causal", "total"}, optional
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
    if order not in (None, *ORDERS):
        raise SpecError(f"order must be one of {', '.join(ORDERS)}, not {order!r}")
    if survive not in (None, *FAILURES):
        raise SpecError(f"survive must be one of {', '.join(FAILURES)}, not {survive!r}")
    flags = {"genuine": genuine, "purge": purge, "views": views, "uniform": uniform}
    for name, value in flags.items():
        if not isinstance(value, bool):
            raise SpecError(f"{name} must be True or False, not {value!r}")
    wanted = [name for name, value in flags.items() if value]
    candidates = [
        protocol
        for protocol in (CATALOG[name] for name in _PREFERRED)
        if _offers(protocol).issuperset([order, *wanted] if order else wanted)
        # Views and fencing need the application's cooperation, so they are never a mere fallback.
        and (views or "views" not in _offers(protocol))
        and (survive == "any" or not protocol.needs_fencing)
    ]
    for protocol in candidates:
        if _survives(protocol, topology, survive):
            return protocol
    chosen = {"order": order, **flags, "survive": survive}
    requested = ", ".join(f"{name}={value!r}" for name, value in chosen.items() if value)
    if survive is None or not any(_survives(protocol, _LARGE_TOPOLOGY, survive) for protocol in candidates):
        raise SpecError(f"no protocol gives {requested}; drop one of these guarantees")
    sizes = ", ".join(f"{name}: {len(members)}" for name, members in topology.groups.items())
    fix = "three or more groups of similar size" if survive == "sites" else "three or more members per group"
    raise SpecError(
        f"no protocol gives {requested} with these group sizes ({sizes}); to survive {FAILURES[survive]}, "
        f"use {fix}"
    )


def _survives(protocol: type[GroupMulticast], topology: Topology, survive: str | None) -> bool:
    """Return whether all survivors make progress after each failure of the given kind."""
    if survive is None:
        return True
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
    elif isinstance(protocol, str):
        protocol = _NAMED.get(protocol, protocol)
    if not (isinstance(protocol, type) and issubclass(protocol, GroupMulticast)):
        raise SpecError(
            f"there is no protocol {protocol!r}; use a subclass of GroupMulticast or one of "
            f"{', '.join(_NAMED)}"
        )
    if not isinstance(settings, Settings | None):
        raise SpecError(f"settings must be a crescando_groups.Settings, not {type(settings).__name__}")
    return Configuration(topology, protocol, _options(protocol, keywords), settings or Settings())


def _options(protocol: type[GroupMulticast], overrides: dict[str, Any]) -> dict[str, Any]:
    known: dict[str, Any] = {}
    # A constructor with ** passes the remaining options on to its base class.
    for constructor in (vars(x)["__init__"] for x in protocol.__mro__ if "__init__" in vars(x)):
        parameters = list(inspect.signature(constructor).parameters.values())[2:]
        named = {x.name: x.default for x in parameters if x.kind not in (x.VAR_POSITIONAL, x.VAR_KEYWORD)}
        known = named | known
        if not any(x.kind is x.VAR_KEYWORD for x in parameters):
            break
    for name in overrides:
        if name in _GUARANTEES and name not in known:
            raise SpecError(f"protocol= already determines the guarantees; omit it or {name}=")
        if name not in known:
            raise SpecError(
                f"protocol {protocol.name!r} has no option {name!r}; its options are: "
                f"{', '.join(known) or 'none'}; the guarantees are: {', '.join(_GUARANTEES)}"
            )
    options = known | overrides
    for name, value in options.items():
        if value is inspect.Parameter.empty:
            raise SpecError(f"protocol {protocol.name!r} requires the option {name}=")
    return options
