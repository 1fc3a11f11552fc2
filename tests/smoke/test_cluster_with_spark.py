"""The README's cluster runs as written, except for its ports and timeouts."""

import re

import pytest

from crescando.tools.cli.main import main
from tests.cluster.nodes.clusters import free_ports
from tests.smoke import readme
from tests.system import needs

pytestmark = [pytest.mark.slow, pytest.mark.spark, needs("java")]

NODES = [f"{role}{number}" for role in "rsu" for number in (1, 2, 3)]

SHORT_LIVED_JVM = "-XX:TieredStopAtLevel=1 -XX:ReservedCodeCacheSize=256m"

FOR_BUSY_MACHINES = "[supervision]\nsuspicion_s = 60\n[network]\nhandshake_s = 60\n"


def test_spark_loads_and_reads_a_cluster_that_then_grows(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    added, *addresses = (f"127.0.0.1:{port}" for port in free_ports(len(NODES) + 1))
    lines = (f"{node} = '{address}'\n" for node, address in zip(NODES, addresses, strict=True))
    (tmp_path / "local.toml").write_text("[addresses]\n" + "".join(lines) + FOR_BUSY_MACHINES)
    total = 'crescando sql --db "$CRESCANDO_URL" --csv "SELECT count(*), sum(id) FROM items"'
    script = (
        readme.commands("Run a cluster with Spark")
        .replace("crescando init\n", "crescando init\ncat local.toml >> cluster.toml\n")
        .replace("127.0.0.1:7401", addresses[0])
        .replace("add-node", f"add-node --address {added}")
        .replace("crescando down", f"{total}\ncrescando down")
    )

    try:
        output = readme.run(script, tmp_path, SPARK_LOCAL_IP="127.0.0.1", JAVA_TOOL_OPTIONS=SHORT_LIVED_JVM)
    except BaseException:
        main(["down"])
        raise

    assert sorted(re.findall(r"\| +(\d)\|250000\|", output)) == ["0", "1", "2", "3"]
    assert f"1000000,{sum(range(1_000_000))}" in output
