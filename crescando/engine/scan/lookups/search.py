"""Choose the index for the executions of a shape, and tell the `IndexKeeper` what each has saved or lacked.

A lookup stays with one of its *leads* until that selects too many rows, and then turns to the next. While
none serves, it skips more and more executions, so a statement that needs a scan pays almost nothing for it.

Benchmark for the thresholds: ``bench-lookups``.
"""

from collections.abc import Sequence
from functools import partial
from typing import Any, NamedTuple

import numpy as np

from crescando.compute.columns.sort_keys import I64, KEY_MAX
from crescando.compute.kernels.lookups import ANY, BEHIND, COMPUTED, POINTS, RANGE, UNINDEXED
from crescando.compute.statement.owned_ranges import NONE, WHOLE, coverage
from crescando.engine.scan.lookups.conditions import Condition, Conditions
from crescando.engine.storage import index_keeper
from crescando.engine.storage.index_keeper import IndexKeeper
from crescando.engine.storage.index_keys import IndexKey
from crescando.engine.storage.row_access import STRING_BYTES_MAX, Values, codes_of
from crescando.engine.storage.row_search import Limits, Matches, RowSearch
from crescando.engine.storage.segment import Segment
from crescando.engine.storage.table import ScanTable
from crescando.types import Scope

LISTED_MAX = 1 << 10
"""A longer list is left to a scan."""

LEAD_SHARE_MAX = 1 / 64
"""A lead may select at most this share of the rows, since a candidate costs far more than a scanned row."""

CANDIDATE_NS_MIN, CANDIDATE_NS_MAX, CANDIDATE_NS_PER_ROW = 100_000, 2_000_000, 1 / 4
"""A search may spend a part of the time of a scan on candidates. It holds the interpreter lock."""

BRIEF_SEARCH_NS = 30_000
"""The time that a lookup may spend on scans, if its executor could share one with other operations."""

FAILURES_IGNORED, SKIPPED_MAX = 3, 64

ALL_ROWS = KEY_MAX
"""The number of wanted rows if there is no limit."""

_ATTEMPT_SHARE = 0.5
"""An execution that ends in a scan has usually asked twice: on a fast path, and in its program or cycle."""

_LACKS_INDEX = BEHIND, UNINDEXED


class _Lead(NamedTuple):
    """The search that uses the index of the first of its `tests`."""

    search: RowSearch
    tests: list[Condition]
    is_declared: bool


class Lookup:
    """Finds the rows of valid operations that pass the tests of some `Conditions`. Any thread may use it.

    Without `outputs` it only finds places, for an executor that reads the rows itself and scans small tables.

    Attributes
    ----------
    is_served : bool
        Whether its latest search of a large table has succeeded without a scan.
    """

    def __init__(
        self,
        conditions: Conditions,
        outputs: Sequence[int] | None = None,
        string_bytes_max: int = STRING_BYTES_MAX,
    ) -> None:
        self.conditions, self._outputs, self._string_bytes_max = conditions, outputs, string_bytes_max
        self.is_served = False
        self._leads: dict[int, _Lead] = {}
        self._lead = self._n_failures = self._n_skipped = 0

    def find(
        self,
        table: ScanTable,
        segments: list[Segment],
        operations: Sequence[Values],
        n_rows_max: int,
        *,
        n_wanted: int = ALL_ROWS,
        scan_ns: int = BRIEF_SEARCH_NS,
        share: float = 1.0,
        may_index: bool = True,
    ) -> Matches | None:
        """Return the matches of some operations, given by their parameters, or None if a scan must find them.

        With `Conditions.sorts`, they are all rows up to the last wanted one and its ties. `share` is the part
        of that scan which the operations would cause. See `RowSearch.find` for `may_index`.
        """
        if self._n_skipped > 0:
            self._n_skipped -= 1
            return None
        n_rows, leads = sum([each.n_rows for each in segments]), self.conditions.leads
        keeper = table.keeper if n_rows >= index_keeper.INDEXED_ROWS_MIN else None
        if keeper is None and self._outputs is None:
            return None
        candidate_ns = min(int(n_rows * CANDIDATE_NS_PER_ROW * len(operations)), CANDIDATE_NS_MAX)
        limits, self.is_served = Limits(n_rows_max, scan_ns, max(candidate_ns, CANDIDATE_NS_MIN)), False
        for _ in leads:
            number = self._lead
            lead = self._leads.get(number) or self._prepare(table, number)
            has_index = keeper is not None and lead.tests[0].test.column >= 0
            may_search = has_index or lead.tests[0].test.kind == POINTS
            if may_search and (requests := self._requests(table, lead.tests, operations, n_wanted)):
                key = lead.tests[0].key(operations[0])
                find = partial(
                    lead.search.find, table, segments, key.name, requests, limits, may_index=may_index
                )
                found, is_awaited = find(), False
                if keeper is not None and has_index:
                    if found.status in _LACKS_INDEX and keeper.catch_up(
                        table.schema.id, table, segments, key
                    ):
                        found = find()
                    is_awaited = _report(
                        keeper, table, lead, operations[0], key, found, limits, n_rows, share
                    )
                    self.is_served = not (found.status or is_awaited)
                if is_awaited or not found.status:
                    self._n_failures = 0
                    return None if found.status else found
            self._lead = (number + 1) % len(leads)
        self._n_failures += 1
        self._n_skipped = min((1 << min(self._n_failures, 16)) >> FAILURES_IGNORED + 1, SKIPPED_MAX)
        return None

    def _prepare(self, table: ScanTable, number: int) -> _Lead:
        conditions, outputs = self.conditions, self._outputs
        lead = conditions.leads[number]
        tests = [lead, *(each for each in conditions.tests if each is not lead)]
        search = RowSearch(
            table,
            [each.test for each in tests],
            conditions.sorts,
            outputs or (),
            self._string_bytes_max,
            as_codes=outputs is None,
        )
        prepared = self._leads[number] = _Lead(search, tests, conditions.is_declared(lead))
        return prepared

    def _requests(
        self, table: ScanTable, tests: list[Condition], operations: Sequence[Values], n_wanted: int
    ) -> list[list[Any]] | None:
        """Return the operations of a `RowSearch`, or None for long lists or differing functions."""
        requests, lead = list[list[Any]](), tests[0]
        if lead.function is not None and operations[1:] and len({lead.key(x).name for x in operations}) > 1:
            return None
        for parameters in operations:
            request: list[Any] = [n_wanted]
            for (column, kind), values_of, _ in tests:
                if len(values := values_of(parameters)) > LISTED_MAX:
                    return None
                is_coded = self._outputs is None and kind == POINTS
                request += (codes_of(table.dictionaries.get(column), values) if is_coded else values,)
            requests += (request,)
        return requests


