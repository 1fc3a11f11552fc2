"""Compiled kernels that another user can write are not loaded."""

import os
import shutil
import subprocess
import sys
import zipfile
from pathlib import Path

import pytest

import crescando
from crescando.compute import warming
from crescando.compute.kernels import comparing
from crescando.compute.warming import cache, linked, trust
from tests.compute.compiled import compiled_module

NOBODY = 65534
needs_root = pytest.mark.skipif(os.geteuid() != 0, reason="it changes the owner of a file")

_PROGRAM = """
import crescando
from crescando.compute import kernels, warming
with crescando.open() as store:
    warming.warm_kernels().join()
    print(store.sql("SELECT upper('é')").rows()[0][0], kernels.active())
"""


def run(folder, **environment):
    environment = os.environ | {"CRESCANDO_KERNELS": ""} | environment
    command = [sys.executable, "-c", _PROGRAM]
    return subprocess.run(command, cwd=folder, env=environment, capture_output=True, text=True, check=True)


@pytest.fixture
def library(tmp_path):
    """The library of a private copy of the cache, in ``tmp_path / "above" / "cache"``."""
    compiled_module(comparing)
    if not (original := cache.linked_folder(warming.folder())).exists():
        pytest.skip("the kernels are not linked in the cache")
    cache.prepare(tmp_path / "above" / "cache")
    return shutil.copytree(original, tmp_path / "above" / "cache" / original.name) / linked.LIBRARY


def _share_with_a_group(path):
    os.chown(path, -1, NOBODY)
    path.chmod(0o775)


@pytest.mark.parametrize("depth", range(4))
@pytest.mark.parametrize(
    "expose",
    [
        lambda path: path.chmod(0o757),
        pytest.param(lambda path: os.chown(path, NOBODY, -1), marks=needs_root),
        pytest.param(_share_with_a_group, marks=needs_root),
    ],
)
def test_a_library_that_another_user_can_replace_is_unusable(library, expose, depth):
    assert linked.why_unusable(library.parent) is None
    expose(path := (library, *library.parents)[depth])
    assert str(path) in linked.why_unusable(library.parent)
    with pytest.raises(PermissionError, match="XDG_CACHE_HOME"):
        cache.prepare(library.parents[1])


def test_a_sticky_directory_is_safe_only_above_the_cache(library):
    library.parents[2].chmod(0o1777)
    assert linked.why_unusable(library.parent) is None
    library.parent.chmod(0o1777)
    assert "other users can write" in linked.why_unusable(library.parent)


@needs_root
def test_the_group_of_the_owner_alone_may_write(library):
    library.chmod(0o775)
    assert linked.why_unusable(library.parent) is None


def test_a_wheels_library_is_refused_if_everyone_can_write_it(library):
    library.parents[1].chmod(0o777)
    assert trust.why_unsafe_installation(library.parent) is None
    library.chmod(0o777)
    assert str(library) in trust.why_unsafe_installation(library.parent)


@pytest.mark.slow
def test_a_store_with_an_unsafe_cache_uses_numpy_and_says_why(library, tmp_path):
    environment = {"CRESCANDO_KERNEL_CACHE": str(library.parents[1])}
    assert run(tmp_path, **environment).stdout == "É numba\n"
    library.chmod(0o777)
    done = run(tmp_path, **environment)
    assert done.stdout == "É numpy\n"
    assert f"other users can write {library}" in done.stderr


@pytest.mark.slow
@pytest.mark.parametrize("is_compiled", [False, True])
def test_a_store_opens_from_an_archive_or_without_sources(tmp_path, is_compiled):
    package = Path(crescando.__file__).parent
    with zipfile.PyZipFile(tmp_path / "libraries.zip", "w") as archive:
        if is_compiled:
            archive.writepy(package)
            archive.extractall(tmp_path / "libraries")
        else:
            for path in package.rglob("*.py"):
                archive.write(path, path.relative_to(package.parent))
    path = tmp_path / ("libraries" if is_compiled else "libraries.zip")
    assert run(tmp_path, PYTHONPATH=str(path)).stdout == "É numpy\n"
