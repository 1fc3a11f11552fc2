"""``python -m crescando.warming [DIRECTORY]`` compiles the kernels unless they are cached."""

import argparse
from pathlib import Path

from crescando.warming import folder, load_module, main

parser = argparse.ArgumentParser(prog="python -m crescando.warming", description="Compile the scan kernels.")
parser.add_argument("directory", nargs="?", type=Path, help="the cache directory")
parser.add_argument("--no-wait", action="store_true", help="exit if another process is compiling")
parser.add_argument("--only", nargs="+", default=(), help=argparse.SUPPRESS)
options = parser.parse_args()
for name in options.only:
    load_module(options.directory, name)
if not options.only:
    main(options.directory or folder(), waits=not options.no_wait)
