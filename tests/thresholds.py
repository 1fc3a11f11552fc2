"""Lowers the size thresholds of the planner and of reuse, so that small tables take the paths of large ones.

``python -m pytest -p tests.thresholds`` does so for each test that is not marked ``real_thresholds``.
``python -m tests.thresholds MODULE [ARGUMENT ...]`` does so for a program, such as a generator or a server,
and then prints how often each rule has fired.
"""

import pkgutil
import runpy
import sys
from collections import Counter
from contextlib import ExitStack, contextmanager, nullcontext
from functools import cache
from unittest.mock import patch

import pytest

from crescando.compute import warming
from crescando.compute.kernels.program_format import SEGMENT_ZONES, ZONE_ROWS
from crescando.engine.scan.programs.reuse.changes import ZoneChanges
from crescando.engine.scan.programs.states import StateVersion
from crescando.testing.harness.imports import import_all
from tests.query.rules import counting_rules

LOWERED = {
    "query.cut.plan": {"INLINE_ROWS_MAX": 4},
    "query.cut.remainder": {"_RESERVING_ROWS_MIN": 8},
    "query.cut.restrictions": {"_BUCKET_ROWS_MIN": 0},
    "query.cut.schedule": {"_KEYS_MIN": 4},
    "query.execute.analytic.connections": {"_JOINED_ROWS_MAX": 16},
    "query.execute.analytic.database": {"_BATCH_ROWS": 64},
    "query.execute.analytic.exchange": {"_DICTIONARY_ROWS_MIN": 4, "_DICTIONARY_USES_MIN": 1},
    "query.writes.join_keys": {"KEYS_MAX": 8},
    "query.execute.analytic.shared_extracts": {"ROWS_MIN": 2},
    "query.execute.analytic.terms": {"LIST_MAX": 2, "_JUNCTION_MAX": 4},
    "query.execute.late_sort_keys": {"_ROWS_MIN": 2},
    "query.execute.interpreter.expressions": {"_STRING_BYTES_MAX": 16_384, "_INLINE_STRING_BYTES_MAX": 256},
    "query.execute.interpreter.lists": {"_BYTES_MAX": 4_096},
    "query.execute.interpreter.groups": {"_SETS_MAX": 4},
    "query.execute.interpreter.operators": {"_VALUES_MAX": 4},
    "query.execute.interpreter.vectors": {"ROWS_MAX": 256, "VALUES_MAX": 4_096, "_COMPARED_ROWS_MAX": 4},
    "query.execute.joins.binding": {"_UNCHECKED_BYTES_MAX": 256},
    "query.execute.joins.by_key": {"ROWS_MAX": 16},
    "query.execute.joins.copies": {"LARGE_BYTES": 256, "WHOLE_BYTES_MAX": 2_048},
    "query.execute.joins.distributed.planner": {"KEPT_ROWS": 16, "KEPT_BYTES": 0},
    "query.execute.joins.distributed.estimates": {"_SAMPLED_ROWS": 8},
    "query.execute.joins.distributed.execution": {"COPY_BYTES": 512},
    "query.execute.joins.distributed.schedule": {"READ_BYTES": -100_000},
    "query.execute.joins.rounds": {"CONCURRENT_BYTES": 1_024},
    "query.execute.transfer": {"SMALL_ROWS": 0},
    "query.execute.joins.tree": {"_ARMS_MAX": 3},
    "query.execute.query_handle": {"INLINE_ROWS_MAX": 4},
    "query.for_update.cursor": {"KEYS_MAX": 8, "SPARE_ROWS": 16},
    "query.for_update.rows": {"NOW_ROWS_MAX": 2},
    "query.for_update.skipping": {"KEYS_MAX": 8, "FEW_ROWS": 2},
    "query.rewrite.flattening": {"_NODES_MAX": 32},
    "client.transactions.write_paths": {"OWN_ROWS": 4, "LOOKUP_ROWS": 8},
    "query.writes.quantified": {"_BRANCHES_MAX": 2},
    "query.writes.subqueries": {"NOW_ROWS_MAX": 2},
    "engine.scan.executors": {"PROGRAM_ROWS_MIN": 2},
    "engine.scan.joins.translations": {"STRINGS_MIN": 2},
    "engine.scan.match.pruning": {"PRUNED_ROWS_PER_WRITE": 0},
    "engine.scan.programs.filters": {"IMPLIED_ROWS_MIN": 2, "KEY_TESTED_ROWS_MIN": 2, "_SAMPLED_ROWS_MIN": 2},
    "engine.scan.programs.routes": {"RESTRICTED_ROWS_MIN": 2, "REFRESHED_ROWS_MAX": 8, "SCAN_COST": 10},
    "engine.scan.programs.rows": {"_RANKED_ROWS_MIN": 2},
    "compute.columns.dictionary": {"RANKED_MAX": 4},
    "engine.scan.read.rowset": {"_SORTED_ROWS_MAX": 2},
    "engine.scan.read.slots": {"MANY_STRINGS": 4},
    "engine.scan.programs.groups": {"CAPPED_BYTES": 256},
    "engine.scan.programs.totals": {"FILTERED_CHUNK_GROUPS": 16, "LISTED_STRINGS_MIN": 2},
    "engine.scan.write.splitting": {"LARGE_ROWS_MIN": 4},
    "engine.group_filters": {"FILTERED_GROUPS_MIN": 2},
    "engine.scan.programs.reuse.changes": {"_TRACED_MAX": 2},
    "engine.scan.programs.reuse.questions": {"STEP_ZONES": 1},
    "engine.scan.programs.reuse.refresh": {
        "WORK_MIN": 0,
        "ZONES_MIN": 0,
        "RUNS": 1,
        "RUN_WORK_PER_WORD": 0,
        "TOTAL_WORK_PER_WORD": 0,
        "MERGED_RUN_WORK": 0,
        "NEIGHBOURS": 0,
        "PAUSE_MAX": 0,
    },
}
"""By module. Where both sides of a threshold have their own code, its value lets small tests reach both."""


