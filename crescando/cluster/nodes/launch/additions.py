"""Name new nodes and write them into a cluster file, keeping its comments and layout."""

import shutil
from collections.abc import Collection, Iterable
from itertools import count
from typing import Any

import tomlkit

from crescando.cluster.nodes.clusterfile import (
    ClusterFile,
    NodeEntry,
    node_name,
    parse_cluster_file,
    read_source,
    role_of,
)
from crescando.cluster.nodes.launch.host_names import check_reachable, checked_host, is_loopback
from crescando.errors import SpecError
from crescando.routing.roster import Roster
from crescando.transport.addresses import parse_address

ROLES = ("router", "storage", "super")


def next_number(file: ClusterFile, roster: Roster | None, roles: Collection[str] = ROLES) -> int:
    """Return a number that no node of some roles has had, according to the file and the roster."""
    nodes = [*file.unused, *(entry.node for entry in file.entries)]
    nodes += [] if roster is None else [record.node for record in roster.nodes]
    return 1 + max(int(node[1:]) for node in nodes if role_of(node) in roles)


def listing(file: ClusterFile, entries: Iterable[NodeEntry]) -> str:
    """Return the content of a file, changed to list exactly these nodes. The founding counts stay."""
    document: Any = tomlkit.parse(read_source(file.path))
    old, new = {x.node: x.address for x in file.entries}, {x.node: x.address for x in entries}
    unused: list[str] = []
    for role in ROLES:
        n_before = next_number(file, None, [role]) - 1
        n_after = max([n_before, *(int(node[1:]) for node in new if role_of(node) == role)])
        if n_after > n_before:
            group = document.setdefault(f"{role}s", tomlkit.table())
            group["standby"] = group.get("standby", 0) + n_after - n_before
        unused += (node for i in range(n_after) if (node := node_name(role, i + 1)) not in new)
    for node, address in new.items():
        if address != old.get(node):
            document.setdefault("addresses", tomlkit.table())[node] = address
    if tuple(unused) != file.unused:
        _set_unused(document, unused)
    return tomlkit.dumps(document)


def _set_unused(document: Any, unused: list[str]) -> None:
    cluster = document.setdefault("cluster", tomlkit.table())
    cluster["unused"] = unused
    if "without" in cluster:
        cluster["without"] = [node for node in cluster["without"] if node not in unused]
    ports = document.get("monitoring", {}).get("ports", {})
    for table in (document.get("addresses", {}), document.get("labels", {}), ports):
        for node in unused:
            table.pop(node, None)


def rewrite(file: ClusterFile, source: str) -> ClusterFile:
    """Replace a file atomically. Raises `SpecError`, and changes nothing, if the content is invalid."""
    changed, path = parse_cluster_file(file.path, source), file.path.resolve()
    draft = path.with_name(f".{path.name}.new")
    try:
        draft.write_bytes(source.encode())
        shutil.copymode(path, draft)
        draft.replace(path)
    except OSError as error:
        raise SpecError(f"{file.path} cannot be changed: {error.strerror}") from error
    finally:
        draft.unlink(missing_ok=True)
    return changed


def add_storage(
    file: ClusterFile, address: str | None, roster: Roster | None = None
) -> tuple[ClusterFile, NodeEntry]:
    """Write one more standby into the file, and return the new file and that node.

    Raises `SpecError`, and changes nothing, if the result is invalid or cannot be written.
    """
    node, current = node_name("storage", next_number(file, roster, ["storage"])), file.updated(roster)
    try:
        host, port = _next_address(file, current) if address is None else parse_address(address, node)
        entry = NodeEntry("storage", node, host, port, is_founding=False)
        _check(current, entry)
        # Other nodes of the roster stay out of the file, or its launcher would start them too.
        source = listing(file, [*(each for each in file.entries if each.address != entry.address), entry])
        parse_cluster_file(file.path, source)
    except SpecError as error:
        raise SpecError(f"{node} cannot be added: {error}; choose its address with --address") from error
    changed = rewrite(file, source)
    return changed, changed.entry(node)


def _next_address(file: ClusterFile, current: ClusterFile) -> tuple[str, int]:
    if len(current.hosts) > 1:
        raise SpecError("the cluster has several hosts ('crescando hosts add' adds another)")
    taken = {entry.port for entry in (*file.entries, *current.entries)}
    last = max(entry.port for entry in current.entries if entry.role == "storage")
    return current.hosts[0], next(port for port in count(last) if port not in taken)


def _check(file: ClusterFile, entry: NodeEntry) -> None:
    """Refuse an address that is unreachable or known to be in use."""
    checked_host(entry.host)
    for other in file.entries:
        if other.address == entry.address:
            raise SpecError(f"{other.node} already listens at {entry.address}")
    is_local = file.is_local(entry)
    if is_loopback(entry.host) or not is_local:
        check_reachable([entry.host, *file.hosts])
    if is_local and (error := entry.bind_error(file.listen)):
        raise SpecError(f"it cannot listen at {entry.address}: {error.strerror}")
