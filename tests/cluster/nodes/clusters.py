"""Clusters of real processes for tests: free ports, certificates, and the proof that nothing is left."""

import contextlib
import itertools
import os
import socket
import time
from collections.abc import Callable
from pathlib import Path

from crescando.certificates import Authority
from crescando.cluster.nodes.clusterfile import ClusterFile, read_cluster_file

PATIENCE_S = 120.0
"""For machines that are slow and busy."""


# Below the ephemeral range and disjoint between workers, so that a port stays free until its node starts.
_WORKER = int(os.environ.get("PYTEST_XDIST_WORKER", "gw0").removeprefix("gw"))
_PORTS = itertools.islice(itertools.cycle(range(12_000 + _WORKER % 8, 30_000, 8)), os.getpid() % 2000, None)


def free_ports(n: int) -> list[int]:
    """Return ports that are not in use."""
    ports: list[int] = []
    while len(ports) < n:
        with contextlib.suppress(OSError), socket.socket() as probe:
            probe.bind(("127.0.0.1", port := next(_PORTS)))
            ports.append(port)
    return ports


def write_cluster(
    folder: Path,
    *,
    routers: int = 3,
    storages: int = 4,
    supers: int = 3,
    standby: int = 0,
    standby_routers: int = 0,
    action: str = "wait",
    data_dir: Path | str = ":memory:",
    more: str = "",
) -> ClusterFile:
    """Write a cluster file with free ports, and `more` tables, and make its authority."""
    groups = (("r", routers + standby_routers), ("s", storages + standby), ("u", supers))
    nodes = [f"{letter}{i}" for letter, n in groups for i in range(1, n + 1)]
    ports = free_ports(len(nodes))
    path = folder / "cluster.toml"
    path.write_text(
        f"[cluster]\nname = 'test'\nreplication = {min(3, storages)}\ncertificates = '{folder / 'certs'}'\n"
        f"data_dir = '{data_dir}'\n[routers]\ncount = {routers}\nstandby = {standby_routers}\n"
        f"[storages]\ncount = {storages}\nstandby = {standby}\n"
        f"[supers]\ncount = {supers}\n[healing]\naction = '{action}'\n{more}[addresses]\n"
        + "".join(f"{node} = '127.0.0.1:{port}'\n" for node, port in zip(nodes, ports, strict=True))
    )
    Authority.create(folder / "certs", cluster="test")
    return read_cluster_file(path)


def until(is_so: Callable[[], object], what: str | Callable[[], str]) -> None:
    """Wait for a condition; `what` it is, or something that says so and how things are instead."""
    end_s = time.monotonic() + PATIENCE_S
    while not is_so():
        assert time.monotonic() < end_s, f"still not so: {what if isinstance(what, str) else what()}"
        time.sleep(0.05)


def listens(seat_port: int) -> bool:
    """Say whether somebody listens at a port of this host."""
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", seat_port)) == 0