@cache
def _assignments():
    """Return each module that defines or imports a threshold, with its name and its low value."""
    import_all(*(f"crescando.{each}." for each in ("query", "client", "engine.scan", "engine.storage")))
    found = []
    for path, values in LOWERED.items():
        owner = pkgutil.resolve_name(f"crescando.{path}")
        modules = [each for name, each in list(sys.modules.items()) if name.startswith("crescando.")]
        for name, value in values.items():
            real = getattr(owner, name)
            found += ((each, name, value) for each in modules if vars(each).get(name) is real)
    return found


@contextmanager
def _reusing_partial_zones():
    """Results are kept by whole zones, whose size is compiled into the kernels.

    Here the last zone of a segment counts as whole, and as changed when it gains a row.
    """
    initialize, written = StateVersion.__init__, ZoneChanges._written

    def last_zone(position, n_rows):
        return 1 << position * SEGMENT_ZONES + n_rows // ZONE_ROWS if n_rows % ZONE_ROWS else 0

    def with_last_zones(version, segments):
        initialize(version, segments)
        for position, segment in enumerate(version.segments.values()):
            version.full_zones |= last_zone(position, segment.n_rows)

    def written_or_grown(changes):
        zones, earlier = written(changes), changes._then.versions[0].segments
        for position, (identity, segment) in enumerate(changes._now.versions[0].segments.items()):
            if identity in earlier and earlier[identity].n_rows != segment.n_rows:
                zones |= last_zone(position, min(earlier[identity].n_rows, segment.n_rows))
        return zones

    with (
        patch.object(StateVersion, "__init__", with_last_zones),
        patch.object(ZoneChanges, "_written", written_or_grown),
    ):
        yield


@contextmanager
def low_thresholds():
    """Lower the thresholds in this process."""
    if loading := warming.warm_kernels():  # Only compiled programs keep results.
        loading.join()
    with ExitStack() as stack:
        for assignment in _assignments():
            stack.enter_context(patch.object(*assignment))
        stack.enter_context(_reusing_partial_zones())
        yield


@pytest.fixture(autouse=True)
def lowered_thresholds(request):
    """A file of tests that always need the low thresholds imports this fixture."""
    with nullcontext() if request.node.get_closest_marker("real_thresholds") else low_thresholds():
        yield


def main():
    if len(sys.argv) < 2:
        sys.exit(__doc__)
    del sys.argv[0]
    counts = Counter()
    try:
        with low_thresholds(), counting_rules(counts):
            runpy.run_module(sys.argv[0], run_name="__main__", alter_sys=True)
    finally:
        for name, count in counts.items():
            print(f"{count:9,} {name}")


if __name__ == "__main__":
    main()
