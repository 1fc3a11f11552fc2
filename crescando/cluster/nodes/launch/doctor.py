"""The checks of ``crescando doctor``: this host, the cluster file, certificates and running nodes.

A result is a *fault* if the cluster cannot run correctly with it, and a *warning* if it can for now. A check
that cannot be made is reported too. Files and ports of other hosts must be checked on those hosts.
"""

import errno
import importlib.util
import os
import re
import resource
import shutil
import subprocess
import sys
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Literal

from crescando.cluster.nodes.clusterfile import IN_MEMORY, ClusterFile, NodeEntry
from crescando.cluster.nodes.credentials import (
    RENEWAL_HINT,
    certificate_for,
    certificate_path,
    observer_credentials,
)
from crescando.cluster.nodes.launch.host_names import is_loopback, resolves_to_loopback
from crescando.cluster.nodes.launch.launcher import bind_hint
from crescando.cluster.nodes.launch.ring_summary import RingSummary, local_sources, ring_summary
from crescando.cluster.nodes.launch.run_directory import RUN_ROOT, find_running
from crescando.cluster.nodes.monitor.endpoints import missing_package
from crescando.cluster.nodes.monitor.health import Health, NodeHealth, fetch_health
from crescando.composition.components import Components
from crescando.composition.durability.set_aside import HINT, describe_set_aside, set_aside_paths
from crescando.compute.warming import VARIABLE, compiling, is_bundled
from crescando.compute.warming import folder as kernel_cache
from crescando.compute.warming.trust import why_unsafe_cache
from crescando.errors import CrescandoError, DiskError
from crescando.levels import VERSION
from crescando.routing.rubberband.config import Rubberband
from crescando.spec import default_min_replicas
from crescando.transport.causes import REFUSED
from crescando.transport.handshake import OTHER_PROTOCOL

Grade = Literal["good", "warning", "fault"]

FILES_MIN = 4096
"""Every client connects to every process, so each node needs one socket per client."""

SKEW_MAX_S = 2.0
"""Tolerated clock skew. Clocks matter only for certificate validity and for comparing logs."""

JAVA_MIN = 17
"""The oldest version that Spark supports."""


@dataclass(frozen=True, slots=True)
class CheckResult:
    """The result of one check.

    `what` is its category, such as ``certificates``, and `fix` the suggested fix, if any.
    """

    what: str
    grade: Grade
    text: str
    fix: str = ""

    def __str__(self) -> str:
        hint = f"\n           {self.fix}" if self.fix else ""
        return f"{self.grade:<8} {self.what}: {self.text}{hint}"


def run_checks(file: ClusterFile, *, client: str) -> tuple[CheckResult, ...]:
    """Run all checks, querying nodes as the named client or, without its certificate, as a local node."""
    try:
        credentials = observer_credentials(file.certificates, client)
    except CrescandoError as error:
        health, unqueried = None, [CheckResult("nodes", "warning", f"cannot query the nodes: {error}")]
    else:
        health, unqueried = fetch_health(file, credentials), []
    current = file if health is None else replace(file, entries=tuple(node.entry for node in health.nodes))
    responding = [] if health is None else [node for node in health.nodes if node.described]
    ring = ring_summary(current, None if health is None else health.config)
    return (
        *_check_host(),
        *_check_topology(current, ring, responding),
        *_check_safety(file, health),
        *_check_addresses(file, current),
        *_check_certificates(current, {node.entry.node for node in responding}),
        *unqueried,
        *_check_nodes(file, health),
    )


def _check_host() -> Iterator[CheckResult]:
    python = ".".join(map(str, sys.version_info[:3]))
    yield CheckResult("versions", "good", f"crescando {VERSION}, Python {python}")
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    if 0 <= soft < FILES_MIN:
        hard_limit = "unlimited" if hard == resource.RLIM_INFINITY else f"{hard:,}"
        yield CheckResult(
            "file limit",
            "warning",
            f"a process can open only {soft:,} files and sockets",
            f"raise it to {FILES_MIN:,} or more (the hard limit is {hard_limit}): ulimit -n {FILES_MIN}, "
            f"or LimitNOFILE={FILES_MIN} in a systemd unit",
        )
    else:
        yield CheckResult("file limit", "good", f"{soft:,} files and sockets")
    if importlib.util.find_spec("numba") is None and not is_bundled():
        yield CheckResult(
            "kernels", "warning", "numba is not installed: scans are slower", "pip install numba"
        )
    elif os.environ.get(VARIABLE) == "numpy":
        yield CheckResult("kernels", "good", f"using NumPy kernels, as set by {VARIABLE}")
    elif not is_bundled() and (reason := why_unsafe_cache(kernel_cache())):
        fix = "delete it, or set XDG_CACHE_HOME to a directory that only you can write"
        yield CheckResult("kernels", "warning", f"scans are slower, because {reason}", fix)
    elif compiling() is not None:
        yield CheckResult(
            "kernels", "good", "not compiled yet; `crescando up` compiles them once, in the background"
        )
    else:
        yield CheckResult("kernels", "good", "compiled")
    if importlib.util.find_spec("uvloop") is None:
        yield CheckResult(
            "sockets", "warning", "uvloop is not installed: networking uses more CPU", "pip install uvloop"
        )
    yield check_java()


