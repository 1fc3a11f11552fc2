"""Decide which indexes an engine keeps. They are caches, so each replica decides for itself.

Every key that lookups have wanted has an *account*, in which work is counted in scanned rows:

- A scan that an index would have saved adds to its *debt*. The index is built when the debt has reached the
  cost of the build, or at once if the schema declares it.
- A build is taken from its *balance*, and each lookup through the index adds the scan that it saves. While
  the balance is negative, a further build needs `PENALTY` times that much more debt. Indexes that writes or a
  lack of memory keep destroying thus cost a small and falling share of the scans.

Lookups report from any thread, and a race only miscounts. Indexes of live tables change only with exclusive
access to the engine, except that `IndexKeeper.clear` may drop them all.

Benchmark for the thresholds: ``bench-lookups``.
"""

from collections.abc import Callable, Generator, Hashable, Sequence
from contextlib import suppress
from operator import attrgetter
from typing import TYPE_CHECKING
from weakref import WeakSet, WeakValueDictionary

import msgspec
import numpy as np

from crescando.common.lazy import lazy_import
from crescando.compute.columns.sort_keys import I64

if TYPE_CHECKING:
    from crescando.engine.storage import index_builds, index_keys
    from crescando.engine.storage.index_keys import IndexKey
    from crescando.engine.storage.segment import Segment
    from crescando.engine.storage.segment_set import SegmentSet
else:
    lazy_import(globals(), "crescando.engine.storage", "index_builds", "index_keys")

INDEXED_ROWS_MIN = 1 << 15
"""Scanning fewer rows is too cheap to be worth an index."""

SCANS_PER_BUILD, SCANS_PER_COMPUTED_BUILD = 32, 8
"""The cost of a build, for a column and for a function, whose scans are slower."""

PENALTY = 5

BUILDS_SAVED_MAX = 2
"""The balance cannot exceed the cost of so many builds, so that an index soon stops living on its past."""

CLUSTERED_SCAN_ROWS = 1 << 18
"""If the rows are in the order of a key, a scan skips nearly all zones, and costs as much as these rows."""

FAILURES_MAX, IDLE_LOOKUPS = 64, 1 << 20
"""An index is dropped if it fails so often in a row, or while so many lookups of the engine do not use it."""

ACCOUNTS_MAX = 1 << 10

SAMPLED_ROWS = 1 << 11

_BYTES_PER_ROW = 5


class _Sample(msgspec.Struct, frozen=True):
    """The sorted `keys` of `n_sampled` rows, of which `n_nulls` have none, from a table of `n_rows`."""

    keys: I64
    n_sampled: int
    n_nulls: int
    n_rows: int
    n_rare: float
    """The hits to expect on average for a key that it has at most once."""


class Account(msgspec.Struct, eq=False):
    """The history of one key of a table. Times are numbers of lookups.

    Attributes
    ----------
    cost : float
        That of indexing the whole table, as of the latest scan.
    is_due : bool
        Whether the missing indexes should be built.
    is_kept : bool
        Whether some have been built and not dropped.
    sample : _Sample or None
        Another thread can replace or discard it at any time.
    """

    table: int
    key: IndexKey
    used_at: int
    owing_since: int
    debt: float = 0.0
    balance: float = 0.0
    cost: float = 0.0
    n_failures: int = 0
    is_due: bool = False
    is_kept: bool = False
    is_clustered: bool = False
    sample: _Sample | None = None


