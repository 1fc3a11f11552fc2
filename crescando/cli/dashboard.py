"""``crescando dashboard``: serve the status page of a cluster."""

from __future__ import annotations

import argparse
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any, TextIO

from crescando.cli.clusters import ADMIN, DEFAULT_FILE, WATCH_S, find_file
from crescando.dashboard import PORT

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
    from crescando.dashboard.server import Dashboard
    from crescando.nodes.clusterfile import read_cluster_file
    from crescando.nodes.credentials import client_credentials
    from crescando.nodes.monitor.health import Health, fetch_health

    file, folder = find_file(path)
    certificates = folder / file.certificates
    client_credentials(certificates, ADMIN)  # Report a missing certificate before listening.

    def health() -> Health:
        # Nodes may be added and certificates renewed while the dashboard runs.
        return fetch_health(read_cluster_file(file.path), client_credentials(certificates, ADMIN))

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
