"""Check a client's messages for what their types do not guarantee, and bound the memory of its session."""

from collections.abc import Iterable
from math import isfinite

from crescando.locking.messages import (
    KEY_BYTES,
    Acquire,
    Attempt,
    ClientItem,
    Hold,
    Keep,
    Lock,
    LockReport,
    Present,
    Release,
    Restate,
    Surrender,
    Watch,
)
from crescando.locking.modes import LockMode, LockStrength
from crescando.locking.sessions import Session

SESSION_RECORDS_MAX = 1_000_000
"""The holders, locks, requests and rights of one client. Beyond this number, its holders lose their locks."""

_MODES, _STRENGTHS = frozenset(LockMode), frozenset(LockStrength)


def is_valid(item: ClientItem | LockReport) -> bool:
    """Return whether the manager can apply an item."""
    match item:
        case Acquire():
            return isfinite(item.waited_s) and _are_valid((item.lock,))
        case Attempt():
            return _are_valid(item.locks) and all(each.space == item.space for each in item.locks)
        case Watch():
            return isfinite(item.waited_s)
        case Restate():
            return _are_valid(item.hold.locks)
        case Release():
            return _are_valid(item.released + item.weakened) and all(x.key is not None for x in item.weakened)
        case Surrender():
            has_valid_waits = all(is_valid(each) and each.lock.space == item.space for each in item.waits)
            return has_valid_waits and all(_are_valid(each.locks) for each in item.holds)
        case LockReport():
            return all(_are_valid(each.locks) for each in item.holds)
    return True


def _are_valid(locks: Iterable[Lock]) -> bool:
    return all(
        mode in _MODES if key is None else mode in _STRENGTHS and len(key) <= KEY_BYTES
        for _, key, mode in locks
    )


def has_overflowed(session: Session, item: ClientItem | LockReport) -> bool:
    """Account for an applied item, and return whether its session is too large.

    Counting takes long, so it is done only after the items that could add a quarter of the limit.
    """
    session.n_uncounted += _n_added(item)
    if session.n_uncounted <= SESSION_RECORDS_MAX // 4:
        return False
    session.n_uncounted = 0
    n_records = len(session.rights) + len(session.holders)
    for each in session.holders.values():
        n_records += len(each.spaces) + len(each.held) + len(each.tables) + len(each.waits) + each.n_deferred
    return n_records > SESSION_RECORDS_MAX


def _n_added(item: ClientItem | LockReport) -> int:
    """Return the most records that an item can add: a request also adds its holder and its space."""
    match item:
        case Acquire() | Watch():
            return 3
        case Attempt():
            return 3 + len(item.locks)
        case Surrender():
            return _n_held(item.holds) + 3 * len(item.waits)
        case LockReport():
            return _n_held(item.holds) + len(item.rights)
        case Restate():
            return _n_held((item.hold,))
        case Keep():
            return len(item.spaces)
        case Present():
            return len(item.owners)
    return 0


def _n_held(holds: Iterable[Hold]) -> int:
    return sum(1 + 2 * len(each.locks) for each in holds)
