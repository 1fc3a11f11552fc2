"""The cluster file: a cluster's processes, addresses and settings, in TOML.

Parsing returns an immutable value; it starts nothing and resolves no addresses. An unknown key is
rejected with the closest valid name, so a misspelled setting is never silently ignored.
"""

import math
import os
import re
import socket
import tomllib
import warnings
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, fields, replace
from pathlib import Path
from typing import Any, get_type_hints

from crescando.common.paths import local_path
from crescando.common.text import utf8_text
from crescando.composition.assembly import InitialProcesses
from crescando.composition.durability.roster_file import ROSTER
from crescando.errors import PluginError, SpecError, nearest_name
from crescando.registry import Choice, plugin
from crescando.routing.roster import Roster, location_of, name_order
from crescando.spec import COMPONENTS, ClusterSpec
from crescando.transport.addresses import PORT_MAX, parse_address
from crescando.transport.handshake import CLIENT_BYTES_MIN, SocketLimits
from crescando.transport.identity import is_name
from crescando.types import ProcessId

HOST = "127.0.0.1"
PORTS = {"routers": 7401, "storages": 7421, "supers": 7461}
"""Default port of the first node of each role; the others count up from it."""

DATA_DIR = "data"
IN_MEMORY = ":memory:"
"""The value of ``cluster.data_dir`` for a cluster that keeps no rows on disk."""

EVERY_INTERFACE = "*"
"""The value of ``cluster.listen`` that binds all IPv4 and IPv6 addresses."""

MONITORING_OFFSET = 2000
"""Default distance between a node's own port and its monitoring port."""

GROUP_MAX = 10_000
"""Limit on nodes per role, to catch typing errors."""

_ROLES = {"routers": "router", "storages": "storage", "supers": "super"}
_LETTERS = {"routers": "r", "storages": "s", "supers": "u"}
_SETTINGS_TABLES = {
    "consensus": "paxos",
    "ordering": "router",
    "storage": "storage",
    "supervision": "super_",
    "healing": "healing",
    "balancing": "balancing",
    "client": "client",
    "durability": "durability",
}
"""Maps a TOML table to the `ClusterSpec` attribute that it sets."""

_POLICIES = ("healing", "balancing", "durability")

_CLUSTER: dict[str, type] = {
    "name": str,
    "replication": int,
    "min_replicas": int,
    **dict.fromkeys(COMPONENTS, str),
    "certificates": str,
    "restart": bool,
    "listen": str,
    "meter": bool,
    "data_dir": str,
    "without": list,
    "host": str,
    "unused": list,
}
_GROUP: dict[str, type] = {"count": int, "standby": int, "host": str, "port": int}
_MONITORING: dict[str, type] = {"enabled": bool, "host": str, "port_offset": int, "ports": dict}
_TYPE_NAMES = {
    int: "an integer",
    float: "a number",
    str: "a string",
    bool: "true or false",
    dict: "a table",
    list: "an array",
}


@dataclass(frozen=True, slots=True)
class NodeEntry:
    """A node entry in the cluster file: role, name and address."""

    role: str
    node: str
    host: str
    port: int
    is_founding: bool = True
    """True for a founding member, False for a standby that joins later."""
    monitoring: tuple[str, int] | None = None
    """Host and port of the node's HTTP endpoints, if they are enabled."""

    @property
    def process(self) -> ProcessId:
        """The ID of the process's first incarnation."""
        return ProcessId(self.role, self.node, 1)

    @property
    def address(self) -> str:
        """Host and port."""
        return location_of((self.host, self.port))

    def bind_error(self, listen: str | None = None, port: int | None = None) -> OSError | None:
        """Return the error that keeps this host from listening at the address, or at another host or port."""
        host = None if listen == EVERY_INTERFACE else listen or self.host
        try:
            found = socket.getaddrinfo(host, self.port if port is None else port, flags=socket.AI_PASSIVE)
            family, *_, address = min(found, key=lambda each: each[0] != socket.AF_INET)
            with socket.socket(family) as probe:
                probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
                probe.bind(address)
        except UnicodeError:
            return socket.gaierror(socket.EAI_NONAME, "Invalid host name")
        except OSError as error:
            return error
        return None


