"""``crescando plugins``: import and list the installed plug-ins; exit with status 1 if an import fails.

The ``version`` column is the plug-in's compatibility version, not that of its distribution.
"""

import argparse
import json
from importlib.metadata import EntryPoint
from typing import Any

from crescando.errors import PluginError
from crescando.registry import KINDS, installed, select

_COLUMNS = ("kind", "name", "version", "distribution")


def register(commands: Any) -> None:
    command = commands.add_parser(
        "plugins",
        help="list the installed plug-ins",
        description="Import and list the installed plug-ins. Exits with status 1 if one cannot be imported.",
    )
    command.add_argument("--json", action="store_true", help="print the list as JSON")
    command.set_defaults(run=_run)


def _run(args: argparse.Namespace) -> int:
    found = [_describe(kind, entry) for kind in KINDS for entry in installed(kind)]
    if args.json:
        print(json.dumps(found))
    else:
        rows = [{column: column.upper() for column in _COLUMNS}, *found]
        widths = {column: max(len(row[column]) for row in rows) for column in _COLUMNS}
        for row in rows:
            cells = (row[column].ljust(width) for column, width in widths.items())
            print("  ".join((*cells, row.get("error", ""))).rstrip())
    return int(any(each["error"] for each in found))


def _describe(kind: str, entry: EntryPoint) -> dict[str, str]:
    try:
        version, problem = select(kind, entry.name).version, ""
        if kind == "function":
            from crescando.client.scalar_functions import check_entry_point  # Slow to import.

            check_entry_point(entry.name)
    except PluginError as error:
        version, problem = "", str(error)
    distribution = f"{entry.dist.name} {entry.dist.version}" if entry.dist else ""
    return {
        "kind": kind,
        "name": entry.name,
        "version": version,
        "distribution": distribution,
        "error": problem,
    }