def _report(
    keeper: IndexKeeper,
    table: ScanTable,
    lead: _Lead,
    parameters: Values,
    key: IndexKey,
    found: Matches,
    limits: Limits,
    n_rows: int,
    share: float,
) -> bool:
    """Account for a search of `n_rows`, and return whether a missing index would have served it."""
    table_id, n_scanned = table.schema.id, n_rows if found.status in _LACKS_INDEX else found.n_scanned
    is_awaited = n_scanned >= index_keeper.INDEXED_ROWS_MIN and (
        not found.status or _is_selective(keeper, table, lead, parameters, limits.n_rows)
    )
    if is_awaited:
        n_owed = _ATTEMPT_SHARE * share * n_scanned
        keeper.on_scanned(keeper.account(table_id, key), table, n_owed, is_declared=lead.is_declared)
    if not found.status:
        keeper.on_served(table_id, key.name, share * (n_rows - n_scanned))
    elif not is_awaited:
        keeper.on_failed(table_id, key.name)
    return is_awaited


def _is_selective(
    keeper: IndexKeeper, table: ScanTable, lead: _Lead, parameters: Values, n_rows_max: int
) -> bool:
    """Estimate whether the index of a lead would serve an operation, if its tests are independent."""
    search, tests, _ = lead
    if search.follows_order:
        return True
    n_matches = float(table.n_stored)
    for each in tests:
        if each.test.kind != ANY and each.test.column >= 0:
            account = keeper.account(table.schema.id, each.key(parameters))
            share = keeper.share(account, table, *_intervals(table, each, parameters))
            if each is tests[0] and share > LEAD_SHARE_MAX:
                return False
            if (n_matches := n_matches * share) <= n_rows_max:
                return True
    return search.is_ordered


def _intervals(table: ScanTable, condition: Condition, parameters: Values) -> tuple[I64, I64]:
    (column, kind), values = condition.test, condition.values(parameters)
    if kind == RANGE:
        return np.array(values[:1], np.int64), np.array(values[1:], np.int64)
    dictionary = None if kind == COMPUTED else table.dictionaries.get(column)
    keys = np.array([*{*codes_of(dictionary, values)} - {None}], np.int64)
    return keys, keys


def segments_in(table: ScanTable, scope: Scope) -> list[Segment] | None:
    """Return the segments of a scope, or None if it has only a part of a key range."""
    found: list[Segment] = []
    for key_range, segments in zip(table.ranges, table.segments, strict=True):
        if (covered := coverage(scope, key_range)) == WHOLE:
            found += segments
        elif covered != NONE:
            return None
    return found
