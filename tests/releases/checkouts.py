"""Extract the source of earlier releases from Git, and run programs on it."""

import os
import subprocess
import tempfile
import tomllib
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[2]

COMMITS = {"0.8.0": "eacb3e0b"}
"""The last commit of the previous release, which serves as the oracle."""

TODAY = "today"

DISTRIBUTED = ("crescando", "pyspark_crescando", "plugins", "pyproject.toml", "README.md", "LICENSE")
"""What a wheel is built from."""


def source_of(release):
    """Return the directory with a release's packages. Skip the test if the clone lacks its commit."""
    if release == TODAY:
        return ROOT
    cache = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "crescando" / "checkouts"
    folder = cache / f"{release}-{COMMITS[release]}"
    if not folder.exists():
        cache.mkdir(parents=True, exist_ok=True)
        with tempfile.TemporaryDirectory(dir=cache) as draft:
            extracted = Path(draft) / "source"
            extract(release, extracted)
            for project in (extracted / "pyproject.toml", *extracted.glob("plugins/*/pyproject.toml")):
                _write_metadata(project, release)
            try:
                extracted.rename(folder)
            except OSError:
                assert folder.exists()  # Another worker was faster.
    return folder


def extract(release, folder):
    """Write the files of an earlier release's distributions into a new directory."""
    command = ["git", "archive", COMMITS[release], *DISTRIBUTED]
    archive = subprocess.run(command, cwd=ROOT, capture_output=True)
    if archive.returncode:
        pytest.skip(f"needs release {release}: use a Git clone with the commit {COMMITS[release]}")
    folder.mkdir()
    subprocess.run(["tar", "-x"], input=archive.stdout, cwd=folder, check=True)


def _write_metadata(project_file, release):
    """Write a project's dist-info, without which it would get today's version and entry points."""
    project = tomllib.loads(project_file.read_text())["project"]
    name, version = project["name"], project.get("version", release)
    folder = project_file.with_name(f"{name.replace('-', '_')}-{version}.dist-info")
    folder.mkdir()
    (folder / "METADATA").write_text(f"Metadata-Version: 2.1\nName: {name}\nVersion: {version}\n")
    lines = []
    for group, entries in project.get("entry-points", {}).items():
        lines += [f"[{group}]", *(f"{entry} = {target}" for entry, target in entries.items())]
    (folder / "entry_points.txt").write_text("".join(f"{line}\n" for line in lines))


def variables_of(release):
    """Return the environment variables with which a process imports a release and compiles no kernels."""
    source = source_of(release)
    paths = [source, *sorted(each.parent for each in source.glob("plugins/*/pyproject.toml"))]
    return {"PYTHONPATH": os.pathsep.join(map(str, paths)), "CRESCANDO_KERNELS": "numpy"}


def environment_of(release):
    """Return the whole environment of a process that imports a release."""
    return os.environ | variables_of(release)
