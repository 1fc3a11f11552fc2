"""``crescando hosts``, and the launcher and the commands in a host's folder."""

import asyncio
import json
import os
import shutil
import subprocess
from contextlib import ExitStack, chdir
from dataclasses import replace
from datetime import timedelta
from pathlib import Path

import msgspec
import pytest

from crescando.certificates import Authority
from crescando.cluster.nodes import discovery
from crescando.cluster.nodes.clusterfile import read_cluster_file
from crescando.cluster.nodes.launch import revocation
from crescando.cluster.nodes.launch.additions import add_storage
from crescando.cluster.nodes.launch.host_folders import write_folder
from crescando.cluster.nodes.launch.launcher import Launcher
from crescando.cluster.nodes.launch.rolling import RollingRestart
from crescando.cluster.nodes.monitor.causes import Causes
from crescando.cluster.nodes.monitor.health import Health, NodeHealth
from crescando.cluster.nodes.recovery.genesis import founding_genesis
from crescando.common.children import python_command
from crescando.errors import CrescandoError, SpecError
from crescando.roles.protocol.discovery import NodeStatus, ProcessState, Vitals
from crescando.routing.roster import NodeRecord
from crescando.routing.store import decode_config
from crescando.tools.cli.clusters import connected
from crescando.tools.cli.main import main
from crescando.transport.credentials import FileCredentials
from tests.cluster.nodes.clusters import PATIENCE_S, free_ports, until, write_cluster
from tests.scale import full_only

A, B, C, D = (f"127.0.0.{i}" for i in range(2, 6))


@pytest.fixture(autouse=True)
def directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("CRESCANDO_KERNELS", "numpy")


def addresses(folder="."):
    return {entry.node: entry.address for entry in read_cluster_file(f"{folder}/cluster.toml").entries}


def contents(folder="."):
    return {str(x.relative_to(folder)): x.read_bytes() for x in Path(folder).rglob("*") if x.is_file()}


def test_each_folder_has_only_the_keys_of_its_host():
    assert main(["hosts", "init", "DB1.example", "[FD00::2]", "10.0.0.3"]) == 0
    assert set(contents("hosts/fd00__2")) == {
        "cluster.toml",
        "crescando.service",
        *(f"certs/{name}.pem" for name in ("router-r2", "storage-s2", "super-u2")),
    }
    named, literal = (read_cluster_file(f"hosts/{x}/cluster.toml") for x in ("db1.example", "fd00__2"))
    assert [entry.address for entry in literal.launched] == [f"[fd00::2]:{x}" for x in (7401, 7421, 7461)]
    assert (named.listen, literal.listen, named.data_dir, named.spec.replication) == (
        "*",
        "",
        Path("data"),
        3,
    )


def test_a_folder_loses_the_keys_of_nodes_that_it_no_longer_runs():
    assert main(["hosts", "init", "db1", "db2", "db3"]) == 0
    shutil.copy("hosts/db2/certs/storage-s2.pem", "hosts/db1/certs")
    file = read_cluster_file("cluster.toml")
    write_folder(file, file.path.read_text(), "db1", Authority("certs"), timedelta(days=1))
    assert set(contents("hosts/db1/certs")) == {"router-r1.pem", "storage-s1.pem", "super-u1.pem"}


@pytest.mark.parametrize(
    ("words", "message"),
    [
        ("db1 DB1", "named twice"),
        ("db1 localhost", "loopback"),
        ("db1 ::1", "loopback"),
        *((host, "no host name") for host in ("../x", "..", "db1:7401", "0.0.0.0", "10.0.0.256", "a,b")),
        ("db1 --replication 2", "needs as many storage"),
        ("db1 --port 65500", "port of 1 to 65535"),
        ("db1 --name a/b", "cluster.name"),
        ("db1 --days 0", "--days"),
    ],
)
def test_invalid_arguments_write_nothing(words, message, capsys):
    assert main(["hosts", "init", *words.split()]) == 2
    assert message in capsys.readouterr().err
    assert os.listdir() == []


