"""Every setting in the manual reaches the code that it configures, in an embedded store and on nodes.

The settings are enumerated from the manual. Each limit gets a value other than its default. Running code must
then read that value or, if only a rare event needs it, hold it in an object whose class reads it. Every other
setting needs a probe of its effect, or a test in `ELSEWHERE`.
"""

import dataclasses
import gc
import inspect
import json
import pkgutil
import re
import sys
import threading
from contextlib import ExitStack, closing, contextmanager
from functools import cache
from pathlib import Path

import pytest

import crescando
from crescando.certificates import Authority
from crescando.cluster import remote
from crescando.cluster.nodes.client_limits import remote_limits
from crescando.cluster.nodes.clusterfile import read_cluster_file
from crescando.cluster.nodes.credentials import certificate_for, observer_credentials
from crescando.cluster.nodes.discovery import Connections
from crescando.cluster.nodes.monitor.endpoints import MonitoringServer
from crescando.cluster.nodes.monitor.health import fetch_health
from crescando.cluster.nodes.server.node import Node
from crescando.engine.kv import KvEngine
from crescando.errors import CrescandoError
from crescando.roles.protocol.discovery import NodeStatus
from crescando.spec import ClientLimits, ClusterSpec, StorageLimits, SuperTiming
from crescando.transport.credentials import FileCredentials
from crescando.transport.sockets import SocketTransport
from tests.cluster.nodes.clusters import PATIENCE_S, free_ports, write_cluster

ROOT = Path(__file__).parents[3]
MANUAL = (ROOT / "docs/reference/settings.md").read_text()

TABLES = {
    section.partition("\n")[0].lower(): pkgutil.resolve_name(name)
    for section in MANUAL.split("\n## ")
    for name in re.findall(r"\{defaults\} (\S+)", section)
    if not name.endswith(".ClusterSpec")
}
"""The class of each table of limits in a cluster file."""

PARTS = {
    x.name: x.default_factory for x in dataclasses.fields(ClusterSpec) if x.default_factory in TABLES.values()
}

CHOSEN = {"sync": "os", "action": "shrink", "is_on": True, "request_bytes": 1 << 20, "suspicion_s": 40.0}

PLUMBING = ("crescando.spec", "crescando.composition.assembly", "crescando.cluster.nodes.cl", "dataclasses")
"""Prefixes of the modules that only validate and pass on settings."""


@cache
def configured(kind):
    """Return limits in which no setting has its default."""
    values = {}
    for name, default in dataclasses.asdict(kind()).items():
        values[name] = CHOSEN.get(name) or (default + 1 if isinstance(default, int) else default * 1.125)
    if kind is StorageLimits:
        values["memory_bytes"] = 1 << 30
    return kind(**values)


def expected(kind):
    values = dataclasses.asdict(configured(kind))
    if kind is StorageLimits:  # The manual describes this override.
        values["lease_s"] = configured(SuperTiming).suspicion_s / 2
    return values


@pytest.fixture
def reads(monkeypatch):
    """Each read of a setting by the product, as the limits, the setting's name and the reader's class."""
    seen = {}

    def read(self, name):
        value, caller = object.__getattribute__(self, name), sys._getframe(1)
        module = caller.f_globals.get("__name__", "")
        is_use = module.startswith("crescando.") and not module.startswith(PLUMBING)
        if is_use and not name.startswith("_") and caller.f_code.co_name not in ("__post_init__", "__eq__"):
            reader = type(caller.f_locals.get("self"))
            seen[id(self), name, reader] = self, name, reader
        return value

    for kind in TABLES.values():
        monkeypatch.setattr(kind, "__getattribute__", read)
    return seen.values()


def holders(roots):
    """Yield the limits that are reachable from some objects, each with the class of its holder."""
    pending, seen = [(root, type(root)) for root in roots], set()
    while pending:
        parent, owner = pending.pop()
        for child in gc.get_referents(parent):
            kind = type(child)
            if kind in TABLES.values():
                yield child, owner
            elif id(child) not in seen and kind is not ClusterSpec:
                seen.add(id(child))
                if kind in (dict, list, tuple):
                    pending.append((child, owner))
                elif kind.__module__.startswith("crescando."):
                    pending.append((child, kind))


@cache
def attributes_read_by(owner):
    classes = (each for each in owner.__mro__ if each.__module__.startswith("crescando."))
    return {name for each in classes for name in re.findall(r"\w\.(\w+)\b(?!\.)", inspect.getsource(each))}


