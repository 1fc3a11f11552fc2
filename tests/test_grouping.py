"""Tests that share a cluster, a Spark session or a file must run on one worker."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.scale import full_only

GROUPED = """
import pathlib, pytest

@pytest.mark.xdist_group("shared")
@pytest.mark.parametrize("n", range(8))
def test_it(n, worker_id):
    pathlib.Path(f"{worker_id}.ran").touch()
"""


def run_on_two_workers(directory):
    command = [sys.executable, "-m", "pytest", "-q", "-n", "2", "--dist", "loadgroup"]
    variables = os.environ | {"CRESCANDO_TEST_FULL": "0", "PYTHONPATH": str(Path(__file__).parent.parent)}
    subprocess.run(command, cwd=directory, env=variables, check=True, capture_output=True, timeout=180)


@pytest.mark.slow
def test_a_group_runs_on_one_worker(tmp_path):
    (tmp_path / "test_grouped.py").write_text(GROUPED)
    run_on_two_workers(tmp_path)
    assert len(list(tmp_path.glob("*.ran"))) == 1


@full_only
@pytest.mark.slow
def test_a_file_runs_on_one_worker(tmp_path):
    (tmp_path / "conftest.py").write_text("from tests.conftest import pytest_collection_modifyitems")
    for name in "ab":
        source = GROUPED.replace('@pytest.mark.xdist_group("shared")', "").replace(".ran", f".{name}")
        (tmp_path / f"test_{name}.py").write_text(source)
    run_on_two_workers(tmp_path)
    assert sorted(path.suffix for path in tmp_path.glob("gw*")) == [".a", ".b"]
