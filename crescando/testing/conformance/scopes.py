"""Check that the scopes of a destset are well-formed and disjoint, and cover the message's ranges."""

from collections.abc import Iterable, Mapping
from itertools import pairwise

from crescando.routing.batch import Message
from crescando.types import RING_MAX, KeyRange, MessageKind, ProcessId, Scope


def scope_violation(message: Message, destinations: Mapping[ProcessId, Scope]) -> tuple[str, str] | None:
    """Return the violated rule and a description, or None. The sender must be a member."""
    if message.kind is MessageKind.CONFIG:
        scoped = [str(process) for process, scope in destinations.items() if scope]
        return ("scopes", f"a configuration message gives {min(scoped)} a scope") if scoped else None
    for process, scope in sorted(destinations.items()):
        if not _is_scope(scope):
            return "scopes", f"scope {scope!r} of {process} is not a tuple of ascending, disjoint ring ranges"
        if message.kind is MessageKind.READ and not scope:
            return "scopes", f"a read goes to {process}, whose scope is empty"
    ranges = sorted(key_range for scope in destinations.values() for key_range in scope)
    for one, next_one in pairwise(ranges):
        if next_one[0] <= one[1]:
            return "overlapping scopes", f"scopes {tuple(one)} and {tuple(next_one)} overlap"
    hole = first_hole(message.ranges, ranges)
    if hole is not None:
        return "missing scope", f"no scope covers ring position {hole}"
    return None


def first_hole(wanted: Iterable[KeyRange], covering: list[KeyRange]) -> int | None:
    """Return the first position of `wanted` that the sorted, disjoint `covering` ranges omit, or None."""
    for low, high in wanted:
        at = low
        for start, stop in covering:
            if start <= at <= stop:
                at = stop + 1
        if at <= high:
            return at
    return None


def _is_scope(scope: object) -> bool:
    if not isinstance(scope, tuple):
        return False
    below = -1
    for key_range in scope:
        if not isinstance(key_range, KeyRange) or not below < key_range.low <= key_range.high <= RING_MAX:
            return False
        below = key_range.high
    return True
