"""Which cluster and certificate Spark's processes use: the driver's variables, and shipped files."""

import shutil
from pathlib import Path

import pytest
from pyspark import SparkFiles
from pyspark.errors import PySparkException

import crescando
from crescando.certificates import Authority
from crescando.errors import SpecError
from crescando.spark import environment, extract
from crescando.spark.options import read_options
from pyspark_crescando import DefaultSource
from tests.scale import full_only
from tests.spark.conftest import PATIENCE_S
from tests.spark.tables import fresh


def save(frame, name, **options):
    writer = frame.coalesce(1).write.format("crescando").mode("append")
    writer.save(table=name, create_table=True, primary_key="id", **options)


@full_only
def test_writes_follow_the_drivers_variables_and_frames_keep_their_cluster(
    spark, at, store, tmp_path, monkeypatch
):
    name = fresh("moved")
    store.create_table(name, like=[{"id": 1}], primary_key="id").insert([{"id": 1}]).result()
    monkeypatch.setenv("CRESCANDO_URL", at["url"])
    monkeypatch.setenv("CRESCANDO_TLS", at["tls"])
    frame = spark.read.format("crescando").load(table=name)
    with crescando.open(timeout_s=PATIENCE_S) as other:
        Authority.create(tmp_path / "certs").issue("client/app")
        monkeypatch.setenv("CRESCANDO_URL", other.serve(tls=tmp_path / "certs"))
        monkeypatch.setenv("CRESCANDO_TLS", str(tmp_path / "certs"))
        save(frame.selectExpr("id + 1 AS id"), name)
        assert [each.table(name).select(["id"]).rows() for each in (store, other)] == [[(1,)], [(2,)]]
    monkeypatch.delenv("CRESCANDO_URL")
    with pytest.raises(PySparkException, match="a write needs the option url"):
        save(frame, name)


def test_a_stream_does_not_move_to_another_cluster(spark, monkeypatch):
    options, schema = {"table": fresh("stream"), "tls": "/certs"}, spark.range(1).schema
    monkeypatch.setenv("CRESCANDO_URL", "crescando://first:1")
    assert DefaultSource(options).streamWriter(schema, False).options.target.url == "crescando://first:1"
    monkeypatch.setenv("CRESCANDO_URL", "crescando://second:1")
    with pytest.raises(SpecError, match="CRESCANDO_URL changed from crescando://first:1"):
        DefaultSource(options).streamWriter(schema, False)


def test_a_value_that_may_be_stale_is_reported(monkeypatch, caplog):
    monkeypatch.setattr(environment, "recall", lambda key: None)
    monkeypatch.setenv("CRESCANDO_URL", "crescando://first:1")
    assert environment.driver_defaults({"tls": "/certs"}) == {"url": "crescando://first:1"}
    assert "CRESCANDO_URL=crescando://first:1 from the time Spark started" in caplog.text


def test_a_shipped_certificate_is_found_by_its_name(spark, at, certs, tmp_path_factory):
    original = tmp_path_factory.mktemp("shipped") / "shipped.pem"
    shutil.copy(Authority(certs).ensure("client/app"), original)
    spark.sparkContext.addFile(str(original))
    copy = SparkFiles.get(original.name)
    Path(copy).chmod(0o755)  # As on an executor that downloaded it.
    name, options = fresh("shipped"), {**at, "tls": original.name}
    save(spark.range(3), name, **options)
    assert extract(spark, name, **options).count() == 3
    assert read_options({**at, "tls": copy, "table": name}).target.shipped == original.name