@dataclass(frozen=True, slots=True)
class ClusterFile:
    """A parsed cluster file.

    Attributes
    ----------
    path : Path
        Location of the file.
    name : str
        Cluster name, as it appears in certificates.
    spec : ClusterSpec
        The founding processes, and all timeouts and limits.
    entries : tuple of NodeEntry
        All nodes: routers, storage processes, then supervisors, each in numeric order.
    certificates : Path
        Certificate directory, as created by ``crescando certs``.
    restart : bool
        Whether the launcher restarts a node that exits unexpectedly.
    listen : str
        Address to bind to, or ``*`` for every interface. If empty, the advertised address.
    meter : bool
        Whether nodes measure CPU time per layer, at an overhead of one to two percent.
    data_dir : Path or None
        Each storage node keeps its log and checkpoints in a subdirectory with its name. None stands for
        ``":memory:"``.
    has_data_dir : bool
        Whether it sets ``cluster.data_dir``. Otherwise its nodes stay in memory if the running cluster is.
    network : SocketLimits
        Transport limits of each node.
    without : tuple of str
        Nodes that are gone for good: recovery does not wait for them, and the launcher does not start them.
    given_up : tuple of str
        Those of them that the command line has named.
    accepts_loss : bool
        The option ``--accept-loss``.
    host : str
        The host whose nodes the launcher runs. If empty, it runs the whole cluster.
    unused : tuple of str
        Names that ``count`` and ``standby`` cover, but that have no entry.
    has_scan_threads : bool
        Whether it sets ``storages.scan_threads``. Otherwise the storage nodes of a host divide its cores.
    """

    path: Path
    name: str
    spec: ClusterSpec
    entries: tuple[NodeEntry, ...]
    certificates: Path
    restart: bool
    listen: str = ""
    meter: bool = False
    network: SocketLimits = field(default_factory=SocketLimits)
    data_dir: Path | None = None
    without: tuple[str, ...] = ()
    given_up: tuple[str, ...] = ()
    host: str = ""
    unused: tuple[str, ...] = ()
    has_scan_threads: bool = False
    accepts_loss: bool = False
    has_data_dir: bool = True

    @property
    def hosts(self) -> tuple[str, ...]:
        """The distinct hosts of the nodes."""
        return tuple(dict.fromkeys(entry.host for entry in self.entries))

    @property
    def launched(self) -> tuple[NodeEntry, ...]:
        """The nodes that ``crescando up`` runs."""
        return tuple(entry for entry in self.remaining if self.host in ("", entry.host))

    def is_local(self, entry: NodeEntry) -> bool:
        """Return whether a node belongs to this host."""
        return entry.host == self.host if self.host else entry.bind_error(port=0) is None

    def may_be_in_memory(self, node: str) -> bool:
        """Return whether a local node is in memory, or only the running cluster can tell."""
        if self.data_dir is None:
            return True
        return not self.has_data_dir and not os.path.exists(self.data_dir / node / ROSTER)

    def durability_conflict(self, roster: Roster) -> str:
        """Return why a node with this file cannot join a running cluster, or an empty string."""
        if roster.settings.is_durable == (self.data_dir is not None):
            return ""
        if roster.settings.is_durable:
            return f"the running cluster is durable, but {self.path} is in memory; correct cluster.data_dir"
        return (
            f"the running cluster is in memory, but {self.path} has a data directory; set cluster.data_dir "
            f'to "{IN_MEMORY}", or move the rows to a new cluster with backup and restore'
        )

    @property
    def remaining(self) -> tuple[NodeEntry, ...]:
        """The nodes that are not in `without`."""
        return tuple(entry for entry in self.entries if entry.node not in self.without)

    def leaving_out(self, nodes: Iterable[str]) -> ClusterFile:
        """Return this file with more nodes in `without`.

        Raises
        ------
        SpecError
            If a node is unknown, a role would have no node left, or there is no ``data_dir``.
        """
        without = tuple(sorted({*self.without, *(self.entry(node).node for node in nodes)}))
        if without and self.data_dir is None:
            raise SpecError("only a cluster with a data directory can start without some of its nodes")
        file = replace(self, without=without)
        for kind, role in _ROLES.items():
            if all(entry.role != role for entry in file.remaining):
                raise SpecError(
                    f"no node of [{kind}] is left without {', '.join(without)}; assign one to another host "
                    "under [addresses]"
                )
        return file

    def giving_up(self, nodes: Iterable[str], *, accepts_loss: bool = False) -> ClusterFile:
        """Like `leaving_out`, for the command line, which may name nodes that the file lacks."""
        if accepts_loss and self.data_dir is None:
            raise SpecError(
                "--accept-loss needs a data directory; use: crescando recover --from-storages --force"
            )
        names = [x if role_of(x) else self.entry(x).node for x in nodes]
        listed = {entry.node for entry in self.entries}
        file = self.leaving_out(x for x in names if x in listed or self.data_dir is None)
        return replace(file, given_up=tuple(sorted({*self.given_up, *names})), accepts_loss=accepts_loss)

    def updated(self, roster: Roster | None) -> ClusterFile:
        """Return this file with the nodes and addresses of a roster, and without the removed nodes.

        A file that does not set ``data_dir`` also follows a cluster that is in memory.
        """
        is_in_memory = roster is not None and not roster.settings.is_durable and not self.has_data_dir
        entries = {entry.node: entry for entry in self.entries}
        for each in () if roster is None else roster.nodes:
            host, port = each.address
            entry = entries.pop(each.node, NodeEntry(each.role, each.node, host, port, is_founding=False))
            if each.standing != "removed":
                entries[each.node] = replace(entry, host=host, port=port)
        return replace(
            self,
            entries=tuple(entries[node] for node in sorted(entries, key=name_order)),
            data_dir=None if is_in_memory else self.data_dir,
        )

    def entry(self, node: str) -> NodeEntry:
        """Return the entry of the named node.

        Raises
        ------
        SpecError
            If there is no such node.
        """
        for entry in self.entries:
            if node in (entry.node, f"{entry.role}/{entry.node}"):
                return entry
        names = tuple(entry.node for entry in self.entries)
        raise SpecError(
            f"{self.path} has no process {node!r}{_suggestion(node, names)}; it has {', '.join(names)}"
        )


