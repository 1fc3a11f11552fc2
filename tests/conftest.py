"""What holds for every test."""

import gc
import logging
from collections.abc import Iterator

import pytest
from hypothesis import HealthCheck, settings

from crescando.client.execution import unread
from crescando.cluster import closing
from crescando.composition import hosting
from crescando.composition.durability import journal
from tests.logs import caplog  # noqa: F401
from tests.scale import FULL, full_only

# The same examples in every run, at any speed.
settings.register_profile(
    "seeded", derandomize=True, deadline=None, suppress_health_check=[HealthCheck.too_slow]
)
settings.load_profile("seeded")

# Collecting and simulating allocate millions of objects. Tests that need a collection request it.
gc.set_threshold(20_000)

# A fault in a scan must stop its process here, since the fallback of a join would hide it.
hosting.SURVIVES_SCAN_FAULTS = False


@pytest.hookimpl(wrapper=True)
def pytest_pycollect_makeitem(obj):
    """Mark the cases that ``quick_cases`` or ``quick_cover`` omits as ``full_only``."""
    items = yield
    if not FULL and isinstance(items, list) and hasattr(obj, "select_quick_cases"):
        cases = [item for item in items if not item.get_closest_marker("full")]
        for item in set(cases).difference(obj.select_quick_cases(cases)):
            item.add_marker(full_only)
    return items


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(config, items):
    if FULL:
        return
    config.hook.pytest_deselected(items=[item for item in items if item.get_closest_marker("full")])
    items[:] = [item for item in items if not item.get_closest_marker("full")]
    if config.pluginmanager.hasplugin("xdist") and len({item.path for item in items}) > 1:
        group_by_file(items)


@pytest.hookimpl(trylast=True)
def pytest_unconfigure():
    """The failed writes that tests have left unread must not change the exit status of the run."""
    closing._close_all()
    unread.unraised.clear()


def group_by_file(items):
    """Run each file on one worker, so that its fixtures are set up once.

    It also spares xdist's scheduler, whose cost is quadratic in the number of groups and ungrouped tests.
    """
    for item in items:
        if not item.get_closest_marker("xdist_group"):
            item.add_marker(pytest.mark.xdist_group(item.nodeid.partition("::")[0]))


@pytest.fixture(autouse=True, scope="module")
def frozen_heap() -> None:
    """Exclude what earlier modules left from garbage collection, which some tests request repeatedly."""
    gc.collect()
    gc.freeze()


@pytest.fixture(autouse=True)
def logging_as_before() -> Iterator[None]:
    """Let no test, and no tool that a test runs, silence the log of the tests after it."""
    before = logging.root.manager.disable
    yield
    logging.disable(before)


@pytest.fixture(scope="session", autouse=True)
def no_early_checkpoints():
    """Tests copy live directories to imitate a crash, which a checkpoint on a slow machine would disturb."""
    with pytest.MonkeyPatch.context() as patch:
        share = journal.CHEAP_SHARE
        patch.setattr(journal, "CHEAP_SHARE", 1.0)
        yield share
