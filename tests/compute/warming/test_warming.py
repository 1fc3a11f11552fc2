"""Kernels become ready beside the work, or stay what they are, and nobody waits."""

import os
import shutil
import subprocess
import sys
import threading
import time
from pathlib import Path

import pytest

from crescando.compute import warming
from crescando.compute.kernels import comparing
from crescando.compute.warming import assistant, cache, compiler, sources, toolchain
from tests.compute.compiled import compiled_module
from tests.scale import full_only

_PROGRAM = """
import logging, sys
logging.basicConfig(level=logging.INFO, stream=sys.stderr, format="%(name)s %(message)s")
from crescando.compute import kernels, warming
thread = warming.warm_kernels()
if thread is not None:
    thread.join()
print(kernels.active())
"""


@pytest.fixture
def without_linker(monkeypatch):
    """A machine without a C compiler, on which this process has not loaded linked kernels."""
    monkeypatch.setenv("CC", "/nonexistent/cc")
    monkeypatch.setattr(warming, "_linked", "unavailable")


def _run(**environment: str) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-c", _PROGRAM]
    return subprocess.run(command, capture_output=True, text=True, env=os.environ | environment, check=True)


@pytest.mark.slow
def test_the_numpy_kernels_stay_where_they_are_asked_for() -> None:
    done = _run(CRESCANDO_KERNELS="numpy")
    assert done.stdout.split() == ["numpy"]


@pytest.mark.slow
def test_a_place_that_cannot_be_written_to_means_numpy_and_one_line(tmp_path: Path) -> None:
    (tmp_path / "file").write_text("")
    done = _run(XDG_CACHE_HOME=str(tmp_path / "file"), CRESCANDO_KERNELS="")
    assert done.stdout.split() == ["numpy"]
    told = [line for line in done.stderr.splitlines() if line.startswith("crescando.warming")]
    assert len(told) == 1
    assert f"NumPy kernels: cannot write to {tmp_path}" in told[0]
    assert "set XDG_CACHE_HOME" in told[0]


@pytest.mark.slow
def test_a_broken_numba_means_numpy_and_one_line(tmp_path: Path) -> None:
    pytest.importorskip("numba")
    (tmp_path / "numba").mkdir()
    (tmp_path / "numba" / "__init__.py").write_text("raise ImportError('no LLVM on this machine')\n")
    path = os.pathsep.join([str(tmp_path), *filter(None, sys.path)])
    done = _run(PYTHONPATH=path, XDG_CACHE_HOME=str(tmp_path / "cache"), CRESCANDO_KERNELS="")
    assert done.stdout.split() == ["numpy"]
    told = [line for line in done.stderr.splitlines() if line.startswith("crescando.warming")]
    assert len(told) == 1
    assert "no LLVM on this machine" in told[0]


def test_only_one_of_several_processes_compiles(tmp_path, monkeypatch, without_linker):
    compiling: list[Path] = []

    def compile_modules(place):
        compiling.append(place)
        time.sleep(0.05)
        cache.mark_ready(place)

    monkeypatch.setattr(compiler, "compile_modules", compile_modules)
    monkeypatch.setattr(os, "nice", lambda _: 0)
    threads = [threading.Thread(target=warming.main, args=(tmp_path,)) for _ in range(4)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()

    assert compiling == [tmp_path]
    assert cache.is_ready(tmp_path)


def test_who_must_not_compile_takes_what_others_have_compiled(tmp_path, monkeypatch, without_linker):
    pytest.importorskip("numba")
    loaded: list[Path] = []
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path))
    monkeypatch.setenv(warming.VARIABLE, "")
    monkeypatch.setattr(warming, "load", loaded.append)
    monkeypatch.setattr(warming, "_run_compiler", lambda _: pytest.fail("it compiles"))
    monkeypatch.setattr(warming, "_load_ready", lambda _: None)  # It would compile into the empty directory.
    monkeypatch.setattr(warming, "_POLL_S", 0.01)
    place = warming.folder()
    assert warming.compiling()[-3:] == ["crescando.warming", str(place), "--no-wait"]

    waiting = threading.Thread(target=warming._warm, args=(False,))
    waiting.start()
    waiting.join(0.1)
    assert waiting.is_alive()
    assert loaded == []
    place.mkdir(parents=True, exist_ok=True)
    cache.mark_ready(place)
    waiting.join()

    assert loaded == [place]
    assert warming.compiling() is None