@pytest.fixture
def roster(monkeypatch):
    """The file has db1 to db3. The simulated nodes report that db2 has moved to db7, and s5 was removed."""
    assert main(["hosts", "init", "db1", "db2", "db3"]) == 0
    roster = founding_genesis(read_cluster_file("cluster.toml")).roster
    for record in map(roster.get, ("r2", "s2", "u2")):
        roster = roster.granted(msgspec.structs.replace(record, address=("db7", record.address[1])), 2)
    roster = roster.changed(NodeRecord("storage", "s5", ("db5", 7421), standing="removed"))
    status = NodeStatus("", 1, 0, (), (), b"", (), readiness="recovery needs s9", roster=roster)
    reply = discovery.NodeReply(status, 0, 0)
    monkeypatch.setattr(discovery, "describe_all", lambda _, __, nodes, ___: dict.fromkeys(nodes, reply))
    return roster


def test_changes_follow_the_roster_and_touch_no_other_folder(roster, capsys):
    before = contents("hosts/db1")
    for _ in range(2):
        assert main(["hosts", "add", "db8"]) == 0
    storages = {node: address for node, address in addresses("hosts/db8").items() if node[0] == "s"}
    assert storages == {"s1": "db1:7421", "s2": "db7:7421", "s3": "db3:7421", "s6": "db8:7421"}
    assert addresses() == addresses("hosts/db8")
    assert main(["hosts", "replace", "db7", "db2"]) == 0
    assert "up --replace" in capsys.readouterr().err
    assert addresses()["u2"] == "db2:7461"
    assert contents("hosts/db1") == before


@pytest.mark.parametrize(
    "words",
    ["init db9", "add db7", "add 127.0.0.1", "replace db2 db9", "replace db1 db3", "renew --revoke db9"],
)
def test_refused_change_writes_nothing(roster, words):
    before = contents()
    assert main(["hosts", *words.split()]) == 2
    assert contents() == before


def test_added_node_gets_an_unused_name_and_no_loopback_address(roster):
    file = read_cluster_file("hosts/db1/cluster.toml")
    for address, message in (
        (None, "several hosts"),
        ("localhost:1", "loopback"),
        ("db7:7421", "s2 already"),
    ):
        with pytest.raises(SpecError, match=message):
            add_storage(file, address, roster)
    changed, entry = add_storage(file, "db7:7422", roster)
    assert (entry.node, changed.hosts) == ("s6", ("db1", "db2", "db3", "db7"))


def test_revocation_covers_superseded_certificates_but_not_their_successors(roster):
    def credentials(number):
        return FileCredentials(f"hosts/db{number}/certs/storage-s{number}.pem")

    issued = [credentials(3).certificate]
    for options in ([], ["--revoke", "db3"]):
        assert main(["hosts", "renew", *options]) == 0
        issued.append(credentials(3).certificate)
    assert [bool(credentials(1).denial_of(each)) for each in issued] == [True, True, False]


def test_node_that_has_missed_a_revocation_is_reported():
    def warnings(*lists):
        replies = {
            f"s{i}": NodeStatus("", 1, 0, (), (), b"", (), vitals=Vitals(denied=frozenset(denied)))
            for i, denied in enumerate(lists, start=1)
        }
        return [(each.kind, each.message.split()[0]) for each in Causes({}, replies, None).warnings()]

    assert warnings({"ab"}, {"ab"}) == []
    assert warnings({"ab"}, set()) == [("revocation_incomplete", "s2")]


def test_revocation_names_the_release_of_a_node_that_cannot_be_told(monkeypatch):
    class OldNode:
        async def ask(self, _):
            return NodeStatus("", 1, 0, (), (), b"", (), level=11)

    async def run(work):
        return await work(OldNode(), None)

    monkeypatch.setattr(revocation, "as_client", lambda _file, _credentials, work: asyncio.run(run(work)))
    assert revocation.announce(None, None, ["s1"], ("ab",)) == {"s1": "it runs crescando 0.8.0"}