def role_of(node: str) -> str:
    """Return the role that a node's name implies, or an empty string if it is not such a name."""
    kinds = (kind for kind, letter in _LETTERS.items() if re.fullmatch(f"{letter}[1-9][0-9]*", node))
    return next((_ROLES[kind] for kind in kinds), "")


def node_name(role: str, number: int) -> str:
    """Return a name such as ``s4``."""
    return f"{_LETTERS[role + 's']}{number}"


def read_cluster_file(path: Path | str) -> ClusterFile:
    """Read and validate a cluster file.

    Paths in the file are relative to the working directory.

    Raises
    ------
    SpecError
        If the file cannot be read or contains an invalid setting.
    """
    return parse_cluster_file(Path(path), read_source(Path(path)))


def read_source(path: Path) -> str:
    """Return the decoded content of a cluster file, or raise `SpecError`."""
    try:
        return utf8_text(path.read_bytes(), str(path))
    except OSError as error:
        raise SpecError(f"{path} cannot be read: {error.strerror}; specify another file with -f") from error


def parse_cluster_file(path: Path, source: str) -> ClusterFile:
    """Validate the content of a cluster file, or raise `SpecError`."""
    try:
        tables = tomllib.loads(source)
    except tomllib.TOMLDecodeError as error:
        raise SpecError(f"{path} is not valid TOML: {error}") from error
    try:
        return _parse(path, tables)
    except SpecError as error:
        raise (PluginError if isinstance(error, PluginError) else SpecError)(f"{path}: {error}") from error


def _parse(path: Path, tables: Mapping[str, Any]) -> ClusterFile:
    known = ("cluster", *_ROLES, "addresses", "network", "monitoring", "options", "labels", *_SETTINGS_TABLES)
    for name, table in tables.items():
        if name not in known:
            raise SpecError(
                f"unknown table [{name}]{_suggestion(name, known)}; valid tables are {', '.join(known)}"
            )
        if not isinstance(table, dict):
            raise SpecError(f"{name} must be a table: write [{name}]")
    cluster = _checked("cluster", tables.get("cluster", {}), _CLUSTER)
    groups = {
        kind: _checked(
            kind,
            tables.get(kind, {}),
            _GROUP | ({"scan_threads": int, "reuse": bool} if kind == "storages" else {}),
        )
        for kind in _ROLES
    }
    for kind, group in groups.items():
        for key, least in (("count", 1), ("standby", 0), ("scan_threads", 1)):
            number = group.get(key, least)
            if number > GROUP_MAX:
                raise SpecError(f"{kind}.{key} must be at most {GROUP_MAX:,}, not {number:,}")
            if number < least:
                raise SpecError(f"{kind}.{key} must be at least {least}, not {number}")
    spec = _spec(cluster, groups, tables)
    name = cluster.get("name", "crescando")
    if not is_name(name):
        raise SpecError(
            f"cluster.name must consist of letters, digits, dots, hyphens and underscores, not {name!r}"
        )
    data_dir = cluster.get("data_dir", DATA_DIR)
    if not data_dir:
        raise SpecError(f'cluster.data_dir must name a directory, such as "{DATA_DIR}", or be "{IN_MEMORY}"')
    if data_dir == IN_MEMORY and tables.get("durability"):
        raise SpecError(
            f'[durability] requires a directory, but cluster.data_dir is "{IN_MEMORY}"; remove one'
        )
    without, unused = _node_names(cluster, "without"), _node_names(cluster, "unused")
    entries = _entries(groups, spec, tables.get("addresses", {}), unused)
    _checked("labels", spec.labels, {entry.node: dict for entry in entries if entry.role == "storage"})
    host, hosts = cluster.get("host", "").strip("[]"), tuple(dict.fromkeys(x.host for x in entries))
    if "host" in cluster and host not in hosts:
        raise SpecError(f"cluster.host is {host!r}, which has no node; choose one of {', '.join(hosts)}")
    return ClusterFile(
        path=path,
        name=name,
        spec=spec,
        has_scan_threads="scan_threads" in groups["storages"],
        entries=_with_monitoring(entries, tables.get("monitoring", {})),
        certificates=local_path(cluster.get("certificates", "certs"), "cluster.certificates"),
        restart=cluster.get("restart", True),
        listen=cluster.get("listen", ""),
        meter=cluster.get("meter", False),
        data_dir=None if data_dir == IN_MEMORY else local_path(data_dir, "cluster.data_dir"),
        has_data_dir="data_dir" in cluster,
        network=_network(tables.get("network", {})),
        host=host,
        unused=unused,
    ).leaving_out(without)


