"""Write the folder of a host: its cluster file, the keys of its nodes, and a systemd unit.

Invariants:

- A folder never receives the key of the authority, of a client or of another host.
- Each certificate is recorded with its host, so that revocation covers those that renewal has superseded.
- Nothing else in a folder is changed or deleted, because it may hold a data directory.
"""

import datetime
from collections.abc import Sequence
from pathlib import Path

import tomlkit

from crescando.certificates import Authority, check, write_private
from crescando.cluster.nodes.clusterfile import (
    DATA_DIR,
    EVERY_INTERFACE,
    IN_MEMORY,
    PORTS,
    ClusterFile,
    NodeEntry,
    node_name,
)
from crescando.cluster.nodes.credentials import certificate_path
from crescando.cluster.nodes.launch.additions import ROLES
from crescando.cluster.nodes.launch.host_names import checked_host, is_loopback, literal_address
from crescando.cluster.nodes.launch.revocation import ISSUED_FILE
from crescando.roles.protocol.discovery import NODE
from crescando.transport.credentials import DENIED_FILE, REVOKED_FILE

HOSTS_ROOT = Path("hosts")

UNIT = """\
# Runs all nodes of this host from its folder, which must be copied to /var/lib/crescando.

[Unit]
Description=crescando nodes
Wants=network-online.target
After=network-online.target

[Service]
Type=notify
User=crescando
StateDirectory=crescando
StateDirectoryMode=0700
WorkingDirectory=/var/lib/crescando
Environment=PATH=/opt/crescando/bin:/usr/local/bin:/usr/bin
ExecStart=/usr/bin/env crescando up
# Only the launcher receives SIGTERM, so that it can stop the nodes in order.
KillMode=mixed
# The launcher restarts a node that the kernel has killed.
OOMPolicy=continue
# A start waits for other hosts, and both can involve copying all rows of this one.
TimeoutStartSec=infinity
TimeoutStopSec=30min
Restart=on-failure
RestartSec=2
# The host was replaced or removed.
RestartPreventExitStatus=5
LimitNOFILE=65536
CacheDirectory=crescando
Environment=XDG_CACHE_HOME=/var/cache/crescando
NoNewPrivileges=yes
ProtectSystem=full
ProtectHome=yes
PrivateTmp=yes

[Install]
WantedBy=multi-user.target
"""

_HEADER = """\
# The counts found the cluster; do not change them. Afterwards, the addresses only say where to look for it.
# `crescando hosts` copies the operator's file into the folders of the hosts.

"""


def nodes_of(host: str, number: int, router_port: int) -> list[NodeEntry]:
    """Return one node of each role for a new host."""
    offset = router_port - PORTS["routers"]
    return [NodeEntry(role, node_name(role, number), host, PORTS[f"{role}s"] + offset) for role in ROLES]


def founding_source(hosts: Sequence[str], *, name: str, replication: int, port: int, is_durable: bool) -> str:
    """Return the content of the cluster file of a new cluster."""
    n_voters = max(n for n in (1, 3, 5) if n <= len(hosts))
    entries = [entry for i, host in enumerate(hosts, start=1) for entry in nodes_of(host, i, port)]
    tables = {
        "cluster": {
            "name": name,
            "replication": replication,
            "data_dir": DATA_DIR if is_durable else IN_MEMORY,
        },
        "routers": {"count": n_voters, "standby": len(hosts) - n_voters},
        "storages": {"count": len(hosts)},
        "supers": {"count": len(hosts)},
        "addresses": {entry.node: entry.address for entry in entries},
    }
    return _HEADER + tomlkit.dumps(tables)


def folder_of(host: str) -> Path:
    """Return a host's folder. Its name has no colon, which scp and rsync take for a remote path."""
    return HOSTS_ROOT / checked_host(host).replace(":", "_")


def write_folder(
    file: ClusterFile, source: str, host: str, authority: Authority, lifetime: datetime.timedelta | None
) -> Path:
    """Write or refresh a host's folder, with new keys, and return it. `source` is the content of `file`."""
    folder = folder_of(host)
    certificates = folder / "certs"
    certificates.mkdir(mode=0o700, parents=True, exist_ok=True)
    own = {certificate_path(certificates, x.role, x.node) for x in file.entries if x.host == host}
    for role in ROLES:  # An earlier command may have meant this host for other nodes.
        for path in set(certificates.glob(f"{role}-*.pem")) - own:
            path.unlink()
    with (authority.folder / ISSUED_FILE).open("a", encoding="utf-8") as issued:
        for entry in file.entries:
            if entry.host == host:
                path = certificate_path(certificates, entry.role, entry.node)
                authority.issue(
                    f"{entry.role}/{entry.node}", f"{NODE}/{entry.node}", path=path, lifetime=lifetime
                )
                print(check(path).serial, checked_host(host), file=issued)
    copy_lists(authority.folder, certificates)
    document = tomlkit.parse(source)
    cluster = document.setdefault("cluster", tomlkit.table())
    cluster.update(host=host, certificates=certificates.name)
    if not file.listen and literal_address(host) is None and not is_loopback(host):
        # A name often resolves to 127.0.1.1 on its own host, or to an address that a gateway translates.
        cluster["listen"] = EVERY_INTERFACE
    write_private(folder / "cluster.toml", tomlkit.dumps(document).encode())
    (folder / "crescando.service").write_text(UNIT)
    return folder


def copy_lists(source: Path, target: Path) -> None:
    """Copy the deny-list and the revocation list from one certificate directory to another."""
    for each in (DENIED_FILE, REVOKED_FILE):
        if (source / each).exists():
            write_private(target / each, (source / each).read_bytes())
