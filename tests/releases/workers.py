"""Run a module of this folder on the source of a release, which may have planted changes."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

from tests.releases.checkouts import ROOT, TODAY, environment_of, source_of

PREVIOUS = "0.8.0"
PREVIOUS_LEVEL = 11
"""The release from which a cluster can be upgraded without a stop, and its level."""

TIMEOUT_S = 900


def run_module(module, release, *arguments, source=None):
    """Return the standard output of a module. `source` is a changed copy of the release."""
    environment = environment_of(release)
    paths = [source, environment["PYTHONPATH"], ROOT]
    environment["PYTHONPATH"] = os.pathsep.join(str(each) for each in paths if each)
    if release != TODAY:
        # Several processes import each checkout, and compiling it takes seconds.
        environment.pop("PYTHONDONTWRITEBYTECODE", None)
    # Without -P, the working directory would take precedence over the release.
    command = [sys.executable, "-P", "-m", f"tests.releases.{module}", *map(str, arguments)]
    done = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=TIMEOUT_S)
    if done.returncode:
        raise RuntimeError(f"{module} failed on release {release}:\n{done.stderr}")
    return done.stdout


def planted(folder, edits):
    """Copy the previous release to a folder, apply (path, old, new) replacements, and return the folder."""
    package = Path(folder) / "crescando"
    shutil.copytree(source_of(PREVIOUS) / "crescando", package)
    for path, old, new in edits:
        code = (package / path).read_text()
        assert code.count(old) == 1, f"{path} of release {PREVIOUS} must contain {old!r} once"
        (package / path).write_text(code.replace(old, new))
    return folder


def planted_environment(folder, edits):
    """Return the environment of a process that imports the previous release with `planted` changes."""
    environment = environment_of(PREVIOUS)
    paths = [str(planted(folder, edits)), environment["PYTHONPATH"]]
    return environment | {"PYTHONPATH": os.pathsep.join(paths)}
