"""Whatever commits in an earlier release commits today."""

import os

import pytest

from tests.releases.checkouts import TODAY
from tests.releases.write_programs import errors_in, generate, regression
from tests.scale import scaled

N_SEEDS = int(os.environ.get("CRESCANDO_RELEASE_SEEDS", 200))

pytestmark = pytest.mark.slow

OWN_ROWS = {
    "schema": "keyed",
    "n_rows": 40_000,
    "n_partitions": 1,
    "has_own_clients": False,
    "transactions": [{}, {}],
    "steps": [[0, "join", 0, 39_998, 2], [1, "join", 1, 39_999, 2], [1, "commit"], [0, "commit"]],
}


@pytest.mark.parametrize("seed", scaled(range(6), range(N_SEEDS)))
def test_a_schedule_commits_as_in_the_earlier_releases(seed):
    program = generate(seed)
    assert regression(program) is None, program


def test_the_conflict_that_release_0_7_0_has_added_is_found():
    assert "commit in 0.6.0" in regression(OWN_ROWS, releases=["0.6.0"], tested="0.7.0")
    assert errors_in(TODAY, OWN_ROWS) == []
