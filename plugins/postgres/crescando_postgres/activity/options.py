"""The command's monitoring options."""

import argparse
import logging
from typing import TYPE_CHECKING

from crescando.common.logs import get_logger
from crescando.errors import SpecError
from crescando_postgres.endpoint import ALL_INTERFACES, split_address

if TYPE_CHECKING:
    from crescando_postgres.processes.supervisor import Supervisor
    from crescando_postgres.server import Server

_log = get_logger(__name__)
_log.setLevel(logging.INFO)  # With port 0, only the log has the URL.


def _address(text: str) -> tuple[str, int]:
    try:
        host, port = split_address(text)
    except SpecError:
        raise argparse.ArgumentTypeError(f"must be HOST:PORT, such as 127.0.0.1:9400, not {text!r}") from None
    if host == ALL_INTERFACES:
        raise argparse.ArgumentTypeError("has one address; for all interfaces, write 0.0.0.0 or [::]")
    return host, port


def _milliseconds(text: str) -> int:
    if not (text.isascii() and text.isdigit() and int(text) < 1 << 31):
        raise argparse.ArgumentTypeError(f"must be a number of milliseconds, not {text!r}")
    return int(text)


def add_options(parser: argparse.ArgumentParser) -> None:
    """Add the options to the command's parser."""
    add = parser.add_argument_group("monitoring").add_argument
    add("--log-min-duration", type=_milliseconds, metavar="MS", help="log statements that take this long")
    for flag, what in (("--metrics", "/metrics, /healthz and /readyz"), ("--dashboard", "the dashboard")):
        add(flag, type=_address, metavar="HOST:PORT", help=f"serve {what}, without authentication")


def apply_options(args: argparse.Namespace, server: Server | Supervisor) -> None:
    """Configure a server that has not started yet."""
    server.log_slow_statements(args.log_min_duration)
    for name, serve in (("metrics", server.serve_metrics), ("dashboard", server.serve_dashboard)):
        if address := getattr(args, name):
            _log.info("%s at %s", name, serve(address[1], host=address[0]))
