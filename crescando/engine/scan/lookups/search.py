"""Choose the index for the executions of a shape, and tell the `IndexKeeper` what each has saved or lacked.

A lookup stays with one of its *leads* until that selects too many rows, and then turns to the next. A lead
that keeps failing is skipped more and more often, so a statement that needs a scan pays almost nothing.

Benchmark for the thresholds: ``bench-lookups``.
"""

from collections.abc import Sequence
from functools import lru_cache
from operator import attrgetter
from typing import Any

import msgspec
import numpy as np

from crescando.compute.columns.sort_keys import I64, KEY_MAX
from crescando.compute.kernels.lookups import (
    ANY,
    BEHIND,
    CANDIDATE_NS,
    COMPUTED,
    NULLS,
    POINTS,
    RANGE,
    UNINDEXED,
)
from crescando.compute.statement.owned_ranges import PART, WHOLE, coverage
from crescando.engine import index_keeper
from crescando.engine.index_keeper import IndexKeeper
from crescando.engine.scan.lookups.conditions import Condition, Conditions
from crescando.engine.storage.index_keys import IndexKey
from crescando.engine.storage.row_access import STRING_BYTES_MAX, Values, codes_of
from crescando.engine.storage.row_search import BEHIND_ROWS, Matches, RowSearch
from crescando.engine.storage.segment import Segment
from crescando.engine.storage.table import ScanTable
from crescando.types import Scope

LISTED_MAX = 1 << 10
"""A longer list is left to a scan."""

CANDIDATES, ROWS_PER_CANDIDATE = 1 << 11, 1 << 11
"""An operation may test so many candidates, and one more for so many rows."""

CROWD_FACTOR = 8
"""In a crowd, a scan costs each operation this many times less, and so may its candidates."""

ORDERED_ROWS_PER_CANDIDATE, CANDIDATES_MAX = 40, 200_000
"""A search that follows the order of its index may test more. It holds the interpreter lock meanwhile."""

BRIEF_SEARCH_NS = 30_000
"""The time that a lookup may spend on scans, if its executor could share one with other operations."""

FAILURES_IGNORED, SKIPPED_MAX = 2, 64

BRIEF_SEARCHES = 16
"""After a scan that has been in vain, so many searches of its lead may only scan briefly."""

ALL_ROWS = KEY_MAX
"""The number of wanted rows if there is no limit."""

_ATTEMPT_SHARE = 0.5
"""An execution that ends in a scan has usually asked twice: on a fast path, and in its program or cycle."""

_LACKS_INDEX = BEHIND, UNINDEXED

_N_ROWS = attrgetter("n_rows")


