"""``python -m crescando.warming [DIRECTORY]`` compiles the kernels unless they are cached."""

import argparse
from pathlib import Path

from crescando.warming import folder, main

parser = argparse.ArgumentParser(prog="python -m crescando.warming", description="Compile the scan kernels.")
parser.add_argument("directory", nargs="?", type=Path, help="the cache directory")
parser.add_argument("--no-wait", action="store_true", help="exit if another process is compiling")
options = parser.parse_args()
main(options.directory or folder(), waits=not options.no_wait)
