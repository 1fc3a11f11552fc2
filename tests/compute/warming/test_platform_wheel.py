"""An installation with bundled kernels. ``make test-platform-wheel`` runs this on a real one."""

import os
import subprocess
import sys

import pytest

from crescando.compute import warming
from crescando.compute.warming import cache, linked, toolchain
from tests.compute.compiled import using

PROGRAM = """
import pathlib, sys
sys.addaudithook(lambda event, _: event == "subprocess.Popen" and print("started a process"))
sys.modules["numba"] = None
import numpy as np, crescando
from crescando.compute.warming import linked
linked.BUNDLED = pathlib.Path(sys.argv[1])
with crescando.open() as store:
    table = store.create_table("t", like={"id": [1], "v": [1]}, primary_key="id")
    table.insert({"id": np.arange(1_000_000), "v": np.arange(1_000_000) % 7}).result()
    print(table.explain("v = 3")[0].explained.kernels, store.sql("SELECT count(*) FROM t WHERE v = 3").rows())
    crescando.compute.warming.warm_kernels().join()
"""


@pytest.fixture
def bundled():
    if warming.is_bundled():
        return linked.BUNDLED
    if lacking := toolchain.missing():
        pytest.skip(f"linking requires {lacking}")
    with using("numba"):
        return cache.linked_folder(warming.folder())


def run(folder):
    environment = os.environ | {"XDG_CACHE_HOME": os.devnull, "CRESCANDO_KERNELS": ""}
    command = [sys.executable, "-c", PROGRAM, folder]
    return subprocess.run(command, env=environment, capture_output=True, text=True, check=True, timeout=120)


def test_the_first_query_is_compiled_without_numba_a_cache_or_a_process(bundled):
    done = run(bundled)
    assert (done.stdout, done.stderr) == ("numba [(142857,)]\n", "")


def test_unusable_kernels_mean_numpy_and_one_warning(tmp_path):
    (tmp_path / "manifest.json").write_text('{"interpreter": ".cpython-27.so"}')
    done = run(tmp_path)
    assert done.stdout == "numpy [(142857,)]\n"
    (warning,) = done.stderr.splitlines()
    assert "another Python interpreter; install crescando[kernels]" in warning