class _Lead(msgspec.Struct):
    """The search that uses the index of the first of its `tests`. It has no fixed `key` for a function."""

    search: RowSearch
    tests: list[Condition]
    key: IndexKey | None
    n_declared: int
    can_be_indexed: bool
    can_scan: bool
    rows_per_candidate: int
    n_failures: int = 0
    n_skipped: int = 0
    n_brief: int = 0

    def note_failure(self) -> None:
        """Skip twice as many executions as after the previous failure in a row."""
        self.n_failures = min(self.n_failures + 1, SKIPPED_MAX)
        self.n_skipped = min((1 << self.n_failures) >> FAILURES_IGNORED + 1, SKIPPED_MAX)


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
        self._order = [*range(len(conditions.leads))]
        """The numbers of the leads, beginning with the one that has served last."""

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
        is_crowded: bool = False,
        may_index: bool = True,
    ) -> Matches | None:
        """Return the matches of some operations, given by their parameters, or None if a scan must find them.

        With `Conditions.sorts`, they are all rows up to the last wanted one and its ties. `share` is the part
        of that scan which the operations would cause, with many others if it `is_crowded`. See
        `RowSearch.find` for `may_index`.
        """
        n_rows, order = sum(map(_N_ROWS, segments)), self._order
        keeper = table.keeper if n_rows >= index_keeper.INDEXED_ROWS_MIN else None
        self.is_served = False
        for number in () if keeper is None and self._outputs is None else order:
            lead = self._leads[number] if number in self._leads else self._prepare(table, number)
            if lead.n_skipped > 0:
                lead.n_skipped -= 1
                continue
            has_index = keeper is not None and lead.can_be_indexed
            requests = (has_index or lead.can_scan) and self._requests(table, lead, operations, n_wanted)
            if not requests:
                continue
            n_each = CANDIDATES + n_rows // lead.rows_per_candidate
            n_each = n_each // CROWD_FACTOR if is_crowded else n_each
            n_candidates = n_each * len(requests) + BEHIND_ROWS * len(segments)
            candidate_ns = CANDIDATE_NS * (n_candidates if n_candidates < CANDIDATES_MAX else CANDIDATES_MAX)
            limits = n_rows_max, BRIEF_SEARCH_NS if lead.n_brief > 0 else scan_ns, candidate_ns
            key, is_awaited = lead.key or lead.tests[0].key(operations[0]), False
            found = lead.search.find(table, segments, key.name, requests, limits, may_index=may_index)
            if keeper is not None and has_index:
                if found.status in _LACKS_INDEX and keeper.catch_up(table.schema.id, table, segments, key):
                    found = lead.search.find(table, segments, key.name, requests, limits, may_index=may_index)
                is_awaited = _report(
                    keeper, table, lead, key, operations[0], found, n_rows, (n_each, n_rows_max), share
                )
                self.is_served = not (found.status or is_awaited)
                lead.n_brief = BRIEF_SEARCHES if found.status and lead.n_brief <= 0 else lead.n_brief - 1
            if is_awaited or not found.status:
                if number != order[0]:
                    self._order = [number, *(each for each in order if each != number)]
                lead.n_failures = 0
                return None if found.status else found
            lead.note_failure()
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
        (column, kind), key = lead.test, lead.key(()) if lead.function is None else None
        n_declared = conditions.n_declared(lead)
        rows = ORDERED_ROWS_PER_CANDIDATE if search.follows_order else ROWS_PER_CANDIDATE
        prepared = _Lead(search, tests, key, n_declared, column >= 0, kind == POINTS, rows)
        self._leads[number] = prepared
        return prepared

    def _requests(
        self, table: ScanTable, lead: _Lead, operations: Sequence[Values], n_wanted: int
    ) -> list[list[Any]] | None:
        """Return the operations of a `RowSearch`, or None for long lists or differing functions."""
        if lead.key is None and operations[1:] and len({lead.tests[0].key(x).name for x in operations}) > 1:
            return None
        requests: list[list[Any]] = []
        for parameters in operations:
            request: list[Any] = [n_wanted]
            for (column, kind), values_of, _ in lead.tests:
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
    key: IndexKey,
    parameters: Values,
    found: Matches,
    n_rows: int,
    limits: tuple[int, int],
    share: float,
) -> bool:
    """Account for a search of `n_rows`, and return whether a missing index would have served it.

    The `limits` are those of one operation's candidates and matches.
    """
    n_scanned = n_rows if found.status in _LACKS_INDEX else found.n_scanned
    is_awaited = n_scanned >= index_keeper.INDEXED_ROWS_MIN and (
        not found.status or _is_selective(keeper, table, lead, parameters, *limits)
    )
    if is_awaited:
        keeper.on_scanned(
            table.schema.id, table, key, _ATTEMPT_SHARE * share * n_scanned, n_declared=lead.n_declared
        )
    elif not found.status:
        keeper.on_served(table.schema.id, key, share * (n_rows - n_scanned))
    else:
        keeper.on_failed(table.schema.id, key)
    return is_awaited


def _is_selective(
    keeper: IndexKeeper,
    table: ScanTable,
    lead: _Lead,
    parameters: Values,
    n_candidates_max: int,
    n_rows_max: int,
) -> bool:
    """Estimate whether the index of a lead would serve an operation, if its tests are independent."""
    search, tests = lead.search, lead.tests
    if search.follows_order:
        return True
    n_matches = float(table.n_stored)
    for each in tests:
        if each.test.kind != ANY and each.test.column >= 0:
            share = keeper.share(
                table.schema.id, table, each.key(parameters), _intervals(table, each, parameters)
            )
            if each is tests[0] and share * n_matches > n_candidates_max:
                return False
            if (n_matches := n_matches * share) <= n_rows_max:
                return True
    return search.is_ordered


def _intervals(table: ScanTable, condition: Condition, parameters: Values) -> tuple[I64, I64] | None:
    (column, kind), values = condition.test, condition.values(parameters)
    if kind == NULLS:
        return None
    if kind == RANGE:
        return np.array(values[:1], np.int64), np.array(values[1:], np.int64)
    dictionary = None if kind == COMPUTED else table.dictionaries.get(column)
    keys = np.array([*{*codes_of(dictionary, values)} - {None}], np.int64)
    return keys, keys


def segments_in(table: ScanTable, scope: Scope) -> list[Segment] | None:
    """Return the segments of a scope, or None if it has only a part of a key range."""
    numbers = _ranges_in(table.ranges, scope)
    return None if numbers is None else [each for number in numbers for each in table.segments[number]]


@lru_cache(maxsize=256)
def _ranges_in(ranges: Scope, scope: Scope) -> list[int] | None:
    covered = [coverage(scope, each) for each in ranges]
    return None if PART in covered else [number for number, each in enumerate(covered) if each == WHOLE]