class IndexKeeper:
    """The accounts of an engine. It adds a table to `untidy` and calls `wake` when `advance` has work.

    Attributes
    ----------
    tables : mapping
        The live tables by id.
    snapshots : set
        Their snapshots that may have indexes.
    bytes_max : int
        The limit on the memory of all indexes.
    n_builds, n_lookups : int
        The indexes of segments that have been built, and the lookups that indexes have served.
    """

    def __init__(self, untidy: set[int], bytes_max: int) -> None:
        self.tables: WeakValueDictionary[int, SegmentSet] = WeakValueDictionary()
        self.snapshots: WeakSet[SegmentSet] = WeakSet()
        self.bytes_max, self._untidy = bytes_max, untidy
        self.wake: Callable[[], object] | None = None
        self.n_builds = self.n_lookups = self._now = 0
        self._accounts: dict[tuple[int, Hashable], Account] = {}
        self._waiting: dict[Account, None] = {}
        self._builds: dict[int, tuple[Account, Generator[None, None, bool]]] = {}

    @property
    def is_building(self) -> bool:
        """Whether an index is due."""
        accounts = [*self._waiting, *(account for account, _ in list(self._builds.values()))]
        return any(each.is_due for each in accounts)

    def sizes(self) -> dict[tuple[int, Hashable], int]:
        """Return the memory of each index, by its table and the name of its key. Any thread may call this."""
        sizes: dict[tuple[int, Hashable], int] = {}
        for table_id, table in self.tables.copy().items() if self.n_builds else ():
            for segment in _segments(table):
                for name, index in segment.indexes.items():
                    sizes[table_id, name] = sizes.get((table_id, name), 0) + index.n_bytes
        return sizes

    def clear(self) -> None:
        """Free all indexes because memory is short. Any thread may call this."""
        for account in list(self._accounts.values()):
            if account.is_kept or account.is_due:
                self._give_up(account)
        for table in (*self.tables.copy().values(), *self.snapshots.copy()) if self.n_builds else ():
            for segment in _segments(table):
                segment.indexes = {}

    def forget_table(self, table: int) -> None:
        """End the builds of a table that is dropped or altered."""
        if (running := self._builds.pop(table, None)) is not None:
            running[1].close()
        for name, account in list(self._accounts.items()):
            live = self.tables.get(table)
            if account.table == table and (live is None or not _has_columns(live, account.key)):
                self._accounts.pop(name, None)
                self._waiting.pop(account, None)

    def _account(self, table: int, key: IndexKey) -> Account:
        if (found := self._accounts.get((table, key.name))) is None:
            if len(self._accounts) >= ACCOUNTS_MAX:
                oldest = min(list(self._accounts.values()), key=attrgetter("is_kept", "used_at"))
                self._accounts.pop((oldest.table, oldest.key.name), None)
            found = self._accounts[table, key.name] = Account(table, key.trimmed(), self._now, self._now)
        return found

    def share(
        self, table_id: int, table: SegmentSet, key: IndexKey, intervals: tuple[I64, I64] | None
    ) -> float:
        """Estimate the share of the rows with keys in some closed intervals, or with none."""
        account, n_rows = self._account(table_id, key), table.n_stored
        sample = account.sample
        if sample is None or not sample.n_rows // 2 <= n_rows <= 2 * sample.n_rows:
            sample = account.sample = _take_sample(account, table)
        # A single hit says little, since the sample is far smaller than the table.
        if intervals is None:
            return max(sample.n_nulls - 1, 0) / sample.n_sampled
        low, high = intervals
        n_hits = int((sample.keys.searchsorted(high, "right") - sample.keys.searchsorted(low)).clip(0).sum())
        return max(n_hits - 1, sample.n_rare * len(low)) / sample.n_sampled

    def on_served(self, table_id: int, key: IndexKey, n_saved: float) -> None:
        """Record that an index has saved the scan of some rows."""
        self._now = now = self._now + 1
        if (account := self._accounts.get((table_id, key.name))) is not None and account.is_kept:
            account.balance = min(account.balance + n_saved, BUILDS_SAVED_MAX * account.cost)
            account.used_at, account.n_failures = now, 0
            self.n_lookups += 1
        if not now % IDLE_LOOKUPS:
            for each in list(self._accounts.values()):
                if each.is_kept and each.used_at < now - IDLE_LOOKUPS:
                    self._give_up(each)

    def on_failed(self, table_id: int, key: IndexKey) -> None:
        """Record that an index has proposed too many rows."""
        if (account := self._accounts.get((table_id, key.name))) is not None and account.is_kept:
            account.n_failures += 1
            if account.n_failures >= FAILURES_MAX:
                self._give_up(account)

    def on_scanned(
        self, table_id: int, table: SegmentSet, key: IndexKey, n_rows: float, *, n_declared: int
    ) -> None:
        """Record a scan of some rows that an index would have saved; see `Conditions.n_declared`."""
        account, self._now = self._account(table_id, key), self._now + 1
        account.used_at = self._now
        if account.is_due:
            self._request(account)  # The end of a round of upkeep can swallow a request.
            return
        if not account.debt:
            account.owing_since = self._now
        account.debt += min(n_rows, CLUSTERED_SCAN_ROWS) if account.is_clustered else n_rows
        account.cost = _cost(key, table.n_stored)
        n_missing = sum([each.n_rows for each in table.all_segments() if key.name not in each.indexes])
        is_declared = n_declared > 0 and n_declared > self._n_other_functions(account)
        price = (0 if is_declared else _cost(key, n_missing)) + PENALTY * max(-account.balance, 0)
        if account.debt >= price:
            account.is_due, account.debt = True, 0
            self._request(account)

    def _n_other_functions(self, account: Account) -> int:
        """Count the other functions of a key's column that have had a build, if the key is a function.

        A declaration names only the column here. It thus pays for one function, and not for each constant in
        ``strpos(email, $1) = 1``.
        """
        if account.key.function is None:
            return 0
        return sum(
            each.is_due or each.is_kept or each.balance < 0
            for each in list(self._accounts.values())
            if each is not account
            and each.key.function is not None
            and (each.table, each.key.column) == (account.table, account.key.column)
        )

    def catch_up(self, table_id: int, table: SegmentSet, segments: Sequence[Segment], key: IndexKey) -> bool:
        """Let the indexes of some segments catch up, and return False if the key has none."""
        if not any(key.name in each.indexes for each in segments):
            return False
        account = self._account(table_id, key)
        for segment in segments:
            index = segment.indexes.get(key.name)
            _catch_up_or_drop(table, segment, key)
            if index is not None and account.is_kept and index_builds.is_overgrown(index):
                self._request(account)
        if account.is_kept and table is not self.tables.get(account.table):
            self._request(account)  # Otherwise every snapshot would repeat this work.
        return True

    def index_if_small(self, table_id: int, snapshot: SegmentSet, key: IndexKey) -> None:
        """Index a small snapshot at once, and its table soon, unless the key has failed to repay a build.

        A join would otherwise be compiled twice, which costs more than this.
        """
        account = self._account(table_id, key)
        if snapshot.n_stored <= index_builds.CAUGHT_UP_ROWS and (account.is_due or account.balance >= 0):
            account.is_due, account.cost = True, _cost(key, snapshot.n_stored)
            self._request(account)
            for segment in snapshot.all_segments():
                _catch_up_or_drop(snapshot, segment, key)

    def _give_up(self, account: Account) -> None:
        account.is_kept = account.is_due = False
        account.balance = min(account.balance, 0) - account.cost / PENALTY
        account.debt, account.n_failures, account.sample = 0, 0, None
        self._request(account)

    def _request(self, account: Account) -> None:
        self._waiting[account] = None
        self._untidy.add(account.table)
        if self.wake is not None:
            self.wake()

    def advance(self, table_id: int) -> bool:
        """Take a step for the indexes of a table, or return False if there is none."""
        if table_id not in self._builds:
            account = next((each for each in list(self._waiting) if each.table == table_id), None)
            if account is None:
                return False
            del self._waiting[account]
            self._builds[table_id] = account, self._tend(account)
        account, steps = self._builds[table_id]
        try:
            if account.is_due or account.is_kept:
                next(steps)
                return True
        except StopIteration as stop:
            if not stop.value:
                self._give_up(account)
        except index_keys.FailingKeyError, MemoryError:
            self._give_up(account)
        self._builds.pop(table_id)[1].close()
        if not (account.is_due or account.is_kept):
            self._drop(account)
        return True

    def _tend(self, account: Account) -> Generator[None, None, bool]:
        """Build or update the index of each segment; return False if there is no memory for that."""
        key, table = account.key, self.tables.get(account.table)
        if table is None or not _has_columns(table, key):
            return False
        for segment in list(table.all_segments()):
            index = segment.indexes.get(key.name)
            if not (segment.n_rows and segment in table.all_segments()):
                continue
            if index is None and not account.is_due:
                continue
            if (
                index is None
                or index_builds.is_overgrown(index)
                or not index_builds.catch_up(table, segment, key)
            ):
                if not self._make_room(account, _BYTES_PER_ROW * segment.n_rows):
                    return False
                account.balance -= _cost(key, segment.n_rows)
                account.is_kept, self.n_builds = True, self.n_builds + 1
                yield from index_builds.build(table, segment, key)
            yield
        account.is_due = False
        return True

    def _make_room(self, account: Account, n_bytes: int) -> bool:
        """Drop indexes that no lookup has used while an account was owed for, until some bytes are free."""
        sizes = self.sizes()
        n_lacking = sum(sizes.values()) + n_bytes - self.bytes_max
        for other in sorted(self._accounts.copy().values(), key=attrgetter("used_at")):
            if n_lacking > 0 and other.is_kept and other.used_at < account.owing_since:
                n_lacking -= sizes.get((other.table, other.key.name), 0)
                self._give_up(other)
                self._drop(other)
        return n_lacking <= 0

    def _drop(self, account: Account) -> None:
        table = self.tables.get(account.table)
        for segment in () if table is None else table.all_segments():
            segment.set_index(account.key.name, None)


