"""Whatever succeeds in the previous release succeeds today."""

import os

import pytest

from tests.releases.checkouts import TODAY, environment_of
from tests.releases.programs import generate, regression, run
from tests.releases.workers import PREVIOUS, planted_environment
from tests.scale import scaled

N_SEEDS = int(os.environ.get("CRESCANDO_RELEASE_SEEDS", 100))

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("seed", scaled(range(6), range(N_SEEDS)))
def test_a_program_succeeds_as_in_the_previous_release(seed):
    program = generate(seed)
    assert regression(program) is None, program


def killed_holder(place):
    steps = [["open"], ["declare", "cursor", "numbers"], ["end_holder", "kill"], ["finish", 0]]
    limits = {"process_mib": 0, "storage_mib": 0, "is_full": False}
    return {"place": place, "n_rows": 400_000, "width": 0, **limits, "steps": steps}


@pytest.mark.parametrize("place", ["shared", "served"])
def test_a_cursor_outlives_the_process_with_its_rows(place):
    assert run(killed_holder(place), environment_of(TODAY)).error == ""


def test_a_planted_loss_of_a_cursor_is_found(tmp_path):
    docstring = '"""Return up to `size` rows."""\n'
    edit = "dbapi/connection.py", docstring, f'{docstring}        raise ProgrammingError("planted")\n'
    program = killed_holder("shared") | {"n_rows": 1_000}
    found = regression(program, planted_environment(tmp_path, [edit]))
    assert f"succeeds in {PREVIOUS}" in found
    assert "planted" in found
