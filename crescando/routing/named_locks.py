"""Locks on names that applications choose. The catalog holds them, so that they exclude all clients.

They are not logged to disk, and end when their process leaves the cluster or is expelled.
"""

from typing import NamedTuple

from crescando.errors import NAME_LOCKED, NAMED_LOCKS_FULL
from crescando.routing.base import Refusal
from crescando.routing.control import SetLock
from crescando.types import ProcessId

NAMED_LOCKS_MAX = 1024
"""Locks in the whole cluster. Each lookup of the catalog transfers all of them."""

NAME_BYTES_MAX = 32


class NamedLock(NamedTuple):
    """One holder's lock. `owner` distinguishes the holders within a process."""

    name: bytes
    process: ProcessId
    owner: int
    is_exclusive: bool


def after_set_lock(
    locks: tuple[NamedLock, ...], message: SetLock, sender: ProcessId
) -> tuple[NamedLock, ...]:
    """Return the locks after a message, in order of acquisition; raise `Refusal` if it conflicts."""
    holder = message.name, sender, message.owner
    others = tuple(each for each in locks if each[:3] != holder)
    if message.is_exclusive is None:
        return others
    if len(message.name) > NAME_BYTES_MAX:
        raise Refusal(f"the name of a lock can have at most {NAME_BYTES_MAX} bytes")
    if any(each.name == message.name and (each.is_exclusive or message.is_exclusive) for each in others):
        raise Refusal(NAME_LOCKED)
    if len(others) >= NAMED_LOCKS_MAX:
        raise Refusal(f"{NAMED_LOCKS_FULL}: it has {NAMED_LOCKS_MAX:,}; release some")
    return (*others, NamedLock(*holder, message.is_exclusive))
