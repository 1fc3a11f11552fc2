"""A cursor of a shared directory does not depend on the process that holds the rows."""

import tempfile
from collections import Counter

import pandas as pd
import pytest
import sqlalchemy

import crescando
from crescando import dbapi
from crescando.client.bulk import snapshot_pages
from crescando.client.data import spool
from crescando.client.memory.pool import POOL
from crescando.engine import paging
from crescando.errors import ReadCancelledError, ReadFailedError
from tests.cluster.test_shared import holder_process
from tests.cluster.test_streams import pages_of

N = 4 * paging.PAGE_ROWS
SQL = "SELECT id, s FROM t"
ROWS = Counter((n, None if n % 5 == 0 else f"s{n % 1000}") for n in range(1, N + 1))


@pytest.fixture(scope="module")
def path(tmp_path_factory):
    path = tmp_path_factory.mktemp("cursors") / "data"
    with crescando.open(path) as store:
        store.sql(
            "CREATE TABLE t AS SELECT n AS id, CASE WHEN n % 5 > 0 THEN 's' || n % 1000 END AS s "
            f"FROM generate_series(1, {N}) AS g (n)"
        )
    return path


@pytest.fixture(autouse=True)
def small_spool(monkeypatch):
    monkeypatch.setattr(snapshot_pages, "PAUSE_S", 3_600)
    monkeypatch.setattr(spool, "MEMORY_BYTES", 1 << 20)


def rows_of(pages):
    return Counter(row for page in pages for row in page)


def test_results_outlive_a_killed_holder(path):
    with holder_process(path) as holder, crescando.open(path, shared=True) as store:
        engine = sqlalchemy.create_engine("crescando://", connect_args={"database": store})
        chunks = pd.read_sql(SQL, engine, chunksize=50_000)
        connection = dbapi.connect(store)
        connection.isolation_level = "SERIALIZABLE"
        cursor, reader, stream = connection.execute(SQL), store.arrow_reader(SQL), store.stream(SQL)
        join = store.stream("SELECT a.id, b.s FROM t a JOIN t b USING (id)")
        failing = store.stream(f"SELECT 1 / (id - {N}) FROM t")
        first = cursor.fetchmany(10)
        holder.kill()
        holder.wait()
        assert pages_of(stream)._ahead.memory_bytes <= spool.MEMORY_BYTES
        assert rows_of(stream) == rows_of(join) == Counter(first + cursor.fetchall()) == ROWS
        assert len(reader.read_all()) == sum(map(len, chunks)) == N
        assert len(next(failing))
        with pytest.raises(ReadFailedError, match="division by zero"):
            list(failing)
        engine.dispose()


def test_a_guest_reads_ahead_only_what_it_can_hold(path, monkeypatch):
    with holder_process(path), crescando.open(path, shared=True) as store:
        with store.stream(SQL) as closed:
            pages = pages_of(closed)
            assert pages._is_ended
        assert pages._ahead._file.closed
        with pytest.raises(ReadCancelledError):
            next(pages)

        monkeypatch.setattr(tempfile, "tempdir", str(path / "missing"))
        in_memory = store.stream(SQL)
        with monkeypatch.context() as patched:
            patched.setattr(POOL, "available_bytes", lambda: 0)
            on_demand = store.stream(SQL)
        assert (pages_of(in_memory)._is_ended, pages_of(on_demand)._is_ended) == (True, False)
        assert rows_of(in_memory) == rows_of(on_demand) == ROWS


def test_a_result_that_is_too_large_to_read_ahead_is_taken_in_a_handover(path, monkeypatch):
    monkeypatch.setattr(snapshot_pages, "READ_AHEAD_BYTES", 1)
    with holder_process(path) as holder, crescando.open(path, shared=True) as store:
        stream = store.stream(SQL)
        assert not pages_of(stream)._is_ended
        holder.communicate("pass\n", timeout=60)
        assert rows_of(stream) == ROWS


def test_the_holder_fetches_on_demand(path):
    with crescando.open(path, shared=True) as store, store.stream(SQL) as stream:
        assert store.cluster.is_holder
        assert not pages_of(stream)._ahead
