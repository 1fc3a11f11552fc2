"""Extract the source of earlier releases from Git, and run programs on it."""

import os
import subprocess
import tempfile
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[2]

COMMITS = {"0.6.0": "75d3f3b9", "0.7.0": "bc4c9d56"}
"""The last commit of each release that serves as an oracle."""

TODAY = "today"


def source_of(release):
    """Return the directory with a release's packages. Skip the test if the clone lacks its commit."""
    if release == TODAY:
        return ROOT
    cache = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "crescando" / "checkouts"
    folder = cache / COMMITS[release]
    if not folder.exists():
        command = ["git", "archive", COMMITS[release], "crescando", "pyspark_crescando", "plugins"]
        archive = subprocess.run(command, cwd=ROOT, capture_output=True)
        if archive.returncode:
            pytest.skip(f"needs release {release}: use a Git clone with the commit {COMMITS[release]}")
        cache.mkdir(parents=True, exist_ok=True)
        with tempfile.TemporaryDirectory(dir=cache) as draft:
            (extracted := Path(draft) / "source").mkdir()
            subprocess.run(["tar", "-x"], input=archive.stdout, cwd=extracted, check=True)
            try:
                extracted.rename(folder)
            except OSError:
                assert folder.exists()  # Another worker was faster.
    return folder


def environment_of(release):
    """Return the environment of a process that imports a release. It compiles no kernels."""
    source = source_of(release)
    paths = [source, *sorted(each.parent for each in source.glob("plugins/*/pyproject.toml"))]
    return os.environ | {"PYTHONPATH": os.pathsep.join(map(str, paths)), "CRESCANDO_KERNELS": "numpy"}
