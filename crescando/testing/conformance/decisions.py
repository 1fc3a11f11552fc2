"""A Config's decision on a message, formatted so that two processes can compare it."""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from crescando.routing.base import Config, Refusal
from crescando.routing.batch import Message
from crescando.types import MessageKind, ProcessId, Scope

Target = Mapping[ProcessId, Scope] | str
"""Destinations with their scopes, or the reason for a refusal."""


@dataclass(frozen=True, slots=True)
class Decision:
    """The result of one message. `after` is the next Config, unchanged for data messages and refusals."""

    target: Target
    suspects: frozenset[ProcessId]
    after: Any

    def describe(self) -> str:
        """Return a canonical one-line description."""
        gone = ", ".join(map(str, sorted(self.suspects)))
        return f"{describe_target(self.target)}; suspects {{{gone}}}; then {self.after.digest().hex()}"


def describe_target(target: Target) -> str:
    """Return a canonical description of a target."""
    if isinstance(target, str):
        return f"refused: {target}"
    parts = sorted((str(process), list(map(tuple, scope))) for process, scope in target.items())
    return f"to {parts}"


def target_of(config: Config, message: Message) -> Target:
    """Return a message's destset, or the reason for its refusal. Other exceptions propagate."""
    try:
        return config.destset(message)
    except Refusal as refusal:
        return refusal.reason


def decide(config: Config, message: Message) -> Decision:
    """Call `destset`, `suspects` and `apply` as a router does."""
    target = target_of(config, message)
    if isinstance(target, str) or message.kind is not MessageKind.CONFIG:
        return Decision(target, frozenset(), config)
    return Decision(target, frozenset(config.suspects(message)), config.apply(message))
