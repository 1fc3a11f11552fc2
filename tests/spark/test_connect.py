"""The connector under Spark Connect."""

import os
import signal
import socket
import subprocess
import sys
from pathlib import Path
from types import SimpleNamespace

import pyspark
import pytest
from pyspark.sql import SparkSession

from crescando.spark import configure, extract
from tests.scale import full_only
from tests.spark.conftest import PATIENCE_S
from tests.spark.tables import fresh, keyed

CLIENT = """
import sys
from pyspark.sql import SparkSession
from crescando.spark import configure, extract, load, lookup

remote, url, tls, table = sys.argv[1:]
at = {"url": url, "tls": tls}
spark = configure(SparkSession.builder.remote(remote)).getOrCreate()
before = extract(spark, table, "id > 1", **at)
print(load(before.selectExpr("id + 10 AS id", "amount", "note"), table, **at).inserted)
print(sorted(row.id for row in before.collect()))
print(lookup(spark.range(12, 13), table, "id", **at).first().amount)
print(spark.read.format("crescando").load(table=table, **at).count())
spark.conf.set("spark.sql.session.timeZone", "UTC")
day = "CAST(from_epoch(amount) AS date) = '1970-01-01' AND id / 2 = 1"
print(extract(spark, table, day, **at).count())
print(spark.read.format("crescando").load(table=table, where=day.split(" AND ")[0], **at).count())
spark.conf.set("spark.sql.session.timeZone", "Europe/Berlin")
for read in (
    lambda: extract(spark, table, day, **at),
    lambda: extract(spark, table, "id / 2 = 1", **at),
    lambda: spark.read.format("crescando").load(table=table, where=day.split(" AND ")[0], **at).count(),
):
    try:
        read()
    except Exception as error:
        print("without Spark Connect" in str(error))
"""


@pytest.fixture
def table(store):
    made = store.create_table(keyed(fresh("connect")))
    made.insert([{"id": number, "amount": 7} for number in (1, 2, 3)]).result()
    return made.name


def test_extract_needs_no_spark_context(spark, at, table):
    session = SimpleNamespace(range=spark.range)
    assert sorted(row.id for row in extract(session, table, "id > 1", **at).collect()) == [2, 3]


def test_a_client_needs_no_java_and_sets_only_session_settings(monkeypatch):
    monkeypatch.setenv("JAVA_HOME", "/nowhere")
    builder = configure(SparkSession.Builder().remote("sc://127.0.0.1:1"))
    assert set(builder._options) == {"spark.remote", "spark.sql.execution.pyspark.udf.hideTraceback.enabled"}


@full_only
def test_a_client_of_a_real_server_extracts_loads_and_looks_up(at, table, tmp_path):
    for module in ("grpc", "grpc_status", "zstandard"):
        pytest.importorskip(module, reason="requires pyspark[connect]")
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
    home = Path(pyspark.__file__).parent
    command = [
        home / "bin" / "spark-submit",
        "--master=local[2]",
        "--class=org.apache.spark.sql.connect.service.SparkConnectServer",
        "--conf=spark.connect.grpc.binding.address=127.0.0.1",
        f"--conf=spark.connect.grpc.binding.port={port}",
        "--conf=spark.ui.enabled=false",
        "--driver-java-options=-XX:TieredStopAtLevel=1 -XX:ReservedCodeCacheSize=256m",
    ]
    variables = {"SPARK_HOME": str(home), "SPARK_LOCAL_IP": "127.0.0.1", "PYSPARK_PYTHON": sys.executable}
    with subprocess.Popen(
        command, cwd=tmp_path, env=os.environ | variables, start_new_session=True
    ) as server:
        try:
            # A process cannot have both kinds of session. The client retries until the server listens.
            client = [sys.executable, "-c", CLIENT, f"sc://127.0.0.1:{port}", at["url"], at["tls"], table]
            output = subprocess.check_output(client, text=True, timeout=2 * PATIENCE_S)
        finally:
            os.killpg(server.pid, signal.SIGKILL)
    assert output.splitlines() == ["2", "[2, 3]", "7", "5", "2", "5", "True", "True", "True"]


LOCAL_CLIENT = """
import logging, sys
from pyspark.sql import SparkSession
import crescando
from crescando.certificates import Authority
from crescando.spark import configure, declare_tables

logging.basicConfig(stream=sys.stdout, format="%(message).55s")
Authority.create("certs").issue("client/app")
store = crescando.open()
store.sql("CREATE TABLE large AS SELECT i AS id FROM generate_series(1, 100000) AS i")
store.sql("CREATE TABLE plans AS SELECT interval '1 month' AS unreadable")
store.create_table(sys.argv[2], like={"id": [7]}, primary_key="id").insert({"id": 7}).result()
builder = SparkSession.builder.remote("local[1]").config("spark.connect.grpc.binding.address", "127.0.0.1")
spark = configure(builder.config("spark.ui.enabled", "false")).getOrCreate()
declared = declare_tables(spark, url=store.serve(tls="certs"), tls=sys.argv[1])
print(len(declared), spark.table(declared[min(declared)]).first().id)
for _ in range(2):
    print(spark.sql("SELECT count(*) FROM large WHERE id < 5").first()[0])
spark.stop()
"""


def test_declaring_reads_no_rows_and_a_large_scan_is_advised_once(tmp_path):
    for module in ("grpc", "grpc_status", "zstandard"):
        pytest.importorskip(module, reason="requires pyspark[connect]")
    client = [sys.executable, "-c", LOCAL_CLIENT, tmp_path / "certs", "it's ${env:HOME}\\n"]
    variables = os.environ | {"SPARK_LOCAL_IP": "127.0.0.1"}
    done = subprocess.run(
        client, cwd=tmp_path, env=variables, capture_output=True, text=True, timeout=2 * PATIENCE_S
    )
    advice = "a query has read 100,000 rows from crescando, because S"
    assert done.stdout.splitlines() == ["3 7", advice, "4", "4"], done.stderr[-2000:]
    assert "reads whole tables" not in done.stderr