def _segments(table: SegmentSet) -> list[Segment]:
    """List the segments of a table that another thread may be changing."""
    return [each for segments in table.segments[:] for each in segments[:]]


def _has_columns(table: SegmentSet, key: IndexKey) -> bool:
    return all(each in table.types for each in key.columns)


def _cost(key: IndexKey, n_rows: int) -> float:
    return n_rows * (SCANS_PER_BUILD if key.function is None else SCANS_PER_COMPUTED_BUILD)


def _catch_up_or_drop(table: SegmentSet, segment: Segment, key: IndexKey) -> None:
    with suppress(index_keys.FailingKeyError, MemoryError):
        if index_builds.catch_up(table, segment, key):
            return
    segment.set_index(key.name, None)


def _take_sample(account: Account, table: SegmentSet) -> _Sample:
    """Sample the keys of an account, and note whether they are clustered."""
    key, n_rows = account.key, table.n_stored
    step = max(n_rows // min(SAMPLED_ROWS, key.step_rows(table)), 1) | 1
    rows = {each: np.arange(0, each.n_rows, step) for each in table.all_segments()}
    try:
        parts = [key.read(table, segment, own) for segment, own in rows.items()]
    except index_keys.FailingKeyError:
        parts = []
    keys = np.concatenate([np.zeros(0, np.int64), *(each.keys for each in parts)])
    n_nulls = sum([len(each.nulls) for each in parts])
    n_ascents = np.count_nonzero(keys[1:] > keys[:-1])
    account.is_clustered = key.function is None and bool(
        n_ascents > 8 * np.count_nonzero(keys[1:] < keys[:-1])
    )
    keys.sort()
    starts = np.flatnonzero(np.append(True, keys[1:] != keys[:-1]))
    _, n_once, n_twice, *_ = np.bincount(np.diff(starts, append=len(keys)), minlength=3).tolist()
    n_rare = min(2 * n_twice / max(n_once, 1), 1.0)  # The estimate of Good and Turing.
    return _Sample(keys, sum(map(len, rows.values())) or 1, n_nulls, n_rows, n_rare)
