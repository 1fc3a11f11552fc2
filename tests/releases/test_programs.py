"""Whatever succeeds in an earlier release succeeds today."""

import os

import pytest

from tests.releases.checkouts import TODAY, environment_of
from tests.releases.programs import generate, regression, run
from tests.scale import scaled

N_SEEDS = int(os.environ.get("CRESCANDO_RELEASE_SEEDS", 100))

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("seed", scaled(range(6), range(N_SEEDS)))
def test_a_program_succeeds_as_in_the_earlier_releases(seed):
    program = generate(seed)
    assert regression(program) is None, program


def killed_holder(place):
    steps = [["open"], ["declare", "cursor", "numbers"], ["end_holder", "kill"], ["finish", 0]]
    limits = {"process_mib": 0, "storage_mib": 0, "is_full": False}
    return {"place": place, "n_rows": 400_000, "width": 0, **limits, "steps": steps}


@pytest.mark.parametrize("place", ["shared", "served"])
def test_a_cursor_outlives_the_process_with_its_rows(place):
    assert run(killed_holder(place), environment_of(TODAY)).error == ""


@pytest.mark.parametrize("place", scaled(["shared"], ["shared", "served"]))
def test_the_cursor_that_release_0_7_0_loses_is_found(place):
    assert "succeeds in 0.6.0" in regression(killed_holder(place), releases=["0.6.0"], tested="0.7.0")