def test_old_copy_of_the_directory_is_reported(roster, monkeypatch, capsys):
    status = NodeStatus("", 1, 0, (), (), b"", (), roster=roster, vitals=Vitals(denied=frozenset({"ab"})))
    reply = discovery.NodeReply(status, 0, 0)
    monkeypatch.setattr(discovery, "describe_all", lambda _, __, nodes, ___: dict.fromkeys(nodes, reply))
    for is_outdated in (True, False):
        assert main(["hosts", "renew"]) == 0
        assert ("an old copy" in capsys.readouterr().err) == is_outdated
        Path("certs/denied.txt").write_text("AB\n")


def test_reports_on_a_replaced_host(roster, capsys):
    with chdir("hosts/db2"):
        assert [main([command]) for command in ("status", "doctor", "ring")] == [1, 1, 2]
    output = capsys.readouterr()
    assert "s1 at db1:7421 is waiting for other nodes: recovery needs s9" in output.out
    assert "s2 of this host is registered at db7:7421" in output.out
    assert "run this command on the operator's machine" in output.err


def test_rolling_restart_by_host_ends_with_the_leader():
    assert main(["hosts", "init", "db1", "db2", "db3"]) == 0
    file, restarted = read_cluster_file("cluster.toml"), []
    config, lead = decode_config(founding_genesis(file).config), file.entry("r1").process

    def health():
        processes = {x: x.process._replace(incarnation=1 + restarted.count(x.host)) for x in file.entries}
        nodes = (
            NodeHealth(x, ProcessState(me, True, True, "", lead, 0, {}), "") for x, me in processes.items()
        )
        return Health(file.name, tuple(nodes), lead, config)

    rolling = RollingRestart(file, health, lambda x: restarted.append(x.host), print, print, 0, by_host=True)
    rolling.run()
    assert restarted == ["db2", "db3", "db1"]
    file = replace(file, entries=tuple(replace(x, host="db1") if x.node == "r2" else x for x in file.entries))
    with pytest.raises(SpecError, match="db1: the routers would lose their majority"):
        rolling.run()
    assert len(restarted) == 3


# Launchers of scripted nodes.


@pytest.fixture
def launch(monkeypatch):
    monkeypatch.setenv("PYTHONPATH", str(Path(__file__).parents[3]))

    def run(file, statuses, **options):
        for node, status in statuses.items():
            Path(f"{node}.exit").write_text(str(status))
        launcher = Launcher(file, module="tests.cluster.nodes.scripted", **options)
        with launcher.running():
            is_ready = launcher.wait_ready(PATIENCE_S)
        return is_ready, launcher.exit_status

    return run


def init(*words):
    assert main(["hosts", "init", *words, "--port", str(free_ports(1)[0])]) == 0


def test_host_restarts_a_starting_node_without_its_options_and_stops_in_order(launch, monkeypatch):
    init(A, B, C)
    monkeypatch.chdir(f"hosts/{A}")
    file = read_cluster_file("cluster.toml").giving_up(["s2"])
    assert launch(file, {"s1": 3}, founds=True, replaces=True) == (True, 0)
    events = Path("events").read_text().splitlines()
    assert [x for x in events if "s1 started" in x] == [
        "s1 started --found --replace --without s2",
        "s1 started",
    ]
    assert events[4:] == ["s1 stopped", "u1 stopped", "r1 stopped"]

    Path("events").unlink()
    assert launch(file, {"r1": 5, "s1": 5, "u1": 5}) == (False, 5)
    assert "--found" not in Path("events").read_text()


def test_unusable_certificate_fails_the_start_of_a_host(capsys):
    init(A)
    with chdir(f"hosts/{A}"):
        Path("certs/storage-s1.pem").chmod(0o644)
        assert main(["up", "-d", "--found", "--replace", "--timeout", "5"]) == 2
    assert "chmod 600" in capsys.readouterr().err


def test_whole_cluster_starts_without_a_refused_node_but_not_without_a_failed_one(launch, capsys):
    file = write_cluster(Path(), routers=1, storages=2, supers=1)
    assert launch(file, {"s2": 5}) == (True, 0)
    assert Path("events").read_text().count("s2 started") == 1
    assert "s1 is not ready: recovery needs s9" in capsys.readouterr().out
    with pytest.raises(CrescandoError, match="s2 failed to start: as scripted"):
        launch(file, {"s2": 2})