def _node_names(cluster: Mapping[str, Any], key: str) -> tuple[str, ...]:
    nodes = cluster.get(key, [])
    if not all(isinstance(node, str) for node in nodes):
        raise SpecError(f'cluster.{key} must be an array of node names, such as ["s2"], not {nodes!r}')
    return tuple(nodes)


def _network(table: Mapping[str, Any]) -> SocketLimits:
    values = _check_positive("network", _checked("network", table, _types_of(SocketLimits())))
    limits = replace(SocketLimits(), **values)
    if not CLIENT_BYTES_MIN <= limits.client_bytes_max <= limits.message_bytes_max:
        raise SpecError(
            f"network.client_bytes_max must be at least {CLIENT_BYTES_MIN} and at most "
            f"network.message_bytes_max, {limits.message_bytes_max}, not {limits.client_bytes_max}"
        )
    return limits


def _spec(
    cluster: Mapping[str, Any], groups: Mapping[str, Mapping[str, Any]], tables: Mapping[str, Any]
) -> ClusterSpec:
    defaults = {part: field for part, field in _SETTINGS_TABLES.items() if part in tables}
    parts: dict[str, Any] = _choices(cluster, tables.get("options", {}))
    for part, name in defaults.items():
        default = getattr(ClusterSpec(), name)
        values = _checked(part, tables[part], _types_of(default))
        # Policies validate themselves, and some of their settings may be 0.
        parts[name] = replace(default, **(values if part in _POLICIES else _check_positive(part, values)))
    with warnings.catch_warnings():
        # Many commands read the file, so warnings are left to `crescando doctor`.
        warnings.simplefilter("ignore")
        try:
            return ClusterSpec(
                routers=groups["routers"].get("count", 3),
                standby_routers=groups["routers"].get("standby", 0),
                storages=groups["storages"].get("count", 4),
                supers=groups["supers"].get("count", 3),
                replication=cluster.get("replication", 3),
                min_replicas=cluster.get("min_replicas"),
                labels=tables.get("labels", {}),
                scan_threads=groups["storages"].get("scan_threads", 1),
                reuse=groups["storages"].get("reuse", True),
                **parts,
            )
        except PluginError:
            raise
        except SpecError as error:
            raise SpecError(_with_file_names(str(error))) from error


def _choices(cluster: Mapping[str, Any], options: Mapping[str, Any]) -> dict[str, Choice]:
    """Return the plug-ins that ``[cluster]`` names, with their ``[options]``."""
    chosen = {kind: cluster[kind] for kind in COMPONENTS if kind in cluster}
    for kind, values in _checked("options", options, dict.fromkeys(COMPONENTS, dict)).items():
        if kind not in chosen:
            raise SpecError(f"[options.{kind}] belongs to no plug-in; set cluster.{kind} to its name")
        if values:
            chosen[kind] = plugin(chosen[kind], **values)
    return chosen


def _with_file_names(text: str) -> str:
    """Rewrite the setting names in a `ClusterSpec` error message to their cluster-file names."""
    for table, part in _SETTINGS_TABLES.items():
        text = re.sub(rf"\b{part}\.", f"{table}.", text)
    return text


def _types_of(part: Any) -> dict[str, type]:
    """Return the keys and types of a settings dataclass."""
    hints = get_type_hints(part if isinstance(part, type) else type(part))
    return {x.name: hints[x.name] if hints[x.name] in (int, float, bool) else str for x in fields(part)}


