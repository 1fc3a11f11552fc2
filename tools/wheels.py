"""Build the pure wheels, and a platform wheel with linked kernels for this interpreter and architecture."""

import argparse
import importlib.metadata
import os
import platform
import re
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from packaging.tags import sys_tags

from crescando.compute.warming import cache, linked, toolchain

ROOT = Path(__file__).resolve().parents[1]

PROCESSORS = {"x86_64": "x86-64-v3", "aarch64": "generic"}
"""LLVM's name for the oldest processor that the kernels support, by architecture."""

_NUMBA_REQUIREMENT = re.compile(r"^Requires-Dist: numba(?!.*extra ==).*\n", re.MULTILINE)


def _run(module: str, *arguments: str | Path) -> None:
    subprocess.run([sys.executable, "-m", module, *map(str, arguments)], check=True)


def portable_kernels() -> Path:
    """Compile and link the kernels for any supported processor, and return their folder."""
    if (processor := PROCESSORS.get(platform.machine())) is None:
        sys.exit(f"cannot build a wheel for {platform.machine()}; use one of {', '.join(PROCESSORS)}")
    if lacking := toolchain.missing():
        sys.exit(f"building a platform wheel requires {lacking}")
    os.environ.update(NUMBA_CPU_NAME=processor, NUMBA_CPU_FEATURES="")
    directory = cache.folder()
    print(f"compiling the kernels for {processor}, which takes a few minutes the first time", flush=True)
    _run("crescando.warming", directory)
    if reason := linked.why_unusable(folder := cache.linked_folder(directory)):
        sys.exit(f"the kernels in {folder} cannot be used: {reason}")
    return folder


def platform_tag() -> str:
    """Return the tag of this interpreter. The library needs only the C library of this system."""
    return str(next(tag for tag in sys_tags() if not tag.platform.startswith("linux_")))


def add_kernels(pure_wheel: Path, kernels: Path, target: Path) -> None:
    """Write a platform wheel to the folder `target`. It has the `kernels`, and does not require numba."""
    with tempfile.TemporaryDirectory() as scratch:
        _run("wheel", "unpack", "--dest", scratch, pure_wheel)
        (contents,) = Path(scratch).iterdir()
        bundled = contents / "crescando" / "compute" / "warming" / linked.BUNDLED.name
        shutil.copytree(kernels, bundled, ignore=shutil.ignore_patterns("__pycache__"))
        # The library contains numba's runtime, so its licenses accompany it.
        for file in importlib.metadata.files("numba") or ():
            if file.name.startswith("LICENSE") and file.parts[0].endswith(".dist-info"):
                shutil.copy(file.locate(), bundled / f"numba-{file.name}")
        (metadata,) = contents.glob("*.dist-info/METADATA")
        metadata.write_text(_NUMBA_REQUIREMENT.sub("", metadata.read_text("utf-8")), "utf-8")
        description = metadata.with_name("WHEEL")
        text = description.read_text().replace("Root-Is-Purelib: true", "Root-Is-Purelib: false")
        description.write_text(text.replace("Tag: py3-none-any", f"Tag: {platform_tag()}"))
        _run("wheel", "pack", "--dest-dir", target, contents)


def main() -> None:
    """Build all wheels."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("target", type=Path, help="the folder for the wheels")
    target = parser.parse_args().target
    kernels = portable_kernels()
    projects = [ROOT, *(each.parent for each in ROOT.glob("plugins/*/pyproject.toml"))]
    for project in projects:
        # setuptools would include the files of an earlier build.
        shutil.rmtree(project / "build" / "lib", ignore_errors=True)
    with tempfile.TemporaryDirectory() as scratch:
        _run("pip", "wheel", "--quiet", "--no-deps", "--wheel-dir", scratch, *projects)
        shutil.copytree(scratch, target, dirs_exist_ok=True)
        (pure_wheel,) = Path(scratch).glob("crescando-*.whl")
        add_kernels(pure_wheel, kernels, target)


if __name__ == "__main__":
    main()
