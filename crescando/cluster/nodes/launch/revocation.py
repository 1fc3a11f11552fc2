"""Revoke the certificates of a host, on the operator's machine and on the running nodes.

They are denied by serial number, because the host's successor has the same names. The operator's deny-list is
the complete one, and every folder that is written later receives it.
"""

import asyncio
from collections.abc import Sequence
from pathlib import Path

from crescando.certificates import write_private
from crescando.cluster.nodes.clusterfile import ClusterFile
from crescando.cluster.nodes.discovery import NodeClient, as_client
from crescando.levels import release_of
from crescando.roles.protocol.discovery import Revoke, RosterReply, node_of
from crescando.transport.credentials import DENIED_FILE, FileCredentials

ISSUED_FILE = "issued.txt"
"""In the authority's directory: a serial number and a host on each line."""

RELOAD_S = 15.0
"""How long a node may take to reload its deny-list, beyond its ``network.refresh_s``."""

POLL_S = 0.25

REVOKE_LEVEL = 12
"""The first level whose nodes know `Revoke`."""


def deny_list(folder: Path) -> Path:
    """Return the path of the deny-list in a certificate directory."""
    return folder / DENIED_FILE


def revoke(folder: Path, host: str) -> tuple[str, ...]:
    """Add every certificate that a host has received to the deny-list in `folder`; return their serials."""
    issued = [line.split() for line in _lines(folder / ISSUED_FILE)]
    if serials := tuple(words[0] for words in issued if words[1:] == [host]):
        denied = [*_lines(deny_list(folder)), *(f"{serial}  # {host}" for serial in serials)]
        write_private(deny_list(folder), "".join(f"{x}\n" for x in dict.fromkeys(denied)).encode())
    return serials


def announce(
    file: ClusterFile, credentials: FileCredentials, nodes: Sequence[str], serials: tuple[str, ...]
) -> dict[str, str]:
    """Have some nodes deny certificates, and wait until they do; return the others, each with the reason."""

    async def tell(rpc: NodeClient, node: str) -> str:
        status = await rpc.ask(node_of(node))
        if status is None:
            return rpc.failure_of(node_of(node))
        if status.level < REVOKE_LEVEL:
            return f"it runs crescando {release_of(status.level)}"
        reply = await rpc.request(node_of(node), Revoke(serials))
        if not isinstance(reply, RosterReply):
            return rpc.failure_of(node_of(node))
        if reply.fault:
            return reply.fault
        clock = asyncio.get_running_loop().time
        end_s = clock() + file.network.refresh_s + RELOAD_S
        while clock() < end_s:
            status = await rpc.ask(node_of(node))
            if status is not None and status.vitals.denied.issuperset(serials):
                return ""
            await asyncio.sleep(POLL_S)
        return "it has not reloaded its deny-list"

    faults = as_client(file, credentials, lambda rpc, _: asyncio.gather(*(tell(rpc, x) for x in nodes)))
    return {node: fault for node, fault in zip(nodes, faults, strict=True) if fault}


def _lines(path: Path) -> list[str]:
    return path.read_text("utf-8-sig", errors="replace").splitlines() if path.exists() else []
