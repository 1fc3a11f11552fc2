"""Links compiled kernels into a folder that `compute.warming.linked` loads without numba.

The folder holds an extension module with the machine code, the few plain Python functions of the kernel
modules as generated source, and a manifest. Importing this package imports numba.

Reading order: this file, exports, objects, runtime.c.
"""

import shutil
import subprocess
import sysconfig
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from types import ModuleType

import numba
import numpy as np

from crescando.compute.warming import linked, toolchain
from crescando.compute.warming.linking.exports import exports_of
from crescando.compute.warming.linking.objects import write_objects

_RUNTIME = Path(__file__).with_name("runtime.c")
_NUMBA = Path(numba.__file__).parent

_COMPILER_OPTIONS = "-O2", "-w", "-fPIC", "-fvisibility=hidden", "-ffunction-sections", "-fdata-sections"
_LINKER_OPTIONS = "-shared", "-s", "-Wl,--gc-sections,-z,noexecstack,-z,text"


def link(modules: Sequence[ModuleType], folder: Path) -> None:
    """Replace `folder` with the linked form of imported kernel modules. Only one process may do so at a time.

    Raises
    ------
    OSError
        If the C compiler fails, or a kernel uses a feature that needs numba at run time.
    """
    scratch = folder.with_name(f"{folder.name}.tmp")
    shutil.rmtree(scratch, ignore_errors=True)
    result = scratch / "result"
    result.mkdir(parents=True)
    try:
        exports = [exports_of(module) for module in modules]
        for each in exports:
            if each.source:
                (result / f"{each.module}.py").write_text(each.source, encoding="utf-8")
        with ThreadPoolExecutor(1) as beside:
            allocator = beside.submit(_compile, toolchain.cpp_compiler(), "core/runtime/nrt.cpp", scratch)
            write_objects(exports, scratch)
            _compile(toolchain.c_compiler(), _RUNTIME, scratch)
            allocator.result()
        objects = sorted(path.name for path in scratch.glob("*.o"))
        library = f"{result.name}/{linked.LIBRARY}"
        _run([*toolchain.c_compiler(), *_LINKER_OPTIONS, "-o", library, *objects, "-lm"], scratch)
        linked.write_manifest(result)
        shutil.rmtree(folder, ignore_errors=True)
        result.rename(folder)
    finally:
        shutil.rmtree(scratch, ignore_errors=True)


def _compile(compiler: list[str], source: str | Path, scratch: Path) -> None:
    headers = scratch, _NUMBA, np.get_include(), *map(sysconfig.get_path, ("include", "platinclude"))
    # Without exceptions, the one C++ file needs no C++ library at run time.
    options = *_COMPILER_OPTIONS, "-fno-exceptions", "-DNDEBUG", "-DNUMBA_LAPACK_BUILD_ILP64=0"
    _run([*compiler, *options, *(f"-I{each}" for each in headers), "-c", str(_NUMBA / source)], scratch)


def _run(command: list[str], scratch: Path) -> None:
    done = subprocess.run(
        command, cwd=scratch, stdin=subprocess.DEVNULL, capture_output=True, text=True, errors="replace"
    )
    if done.returncode:
        lines = done.stderr.splitlines() or [f"exit status {done.returncode}"]
        raise OSError(f"{command[0]} failed: {next((x for x in lines if 'error' in x), lines[0])}")
