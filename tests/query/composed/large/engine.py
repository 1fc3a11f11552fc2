"""Scales the engine's thresholds to the size of the tables, and counts the paths that it takes."""

import pkgutil
import re
import sys
from contextlib import ExitStack, contextmanager
from itertools import product
from unittest.mock import patch

from crescando.composition import readers
from crescando.compute.kernels import program_format as ops
from crescando.compute.kernels.program_format import ZONE_ROWS
from crescando.engine.scan.engine import LONG_ROWS, ScanEngine
from crescando.testing.harness.imports import import_all

REAL_ROWS = 1 << 20
"""Tables of more than half this size run with the engine's own thresholds."""

ZONED_ROWS = 6 * ZONE_ROWS
"""Tables of this size keep the real zones, without which programs visit all rows."""

_PACKAGES = "crescando.engine.scan.", "crescando.engine.storage.", readers.__name__
_THRESHOLD = re.compile(
    r"\w*ROWS_MIN|(TAIL|LIGHT|MEDIUM)_ROWS|TASK_COST_MIN|SCAN_COST|SPAN_MIN|\w+_WORK(_MIN)?"
)
_OF_WHOLE_ZONES = re.compile(r"(SEGMENT|COMPACT)_ROWS_MAX|(ZONE|GAP|SMALL|\w*BLOCK)_ROWS")
_WORD_ROWS = 64
_FOR_SMALL_TABLES = {
    "crescando.engine.storage.zones.STRAYS_MAX": 3,
    "crescando.engine.scan.match.extents.STRADDLING_MAX": 3,
}

_PROGRAMS = "crescando.engine.scan.programs"
_RUN = f"{_PROGRAMS}.program.Program.run"


def _has_scanned_join(program, *_):
    return bool(program.route.shares.keys() - program.route.in_place)


def _has_first_null(prepared, binding, *_):
    assumed = [each for program in prepared.programs[:1] for each in program.not_null.items()]
    return any(columns & binding.states[table].nullable for table, columns in assumed)


def _has_skipped_zones(scan):
    """Return whether a whole scan of the only table has ended without visiting enough zones for its rows."""
    states = list(scan.binding.states.values())
    is_whole = len(states) == 1 and not (scan.parts or scan.is_part) and scan.frame[ops.STATUS] == ops.DONE
    return is_whole and 0 < scan.frame[ops.N_VISITED] * ZONE_ROWS < states[0].n_rows


PATHS = {
    "scans that skip zones": (
        "crescando.engine.scan.match.extents.ZoneMap.runs",
        lambda zone_map, selected, *_: selected is not None and not selected.all(),
    ),
    "deferred scans": ("crescando.engine.scan.generations.Generation.start", None),
    "programs from the log": (f"{_PROGRAMS}.launcher.Launcher.begin", None),
    "programs on the short way": ("crescando.composition.readers._outcome", None),
    "reads that the short way declines": ("crescando.composition.readers.ReplicaScan.decline", None),
    "programs that are reused": (
        f"{_PROGRAMS}.prepared.PreparedShape.program",
        lambda prepared, *_: bool(prepared.programs),
    ),
    "programs that skip zones": (
        f"{_PROGRAMS}.execution.Execution._step",
        lambda execution: any(map(_has_skipped_zones, execution.scans)),
    ),
    "joins in place": (_RUN, lambda program, *_: bool(program.route.in_place)),
    "scanned joins": (_RUN, _has_scanned_join),
    "restricted joins": (_RUN, lambda program, *_: bool(program.route.restricted)),
    "teams that answer their members": (
        f"{_PROGRAMS}.execution.Execution.end",
        lambda execution: not execution.is_done and len(execution.results or ()) > 1,
    ),
    "teams that compare with several constants": (f"{_PROGRAMS}.teams._steps", None),
    "teams that evaluate a predicate": (f"{_PROGRAMS}.teams._accepting", None),
    "divided scans": (f"{_PROGRAMS}.program.merged", None),
    "compilations after a first NULL": (f"{_PROGRAMS}.prepared.PreparedShape.program", _has_first_null),
    "compilations after a guard in the code": (f"{_PROGRAMS}.facts.OutdatedError.__init__", None),
    "compactions": ("crescando.engine.storage.segment.Segment.compact", None),
    "bounds with stray rows": ("crescando.engine.storage.zones._fill_ends", None),
    "remainders": ("crescando.query.cut.plan._remainder", None),
}
"""The function that each path calls, and a test of the arguments unless all calls count."""


@contextmanager
def scaled_thresholds(n_rows, *, favors_kept):
    """If it `favors_kept`, joins of small tables use kept lookups wherever they can."""
    import_all("crescando.engine.scan.", "crescando.engine.storage.")
    shift = max((REAL_ROWS // n_rows).bit_length() - 1, 0)
    least = {_THRESHOLD: _WORD_ROWS, _OF_WHOLE_ZONES: ZONE_ROWS if n_rows >= ZONED_ROWS else _WORD_ROWS}
    initialize = ScanEngine.__init__
    defaults = tuple(each >> shift if each is LONG_ROWS else each for each in initialize.__defaults__)
    with ExitStack() as stack:
        stack.enter_context(patch.object(initialize, "__defaults__", defaults))
        for module in [each for name, each in list(sys.modules.items()) if name.startswith(_PACKAGES)]:
            for (name, value), pattern in product(list(vars(module).items()), least):
                if pattern.fullmatch(name) and value > least[pattern]:
                    stack.enter_context(patch.object(module, name, max(value >> shift, least[pattern])))
        for name, value in _FOR_SMALL_TABLES.items() if n_rows < ZONED_ROWS else ():
            stack.enter_context(patch(name, value))
        if shift and favors_kept:
            stack.enter_context(patch(f"{_PROGRAMS}.routes.SCAN_COST", 10**12))
        yield


@contextmanager
def counting_paths(counts):
    def counting(label, function, test):
        def counted(*args, **options):
            if test is None or test(*args):
                counts[label] += 1
            return function(*args, **options)

        return counted

    with ExitStack() as stack:
        for label, (name, test) in PATHS.items():
            stack.enter_context(patch(name, counting(label, pkgutil.resolve_name(name), test)))
        yield
