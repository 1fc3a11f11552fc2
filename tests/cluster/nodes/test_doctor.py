"""The doctor: every finding with its grade, and with what mends it."""

import datetime
import resource
import socket
from pathlib import Path
from types import SimpleNamespace

import pytest

from crescando.certificates import Authority
from crescando.cluster.nodes import discovery
from crescando.cluster.nodes.clusterfile import ClusterFile, read_cluster_file
from crescando.cluster.nodes.discovery import NodeReply
from crescando.cluster.nodes.launch import doctor
from crescando.cluster.nodes.launch.doctor import CheckResult, run_checks
from crescando.cluster.nodes.launch.ring_summary import RingSummary
from crescando.levels import VERSION
from crescando.roles.protocol.discovery import NodeStatus, ProcessState
from tests.cluster.nodes.clusters import write_cluster


def found(file: ClusterFile, what: str) -> list[CheckResult]:
    return [finding for finding in run_checks(file, client="admin") if finding.what == what]


def texts(findings: list[CheckResult]) -> str:
    return "\n".join(map(str, findings))


@pytest.fixture(scope="module")
def file(tmp_path_factory: pytest.TempPathFactory) -> ClusterFile:
    return write_cluster(tmp_path_factory.mktemp("doctor"), storages=3)


def test_a_good_cluster_has_no_fault(file: ClusterFile) -> None:
    assert [finding for finding in run_checks(file, client="admin") if finding.grade == "fault"] == []
    assert "9 of 9 ports are free" in texts(found(file, "ports"))


def test_a_taken_port_is_named(file: ClusterFile, monkeypatch) -> None:
    # Skip the handshake timeout against the silent listener.
    monkeypatch.setattr(
        discovery, "describe_all", lambda *_: {seat.node: "no response" for seat in file.entries}
    )
    with socket.socket() as taken:
        taken.bind(("127.0.0.1", file.entry("s2").port))
        taken.listen()
        (fault, rest) = found(file, "ports")
    assert fault.grade == "fault"
    assert f"s2 cannot listen at {file.entry('s2').address}" in fault.text
    assert "choose another address" in fault.fix
    assert "8 of 9" in rest.text


def test_a_node_of_another_protocol_is_reported_instead_of_its_port(file: ClusterFile, monkeypatch) -> None:
    # As the released versions word it.
    refusal = "refused by the peer: received protocol version 3, expected 2; run the same crescando version"
    replies = {seat.node: "no response" for seat in file.entries} | {"s2": refusal}
    monkeypatch.setattr(discovery, "describe_all", lambda *_: replies)
    with socket.socket() as taken:
        taken.bind(("127.0.0.1", file.entry("s2").port))
        taken.listen()
        (fault,) = [finding for finding in run_checks(file, client="admin") if finding.grade == "fault"]
    assert fault.what == "versions"
    assert fault.text.startswith("s2 at")
    assert "version 3, expected 2" in fault.text


def test_a_router_that_is_down_is_not_mistaken_for_a_small_cluster(tmp_path):
    path = tmp_path / "cluster.toml"
    path.write_text("[routers]\ncount = 3\n")
    leader = SimpleNamespace(
        described=SimpleNamespace(routers=("r1", "r2")), host=SimpleNamespace(lead="r1", process="r1")
    )
    ring = RingSummary(n_members=3, promised=3, promised_after_restart=3, setting=3, is_running=True)

    results = doctor._check_topology(read_cluster_file(path), ring, [leader])

    (warning,) = (each for each in results if each.grade == "warning")
    assert warning.text.startswith("the voting routers are down to 2 of 3")
    assert warning.fix.startswith("start the routers that are down")


def test_shapes_that_survive_nothing_are_warned_of(tmp_path: Path) -> None:
    path = tmp_path / "cluster.toml"
    path.write_text(
        "[cluster]\nreplication = 1\ncertificates = 'nowhere'\n[routers]\ncount = 4\n[supers]\ncount = 1\n"
    )
    file = read_cluster_file(path)

    told = texts(found(file, "cluster"))
    assert "4 routers tolerate no more failures than 3" in told
    assert "supers.count = 1 tolerates no failure" in told
    assert "rows are not replicated" in told
    (fault,) = found(file, "certificates")
    assert (fault.grade, fault.fix) == ("fault", "run: crescando certs init --dir nowhere")


@pytest.mark.filterwarnings("error:6 routers")
def test_two_sites_may_have_an_even_number_of_routers(tmp_path):
    page = (Path(__file__).parents[3] / "docs/developers/groups/sites.md").read_text()
    path = tmp_path / "cluster.toml"
    path.write_text(page.partition("```toml")[2].partition("```")[0])

    told = texts(found(read_cluster_file(path), "cluster"))
    assert "6 routers," in told
    assert "routers tolerate" not in told


def test_unusable_certificates_are_reported_with_the_command_that_fixes_them(tmp_path: Path) -> None:
    file = write_cluster(tmp_path, routers=1, storages=1, supers=1)
    authority = Authority(file.certificates)
    authority.issue("router/r1")
    authority.issue("storage/s1", "node/s1", lifetime=datetime.timedelta(hours=5))
    authority.issue("super/u1", "node/u1").chmod(0o644)

    told = texts(found(file, "certificates"))
    assert "is valid only for router/r1\n" in told
    assert f"--together {file.certificates / 'router-r1.pem'} router/r1 node/r1" in told
    assert "storage-s1.pem expires at" in told
    assert "crescando certs rotate" in told
    assert "chmod 600" in told

    for kept in file.certificates.glob("authority*"):
        kept.unlink()
    (file.certificates / "router-r1.pem").unlink()
    (file.certificates / "client-admin.pem").unlink()
    assert "router-r1.pem is missing" in texts(found(file, "certificates"))
    assert found(file, "nodes") == []
    (file.certificates / "storage-s1.pem").unlink()
    assert "cannot query the nodes" in texts(found(file, "nodes"))


