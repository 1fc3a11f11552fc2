"""Spark's JDBC source against the server of ``plugins/postgres``."""

import datetime as dt
from decimal import Decimal

import pytest

import crescando
from crescando.client.data.answer import Answer
from crescando.query.executor import Executor
from tests.scale import full_only
from tests.system import needs

ServerThread = pytest.importorskip("crescando_postgres.server").ServerThread

pytestmark = needs("jdbc")


@pytest.fixture(scope="module")
def server():
    with crescando.open() as store, ServerThread(store) as running:
        yield running


@pytest.fixture
def jdbc(server):
    return {
        "url": f"jdbc:postgresql://127.0.0.1:{server.port}/crescando",
        "properties": {"user": "crescando", "password": server.password, "driver": "org.postgresql.Driver"},
    }


def test_filters_and_columns_reach_the_store(spark, server, jdbc, monkeypatch):
    server.store.sql("CREATE TABLE trips (id BIGINT PRIMARY KEY, origin TEXT, delay INTEGER, note TEXT)")
    rows = [(n, ("EWR", "JFK")[n % 2], n, "unused") for n in range(100)]
    server.store.sql_many("INSERT INTO trips VALUES (?, ?, ?, ?)", rows)
    frame = spark.read.jdbc(table="trips", **jdbc).where("origin = 'JFK' AND delay > 94").select("id")
    handles, run_or_submit = [], Executor.run_or_submit

    def record(session, text, *arguments, **options):
        handle = run_or_submit(session, text, *arguments, **options)
        if "trips" in getattr(text, "text", text):
            handles.append(handle)
        return handle

    monkeypatch.setattr(Executor, "run_or_submit", record)

    assert sorted(map(tuple, frame.collect())) == [(95,), (97,), (99,)]
    answers = [each if isinstance(each, Answer) else each.result() for each in handles]
    assert [sorted(each.rows()) for each in answers] == [[(95,), (97,), (99,)]]


@full_only
def test_a_frame_is_written_and_read_in_partitions(spark, server, jdbc):
    at = dt.datetime(2024, 2, 29, 1, 2, 3)
    rows = [
        (n, f"it's {n}" if n % 7 else None, Decimal(n) / 4, n / 3, n % 2 == 0, at.date(), at)
        for n in range(500)
    ]
    schema = (
        "id long, name string, price decimal(8, 2), ratio double, even boolean, day date, at timestamp_ntz"
    )
    frame = spark.createDataFrame(rows, schema)

    frame.write.jdbc(table="written", **jdbc)
    frame.where("id < 300").write.jdbc(table="written", mode="overwrite", **jdbc)
    frame.where("id >= 300").write.jdbc(table="written", mode="append", **jdbc)

    reader = spark.read.options(preferTimestampNTZ=True, fetchsize=100)
    found = reader.jdbc(table="written", column="id", lowerBound=0, upperBound=500, numPartitions=2, **jdbc)
    assert sorted(map(tuple, found.collect())) == rows
    assert server.store.sql("SELECT count(*) FROM written").rows() == [(500,)]
