"""Treats every write as large, so that it is prepared on a branch or merged, a few rows at a time.

``python -m pytest -p tests.branches`` does so for the stores in this process, in each test that is not marked
``real_thresholds``. With ``--drop-branches``, each replica also loses half of its branches.
"""

import time
from contextlib import ExitStack, contextmanager, nullcontext
from random import Random
from unittest.mock import patch

import pytest

from crescando.client.bulk import staged_rows, stored_rows, validation
from crescando.client.transactions import write_paths
from crescando.engine import preparing
from crescando.engine.scan.branches import branch, matching, staged, staged_keys
from crescando.roles.storage import core


@contextmanager
def large_loads():
    """Validate every load in several shares, and read whole tables in pages for it."""
    with (
        patch.multiple(stored_rows, LISTED_MAX=0, HASHES_MAX=2, _is_long=lambda *_: True),
        patch.object(staged_rows, "_n_shares", lambda _: 3),
        patch.object(validation, "LOOKUP_ROWS", 0),
    ):
        yield


@contextmanager
def all_large(*, drops=False):
    """Lower the thresholds in this process."""
    step, random = branch.Branch.step, Random(0)

    def dropping(self):
        is_ready = step(self)
        if is_ready and random.random() < 0.5:
            self.close()
        return is_ready

    with ExitStack() as stack:
        stack.enter_context(large_loads())
        stack.enter_context(patch.object(preparing, "LARGE_ROWS", 0))
        stack.enter_context(patch.object(core, "UNSURVEYED", ()))  # Even a new table is long.
        stack.enter_context(patch.object(write_paths, "LARGE_ROWS", -1))
        stack.enter_context(patch.multiple(staged_keys, STEP_ROWS=50, STRING_STEP_ROWS=20))
        stack.enter_context(patch.object(staged, "IN_PLACE_VALUES", 8))
        stack.enter_context(patch.object(matching, "SHARED_STRINGS_MAX", 2))
        stack.enter_context(patch.multiple(branch, SCANNED_ROWS=200, STRING_ROWS_MIN=2, READY_ROWS=4))
        if drops:
            stack.enter_context(patch.object(branch.Branch, "step", dropping))
        yield


@contextmanager
def held():
    """Keep branches from reporting that they are ready, and yield the set of those that are."""
    ready, step = set(), branch.Branch.step

    def holding(self):
        if step(self):
            ready.add(self)
            time.sleep(0.001)
        return False

    with patch.object(branch.Branch, "step", holding):
        yield ready


def pytest_addoption(parser):
    parser.addoption("--drop-branches", action="store_true", help="lose branches at random")


@pytest.fixture(autouse=True)
def with_branches(request):
    is_exempt = request.node.get_closest_marker("real_thresholds")
    with nullcontext() if is_exempt else all_large(drops=request.config.getoption("--drop-branches")):
        yield
