"""Real nodes that each have a folder and a cluster file of their own, as on separate hosts."""

import os
import shutil
import subprocess
from pathlib import Path

import pytest

import crescando
from crescando.certificates import Authority
from crescando.cluster.nodes.server.lifecycle import EXIT_FAILED, EXIT_REFUSED
from crescando.common.children import python_command
from crescando.composition.durability.disk import MemoryDisk
from crescando.composition.durability.roster_file import ROSTER, RosterFile
from crescando.errors import RefusedError, SpecError
from tests.cluster.nodes.clusters import PATIENCE_S, free_ports, until
from tests.scale import full_only

pytestmark = pytest.mark.slow


class Folders:
    """The folders "s2" and "s2-new" both run the node s2."""

    def __init__(self, root):
        self.root, self.ports, self.running = root, {}, {}
        Authority.create(root / "certs")

    def found(self, nodes, replication=1, *, is_durable=True):
        self.founders, self.replication, self.is_durable = nodes.split(), replication, is_durable
        self.install(*self.founders)
        self.up(*self.founders, options=["--found"])
        with self.connect() as store:
            store.sql("CREATE TABLE t (id BIGINT PRIMARY KEY)")
            store.table("t").insert({"id": range(100)}).result()

    def install(self, *folders):
        """Give the nodes of some folders new ports, and write a cluster file into those folders only."""
        self.ports |= zip((each[:2] for each in folders), free_ports(len(folders)), strict=True)
        lines = [f"[cluster]\nreplication = {self.replication}\ncertificates = '../certs'"]
        lines += [] if self.is_durable else ["data_dir = ':memory:'"]
        for letter, table in zip("rsu", ("routers", "storages", "supers"), strict=True):
            count, listed = (sum(x[0] == letter for x in each) for each in (self.founders, self.ports))
            lines.append(f"[{table}]\ncount = {count}\nstandby = {listed - count}")
        lines.append("[supervision]\nsuspicion_s = 30\n[addresses]")
        lines += (f"{node} = '127.0.0.1:{port}'" for node, port in self.ports.items())
        for folder in folders:
            (self.root / folder).mkdir(exist_ok=True)
            (self.root / folder / "cluster.toml").write_text("\n".join(lines))

    def start(self, *folders, options=()):
        for folder in folders:
            with (self.root / folder / "log").open("w") as log:
                self.running[folder] = subprocess.Popen(
                    python_command("crescando", "up", "--node", folder[:2], *options),
                    cwd=self.root / folder,
                    env=os.environ | {"CRESCANDO_KERNELS": "numpy"},
                    stdout=log,
                    stderr=log,
                )

    def reports(self, words, *folders):
        for path in (self.root / folder / "log" for folder in folders):
            until(lambda path=path: words in path.read_text(), path.read_text)

    def up(self, *folders, options=()):
        self.start(*folders, options=options)
        self.reports("takes part", *folders)

    def fails(self, folder, words, options=()):
        self.start(folder, options=options)
        self.reports(words, folder)
        return self.running[folder].wait(PATIENCE_S)

    def kill(self, *folders):
        processes = [self.running.pop(folder) for folder in folders or list(self.running)]
        for process in processes:
            process.kill()
        for process in processes:
            process.wait()

    def connect(self, client="admin"):
        url = "crescando://" + ",".join(f"127.0.0.1:{port}" for port in self.ports.values())
        return crescando.connect(
            url, tls=self.root / "certs", client=client, connect_s=PATIENCE_S, timeout_s=PATIENCE_S
        )

    def count(self):
        with self.connect() as store:
            return store.table("t").count()

    def outgrow_s1(self):
        """Stop a cluster in which only s2, which the founders' files lack, has the last 50 rows."""
        self.found("r1 s1 u1")
        self.install("s2")
        self.up("s2")
        with self.connect() as store:
            store.cluster.expand("s2", replication=2).result()
            self.kill("s1")
            store.table("t").insert({"id": range(100, 150)}).result()
        self.kill()


@pytest.fixture
def hosts(tmp_path):
    folders = Folders(tmp_path)
    yield folders
    folders.kill()


