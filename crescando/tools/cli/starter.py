"""``crescando init``: write a starter cluster file."""

import argparse
import shlex
from pathlib import Path
from typing import Any

from crescando.errors import SpecError
from crescando.tools.cli.clusters import DEFAULT_FILE

STARTER = """\
# Nine nodes on this host; any one of them can fail or restart while the cluster stays available.
# Paths are relative to the working directory. For several hosts, use: crescando hosts init

[cluster]
name = "crescando"      # must match the certificates
replication = 3         # replicas of each row
certificates = "certs"  # created by: crescando certs init
data_dir = "data"       # log and checkpoints; ":memory:" keeps no rows on disk

[routers]
count = 3
port = 7401             # first node; the others use the following ports

[storages]
count = 3
port = 7421

[supers]                # supervisors
count = 3
port = 7461

[storage]
# memory_bytes = 4_000_000_000  # per node; by default a share of the host's memory

[monitoring]            # /metrics, /healthz and /readyz at each node's port + 2000
enabled = false
"""


def register(commands: Any) -> None:
    init = commands.add_parser("init", help="write a starter cluster file; never overwrites one")
    init.add_argument(
        "-f", "--file", type=Path, default=DEFAULT_FILE, help=f"file to create (default: {DEFAULT_FILE})"
    )
    init.set_defaults(run=_init)


def _init(args: argparse.Namespace) -> int:
    path: Path = args.file
    try:
        with path.open("x", encoding="utf-8") as stream:
            stream.write(STARTER)
    except FileExistsError:
        raise SpecError(f"{path} already exists; edit it, or choose another file with -f") from None
    except OSError as error:
        raise SpecError(f"{path} cannot be written: {error.strerror}; choose another file with -f") from error
    option = "" if path == DEFAULT_FILE else f" -f {shlex.quote(str(path))}"
    print(f"wrote {path}; start the cluster with:\n  crescando certs init\n  crescando up -d{option}")
    return 0