def ignored(kinds, roots, reads):
    """Return the settings whose values no code uses, or for which some object holds another value."""
    held, reads, names = list(holders(roots)), list(reads), []
    for kind in kinds:
        own = [(limits, owner) for limits, owner in held if type(limits) is kind]
        # Some holders, such as a range transfer, no longer exist.
        used = [(limits, {name, *attributes_read_by(x)}) for limits, name, x in reads if type(limits) is kind]
        used += [(limits, attributes_read_by(owner)) for limits, owner in own]
        for name, value in expected(kind).items():
            is_used = any(name in read and getattr(limits, name) == value for limits, read in used)
            if not is_used or any(getattr(limits, name) != value for limits, _ in own):
                names.append(f"{kind.__name__}.{name}")
    return names


def exercise(store):
    table = store.create_table("t", like={"k": [1], "s": [""]}, primary_key="k")
    table.insert({"k": 1, "s": "a"}).result()
    store.cluster.rebalance("storage/s1", at=1 << 60).result(PATIENCE_S)
    assert table.count() == 1
    with pytest.raises(CrescandoError, match=r"bytes|MiB"):
        table.insert({"k": 2, "s": "x" * 2 * CHOSEN["request_bytes"]}).result()


@contextmanager
def running(file):
    with ExitStack() as stack:
        nodes = [
            Node(file, x, FileCredentials(certificate_for(file, x)), compiles=False) for x in file.entries
        ]
        for node in nodes:
            stack.callback(node.stop, PATIENCE_S)
            node.start()
        for node in nodes:
            node.wait_ready(PATIENCE_S)
        yield nodes


def test_manual_lists_every_class_of_limits():
    defaults = ClusterSpec()
    parts = {
        x.name for x in dataclasses.fields(defaults) if dataclasses.is_dataclass(getattr(defaults, x.name))
    }
    assert parts == PARTS.keys()


def test_limits_reach_an_embedded_store(tmp_path, reads):
    spec = ClusterSpec(storages=2, **{name: configured(kind) for name, kind in PARTS.items()})
    with crescando.open(tmp_path, spec=spec) as store:
        exercise(store)
        cores = [each.core for each in (store.cluster.default, *store.cluster._processes.values())]
        only_on_nodes = {"SuperTiming.slow_s", "HealingPolicy.probation_s", "HealingPolicy.verify_s"}
        assert set(ignored(PARTS.values(), cores, reads)) <= only_on_nodes


def test_limits_reach_the_clients_of_a_served_store(tmp_path, monkeypatch):
    with crescando.open(tmp_path, spec=ClusterSpec(client=configured(ClientLimits))) as served:
        served.serve()
        with crescando.connect(tmp_path) as store:
            assert store.cluster.default.core.limits == configured(ClientLimits)
        # The check must find a planted client that keeps its defaults.
        monkeypatch.setattr(remote, "remote_limits", lambda status: ClientLimits())
        with crescando.connect(tmp_path) as store:
            assert len(ignored([ClientLimits], [store.cluster.default.core], ())) == len(
                expected(ClientLimits)
            )


def test_limits_in_a_cluster_file_reach_nodes_and_remote_clients(tmp_path, reads):
    path = write_cluster(tmp_path, routers=1, storages=2, supers=1, data_dir=tmp_path / "data").path
    source = (
        path.read_text()
        .replace("[healing]\naction = 'wait'\n", "")
        .replace("replication = 2", "replication = 1")
    )
    for table, kind in TABLES.items():
        values = dataclasses.asdict(configured(kind))
        source += f"[{table}]\n" + "".join(f"{key} = {json.dumps(value)}\n" for key, value in values.items())
    path.write_text(source)
    file = read_cluster_file(path)
    url = f"crescando://{file.entries[0].address}"
    with (
        running(file) as nodes,
        crescando.connect(url, tls=file.certificates, client="admin", connect_s=PATIENCE_S) as store,
    ):
        exercise(store)
        roots = [x for node in nodes for x in (node._processes[node.me].core, node._transport)]
        assert ignored(TABLES.values(), [store.cluster.default.core, *roots], reads) == []


@pytest.mark.parametrize(
    ("sent", "request_bytes", "batch_bytes"),
    [
        ({"of_a_later_release": 1}, 100 << 20, 4 << 20),
        ({"request_bytes": 1000, "batch_bytes": 500}, 1000, 500),
        ({"request_bytes": 1 << 30, "batch_bytes": 1 << 30}, 100 << 20, 16 << 20),
    ],
)
def test_remote_limits_stay_within_those_of_the_network(sent, request_bytes, batch_bytes):
    limits = remote_limits(NodeStatus("", 1, 0.0, (), (), b"", (), 100 << 20, client_limits=sent))
    assert (limits.request_bytes, limits.batch_bytes) == (request_bytes, batch_bytes)