def check_java() -> CheckResult:
    """Check the Java runtime that Spark would use."""
    home = os.environ.get("JAVA_HOME")
    binary = str(Path(home, "bin", "java")) if home else shutil.which("java")
    hint = f"install Java {JAVA_MIN} or newer, or set JAVA_HOME; only Spark requires it"
    if binary is None or not Path(binary).exists():
        where = f"JAVA_HOME is {home}, but {binary} does not exist" if home else "java was not found"
        return CheckResult("Java", "warning", f"{where}: Spark cannot be used on this host", hint)
    try:
        output = subprocess.run([binary, "-version"], capture_output=True, text=True, timeout=20, check=False)
    except (OSError, subprocess.TimeoutExpired) as error:
        return CheckResult("Java", "warning", f"could not run {binary}: {error}", hint)
    found = re.search(r'version "(\d+)(?:\.(\d+))?', output.stderr + output.stdout)
    if found is None:
        return CheckResult("Java", "warning", f"{binary} did not report its version", hint)
    # Versions before 9 have the form 1.8.
    version = int(found[2] or 0) if found[1] == "1" else int(found[1])
    if version < JAVA_MIN:
        return CheckResult("Java", "warning", f"{binary} is version {version}", hint)
    return CheckResult("Java", "good", f"{binary} is version {version}")


def _check_topology(
    file: ClusterFile, ring: RingSummary, responding: list[NodeHealth]
) -> Iterator[CheckResult]:
    groups = (
        x.described.routers for x in responding if x.described and x.host and x.host.lead == x.host.process
    )
    n_listed = sum(entry.role == "router" for entry in file.entries)
    n_configured = min(file.spec.routers, n_listed)
    n_routers = len(next(groups, ())) or n_configured
    n_supers = sum(entry.role == "super" for entry in file.entries)
    yield CheckResult(
        "cluster",
        "good",
        f"{n_routers} routers, {ring.n_members} storage processes, {n_supers} supervisors, replication "
        f"factor {ring.promised}",
    )
    has_hosts = len(file.hosts) > 1
    for what, n in (("routers", n_routers), ("supers", n_supers)):
        if what == "routers" and file.spec.consensus != "multipaxos":
            continue  # A plug-in can have other quorums, such as a majority in each site.
        if what == "routers" and n < 3 <= n_configured:
            yield CheckResult(
                "cluster",
                "warning",
                f"the voting routers are down to {n} of {n_configured}, which tolerates no further failure",
                "start the routers that are down; if they are running, see: crescando routers add",
            )
        elif n < 3:
            yield CheckResult(
                "cluster",
                "warning",
                f"{what}.count = {n} tolerates no failure",
                "run three; see: crescando hosts add, and: crescando routers add"
                if has_hosts
                else f"set {what}.count to 3",
            )
        elif n % 2 == 0 and (what == "routers" or not has_hosts):  # Each host has a supervisor.
            yield CheckResult(
                "cluster",
                "warning",
                f"{n} {what} tolerate no more failures than {n - 1}",
                "add or remove one with: crescando routers"
                if has_hosts
                else f"set {what}.count to {n - 1} or {n + 1}",
            )
    yield from _check_replicas(file, ring)
    if any(entry.monitoring for entry in file.entries) and (missing := missing_package()):
        yield CheckResult("monitoring", "fault", missing, "install it, or set monitoring.enabled = false")
    if not has_hosts:
        yield CheckResult(
            "cluster", "good", f"all nodes are on {file.hosts[0]}, which is a single point of failure"
        )


