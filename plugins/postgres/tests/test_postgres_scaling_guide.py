"""The commands for adding nodes and servers run as written, except for their addresses."""

import os
import re
import shlex
import subprocess
from contextlib import ExitStack, suppress
from pathlib import Path

import psycopg
import pytest

from crescando.common.children import python_command
from crescando.tools.cli.main import main
from tests.cluster.nodes.clusters import PATIENCE_S, free_ports, until
from tests.cluster.nodes.test_growth import write_file
from tests.scale import full_only

pytestmark = pytest.mark.slow

PAGE = (Path(__file__).parents[3] / "docs" / "reference" / "scaling.md").read_text(encoding="utf-8")
ONE_HOST, BACK = re.findall(r"```sh\n(.*?)```", PAGE, re.DOTALL)
(ADDED,) = re.findall(r"`(crescando add-node .*? db4:7422)`", PAGE)
(URL,) = re.findall(r"```text\n(postgresql:.*?)\n```", PAGE)


@pytest.fixture
def background(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with ExitStack() as stack:

        def start(line):
            program, *words = shlex.split(os.path.expandvars(line))
            process = stack.enter_context(subprocess.Popen(python_command(program.replace("-", "_"), *words)))
            stack.callback(process.kill)
            return process

        yield start


@full_only
def test_all_cores_of_one_host(source, background, monkeypatch, request):
    source.execute(
        "CREATE TABLE t AS SELECT g AS id FROM generate_series(1, 99) g; CREATE PUBLICATION live FOR TABLE t"
    )
    monkeypatch.setenv("SOURCE", source.url)
    nodes = [f"{role}{n}" for role in "rsu" for n in (1, 2, 3)]
    ports = dict(zip((*nodes, "s4", "5433", "5434"), free_ports(12), strict=True))
    ports["7401"] = ports["r1"]

    def local(line):
        return re.sub(r"(?<=:)\d{4}", lambda port: str(ports[port[0]]), line)

    for line in local(ONE_HOST).splitlines():
        words = line.split()
        if words[0] == "export":
            monkeypatch.setenv(*words[1].split("="))
        elif words[-1] == "&":
            background(line.removesuffix("&"))
        else:
            assert main(words[1:] + ["--address", f"127.0.0.1:{ports['s4']}"] * ("add-node" in words)) == 0
        if words[1] == "up":
            request.addfinalizer(lambda: main(["down"]))
        if words[1] == "init":
            with Path("cluster.toml").open("a") as file:
                file.write("[addresses]\n")
                file.writelines(f"{node} = '127.0.0.1:{ports[node]}'\n" for node in nodes)
                file.write("[supervision]\nsuspicion_s = 60\n[network]\nhandshake_s = 60\n")
    answered = set()

    def both_answer():
        with suppress(psycopg.Error), psycopg.connect(local(URL).replace("shop", source.name)) as connection:
            assert connection.execute("SELECT sum(id) FROM t").fetchall() == [(4950,)]
            answered.add(connection.info.port)
        return len(answered) == 2

    until(both_answer, "both servers answer")
    for line in BACK.splitlines():
        assert main(line.split()[1:]) == 0
    answered.clear()
    until(both_answer, "both servers still answer")


@full_only
def test_several_hosts(background, capsys):
    assert main(["certs", "init"]) == 0
    write_file("data_dir = 'data'")
    for node in ("r1", "s1", "u1"):
        background(f"crescando up --node {node}")
    until(lambda: main(["status"]) == 0, "the cluster is ready")

    adding = background(ADDED.replace("db4:7422", f"127.0.0.1:{free_ports(1)[0]}"))
    until(lambda: any(Path("certs").rglob("*s2*")), "the node has a certificate")
    background("crescando up --node s2")

    assert adding.wait(PATIENCE_S) == 0
    capsys.readouterr()
    main(["status", "--json"])
    assert '"replication": 2' in capsys.readouterr().out