def test_a_session_follows_a_moved_node_and_the_former_host_is_refused(hosts):
    hosts.found("r1 s1 s2 u1", 2)
    with hosts.connect() as store:
        hosts.kill("s1")
        hosts.install("s1-new")
        hosts.up("s1-new")
        hosts.kill("s2")
        assert store.table("t").count() == 100
        assert hosts.fails("s1", "was replaced by s1 at") == EXIT_REFUSED

        with pytest.raises(SpecError, match="s2 has a ring position"):
            store.cluster.remove_node("s2")
        until(lambda: store.cluster.config().failed, "s2 is expelled")
        store.cluster.contract("s2", replication=1).result()
        store.cluster.remove_node("s2")
        assert hosts.fails("s2", "removed from the cluster for good") == EXIT_REFUSED


@full_only
@pytest.mark.parametrize("is_durable", [True, False])
def test_a_session_outlives_all_addresses_of_its_routers(hosts, is_durable):
    hosts.found("r1 r2 r3 s1 u1", is_durable=is_durable)
    with hosts.connect() as store:
        for node in ("r1", "r2", "r3"):
            hosts.kill(node)
            hosts.install(f"{node}-new")
            hosts.up(f"{node}-new")
        assert store.table("t").count() == 100
        assert hosts.fails("r3", "was replaced", ["--found"]) == EXIT_REFUSED
        assert hosts.fails("r3", "another r3 is running", ["--replace"]) == EXIT_FAILED
        hosts.kill("r3-new")
        hosts.up("r3", options=["--replace"])
        assert store.table("t").count() == 100


@full_only
def test_removed_nodes_of_every_role_are_not_awaited(hosts):
    hosts.found("r1 r2 r3 s1 u1 u2 u3")
    hosts.kill("r3", "u3")
    with hosts.connect("app") as store, pytest.raises(RefusedError):
        store.cluster.remove_node("u3")
    with hosts.connect() as store:
        for node in ("r3", "u3", "r2", "u2", "r3"):
            store.cluster.remove_node(node, timeout_s=PATIENCE_S)
        with pytest.raises(SpecError, match="r1 is the last node"):
            store.cluster.remove_node("r1")
    hosts.kill()
    hosts.up("r1", "s1", "u1")
    assert hosts.count() == 100


@full_only
def test_directories_without_a_roster_wait_for_the_nodes_in_their_logs(hosts):
    hosts.outgrow_s1()
    for path in hosts.root.glob(f"*/data/*/{ROSTER}"):
        path.unlink()
    hosts.start("r1", "s1", "u1")
    hosts.reports("recovery needs s2", "r1", "s1", "u1")
    hosts.up("s2")
    assert hosts.count() == 150


@full_only
def test_giving_up_the_latest_replica_needs_the_option(hosts):
    hosts.outgrow_s1()
    shutil.rmtree(hosts.root / "s2" / "data")
    hosts.start("r1", "u1", "s1", "s2")
    logs = [hosts.root / node / "log" for node in ("s1", "s2")]
    until(lambda: any("may hold later writes" in each.read_text() for each in logs), "the start is refused")
    hosts.kill("s1", "s2")
    hosts.up("s1", options=["--without", "s2"])
    assert hosts.count() == 100


@full_only
def test_a_whole_cluster_moves_away_and_back(hosts):
    hosts.found("r1 s1 u1")
    ports, original = dict(hosts.ports), (hosts.root / "r1" / "cluster.toml").read_text()
    hosts.kill()
    hosts.install(*ports)
    hosts.up(*ports)
    hosts.kill()
    hosts.ports = ports
    for node in ports:
        (hosts.root / node / "cluster.toml").write_text(original)
    hosts.up(*ports)
    assert hosts.count() == 100


def test_a_stored_roster_keeps_opening_and_a_damaged_one_is_ignored(caplog):
    disk, content = MemoryDisk(), (Path(__file__).parent / ROSTER).read_bytes()
    disk.write(ROSTER, content)
    stored = RosterFile(disk)
    assert [each.standing for each in stored.roster.nodes] == ["member", "member", "removed", "member"]
    assert (stored.roster.get("s1").incarnation, stored.layout.members) == (2, ("s1.2",))
    for damaged in (b"", content[:-9], b"\xff" + content, content.replace(b"removed", b"gone"), b"[" * 9999):
        disk.write(ROSTER, damaged)
        assert RosterFile(disk).roster is None
    assert caplog.text.count("is ignored") == 5