# The settings that are not limits.


def hosted(processes, role):
    return [processes[me] for me in processes.of_role(role)]


def may_reuse(processes):
    return hosted(processes, "storage")[0].engine._programs.resources.may_reuse


def labels_of_s1(config):
    return config.labels_of(min(config.storages))


SPEC_PROBES = {
    "routers": (3, lambda cluster: len(cluster.routers()) == 3),
    "storages": (3, lambda cluster: len(cluster.config().storages) == 3),
    "supers": (2, lambda cluster: len(cluster.config().supers) == 2),
    "replication": (2, lambda cluster: cluster.config().ring.replication == 2),
    "standby_routers": (1, lambda cluster: len(hosted(cluster._processes, "router")) == 2),
    "scan_threads": (5, lambda cluster: cluster._team.width == 5),
    "engine": ("kv", lambda cluster: type(hosted(cluster._processes, "storage")[0].engine) is KvEngine),
    "routing": ("broadcast", lambda cluster: cluster.config().plugin.name == "broadcast"),
    "labels": ({"s1": {"rack": "a"}}, lambda cluster: labels_of_s1(cluster.config()) == {"rack": "a"}),
    "min_replicas": (2, lambda cluster: cluster.config().membership.min_replicas == 2),
    "reuse": (False, lambda cluster: not may_reuse(cluster._processes)),
}

ELSEWHERE = {
    "plugins/regions/tests/test_regions.py": ("placement", "cluster.placement"),
    "plugins/static/tests/test_static.py": ("cluster.routing",),
    "plugins/unix/tests/test_unix.py": ("transport", "cluster.transport", "options"),
    "plugins/postgres/tests/test_postgres_command.py": ("CRESCANDO_PASSWORD", "CRESCANDO_READONLY_PASSWORD"),
    "plugins/postgres/tests/test_postgres_follow_start.py": ("CRESCANDO_SOURCE_PASSWORD",),
    "tests/tools/cli/test_shell.py": ("CRESCANDO_HISTORY",),
    "tests/composition/test_components.py": ("consensus", "cluster.consensus", "cluster.engine"),
    "tests/composition/durability/test_volumes.py": ("cluster.without",),
    "tests/compute/warming/test_warming.py": (
        "CRESCANDO_KERNELS",
        "CRESCANDO_KERNEL_CACHE",
        "XDG_CACHE_HOME",
    ),
    "tests/cluster/nodes/test_operations.py": ("cluster.restart",),
    "tests/query/execute/analytic/test_memory_limit.py": ("CRESCANDO_MEMORY", "CRESCANDO_QUERY_MEMORY"),
    "tests/spark/test_environment.py": ("CRESCANDO_URL", "CRESCANDO_TLS"),
}
"""The tests of the settings that need a plug-in or another process."""

TESTED_ELSEWHERE = {name for names in ELSEWHERE.values() for name in names}


@pytest.mark.parametrize("name", SPEC_PROBES)
def test_setting_of_an_embedded_store_has_its_effect(name):
    value, has_effect = SPEC_PROBES[name]
    with crescando.open(spec=ClusterSpec(**{"storages": 2, name: value})) as store:
        assert has_effect(store.cluster)


def test_every_argument_and_environment_variable_has_a_test():
    documented = {x.name for x in dataclasses.fields(ClusterSpec)} | set(
        re.findall(r"`([A-Z]+_\w+)`", MANUAL)
    )
    assert documented - {*PARTS, *SPEC_PROBES, *TESTED_ELSEWHERE} == set()
    for path, names in ELSEWHERE.items():
        assert [x for x in names if x.rpartition(".")[2] not in (ROOT / path).read_text()] == []


def documented_keys():
    """Yield the keys of the manual's cluster file, other than limits; a table of free keys counts as one."""
    source = (ROOT / "docs/examples/cluster.toml").read_text()
    for section in re.split(r"(?m)^(?:# )?\[", source)[1:]:
        table = re.match(r"\w+", section)[0]
        if table in ("addresses", "labels", "options"):
            yield table
        elif table not in TABLES:
            yield from (f"{table}.{key}" for key in re.findall(r"(?m)^(?:# )?(\w+) =", section))