# Real nodes.


@pytest.fixture
def boot():
    with ExitStack() as stack:

        def start(host, *options):
            process = subprocess.Popen(python_command("crescando", "up", *options), cwd=f"hosts/{host}")
            stack.enter_context(process)
            stack.callback(process.kill)
            return process

        yield start


def await_health():
    assert main(["status", "--wait", str(PATIENCE_S)]) == 0


def sql(*statements):
    with connected(read_cluster_file("cluster.toml"), Path()) as store:
        *others, query = statements
        for statement in others:
            store.sql(statement)
        return store.sql(query).rows()


FILL = ("CREATE TABLE t (id INT PRIMARY KEY)", "INSERT INTO t VALUES (7)", "SELECT * FROM t")


@pytest.mark.slow
def test_rows_and_votes_move_to_an_added_host(boot, capsys):
    init(A)
    first = boot(A)
    await_health()
    sql(*FILL)
    assert main(["hosts", "add", B]) == 0
    boot(B)
    await_health()
    with chdir(f"hosts/{A}"):
        capsys.readouterr()
        assert main(["status", "--json"]) == 0
        assert len(json.loads(capsys.readouterr().out)["nodes"]) == 6
        assert main(["doctor"]) == 0
    assert main(["hosts", "remove", A]) == 0
    assert first.wait(PATIENCE_S) == 5
    assert list(addresses()) == ["r2", "s2", "u2"]
    assert sql("SELECT * FROM t") == [(7,)]
    assert refusals(f"hosts/{A}/certs/storage-s1.pem") == {"r2", "s2", "u2"}


def refusals(key):
    """Return the nodes of the operator's file that refuse a key for its serial number."""
    file, credentials = read_cluster_file("cluster.toml"), FileCredentials(key)
    results = discovery.describe_all(file, credentials, [entry.node for entry in file.entries])
    denial = f"{credentials.certificate.serial} is on the deny-list"
    return {node for node, each in results.items() if isinstance(each, str) and denial in each}


@pytest.mark.slow
def test_replaced_host_is_refused_and_its_successor_of_the_same_name_joins(boot, capsys):
    init(A, B, C)
    # As on other machines, the hosts do not see what the command writes into ./hosts.
    shutil.copytree("hosts", "machines")
    _, second, third = (boot(f"../machines/{host}") for host in (A, B, C))
    await_health()
    sql(*FILL)
    key, others = f"machines/{C}/certs/storage-s3.pem", {"r1", "s1", "u1", "r2", "s2", "u2"}
    assert not refusals(key)
    third.terminate()
    third.wait(PATIENCE_S)

    assert main(["hosts", "replace", B, D]) == 2
    assert f"{B} is running, and without it" in capsys.readouterr().err
    assert main(["hosts", "replace", C, C]) == 0
    assert refusals(key) == others
    assert boot(f"../machines/{C}").wait(PATIENCE_S) == 5

    boot(C)
    await_health()
    second.terminate()
    second.wait(PATIENCE_S)
    boot(f"../machines/{B}")
    await_health()
    assert refusals(key) == {*others, "r3", "s3", "u3"}
    assert sql("SELECT * FROM t") == [(7,)]


@full_only
@pytest.mark.slow
def test_lost_host_is_removed_once_another_can_take_its_replicas(boot, capsys):
    init(A, B, C, "--in-memory")
    lost, *_ = (boot(host, "--found") for host in (A, B, C))
    await_health()
    sql(*FILL)
    lost.kill()
    until(lambda: main(["ring"]) == 1, "s1 is expelled")
    assert main(["hosts", "remove", A]) == 2
    assert "first add a host" in capsys.readouterr().err
    assert main(["hosts", "add", D]) == 0
    boot(D)
    until(lambda: main(["ring"]) == 0, "s4 has replaced s1")
    assert main(["hosts", "remove", A]) == 0
    await_health()
    assert sql("SELECT * FROM t") == [(7,)]
    with connected(read_cluster_file("cluster.toml"), Path()) as store:
        assert sorted(each.node for each in store.cluster.members()) == ["r2", "r3", "r4"]
