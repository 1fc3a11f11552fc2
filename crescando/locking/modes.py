"""The strengths of row locks and the modes of table locks, and which of them conflict."""

from enum import IntEnum
from functools import cached_property


class LockStrength(IntEnum):
    """The row locks of PostgreSQL. Two conflict if their sum is at least `UPDATE`."""

    KEY_SHARE = 0
    SHARE = 1
    NO_KEY_UPDATE = 2
    UPDATE = 3


class LockMode(IntEnum):
    """The modes of LOCK, and `LOCKED_ROWS`."""

    LOCKED_ROWS = -1
    """The ROW SHARE of a transaction that locks rows.

    It also conflicts with SHARE ROW EXCLUSIVE, whose lock in the catalog would refuse the holder's commit.
    """
    ACCESS_SHARE = 0
    ROW_SHARE = 1
    ROW_EXCLUSIVE = 2
    SHARE_UPDATE_EXCLUSIVE = 3
    SHARE = 4
    SHARE_ROW_EXCLUSIVE = 5
    EXCLUSIVE = 6
    ACCESS_EXCLUSIVE = 7

    @cached_property
    def conflicts(self) -> frozenset[LockMode]:
        """The modes that another transaction cannot hold at the same time."""
        return frozenset(each for each in LockMode if max(self, each) >= _FIRST_CONFLICT[min(self, each)])


_FIRST_CONFLICT = {
    LockMode.LOCKED_ROWS: LockMode.SHARE_ROW_EXCLUSIVE,
    LockMode.ACCESS_SHARE: LockMode.ACCESS_EXCLUSIVE,
    LockMode.ROW_SHARE: LockMode.EXCLUSIVE,
    LockMode.ROW_EXCLUSIVE: LockMode.SHARE,
    LockMode.SHARE_UPDATE_EXCLUSIVE: LockMode.SHARE_UPDATE_EXCLUSIVE,
    LockMode.SHARE: LockMode.SHARE_ROW_EXCLUSIVE,
    LockMode.SHARE_ROW_EXCLUSIVE: LockMode.SHARE_ROW_EXCLUSIVE,
    LockMode.EXCLUSIVE: LockMode.EXCLUSIVE,
    LockMode.ACCESS_EXCLUSIVE: LockMode.ACCESS_EXCLUSIVE,
}
"""Of each mode and the stronger ones, the first that conflicts with it. All later ones do too."""
