"""Tests that share a cluster or a Spark session must run on one worker."""

import subprocess
import sys

GROUPED = """
import pathlib, pytest

@pytest.mark.xdist_group("shared")
@pytest.mark.parametrize("n", range(8))
def test_it(n, worker_id):
    pathlib.Path(f"{worker_id}.ran").touch()
"""


def test_a_group_runs_on_one_worker(tmp_path):
    (tmp_path / "test_grouped.py").write_text(GROUPED)
    command = [sys.executable, "-m", "pytest", "-q", "-n", "2", "--dist", "loadgroup"]
    subprocess.run(command, cwd=tmp_path, check=True, capture_output=True, timeout=180)
    assert len(list(tmp_path.glob("*.ran"))) == 1