def _check_addresses(file: ClusterFile, current: ClusterFile) -> Iterator[CheckResult]:
    """Find local nodes that the roster has replaced, and nodes that other hosts cannot reach."""
    addresses = {entry.node: entry.address for entry in current.entries}
    for entry in file.launched if file.host else ():
        if (address := addresses.get(entry.node)) != entry.address:
            state = "was removed for good" if address is None else f"is registered at {address}"
            hint = "if this host was replaced or removed, disable its service"
            yield CheckResult("addresses", "warning", f"{entry.node} of this host {state}", hint)
    if (
        len(current.hosts) == 1
        or all(map(is_loopback, current.hosts))
        or not Components.of(file.spec).uses_tcp
    ):
        return
    for entry in current.entries:
        if is_loopback(entry.host):
            problem = f"other hosts cannot reach {entry.node} at {entry.address}"
            yield CheckResult(
                "addresses", "warning", problem, "restart it with its host's name in [addresses]"
            )
        elif not file.listen and _has_certificate(file, entry) and resolves_to_loopback(entry.host):
            problem = f"{entry.host} is a loopback address here, so other hosts cannot reach {entry.node}"
            yield CheckResult("addresses", "fault", problem, f'set cluster.listen = "*" in {file.path}')


def _has_certificate(file: ClusterFile, entry: NodeEntry) -> bool:
    return certificate_path(file.certificates, entry.role, entry.node).exists()


def _check_replicas(file: ClusterFile, ring: RingSummary) -> Iterator[CheckResult]:
    setting = file.spec.replication
    if ring.promised_after_restart != ring.promised:
        yield CheckResult(
            "cluster",
            "warning",
            f"cluster.replication has changed: after the next start, each row has {setting} replicas "
            f"instead of {ring.promised}, on {file.spec.storages} storage nodes",
            f"to keep the ring as it is, set cluster.replication to {ring.setting}",
        )
    elif ring.promised != setting:
        yield CheckResult(
            "cluster", "good", f"a move has changed the replication factor from {setting} to {ring.promised}"
        )
    if ring.promised < 2:
        yield CheckResult(
            "cluster",
            "warning",
            "rows are not replicated: a storage process failure loses data",
            "set cluster.replication to 3 or, while the cluster runs: crescando add-node --as replica",
        )
    # The replicas of a running cluster are counted by `_check_nodes`.
    n_holders = min(ring.n_members, sum(entry.role == "storage" for entry in file.remaining))
    if not ring.is_running and n_holders < ring.promised:
        yield CheckResult(
            "cluster",
            "warning",
            f"UNDER-REPLICATED: the ring has nodes for only {n_holders} of {ring.promised} replicas",
            "start the cluster with its missing nodes, or add one with: crescando add-node --as replica",
        )


def _check_safety(file: ClusterFile, health: Health | None) -> Iterator[CheckResult]:
    """Report a running cluster that protects its rows less than its file suggests."""
    if health is None or health.roster is None:
        return
    if conflict := file.durability_conflict(health.roster):
        if file.has_data_dir:
            yield CheckResult("cluster", "fault", conflict)
        else:
            yield CheckResult(
                "cluster",
                "warning",
                "the running cluster is in memory, and loses its rows when it stops; it then starts empty, "
                f"with the data directory {file.data_dir}",
                f'to keep the rows, use backup and restore; to stay in memory, set data_dir = "{IN_MEMORY}"',
            )
    if isinstance(config := health.config, Rubberband):
        wanted = file.spec.min_replicas or default_min_replicas(config.ring.promised)
        if config.min_replicas < min(wanted, config.ring.promised):
            yield CheckResult(
                "cluster",
                "warning",
                f"{config.min_replicas} of {config.ring.promised} replicas may acknowledge a write",
                f"run: crescando min-replicas {wanted}; to keep it, set cluster.min_replicas = {wanted}",
            )


