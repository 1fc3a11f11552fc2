"""Installations of a release for hosts and clients: a checkout, or wheels in a virtual environment."""

import os
import shutil
import subprocess
import sys
import sysconfig
import tempfile
from pathlib import Path
from typing import NamedTuple

import crescando
from tests.releases.checkouts import DISTRIBUTED, ROOT, TODAY, extract, source_of, variables_of

PREVIOUS = "0.8.0"
"""The release from which today's can be upgraded without a stop."""

PROJECTS = (".", "plugins/postgres", "plugins/regions")
PACKAGES = ("crescando", "pyspark_crescando", "crescando_postgres", "crescando_regions")


class Installation(NamedTuple):
    """A Python interpreter, and the variables with which it imports the packages in `source`."""

    version: str
    source: Path
    python: str
    variables: dict[str, str]

    def command(self, *arguments):
        """Return a command that runs the interpreter with these arguments."""
        assignments = [f"{name}={value}" for name, value in self.variables.items()]
        # Without cached bytecode, every start of a host would take twice as long.
        return ["env", "PYTHONDONTWRITEBYTECODE=", *assignments, self.python, *map(str, arguments)]


def checked_out(release):
    """Return a release that is imported from its source tree."""
    return Installation(_version_of(release), source_of(release), sys.executable, variables_of(release))


def from_wheels(release, folder):
    """Build a release's wheels, install them in a new virtual environment, and compile its kernels."""
    subprocess.run([sys.executable, "-m", "venv", "--clear", "--without-pip", folder], check=True)
    python = str(folder / "bin" / "python")
    [site_packages] = folder.glob("lib/*/site-packages")
    _link_dependencies(site_packages)
    with tempfile.TemporaryDirectory() as scratch:
        source, wheels = Path(scratch, "source"), Path(scratch, "wheels")
        if release == TODAY:
            _copy_working_tree(source)
        else:
            extract(release, source)
        _pip("wheel", "--no-deps", "--wheel-dir", wheels, *(source / each for each in PROJECTS))
        _pip("--python", python, "install", "--no-index", *wheels.glob("*.whl"))
    installation = Installation(_version_of(release), site_packages, python, {"PYTHONPATH": ""})
    check_imports(installation)
    subprocess.run(installation.command("-P", "-m", "crescando.warming"), check=True)
    return installation


def check_imports(installation):
    """Assert that an installation imports its own packages, and reports its own version."""
    program = (
        "import crescando, importlib.util\n"
        "print(crescando.__version__)\n"
        f"for name in {PACKAGES}: print(importlib.util.find_spec(name).origin)"
    )
    output = subprocess.check_output(installation.command("-P", "-c", program), text=True)
    version, *origins = output.splitlines()
    assert version == installation.version
    assert all(Path(origin).is_relative_to(installation.source) for origin in origins), origins


def _version_of(release):
    return crescando.__version__ if release == TODAY else release


def _link_dependencies(site_packages):
    """Share this environment's third-party packages, but none of its editable installs."""
    for path in Path(sysconfig.get_path("purelib")).iterdir():
        if "crescando" not in path.name and path.suffix != ".pth" and path.name != "__pycache__":
            (site_packages / path.name).symlink_to(path)


def _copy_working_tree(folder):
    """Copy the sources, because a build leaves files among them that a later wheel would include."""
    command = ["git", "ls-files", "--cached", "--others", "--exclude-standard", *DISTRIBUTED]
    for name in subprocess.check_output(command, cwd=ROOT, text=True).splitlines():
        if (ROOT / name).exists():
            (folder / name).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(ROOT / name, folder / name)


def _pip(*arguments):
    command = [sys.executable, "-P", "-m", "pip", "--quiet", "--disable-pip-version-check", *arguments]
    subprocess.run(command, env=os.environ | {"PYTHONPATH": ""}, check=True)
