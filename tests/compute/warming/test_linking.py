"""Linked kernels behave like those that numba loads, and a library that does not match is never run."""

import email
import importlib
import json
import shutil
import subprocess
import sys
import zipfile

import numpy as np
import pytest

from crescando.compute.warming import boxing, linked, linking, sources, toolchain
from tools import wheels

pytestmark = [pytest.mark.slow, pytest.mark.skipif(toolchain.missing() is not None, reason="it cannot link")]

SAMPLE = """
import numpy as np
from numba import njit, types

_OFFSET = np.int64(10)
_ANY = types.Array(types.int64, 1, "A", readonly=True)

@njit(["int64[::1](int64)"], nogil=True)
def allocate(n):
    return np.zeros(n, np.int64)

@njit([(types.int64[::1],), (_ANY,), (types.float32[:, ::1],)])
def _total(values):
    if not values.size:
        raise IndexError("no values")
    return values.sum()

def total(values):
    return _total(values) + _OFFSET
"""

DYNAMIC = """
from numba import njit

@njit(["(int64,)"])
def refuse(n):
    raise ValueError(n)
"""


def imported(folder, name, source):
    (folder / f"{name}.py").write_text(source)
    with pytest.MonkeyPatch.context() as patch, boxing.uninterruptible_results():
        patch.syspath_prepend(folder)
        return importlib.import_module(name)


@pytest.fixture(scope="module")
def sample(tmp_path_factory):
    """A module as numba loads it, and its linked folder."""
    root = tmp_path_factory.mktemp("linking")
    module = imported(root, "sample_compiled", SAMPLE)
    (root / "linked.tmp" / "interrupted").mkdir(parents=True)
    linking.link([module], root / "linked")
    assert not (root / "linked.tmp").exists()
    return module, root / "linked"


def outcome(function, argument):
    try:
        return np.asarray(function(argument)).tolist()
    except TypeError:
        return TypeError
    except Exception as error:  # noqa: BLE001
        return type(error), str(error)


def test_results_and_errors_are_those_of_numba(sample):
    original, folder = sample
    (module,), numbers = linked.load(folder), np.arange(6)
    read_only, grid = np.frombuffer(numbers.tobytes(), np.int64), np.ones((2, 3), np.float32)
    calls = [("allocate", each) for each in (3, np.uint8(2), True, -1, 1 << 50, 1 << 62, "3", None, numbers)]
    arrays = numbers, numbers[::2], read_only, numbers[:0], grid, grid.T, numbers.astype(np.int32), 5
    calls += [("total", each) for each in (*arrays, numbers.view(np.uint64), numbers.view("M8[s]"))]

    found = [outcome(getattr(module, name), argument) for name, argument in calls]

    assert found == [outcome(getattr(original, name), argument) for name, argument in calls]
    assert {ValueError, MemoryError, IndexError} <= {each[0] for each in found if isinstance(each, tuple)}
    assert outcome(module.total, numbers.astype(">i8")) is TypeError


def test_an_error_does_not_import_numba(sample):
    program = """
import pathlib, sys
from crescando.compute.warming import linked
try:
    linked.load(pathlib.Path(sys.argv[1]))[0].allocate(-1)
except ValueError:
    print("numba" in sys.modules, "llvmlite" in sys.modules)
"""
    assert (
        subprocess.check_output([sys.executable, "-c", program, sample[1]], timeout=120) == b"False False\n"
    )


def test_an_exception_with_variable_arguments_is_refused(tmp_path):
    with pytest.raises(OSError, match=r"dynamic_compiled__refuse_0: .* must be constants"):
        linking.link([imported(tmp_path, "dynamic_compiled", DYNAMIC)], tmp_path / "linked")
    assert not list(tmp_path.glob("linked*"))


@pytest.mark.parametrize(
    ("fault", "reason"),
    [
        ("interpreter", "another Python interpreter"),
        ("sources", "other sources"),
        (linked.LIBRARY, "_kernels.so is damaged"),
        ("sample_compiled.py", "sample_compiled.py is damaged"),
        ("manifest.json", "manifest.json is damaged"),
    ],
)
def test_a_library_that_does_not_match_is_not_loaded(sample, tmp_path, monkeypatch, fault, reason):
    folder = shutil.copytree(sample[1], tmp_path / "copy")
    if fault == "sources":
        monkeypatch.setattr(sources, "kernels_digest", lambda: "changed")
    elif fault == "interpreter":
        manifest = json.loads((folder / "manifest.json").read_text())
        (folder / "manifest.json").write_text(json.dumps(manifest | {fault: ".cpython-313t.so"}))
    else:
        (folder / fault).write_bytes((folder / fault).read_bytes()[:-9])
    monkeypatch.setattr(linked, "_run_file", lambda *_: pytest.fail("it was loaded"))

    with pytest.raises(ImportError, match=reason):
        linked.load(folder)


def test_a_platform_wheel_has_the_kernels_and_does_not_require_numba(sample, tmp_path):
    requirements = ["numpy>=2", 'numba>=0.62; python_version < "3.16"', 'numba>=0.62; extra == "kernels"']
    files = {
        "crescando/compute/warming/__init__.py": "",
        "crescando-1.dist-info/WHEEL": "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n",
        "crescando-1.dist-info/METADATA": "".join(f"Requires-Dist: {each}\n" for each in requirements),
    }
    for name, text in files.items():
        (path := tmp_path / "pure" / name).parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)
    subprocess.run([sys.executable, "-m", "wheel", "pack", "pure"], cwd=tmp_path, check=True)

    wheels.add_kernels(tmp_path / "crescando-1-py3-none-any.whl", sample[1], tmp_path)

    with zipfile.ZipFile(tmp_path / f"crescando-1-{wheels.platform_tag()}.whl") as wheel:
        wheel.extractall(tmp_path / "installed")
        metadata = email.message_from_bytes(wheel.read("crescando-1.dist-info/METADATA"))
    assert metadata.get_all("Requires-Dist") == [requirements[0], requirements[2]]
    assert linked.why_unusable(bundled := tmp_path / "installed/crescando/compute/warming/bundled") is None
    assert (bundled / "numba-LICENSE").exists()
