"""Resolve host names and connect to them, so that neither a lookup nor an address that hangs delays others.

An event loop resolves names in a small shared pool, which the repeated dials to one lost host would fill.
"""

import asyncio
import ipaddress
import socket
import threading
from collections import deque
from collections.abc import Awaitable, Callable, Iterable, Sequence
from contextlib import suppress
from functools import partial
from itertools import zip_longest

from crescando.common.threads import Future

LOOKUP_S = 0.5
"""How long a dial waits for the name service if the name has been resolved before."""

NEXT_ADDRESS_S = 0.25
"""How long an address can be silent before the next is tried as well, as RFC 8305 recommends."""


class Resolver:
    """Runs at most one lookup for each name, in a thread that does not delay the program's exit.

    While lookups fail or hang, the addresses of the last successful one serve.
    """

    def __init__(self) -> None:
        self._lookups: dict[str, Future[list[str]]] = {}
        self._known: dict[str, list[str]] = {}
        self._preferred: dict[tuple[str, int], str] = {}

    def prefer(self, host: str, port: int, address: str) -> None:
        """Record the address of a host at which a port has responded while another was silent."""
        self._preferred[host, port] = address

    async def addresses_for(self, host: str, port: int) -> list[str]:
        """Like `resolve`, beginning with the address that was last passed to `prefer`."""
        preferred = self._preferred.get((host, port))
        return sorted(await self.resolve(host), key=lambda each: each != preferred)

    async def resolve(self, host: str) -> list[str]:
        """Return the numeric addresses of a host in the order in which to try them, or raise `OSError`."""
        with suppress(ValueError):
            ipaddress.ip_address(host)
            return [host]
        lookup = self._lookups.get(host)
        if lookup is None or lookup.done():
            lookup = self._lookups[host] = Future()
            lookup.set_running_or_notify_cancel()  # A cancelled dial must not cancel it for the others.
            lookup.add_done_callback(partial(self._remember, host))
            threading.Thread(
                target=_look_up, args=(host, lookup), name="crescando-names", daemon=True
            ).start()
        if host not in self._known:
            return await asyncio.wrap_future(lookup)
        with suppress(OSError):  # That includes the timeout.
            async with asyncio.timeout(LOOKUP_S):
                return await asyncio.wrap_future(lookup)
        return self._known[host]

    def _remember(self, host: str, lookup: Future[list[str]]) -> None:
        if lookup.exception() is None:
            self._known[host] = lookup.result()


def _look_up(host: str, lookup: Future[list[str]]) -> None:
    try:
        found = socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)
    except OSError as error:
        lookup.set_exception(OSError(f"the name cannot be resolved ({error.strerror or error})"))
    except ValueError:
        lookup.set_exception(OSError(f"{host!r:.100} is not a valid host name"))
    else:
        families: dict[int, dict[str, None]] = {}
        for family, *_, address in found:
            scope = f"%{address[3]}" if len(address) == 4 and address[3] else ""
            families.setdefault(family, {})[f"{address[0]}{scope}"] = None
        # The families alternate, so that one without a route delays a dial only once (RFC 8305).
        lookup.set_result([x for turn in zip_longest(*families.values()) for x in turn if x is not None])


async def first_connected(addresses: Sequence[str], port: int) -> socket.socket:
    """Return a socket for the address that accepts first, or raise the last `OSError`."""
    return await first_result((partial(_connected, each, port) for each in addresses), socket.socket.close)


async def first_result[T](
    calls: Iterable[Callable[[], Awaitable[T]]], discard: Callable[[T], object] = lambda _: None
) -> T:
    """Start calls at intervals of `NEXT_ADDRESS_S` until one succeeds, or raise the last error."""
    untried, attempts = deque(calls), set[asyncio.Future[T]]()
    try:
        while True:
            if untried:
                attempts.add(asyncio.ensure_future(untried.popleft()()))
            patience_s = NEXT_ADDRESS_S if untried else None
            done, _ = await asyncio.wait(attempts, timeout=patience_s, return_when=asyncio.FIRST_COMPLETED)
            for each in done:
                attempts.remove(each)
                if each.exception() is None or not (untried or attempts):
                    return each.result()
    finally:
        for each in attempts:
            if not each.cancel() and each.exception() is None:
                discard(each.result())


async def _connected(address: str, port: int) -> socket.socket:
    connecting = socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET)
    try:
        connecting.setblocking(False)
        await asyncio.get_running_loop().sock_connect(connecting, (address, port))
    except BaseException:
        connecting.close()
        raise
    return connecting