def _entries(
    groups: Mapping[str, Mapping[str, Any]],
    spec: ClusterSpec,
    addresses: Mapping[str, Any],
    unused: tuple[str, ...],
) -> tuple[NodeEntry, ...]:
    names = InitialProcesses.of(spec)
    founding = {"routers": names.routers, "storages": names.storages, "supers": names.supers}
    entries: list[NodeEntry] = []
    for kind, role in _ROLES.items():
        group = groups[kind]
        n_standby = group.get("standby", 0)
        nodes = [process.node for process in founding[kind]]
        nodes += [f"{_LETTERS[kind]}{len(nodes) + i}" for i in range(1, n_standby + 1)]
        host, port = group.get("host", HOST), group.get("port", PORTS[kind])
        for index, node in enumerate(nodes):
            at = addresses.get(node, f"{host}:{port + index}")
            entries.append(NodeEntry(role, node, *parse_address(at, node), index < len(founding[kind])))
    known = tuple(entry.node for entry in entries)
    for setting, named in (("[addresses]", tuple(addresses)), ("cluster.unused", unused)):
        for node in named:
            if node not in known:
                raise SpecError(f"{setting} refers to unknown process {node!r}{_suggestion(node, known)}")
    entries = [entry for entry in entries if entry.node not in unused]
    for kind, role in _ROLES.items():
        if all(entry.role != role for entry in entries):
            raise SpecError(f"cluster.unused names every node of [{kind}]; keep at least one")
    taken: dict[str, NodeEntry] = {}
    for entry in entries:
        other = taken.setdefault(entry.address, entry)
        if other is not entry:
            raise SpecError(f"{other.node} and {entry.node} both listen at {entry.address}; change one port")
    return tuple(entries)


def _with_monitoring(entries: tuple[NodeEntry, ...], table: Mapping[str, Any]) -> tuple[NodeEntry, ...]:
    """Return the entries with the addresses that ``[monitoring]`` assigns."""
    values = _checked("monitoring", table, _MONITORING)
    ports = _checked("monitoring.ports", values.get("ports", {}), {entry.node: int for entry in entries})
    if values and "enabled" not in values:
        raise SpecError("[monitoring] has settings but is not enabled; add enabled = true or enabled = false")
    if not values.get("enabled"):
        return entries
    host = values.get("host", HOST).removeprefix("[").removesuffix("]")
    if not host:
        raise SpecError('monitoring.host must not be empty; use "0.0.0.0" to listen on every interface')
    taken = {(entry.host, entry.port): entry.node for entry in entries}
    monitored = []
    for entry in entries:
        # Derived from the node's own port, so that adding a node renumbers no other.
        port = ports.get(entry.node, entry.port + values.get("port_offset", MONITORING_OFFSET))
        other = taken.get((entry.host, port))
        if other or not 1 <= port <= PORT_MAX:
            problem = f"is already used by {other}" if other else f"is not between 1 and {PORT_MAX}"
            raise SpecError(
                f"monitoring port {port} of {entry.node} {problem}; change monitoring.port_offset or "
                f"monitoring.ports.{entry.node}"
            )
        taken[entry.host, port] = entry.node
        monitored.append(replace(entry, monitoring=(host, port)))
    return tuple(monitored)


def _checked(table: str, values: Mapping[str, Any], types: Mapping[str, type]) -> dict[str, Any]:
    """Return a table's values; raise `SpecError` for an unknown key or a wrong type."""
    known = tuple(types)
    for key, value in values.items():
        if key not in types:
            raise SpecError(
                f"[{table}] has no key {key!r}{_suggestion(key, known)}; valid keys are {', '.join(known)}"
            )
        expected = types[key]
        fits = type(value) is expected or (expected is float and type(value) is int)
        if not fits:
            raise SpecError(f"{table}.{key} must be {_TYPE_NAMES[expected]}, not {value!r}")
        if expected is float and not math.isfinite(value):
            raise SpecError(f"{table}.{key} must be a finite number, not {value!r}")
    return dict(values)


def _check_positive(table: str, values: dict[str, Any]) -> dict[str, Any]:
    """Return the values; raise `SpecError` unless all are positive."""
    for key, value in values.items():
        if not value > 0:
            raise SpecError(f"{table}.{key} must be greater than 0, not {value!r}")
    return values


def _suggestion(name: str, known: tuple[str, ...]) -> str:
    nearest = nearest_name(name, tuple(x for x in known if x[:1] == name[:1])) or nearest_name(name, known)
    return f" (did you mean {nearest!r}?)" if nearest else ""