def _check_certificates(file: ClusterFile, responding: set[str]) -> Iterator[CheckResult]:
    what = "certificates"
    folder = file.certificates
    if not folder.is_dir():
        hint = RENEWAL_HINT if file.host else f"run: crescando certs init --dir {folder}"
        yield CheckResult(what, "fault", f"directory {folder} does not exist", hint)
        return
    from crescando.certificates import AUTHORITY_KEY_FILE, check

    has_authority = (folder / AUTHORITY_KEY_FILE).exists()
    n_good = 0
    elsewhere = []
    for entry in file.entries:
        path = certificate_path(folder, entry.role, entry.node)
        if not path.exists():
            # A node that runs without this file was started from another folder.
            if (entry.node in responding and not file.host) or not file.is_local(entry):
                elsewhere.append(entry.node)
            elif not has_authority:
                yield CheckResult(what, "fault", f"{path} is missing", _certificate_hint(file, entry.node))
            # Otherwise the node issues it at startup.
            continue
        found = check(path)
        names = f"{entry.role}/{entry.node}", f"node/{entry.node}"
        if found.fault:
            yield CheckResult(what, "fault", f"{path}: {found.fault}", RENEWAL_HINT if file.host else "")
        elif not set(names) <= set(found.names):
            together = f"crescando certs issue --dir {folder} --together {path} {' '.join(names)}"
            yield CheckResult(
                what, "fault", f"{path} is valid only for {', '.join(found.names)}", f"run: {together}"
            )
        elif not found.expires_soon:
            n_good += 1
    yield from _check_expiry(file)
    if n_good:
        yield CheckResult(what, "good", f"{n_good} valid node certificates in {folder}")
    if elsewhere:
        yield CheckResult(what, "good", f"not checked for nodes on other hosts: {', '.join(elsewhere)}")
    elif has_authority:
        yield CheckResult(what, "good", f"the CA is in {folder}; node certificates are issued at startup")


def _check_expiry(file: ClusterFile) -> Iterator[CheckResult]:
    """Report the certificates of nodes and clients, and their authority, three months before they expire."""
    from crescando.certificates import check, node_files

    rotate = f"crescando certs rotate --dir {file.certificates}"
    expiring = [x for x in map(check, node_files(file.certificates)) if x.expires_soon and not x.fault]
    for found in expiring:
        if not found.expires_with_authority:
            text = f"{found.path} expires at {found.expires:%Y-%m-%d %H:%M} UTC"
            yield CheckResult(
                "certificates", "warning", text, RENEWAL_HINT if file.host else f"run: {rotate}"
            )
    if ends := [x.expires for x in expiring if x.expires and x.expires_with_authority]:
        yield CheckResult(
            "certificates",
            "warning",
            f"the authority and its certificates expire at {min(ends):%Y-%m-%d %H:%M} UTC",
            f"replace it where its key is, in three steps: {rotate} --authority",
        )


def _certificate_hint(file: ClusterFile, node: str) -> str:
    try:
        certificate_for(file, file.entry(node))
    except CrescandoError as error:
        return str(error).rpartition("; ")[2]
    return ""


def _check_nodes(file: ClusterFile, health: Health | None) -> Iterator[CheckResult]:
    reported = () if health is None else (path for node in health.nodes for path in node.set_aside)
    if paths := tuple(sorted({*set_aside_here(file), *reported})):
        yield CheckResult("stored data", "warning", describe_set_aside(paths), HINT)
    if health is None or not any(node.described for node in health.nodes):
        # A node that refuses this client is running, so its port is rightly in use.
        refusing = [node for node in (health.nodes if health else ()) if REFUSED in node.fault]
        yield from (_node_fault(file, node) for node in refusing)
        if not refusing:
            yield from _check_ports(file, is_queried=health is not None)
        if health is not None and not refusing and len(file.hosts) > 1:
            for host, node in {x.entry.host: x for x in health.nodes}.items():
                yield CheckResult("nodes", "warning", f"{host} {node.fault}", _node_hint(file, node))
        return
    for problem in health.problems:
        grade: Grade = "warning" if problem.kind == "under_replicated" else "fault"
        yield CheckResult("cluster", grade, problem.message, problem.hint)
    for warning in health.warnings:
        what = "versions" if warning.kind in ("mixed_versions", "upgrade_pending") else "cluster"
        yield CheckResult(what, "warning", warning.message, warning.hint)
    for node in health.nodes:
        if node.is_removed:
            yield CheckResult("nodes", "good", f"{node.entry.node} was removed from the cluster")
        elif node.fault:
            yield _node_fault(file, node)
    yield from _check_versions_and_clocks(health)
    if health.config is not None and health.config.failed:
        failed = ", ".join(map(str, sorted(health.config.failed)))
        yield CheckResult(
            "nodes",
            "fault",
            f"failed and not yet replaced on the ring: {failed}",
            "start a standby and run: "
            + " and ".join(f"crescando replace {process.node}" for process in sorted(health.config.failed))
            + "; or set healing.action to replace",
        )


