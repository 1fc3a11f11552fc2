"""Resolve host names so that a lookup that hangs delays no other.

An event loop resolves names in a small shared pool, which the repeated dials to one lost host would fill.
"""

from __future__ import annotations

import asyncio
import ipaddress
import socket
import threading
from contextlib import suppress

from crescando._threads import Future


class Resolver:
    """Runs at most one lookup for each name, in a thread that does not delay the program's exit."""

    def __init__(self) -> None:
        self._lookups: dict[str, Future[list[str]]] = {}

    async def resolve(self, host: str) -> list[str]:
        """Return the numeric addresses of a host in the order in which to try them, or raise `OSError`."""
        with suppress(ValueError):
            ipaddress.ip_address(host)
            return [host]
        lookup = self._lookups.get(host)
        if lookup is None or lookup.done():
            lookup = self._lookups[host] = Future()
            lookup.set_running_or_notify_cancel()  # A cancelled dial must not cancel it for the others.
            threading.Thread(
                target=_look_up, args=(host, lookup), name="crescando-names", daemon=True
            ).start()
        return await asyncio.wrap_future(lookup)


def _look_up(host: str, lookup: Future[list[str]]) -> None:
    try:
        found = socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)
    except OSError as error:
        lookup.set_exception(error)
    except ValueError:
        lookup.set_exception(OSError(f"{host!r:.100} is not a valid host name"))
    else:
        lookup.set_result(list(dict.fromkeys(str(address[0]) for *_, address in found)))
