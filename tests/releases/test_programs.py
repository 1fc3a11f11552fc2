"""Whatever succeeds in an earlier release succeeds today."""

import os

import pytest

from tests.releases.programs import generate, regression
from tests.scale import scaled

N_SEEDS = int(os.environ.get("CRESCANDO_RELEASE_SEEDS", 100))

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("seed", scaled(range(6), range(N_SEEDS)))
def test_a_program_succeeds_as_in_the_earlier_releases(seed):
    program = generate(seed)
    assert regression(program) is None, program


@pytest.mark.parametrize("place", scaled(["served"], ["served", "shared"]))
def test_the_cursor_that_release_0_7_0_loses_is_found(place):
    steps = [["open"], ["declare", "cursor", "numbers"], ["end_holder", "kill"], ["finish", 0]]
    limits = {"process_mib": 0, "storage_mib": 0, "is_full": False}
    program = {"place": place, "n_rows": 400_000, "width": 0, **limits, "steps": steps}
    assert "succeeds in 0.6.0" in regression(program, releases=["0.6.0"], tested="0.7.0")
    assert regression(program) is None
