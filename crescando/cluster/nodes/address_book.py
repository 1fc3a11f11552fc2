"""The known addresses of cluster processes.

Addresses are keyed by role and node name, not by incarnation. They are not trusted: the handshake
authenticates the peer.
"""

from collections.abc import Iterable
from typing import TYPE_CHECKING

from crescando.roles.protocol.discovery import NODE, ProcessAddress
from crescando.transport.handshake import Address
from crescando.types import ProcessId

if TYPE_CHECKING:
    from crescando.cluster.nodes.clusterfile import NodeEntry


def addresses_of(entries: Iterable[NodeEntry]) -> tuple[ProcessAddress, ...]:
    """Return the addresses of cluster-file entries, for both the process and its node."""
    return tuple(
        ProcessAddress(role, entry.node, entry.host, entry.port)
        for entry in entries
        for role in (entry.role, NODE)
    )


class AddressBook:
    """Maps role and node name to host and port."""

    def __init__(self, places: Iterable[ProcessAddress] = ()) -> None:
        self._known: dict[tuple[str, str], tuple[str, int]] = {}
        self.learn(places)

    def learn(self, places: Iterable[ProcessAddress]) -> None:
        """Add addresses, replacing earlier ones."""
        self._known.update({(place.role, place.node): (place.host, place.port) for place in places})

    def replace(self, places: Iterable[ProcessAddress]) -> None:
        """Replace all addresses at once, since other threads may read them."""
        self._known = AddressBook(places)._known

    def locate(self, process: ProcessId) -> Address | None:
        return self._known.get((process.role, process.node))

    def places(self) -> tuple[ProcessAddress, ...]:
        return tuple(
            ProcessAddress(role, node, host, port) for (role, node), (host, port) in self._known.items()
        )
