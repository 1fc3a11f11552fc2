"""Pass the Spark driver's current ``CRESCANDO_URL`` and ``CRESCANDO_TLS`` to Spark's planner processes.

Planners are the Python workers that plan a data source's reads and writes. They inherit the environment that
the JVM started with, so they miss later changes. They query the driver instead, over a local socket whose
address it stores in a file (see `spark.files.once`).
"""

import json
import logging
import os
import threading
from collections.abc import Mapping
from contextlib import suppress
from functools import cache
from multiprocessing.connection import Client, Listener

from crescando.errors import SpecError
from crescando.spark.files import once, recall

logger = logging.getLogger(__name__)

ENVIRONMENT = {"url": "CRESCANDO_URL", "tls": "CRESCANDO_TLS"}
"""The environment variable that supplies each option's default."""

REPLY_S = 60.0

_ADDRESS = "driver"
"""The key under which the listener's address is stored."""


def local_defaults() -> dict[str, str]:
    """Return the options that this process's environment supplies."""
    return {name: value for name, variable in ENVIRONMENT.items() if (value := os.environ.get(variable))}


def publish() -> None:
    """Start the driver's listener and store its address; called when a `configure`d session is created."""
    once(_ADDRESS, lambda: _serve(os.getpid()))


@cache
def _serve(pid: int) -> str:
    """Start one listener per process (a forked child has no thread), and return its address."""
    listener = Listener(backlog=64)

    def reply() -> None:
        while True:
            with listener.accept() as planner, suppress(OSError):
                planner.send_bytes(json.dumps(local_defaults()).encode())

    threading.Thread(target=reply, name=f"crescando-environment-{pid}", daemon=True).start()
    return str(listener.address)


def driver_defaults(given: Mapping[str, object]) -> dict[str, str]:
    """Return, in a planner, the driver's defaults for the options that are not given.

    If the driver has not called `publish`, use this process's environment and log a warning.

    Raises
    ------
    SpecError
        If the driver does not reply.
    """
    missing = [name for name in ENVIRONMENT if name not in given]
    if not missing:
        return {}
    address = recall(_ADDRESS)
    current = local_defaults() if address is None else _query_driver(address)
    defaults = {name: current[name] for name in missing if name in current}
    if address is None:
        for name, value in defaults.items():
            logger.warning(
                "using %s=%s from the time Spark started; later changes are not visible. "
                "Set the option %s, or create the session with crescando.spark.configure",
                ENVIRONMENT[name],
                value,
                name,
            )
    return defaults


def _query_driver(address: str) -> dict[str, str]:
    with suppress(OSError, EOFError), Client(address) as driver:
        if driver.poll(REPLY_S):
            return dict(json.loads(driver.recv_bytes()))
    raise SpecError(
        "the driver did not report its CRESCANDO_URL and CRESCANDO_TLS: set the options url and tls"
    )
