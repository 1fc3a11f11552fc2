"""A pytest plug-in that tests a routing Config in the ordering simulation.

Mark a test with ``@pytest.mark.order_seeds(200)`` and call the ``simulate_order`` fixture with a
`Scenario`. It runs that many seeds and reports the minimal fault schedule of the first one that fails.
"""

import logging
from collections.abc import Callable, Iterator
from functools import partial
from typing import TYPE_CHECKING, Any

import pytest

if TYPE_CHECKING:
    from crescando.testing.harness.scenario import Scenario

SEEDS = 50
"""Number of seeds for a test without the marker."""

SimulateOrder = Callable[["Scenario"], int]


def pytest_configure(config: pytest.Config) -> None:
    """Register the ``order_seeds`` marker."""
    config.addinivalue_line(
        "markers", "order_seeds(n, first=0): number of seeds that `simulate_order` runs, and the first seed"
    )


@pytest.fixture
def simulate_order(request: pytest.FixtureRequest) -> Iterator[SimulateOrder]:
    """Return a function that simulates a `Scenario` and returns the number of messages ordered.

    Raises
    ------
    pytest.fail.Exception
        If a seed violates an invariant. The message shows the minimal fault schedule and how to rerun it.
    """
    marker = request.node.get_closest_marker("order_seeds")
    seeds = _seeds_of(*marker.args, **marker.kwargs) if marker is not None else range(SEEDS)
    before = logging.root.manager.disable
    logging.disable(logging.WARNING)
    yield partial(simulate, seeds)
    logging.disable(before)


def simulate(seeds: range, scenario: Scenario) -> int:
    """Run the seeds and return the number of messages ordered; fail the test at the first violation."""
    # pytest loads this module in every run, also of projects that do not use it.
    from crescando.testing.harness.attempt import attempt
    from crescando.testing.harness.shrink import shrink
    from crescando.testing.harness.transcript import describe_verdict
    from crescando.testing.ordering.run import draw_order_faults, run_order_seed

    run = partial(attempt, partial(run_order_seed, scenario=scenario), draw_order_faults)
    n_messages = 0
    for seed in seeds:
        verdict = run(seed)
        if not verdict.is_correct:
            minimal = shrink(lambda faults, seed=seed: run(seed, faults=faults), verdict.faults)  # type: ignore[misc]
            hint = f"rerun this seed: @pytest.mark.order_seeds(1, first={seed})"
            pytest.fail(f"{type(scenario).__qualname__}: {describe_verdict(minimal)}\n{hint}", pytrace=False)
        n_messages += verdict.counted["appended"]
    return n_messages


def _seeds_of(n: Any, first: Any = 0) -> range:
    if int(n) < 1:
        raise pytest.UsageError("order_seeds(n, first=0): n must be at least 1")
    return range(int(first), int(first) + int(n))
