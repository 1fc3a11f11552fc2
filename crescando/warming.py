"""``python -m crescando.warming [DIRECTORY]`` compiles the kernels unless they are installed or cached."""

import argparse
import os
import sys
from pathlib import Path

from crescando.compute.warming import cache, compiler, folder, is_bundled, main, toolchain


def _compile(directory: Path, *, waits: bool) -> None:
    failure = cache.link_failure(directory)
    if waits and failure.exists():
        failure.unlink()  # The user may have repaired the compiler.
    main(directory, waits=waits)
    if failure.exists():
        reason = failure.read_text().strip()
    elif not cache.linked_folder(directory).exists() and (lacking := toolchain.missing()):
        reason = f"linking requires {lacking}"
    else:
        return
    print(f"the kernels are compiled but not linked, so they load slowly: {reason}", file=sys.stderr)


def _main() -> None:
    parser = argparse.ArgumentParser(
        prog="python -m crescando.warming", description="Compile the scan kernels."
    )
    parser.add_argument("directory", nargs="?", type=Path, help="the cache directory")
    parser.add_argument("--no-wait", action="store_true", help="exit if another process is compiling")
    parser.add_argument("--only", nargs="+", default=(), help=argparse.SUPPRESS)
    options = parser.parse_args()
    os.umask(os.umask(0o077) | 0o022)  # Code that other users can write is not loaded.
    if options.only:
        compiler.assist(options.directory, options.only)
    elif options.directory or not is_bundled():
        try:
            _compile(options.directory or folder(), waits=not options.no_wait)
        except (ImportError, OSError) as error:
            sys.exit(f"cannot compile the kernels: {cache.explained(error)}")


if __name__ == "__main__":
    _main()
