"""Whatever commits in the previous release commits today."""

import os

import pytest

from tests.releases.checkouts import TODAY, environment_of
from tests.releases.workers import PREVIOUS, planted_environment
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
def test_a_schedule_commits_as_in_the_previous_release(seed):
    program = generate(seed)
    assert regression(program) is None, program


def test_joined_writes_of_interleaved_keys_do_not_conflict():
    assert errors_in(environment_of(TODAY), OWN_ROWS) == []


def test_a_planted_failure_of_a_commit_is_found(tmp_path):
    commit = (
        "return finish(self._caller_managed(), self._dispatcher.commit_steps(), self._dispatcher.timeout_s)"
    )
    edit = "session/interactive.py", commit, 'raise StatementError("planted")'
    program = OWN_ROWS | {"n_rows": 10, "steps": [[0, "update", 0, 9, 1], [0, "commit"]]}
    found = regression(program, planted_environment(tmp_path, [edit]))
    assert f"commit in {PREVIOUS}" in found
    assert "planted" in found
