"""Gives every lookup an index at once, whatever the size of its table, with tiny runs and steps.

``python -m pytest -p tests.indexing`` does so for the engines in this process, in each test that is not
marked ``real_thresholds``. With ``--drop-indexes``, segments also lose their indexes at random.
``python -m tests.indexing [--drop-indexes] MODULE [ARGUMENT ...]`` does so for a program.
"""

import runpy
import sys
from collections import Counter
from contextlib import ExitStack, contextmanager, nullcontext, suppress
from random import Random
from unittest.mock import patch

import numpy as np
import pytest

from crescando.engine import index_keeper
from crescando.engine.scan.joins import indexed
from crescando.engine.scan.lookups import search
from crescando.engine.scan.match import keys
from crescando.engine.storage import index_builds, index_keys, indexes, row_search

LOWERED = {
    index_keeper: {"INDEXED_ROWS_MIN": 0, "SCANS_PER_BUILD": 0, "SCANS_PER_COMPUTED_BUILD": 0},
    indexes: {"FENCE_SHIFT": 1, "SORTED_ROWS": 64, "CONVERTED_ROWS": 100},
    index_builds: {"RECENT_ROWS_MIN": 24},
    row_search: {"BEHIND_ROWS": 3, "COMPUTED_BEHIND_ROWS": 2},
    search: {"SKIPPED_MAX": 0, "_is_selective": lambda *_: True},
    keys: {"is_worth_locating": lambda *_: True},
}


def build_now(table, segment, key):
    """Index a segment of a live table without pauses."""
    with suppress(index_keys.FailingKeyError):
        for _ in index_builds.build(table, segment, key):
            pass


def _build_in_snapshot(table, segment, key):
    found, n_rows = key.read(table, segment, np.arange(segment.n_rows)), segment.n_rows
    keys, is_keyed = np.zeros(n_rows, np.int64), np.zeros(n_rows, np.bool_)
    keys[found.keyed], is_keyed[found.keyed] = found.keys, True

    def steps():
        main = yield from indexes.sort_run(keys, is_keyed, found.nulls)
        segment.set_index(key.name, indexes.SegmentIndex(frozenset(key.columns), n_rows, main))

    list(steps())


def index_at_once(table, key, known, *costs, decide=indexed.index_for_join):
    """Like `index_for_join`, but first build the indexes that the snapshot lacks."""
    for segment in table.all_segments() if table.keeper and table.types.keys() >= set(key.columns) else ():
        if key.name not in segment.indexes:
            _build_in_snapshot(table, segment, key)
    return decide(table, key, known, *costs)


@contextmanager
def all_indexed(*, drops=False):
    """Lower the thresholds in this process. Yield the counts of searches that indexes serve, by kind."""
    find, find_rows, random, n_served = search.Lookup.find, row_search.RowSearch.find, Random(0), Counter()

    def building(self, table, segments, operations, *arguments, **options):
        leads = self.conditions.leads
        self._order = random.sample(range(len(leads)), len(leads))
        # A snapshot has the indexes that the upkeep has built in time.
        if table.keeper is not None and table.keeper.tables.get(table.schema.id) is table:
            key = leads[self._order[0]].key(operations[0])
            for segment in segments if key.column >= 0 else ():
                if drops and random.random() < 0.2:
                    segment.set_index(key.name, None)
                elif segment.n_rows and key.name not in segment.indexes:
                    build_now(table, segment, key)
        return find(self, table, segments, operations, *arguments, **options)

    def counting(self, table, segments, name, *arguments, **options):
        found = find_rows(self, table, segments, name, *arguments, **options)
        if not found.status and any(name in each.indexes for each in segments):
            n_served[self._tests[0].kind] += 1
        return found

    with ExitStack() as stack:
        for module, values in LOWERED.items():
            stack.enter_context(patch.multiple(module, **values))
        stack.enter_context(patch.object(indexed, "index_for_join", index_at_once))
        stack.enter_context(patch.object(search.Lookup, "find", building))
        stack.enter_context(patch.object(row_search.RowSearch, "find", counting))
        yield n_served


def pytest_addoption(parser):
    parser.addoption("--drop-indexes", action="store_true", help="lose indexes at random")


@pytest.fixture(autouse=True)
def with_indexes(request):
    is_exempt = request.node.get_closest_marker("real_thresholds")
    with nullcontext() if is_exempt else all_indexed(drops=request.config.getoption("--drop-indexes")):
        yield


def main():
    drops = sys.argv[1:2] == ["--drop-indexes"]
    del sys.argv[: 1 + drops]
    if not sys.argv:
        sys.exit(__doc__)
    with all_indexed(drops=drops) as n_served:
        try:
            runpy.run_module(sys.argv[0], run_name="__main__", alter_sys=True)
        finally:
            print(f"indexes have served {n_served.total():,} searches")


if __name__ == "__main__":
    main()