def test_nothing_is_compiled_where_numpys_kernels_are_asked_for(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv(warming.VARIABLE, "numpy")

    assert warming.compiling() is None


@full_only
@pytest.mark.slow
def test_disabled_jit_means_numpy(tmp_path):
    done = _run(NUMBA_DISABLE_JIT="1", XDG_CACHE_HOME=str(tmp_path), CRESCANDO_KERNELS="")

    assert done.stdout.split() == ["numpy"]
    assert list(tmp_path.iterdir()) == []


@pytest.mark.parametrize("damage", ["remove", "truncate", "marker"])
def test_a_damaged_cache_is_not_ready_and_keeps_its_sound_files(tmp_path, damage):
    pytest.importorskip("numba")
    for name in ("a.nbi", "a.1.nbc"):
        (tmp_path / name).write_bytes(b"code")
    cache.mark_ready(tmp_path)
    assert cache.is_ready(tmp_path)

    if damage == "remove":
        (tmp_path / "a.1.nbc").unlink()
    else:
        (tmp_path / ("ready" if damage == "marker" else "a.1.nbc")).write_bytes(b"")

    assert not cache.is_ready(tmp_path)
    cache.discard_damaged(tmp_path)
    assert (tmp_path / "a.nbi").exists()
    assert (tmp_path / "a.1.nbc").exists() == (damage == "marker")


def test_the_cache_is_keyed_by_contents_and_not_by_path_or_age(tmp_path, monkeypatch):
    pytest.importorskip("numba")
    monkeypatch.delenv("CRESCANDO_KERNEL_CACHE", raising=False)
    here, caller = warming.folder(), sources.source_digest("probing_compiled")
    monkeypatch.setattr(sources, "SOURCES", shutil.copytree(sources.SOURCES, tmp_path / "copy"))
    monkeypatch.setattr(cache, "kernels_digest", sources.kernels_digest.__wrapped__)
    for source in sources.SOURCES.glob("*.py"):
        os.utime(source, (0, 0))
    assert warming.folder() == here

    with (sources.SOURCES / "unaligned.py").open("a") as inlined:
        inlined.write("# changed")
    assert warming.folder() != here
    assert sources.source_digest("probing_compiled") != caller


@pytest.mark.parametrize("change", ["interpreter", "processor"])
def test_other_interpreters_and_processors_have_other_keys(tmp_path, monkeypatch, change):
    monkeypatch.delenv("CRESCANDO_KERNEL_CACHE", raising=False)
    before = warming.folder(), cache.linked_folder(tmp_path)
    if change == "interpreter":
        free_threaded = cache.EXTENSION_SUFFIXES[0].replace("-x86", "t-x86").replace("-aarch", "t-aarch")
        monkeypatch.setattr(cache, "EXTENSION_SUFFIXES", [free_threaded])
    else:
        monkeypatch.setattr(cache, "_host_processor", lambda: ["another"])
    assert {warming.folder(), cache.linked_folder(tmp_path)}.isdisjoint(before)


def _copy_of_the_cache(folder):
    """Return the environment of a process whose cache has the compiled kernels, but not the linked ones."""
    compiled_module(comparing)
    for path in [*warming.folder().glob("*.nb[ic]"), warming.folder() / "ready"]:
        shutil.copy(path, folder)
    return {"CRESCANDO_KERNEL_CACHE": str(folder), "CRESCANDO_KERNELS": ""}


@pytest.mark.slow
def test_numba_loads_the_kernels_on_a_machine_that_cannot_link(tmp_path):
    done = _run(**_copy_of_the_cache(tmp_path), CC="/nonexistent/cc")
    assert (done.stdout, done.stderr) == ("numba\n", "")
    assert not (tmp_path / "compiler.log").exists()


@pytest.mark.slow
@pytest.mark.skipif(toolchain.missing() is not None, reason="it cannot link")
def test_a_failure_to_link_is_not_repeated_and_leaves_no_folders(tmp_path, monkeypatch):
    from crescando.compute.warming import linking

    attempts = []

    def link(*_):
        attempts.append(1)
        raise OSError("cc failed")

    monkeypatch.setattr(linking, "link", link)
    monkeypatch.setattr(compiler, "compile_modules", lambda place: cache.mark_ready(place))
    monkeypatch.setattr(os, "nice", lambda _: 0)
    for name in (cache.ASSISTANT, "linked-x.tmp"):
        (tmp_path / name).mkdir()

    for _ in range(2):
        warming.main(tmp_path)

    assert (attempts, cache.link_failure(tmp_path).read_text()) == ([1], "cc failed\n")
    assert not any(each.is_dir() for each in tmp_path.iterdir())


def test_no_second_compiler_starts_while_one_runs(tmp_path, monkeypatch, without_linker):
    pytest.importorskip("numba")
    loaded = []
    monkeypatch.setenv("CRESCANDO_KERNEL_CACHE", str(tmp_path))
    monkeypatch.setattr(warming, "load", loaded.append)
    monkeypatch.setattr(warming, "_run_compiler", lambda _: loaded.append("second compiler"))
    monkeypatch.setattr(warming, "_load_ready", lambda _: None)  # It would compile into the empty directory.
    monkeypatch.setattr(warming, "_POLL_S", 0.01)
    waiting = threading.Thread(target=warming._warm, args=(True,))

    with cache.compiler_lock(tmp_path):
        waiting.start()
        waiting.join(0.2)
        cache.mark_ready(tmp_path)
        waiting.join()

    assert loaded == [tmp_path]


@pytest.mark.slow
def test_the_compiler_imports_nothing_from_the_working_directory(tmp_path):
    (tmp_path / "platform.py").write_text("raise SystemExit('imported from the working directory')")
    (tmp_path / "crescando.py").write_text("raise SystemExit('imported from the working directory')")

    command = [*warming._command(tmp_path), "--help"]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=True)

    assert "Compile the scan kernels" in done.stdout