def set_aside_here(file: ClusterFile) -> tuple[str, ...]:
    """Return the files that were set aside in the data directories on this host."""
    paths: list[str] = []
    for source in local_sources(file):
        with suppress(DiskError):  # The directory may belong to the service's user.
            paths += set_aside_paths(source)
    return tuple(paths)


def _node_fault(file: ClusterFile, node: NodeHealth) -> CheckResult:
    where = f"{node.entry.node} at {node.entry.address}"
    if OTHER_PROTOCOL in node.fault:
        return CheckResult(
            "versions",
            "fault",
            f"{where} runs a release of crescando with another protocol ({node.fault.partition(': ')[2]})",
            f"stop all hosts, and start them on one version (this one has {VERSION}); see the upgrade guide",
        )
    return CheckResult("nodes", "fault", f"{where} {node.fault}", _node_hint(file, node))


def _node_hint(file: ClusterFile, node: NodeHealth) -> str:
    if REFUSED in node.fault:
        return "check that this host has the cluster file and the certificates of the running cluster"
    if node.described is None and len(file.hosts) > 1:
        return f"check that {node.entry.host} is reachable and runs 'crescando up', and read the log there"
    if node.described is None:
        own = RUN_ROOT / file.name / f"{node.entry.node}.log"
        log = f"check {own}" if own.exists() else "check its log"
        return (
            f"{log}; if it is not restarted automatically, run: crescando up -f {file.path} --node "
            f"{node.entry.node}"
        )
    if node.host is None:
        return "if it waits for other nodes, start them, or check its log"
    if not node.host.is_running:
        return "restart the node; it rejoins as a new incarnation"
    return "check that a majority of the routers is running and reachable from this node"


def _check_versions_and_clocks(health: Health) -> Iterator[CheckResult]:
    """Compare the nodes' versions and clocks with this host's."""
    responding = [node for node in health.nodes if node.described is not None]
    versions = health.versions
    if list(versions.nodes) == [VERSION]:
        yield CheckResult(
            "versions", "good", f"all {len(responding)} responding nodes run crescando {VERSION}"
        )
    for version, names in versions.nodes.items():
        if version != VERSION:
            yield CheckResult(
                "versions",
                "warning",
                f"{', '.join(names)} {'runs' if len(names) == 1 else 'run'} crescando {version}, but this "
                f"host has {VERSION}",
                "run the same version on every node; see the upgrade guide",
            )
    for version, names in versions.clients.items():
        yield CheckResult("versions", "good", f"clients of crescando {version}: {', '.join(names)}")
    skewed = [node for node in responding if abs(node.skew_s) > SKEW_MAX_S]
    for node in skewed:
        direction = "ahead of" if node.skew_s > 0 else "behind"
        yield CheckResult(
            "clocks",
            "warning",
            f"the clock of {node.entry.node} is {abs(node.skew_s):.1f} s {direction} this host's",
            "synchronise the clocks with NTP (chrony or systemd-timesyncd)",
        )
    if not skewed:
        yield CheckResult("clocks", "good", f"all node clocks are within {SKEW_MAX_S:.0f} s of this host's")


def _check_ports(file: ClusterFile, *, is_queried: bool) -> Iterator[CheckResult]:
    """Check that the local nodes' ports are free; used when no node responds."""
    if not Components.of(file.spec).uses_tcp:
        return
    n_free = 0
    running = find_running(file.name)
    local = [x for x in file.remaining if file.is_local(x) or (file.listen and _has_certificate(file, x))]
    for entry in local:
        if (error := entry.bind_error(file.listen)) is None:
            n_free += 1
        elif error.errno == errno.EADDRINUSE and not is_queried:
            yield CheckResult(
                "ports", "warning", f"{entry.address} is in use, possibly by {entry.node} itself"
            )
        elif running is not None and entry.node in running.nodes:
            problem = f"{entry.node} is running, but does not respond at {entry.address}"
            yield CheckResult("nodes", "fault", problem, "check its log, and that this address leads here")
        else:
            problem = f"{entry.node} cannot listen at {entry.address}: {error.strerror}"
            yield CheckResult("ports", "fault", problem, bind_hint(file, error))
    if n_free:
        yield CheckResult(
            "ports", "good", f"no node is running; {n_free} of {len(local)} ports are free on this host"
        )