def test_every_other_key_of_a_cluster_file_has_its_effect(tmp_path, monkeypatch):
    r1, s1, s2, u1, u2, s3, r2, metrics, *others = free_ports(14)
    ports = ", ".join(map("{} = {}".format, ("s1", "s2", "s3", "u1", "u2", "r2"), others))
    (tmp_path / "cluster.toml").write_text(
        f"""
        routers = {{ count = 1, standby = 1, host = "localhost", port = {r1} }}
        supers = {{ count = 1, standby = 1, host = "localhost", port = {u1} }}
        labels.s1.rack = "a"
        supervision.suspicion_s = 40
        [storages]
        count = 2
        standby = 2
        host = "localhost"
        port = {s1}
        scan_threads = 3
        reuse = false
        [monitoring]
        enabled = true
        host = "localhost"
        port_offset = {metrics - r1}
        ports = {{ {ports} }}
        [addresses]
        r2 = "127.0.0.1:{r2}"
        s2 = "127.0.0.1:{s2}"
        s3 = "127.0.0.1:{s3}"
        u2 = "127.0.0.1:{u2}"
        [cluster]
        name = "probed"
        replication = 2
        min_replicas = 2
        certificates = "keys"
        data_dir = "rows"
        meter = true
        listen = "127.0.0.1"
        host = "localhost"
        unused = ["s4"]
        """
    )
    monkeypatch.chdir(tmp_path)
    bound = set()
    listen, start = SocketTransport.listen, MonitoringServer.start
    monkeypatch.setattr(SocketTransport, "listen", lambda self, at: bound.add(at) or listen(self, at))
    monkeypatch.setattr(MonitoringServer, "start", lambda self, *at: bound.add(at) or start(self, *at))
    Authority.create(tmp_path / "keys", cluster="probed")
    file, url = read_cluster_file("cluster.toml"), f"crescando://127.0.0.1:{r1}"
    with running(file) as nodes, crescando.connect(url, tls="keys", connect_s=PATIENCE_S) as store:
        cluster, by_name = store.cluster, {node.me.node: node for node in nodes}
        config, storage = cluster.config(), by_name["s1"]
        effects = {
            "cluster.name": cluster.name == "probed",
            "cluster.replication": config.ring.replication == 2,
            "cluster.min_replicas": config.min_replicas == 2,
            "cluster.certificates": (tmp_path / "keys/storage-s1.pem").exists(),
            "cluster.data_dir": (tmp_path / "rows/s1/store.json").exists(),
            "cluster.meter": storage._processes._meter is not None,
            "cluster.listen": ("127.0.0.1", s1) in bound,
            "cluster.host": [each.node for each in file.launched] == ["r1", "s1", "u1"],
            "cluster.unused": "s4" not in by_name,
            "routers.count": len(cluster.members()) == 1,
            "storages.count": len(config.ring.processes) == 2,
            "supers.count": "u3" not in by_name,
            "storages.scan_threads": storage._team.width == 3,
            "storages.reuse": not may_reuse(storage._processes),
            "addresses": cluster.address_of("s2") == f"127.0.0.1:{s2}",
            "labels": labels_of_s1(config) == {"rack": "a"},
            "monitoring.ports": ("localhost", others[0]) in bound,
        }
        for key in ("enabled", "host", "port_offset"):
            effects[f"monitoring.{key}"] = ("localhost", metrics) in bound
        for table, first, port, standby in (
            ("routers", "r1", r1, "r2"),
            ("storages", "s1", s1, "s3"),
            ("supers", "u1", u1, "u2"),
        ):
            effects[f"{table}.host"] = cluster.address_of(first).startswith("localhost:")
            effects[f"{table}.port"] = ("127.0.0.1", port) in bound
            effects[f"{table}.standby"] = bool(cluster.address_of(standby))
    assert sorted(x for x in effects if effects[x]) == sorted(set(documented_keys()) - TESTED_ELSEWHERE)


def durable_cluster(folder, storages):
    file = write_cluster(folder, routers=1, storages=storages, supers=1)
    return dataclasses.replace(file, data_dir=folder / "data")


def test_the_storage_nodes_of_a_host_divide_its_cores(tmp_path, monkeypatch):
    def helpers():
        return {each for each in threading.enumerate() if each.name.startswith("crescando-scan-part")}

    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr("crescando.cluster.nodes.server.node.usable_cores", lambda: 10)
    before = helpers()
    with running(durable_cluster(tmp_path, storages=3)):
        # Each node has three cores: one for its scan thread, and two for helpers.
        assert len(helpers() - before) == 3 * 2


def test_polling_keeps_its_connections(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    file = durable_cluster(tmp_path, storages=1)
    dialling, dial = [], SocketTransport.connect

    def recording(*arguments):
        dialling.append(threading.current_thread().name)
        return dial(*arguments)

    with running(file) as nodes, closing(Connections()) as connections:
        monkeypatch.setattr(SocketTransport, "connect", recording)
        for _ in range(3):
            health = fetch_health(file, observer_credentials(file.certificates), connections)
            assert all(node.described for node in health.nodes)
        assert dialling.count("crescando-asking") == len(nodes)