def test_few_files_and_an_old_java_are_warned_of(
    file: ClusterFile, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(resource, "getrlimit", lambda _: (256, 512))
    (finding,) = found(file, "file limit")
    assert finding.grade == "warning"
    assert "the hard limit is 512" in finding.fix

    java = tmp_path / "bin" / "java"
    java.parent.mkdir()
    monkeypatch.setenv("JAVA_HOME", str(tmp_path))
    assert "does not exist" in texts(found(file, "Java"))
    for version, grade in (("1.8.0_392", "warning"), ("11.0.2", "warning"), ("21.0.1", "good")):
        java.write_text(f"#!/bin/sh\necho 'openjdk version \"{version}\"' >&2\n")
        java.chmod(0o755)
        assert [finding.grade for finding in found(file, "Java")] == [grade]
    java.write_text("#!/bin/sh\necho hello\n")
    assert "did not report its version" in texts(found(file, "Java"))


def test_nodes_of_other_versions_and_with_other_clocks_are_named(
    file: ClusterFile, monkeypatch: pytest.MonkeyPatch
) -> None:
    def described(version: str, ahead_s: float) -> NodeStatus:
        process = file.entry("s1").process
        host = ProcessState(process, True, True, "", process, 1, {})
        return NodeStatus(version, 1, now_s + ahead_s, (host,), (), b"", ())

    now_s = datetime.datetime.now().timestamp()

    def heard(version: str, ahead_s: float, ago_s: float = 0.0) -> NodeReply:
        return NodeReply(described(version, ahead_s - ago_s), now_s - ago_s, now_s - ago_s + 0.1)

    told: dict[str, NodeReply | str] = {seat.node: heard(VERSION, 0.0) for seat in file.entries}
    told |= {"s1": heard("0.0.1", 0.0), "s2": heard(VERSION, -60.0), "s3": "nobody there"}
    # While another one was waited for, some seconds have passed.
    told["r1"] = heard(VERSION, 4.0, ago_s=6.0)
    monkeypatch.setattr(discovery, "describe_all", lambda *_: told)

    assert "s1 runs crescando 0.0.1" in texts(found(file, "versions"))
    assert "the clock of s2 is 60" in texts(found(file, "clocks"))
    assert "the clock of r1 is 3.9 s ahead" in texts(found(file, "clocks"))
    assert "behind" in texts(found(file, "clocks"))
    assert "s3 at " in texts(found(file, "nodes"))
    assert doctor.SKEW_MAX_S < 60.0


def test_every_unhealthy_node_is_reported_with_a_fix(
    file: ClusterFile, monkeypatch: pytest.MonkeyPatch
) -> None:
    now_s = datetime.datetime.now().timestamp()

    def heard(*hosts: ProcessState) -> NodeReply:
        return NodeReply(NodeStatus(VERSION, 1, now_s, hosts, (), b"", ()), now_s, now_s)

    def host(node: str, *, runs: bool, ready: bool) -> ProcessState:
        return ProcessState(file.entry(node).process, runs, ready, "expelled", None, 1, {})

    told: dict[str, NodeReply | str] = {
        seat.node: heard(host(seat.node, runs=True, ready=True)) for seat in file.entries
    }
    told |= {
        "s1": "Connection refused",
        "s2": heard(),
        "s3": heard(host("s3", runs=False, ready=False)),
        "r1": heard(host("r1", runs=True, ready=False)),
    }
    monkeypatch.setattr(discovery, "describe_all", lambda *_: told)

    faults = {finding.text.split()[0]: finding.fix for finding in found(file, "nodes")}
    assert sorted(faults) == ["r1", "s1", "s2", "s3"]
    assert f"crescando up -f {file.path} --node s1" in faults["s1"]
    assert "start them" in faults["s2"]
    assert "new incarnation" in faults["s3"]
    assert "majority of the routers" in faults["r1"]


def test_what_lies_on_other_hosts_is_no_fault_of_this_one(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setattr(
        discovery, "describe_all", lambda _, __, nodes, ___: dict.fromkeys(nodes, "no response")
    )
    # Of TEST-NET-1: nobody's address.
    file = write_cluster(tmp_path, routers=1, storages=1, supers=1)
    file.path.write_text(file.path.read_text().replace(file.entry("s1").address, "192.0.2.7:7421"))
    file = read_cluster_file(file.path)
    authority = Authority(file.certificates)
    for name in ("router/r1", "super/u1"):
        authority.issue(name, f"node/{name.partition('/')[2]}")
    for kept in file.certificates.glob("authority*"):
        kept.unlink()

    findings = run_checks(file, client="admin")

    assert [finding for finding in findings if finding.grade == "fault"] == []
    assert "other hosts cannot reach r1" in texts(list(findings))
    assert "nodes on other hosts: s1" in texts(list(findings))
    assert "2 of 2 ports are free on this host" in texts(list(findings))