@full_only
@pytest.mark.slow
def test_a_child_forked_while_the_kernels_load_gets_them(tmp_path):
    program = """
import os, sys, time
from crescando.compute import kernels, warming
warming.warm_kernels()
while "numba" not in sys.modules:
    time.sleep(0.01)
if os.fork() == 0:
    warming.warm_kernels().join(240)
    print(kernels.active(), flush=True)
    os._exit(0)
os.wait()
"""
    environment = os.environ | _copy_of_the_cache(tmp_path) | {"CC": "/nonexistent/cc"}
    command = [sys.executable, "-c", program]
    assert subprocess.check_output(command, env=environment, timeout=300) == b"numba\n"


@pytest.mark.slow
def test_each_module_is_switched_in_when_it_is_ready(tmp_path):
    compiled_module(comparing)
    for path in warming.folder().glob("program*_compiled.*"):
        shutil.copy(path, tmp_path)
    cache.mark_ready(tmp_path, 1 + warming.compiled_modules().index("programs_compiled"))
    program = """
import time
from crescando.compute import kernels, warming
from crescando.compute.kernels import grouping, programs
warming.warm_kernels(compiles=False)
while kernels.selected(programs.advance) is programs.advance:
    time.sleep(0.05)
print(kernels.active(), kernels.selected(grouping.group_order) is grouping.group_order)
"""
    environment = os.environ | {"CRESCANDO_KERNEL_CACHE": str(tmp_path), "CRESCANDO_KERNELS": ""}

    assert (
        subprocess.check_output([sys.executable, "-c", program], env=environment, timeout=120)
        == b"numpy True\n"
    )
    assert sources.compiled_modules()[-3:] == list(assistant.MODULES)


@full_only
def test_the_assistant_delivers_its_modules(tmp_path, monkeypatch):
    pytest.importorskip("numba")
    monkeypatch.setattr(assistant, "MODULES", ("posting_compiled",))
    monkeypatch.setattr(assistant, "usable_cores", lambda: 2)
    with assistant.Assistant(tmp_path) as second:
        second.deliver("posting_compiled")

    assert {path.name.partition(".")[0] for path in tmp_path.glob("*.nb?")} == {"posting_compiled"}
