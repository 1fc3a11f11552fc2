"""``crescando dashboard``: serve the status page of a cluster."""

import argparse
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import replace
from pathlib import Path
from typing import Any, TextIO

from crescando.cluster.dashboard import PORT
from crescando.tools.cli.clusters import DEFAULT_FILE, WATCH_S, find_file

HOST = "127.0.0.1"


def register(commands: Any) -> None:
    command = commands.add_parser("dashboard", help="serve a read-only web page with the cluster's status")
    command.add_argument(
        "-f",
        "--file",
        type=Path,
        help=f"cluster file (default: that of the cluster started from this directory, or {DEFAULT_FILE})",
    )
    command.add_argument(
        "--host", default=HOST, help=f"address to listen on; the page is unauthenticated (default: {HOST})"
    )
    command.add_argument(
        "--port", type=int, default=PORT, help=f"port, or 0 for a free one (default: {PORT})"
    )
    command.set_defaults(run=_dashboard)


def _dashboard(args: argparse.Namespace) -> int:
    with serving(args.file, args.port, args.host) as url:
        wait_for_interrupt(url, sys.stdout)
    return 0


@contextmanager
def serving(path: Path | None, port: int, host: str = HOST) -> Iterator[str]:
    """Serve the dashboard of a cluster and yield its URL."""
    from crescando.cluster.dashboard.server import Dashboard
    from crescando.cluster.nodes.credentials import observer_credentials
    from crescando.cluster.nodes.monitor.health import Health, fetch_health

    file, folder = find_file(path)
    certificates = folder / file.certificates
    observer_credentials(certificates)  # Report a missing certificate before listening.

    def health() -> Health:
        nonlocal file
        # Certificates may be renewed, and every node of the file replaced, while the dashboard runs.
        found = fetch_health(file, observer_credentials(certificates))
        file = replace(file, entries=tuple(node.entry for node in found.nodes))
        return found

    dashboard = Dashboard(health, WATCH_S)
    try:
        yield dashboard.start(host, port)
    finally:
        dashboard.stop(WATCH_S)


def wait_for_interrupt(url: str, stream: TextIO) -> None:
    """Print the URL and return on Ctrl-C."""
    with suppress(KeyboardInterrupt):
        print(f"dashboard: {url} (Ctrl-C to stop)", file=stream, flush=True)
        while True:
            time.sleep(1)
