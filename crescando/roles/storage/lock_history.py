"""Remember the row locks of recent commits, so that the lockers of two clients never both succeed.

Each client has its own lock table, and the checks of a commit notice only rows that have changed. A commit
therefore also lists its locks. It aborts if another client has committed a conflicting one since it read the
row.

The history is in memory only and bounded. A commit that is older than what it covers aborts. Replicas can
differ in this, so they vote on such commits.
"""

from collections import deque
from collections.abc import Iterator, Sequence
from operator import itemgetter

from crescando.common.scopes import common, subtract
from crescando.roles.protocol.commits import HeldLock, conflicting_stamps
from crescando.roles.storage.pending_commits import PendingCommit
from crescando.types import NO_POSITION, ProcessId, Scope

GENERATION_MAX = 1 << 15
"""The history of a client covers at least this many of its latest locks, and at most about twice as many."""

CLIENTS_MAX = GAINS_MAX = 32

_SINCE = itemgetter(1)


class _Stamps:
    """The position of the latest commit of one client with each stamp. Those up to `floor` are forgotten."""

    def __init__(self) -> None:
        self._recent: dict[int, int] = {}
        self._older: dict[int, int] = {}
        self.latest = self._older_latest = self._floor = int(NO_POSITION)

    def add(self, position: int, locks: Sequence[HeldLock]) -> None:
        if len(self._recent) >= GENERATION_MAX:
            self._older, self._recent = self._recent, {}
            self._floor, self._older_latest = self._older_latest, self.latest
        self._recent.update({stamp: position for stamp, _ in locks})
        self.latest = position

    def position_of(self, stamp: int) -> int:
        return self._recent.get(stamp) or self._older.get(stamp, self._floor)


class LockHistory:
    """The locks of the commits that one storage process has received."""

    def __init__(self) -> None:
        self._floor = int(NO_POSITION)
        """Commits up to this position may be missing."""
        self._wanted: Scope = ()
        self._gains: deque[tuple[int, Scope]] = deque()
        """The positions from which the commits of further ranges have been received."""
        self._by_client: dict[ProcessId, _Stamps] = {}
        self._undecided: deque[tuple[PendingCommit, Sequence[HeldLock]]] = deque()

    def set_ranges(self, wanted: Scope, position: int) -> None:
        """Record the ranges that the process owns or is receiving."""
        if wanted != self._wanted and (gained := subtract(wanted, self._wanted)):
            self._gains.append((position, tuple(gained)))
            if len(self._gains) > GAINS_MAX:
                self._floor = max(self._floor, self._gains.popleft()[0])
        self._wanted = wanted

    def conflicts(self, commit: PendingCommit, locks: Sequence[HeldLock], owned: Scope) -> bool:
        """Record a delivered commit, and return whether it must abort. `owned` are its ranges here."""
        self._settle()
        checked = [each for each in locks if owned and each[1] != NO_POSITION]
        oldest = min(map(_SINCE, checked), default=commit.position)
        is_conflict = oldest < self._floor
        for at, gained in self._gains:
            is_conflict = is_conflict or (at > oldest and bool(common(gained, owned)))
        for others in self._of_others(commit.sender, oldest):
            is_conflict = is_conflict or any(
                others.position_of(other) > since
                for stamp, since in checked
                for other in conflicting_stamps(stamp)
            )
        self._undecided.append((commit, locks))
        return is_conflict

    def _of_others(self, client: ProcessId, after: int) -> Iterator[_Stamps]:
        for other, stamps in self._by_client.items():
            if other != client and stamps.latest > after:
                yield stamps
        for commit, locks in self._undecided:
            if commit.sender != client and commit.position > after and not commit.refusal:
                (stamps := _Stamps()).add(commit.position, locks)
                yield stamps

    def _settle(self) -> None:
        """Drop the aborted commits, whose locks would otherwise let two clients abort each other for ever."""
        while self._undecided and self._undecided[0][0].refusal is not None:
            commit, locks = self._undecided.popleft()
            if not commit.refusal:
                known = self._by_client.pop(commit.sender, None)
                stamps = self._by_client[commit.sender] = _Stamps() if known is None else known
                stamps.add(commit.position, locks)
                if len(self._by_client) > CLIENTS_MAX:
                    self._floor = max(self._floor, self._by_client.pop(next(iter(self._by_client))).latest)
