"""Which Python Spark's workers get, and the warning if it cannot work."""

import os
import subprocess
import sys
from pathlib import Path
from types import SimpleNamespace

import pytest

from crescando.spark import interpreter
from tests.scale import full_only
from tests.spark.conftest import PATIENCE_S, needs_spark
from tests.spark.declared import Declared

JOB = """
import sys
from crescando.spark import configure
from pyspark.sql import SparkSession

url, tls, table = sys.argv[1:]
builder = SparkSession.builder.config("spark.ui.enabled", "false").config("spark.driver.host", "127.0.0.1")
spark = configure(builder).getOrCreate()
spark.sql("SELECT 7L AS id, 1L AS day").write.save(None, "crescando", "append", url=url, tls=tls, table=table)
"""


@pytest.fixture
def environment(monkeypatch, tmp_path):
    for name in ("PYSPARK_PYTHON", "PYSPARK_SUBMIT_ARGS", "MASTER"):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setenv("SPARK_CONF_DIR", str(tmp_path))
    return monkeypatch


def chosen(options):
    with interpreter.drivers_python(options):
        return os.environ.get("PYSPARK_PYTHON")


def test_local_workers_get_the_drivers_python(environment):
    assert chosen({}) == chosen({"spark.master": "local[2]"}) == sys.executable
    assert "PYSPARK_PYTHON" not in os.environ


def test_a_cluster_and_the_users_choice_are_left_alone(environment, tmp_path):
    assert chosen({"spark.master": "yarn"}) is chosen({"spark.pyspark.python": "other"}) is None
    (tmp_path / "spark-defaults.conf").write_text("spark.master=yarn\n")
    assert chosen({}) is None
    environment.setenv("PYSPARK_SUBMIT_ARGS", "--master local[1] pyspark-shell")
    assert chosen({}) == sys.executable
    environment.setenv("PYSPARK_PYTHON", "other")
    assert chosen({}) == "other"


def test_a_python_without_crescando_is_named(tmp_path, caplog):
    python = tmp_path / "python3"
    python.write_text("#!/bin/sh\necho \"No module named 'crescando'\" >&2; exit 1\n")
    python.chmod(0o755)
    system = SimpleNamespace(getenv={"PYSPARK_PYTHON": sys.executable}.get)
    java = SimpleNamespace(java=SimpleNamespace(lang=SimpleNamespace(System=system)))
    for master in ("yarn", "local[2]"):
        assert not caplog.text
        interpreter.check_interpreters(SimpleNamespace(_jvm=java, master=master, pythonExec=str(python)))
    assert f"{python} cannot import crescando" in caplog.text
    assert f"export PYSPARK_PYTHON={sys.executable}" in caplog.text


@full_only
@needs_spark(4, 1)
def test_a_job_runs_in_the_environment_of_cron(spark, store, at, tmp_path):
    table = Declared(spark, store, at)
    (tmp_path / "job.py").write_text(JOB)
    variables = {name: os.environ[name] for name in ("JAVA_HOME", "PYTHONPATH") if name in os.environ}
    variables |= {"PATH": "/usr/bin:/bin", "SPARK_LOCAL_IP": "127.0.0.1", "HOME": str(Path.home())}
    command = [sys.executable, "job.py", at["url"], at["tls"], table.name]
    subprocess.run(command, cwd=tmp_path, env=variables, check=True, timeout=2 * PATIENCE_S)
    assert 7 in table.stored()
