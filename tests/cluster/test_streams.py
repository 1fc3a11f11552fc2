"""A stream returns each row of one state once, or fails."""

import asyncio
import gc
import random
import time
from collections import Counter
from decimal import Decimal
from unittest.mock import Mock, patch

import duckdb
import numpy as np
import pandas as pd
import pyarrow as pa
import pytest
import sqlalchemy as sa

import crescando
from crescando import dbapi
from crescando.client.bulk import part_reader, snapshot_pages
from crescando.client.data import room
from crescando.client.execution.answer_stream import AnswerStream
from crescando.client.memory.pool import POOL
from crescando.client.transactions import write_paths
from crescando.client.transactions.buffer import overlay
from crescando.client.transactions.forks.statement import ForkedChange
from crescando.client.transactions.merging.errors import UnmergeableError
from crescando.compute.statement.row_errors import LargeResultError
from crescando.engine import paging
from crescando.engine.scan.programs.facts import OutdatedError
from crescando.engine.scan.programs.rows import OutputRows
from crescando.errors import (
    ClosedError,
    ConflictError,
    QueryMemoryError,
    ReadCancelledError,
    ReadFailedError,
    ReadLostError,
    StatementError,
    TransactionTooLargeError,
)
from crescando.query.execute.select import TableQuery
from crescando.roles.storage.bulk import pin_worker
from tests.tiny_pages import tiny_pages

N, PAGE = 3_000, 100
ROWS = [(n, n % 7, None if n % 5 == 0 else f"s{n}") for n in range(N)]
JOIN = "SELECT id, s, name FROM t JOIN kinds USING (kind)"
JOINED = Counter((n, s, f"k{kind}") for n, kind, s in ROWS if kind < 6)
QUERIES = {"SELECT * FROM t": Counter(ROWS), JOIN: JOINED}


def filled(**options):
    store = crescando.open(**options)
    store.sql("CREATE TABLE t (id BIGINT PRIMARY KEY, kind INTEGER, s TEXT)")
    store.sql("CREATE TABLE kinds (kind INTEGER PRIMARY KEY, name TEXT)")
    store.table("t").insert(
        dict(zip(("id", "kind", "s"), map(list, zip(*ROWS, strict=True)), strict=True))
    ).result()
    store.sql_many("INSERT INTO kinds VALUES (?, ?)", [(n, f"k{n}") for n in range(6)])
    return store


@pytest.fixture(autouse=True)
def pages(request):
    if request.node.get_closest_marker("real_thresholds"):
        yield
    else:
        with tiny_pages(PAGE):
            yield


@pytest.fixture(params=[{}, {"storages": 3, "replication": 2}], ids=["embedded", "three nodes"])
def store(request):
    with filled(**request.param) as store:
        yield store


@pytest.fixture
def embedded():
    with filled() as store:
        yield store


def pages_of(stream):
    """Return the object that fetches the pages, beneath the streams that convert them."""
    while isinstance(stream, AnswerStream):
        stream = stream._release.__self__
    return stream


def rows_of(pages):
    return Counter(row for page in pages for row in page)


def n_pins(store):
    return sum(each.get("pins", 0) for each in store.cluster.statistics().values())


def eventually(condition):
    end_s = time.monotonic() + 20
    while not condition():
        assert time.monotonic() < end_s
        time.sleep(0.01)


@pytest.mark.parametrize("sql", QUERIES)
def test_pages_show_one_state_beside_writes_and_ddl(store, sql):
    stream = store.stream(sql)
    pages = [next(stream)]
    store.sql("UPDATE t SET s = 'changed', kind = 0")
    store.sql("DELETE FROM t WHERE id % 2 = 0")
    pages.append(next(stream))
    store.sql("ALTER TABLE t DROP COLUMN s")
    store.sql("DROP TABLE kinds")
    pages += stream
    assert len(pages) > 20
    assert max(map(len, pages)) <= PAGE
    assert rows_of(pages) == QUERIES[sql]
    eventually(lambda: not n_pins(store))


def test_generated_queries_agree_with_whole_reads(store):
    generator = random.Random(7)
    for _ in range(60):
        source = generator.choice(
            [
                "t",
                "t JOIN kinds USING (kind)",
                "t LEFT JOIN kinds USING (kind)",
                "t JOIN t u USING (id, kind, s)",
            ]
        )
        outputs = generator.sample(
            ["id", "kind", "s", "upper(s)", "id * 1.5", "id > 9", "coalesce(s, 'none')", "7"], 3
        )
        where = generator.choice(["true", "kind < 3", "s LIKE '%1%'", "id / 2 > 900", "id < 0", "s IS NULL"])
        order = generator.choice(["", "", "ORDER BY id DESC", "ORDER BY id OFFSET 150"])
        sql = f"SELECT {', '.join(outputs)} FROM {source} WHERE {where} {order}"
        expected, arranged = store.sql_nowait(sql).result().rows(), list if order else Counter
        assert arranged([row for page in store.stream(sql) for row in page]) == arranged(expected), sql
        assert arranged(store.sql(sql).rows()) == arranged(expected), sql


def test_a_small_result_takes_no_snapshot(embedded, monkeypatch):
    monkeypatch.delattr(snapshot_pages.SnapshotPages, "__init__")
    assert [len(page) for page in embedded.stream(f"SELECT * FROM t WHERE id < {PAGE}")] == [PAGE]
    assert [len(page) for page in embedded.stream(f"{JOIN} WHERE id < 0")] == [0]


@pytest.mark.parametrize("sql", QUERIES)
def test_storage_stays_one_page_ahead(embedded, monkeypatch, sql):
    offsets = []

    def fetch(*arguments, original=part_reader.FetchPinned):
        offsets.append((request := original(*arguments)).offset)
        return request

    monkeypatch.setattr(part_reader, "FetchPinned", fetch)
    with embedded.stream(sql) as stream:
        next(stream), next(stream)
        assert offsets == [0, PAGE, 2 * PAGE]


@pytest.mark.parametrize("sql", QUERIES)
def test_another_replica_continues(sql):
    for victim in range(3):
        with filled(storages=3, replication=2) as store:
            stream = store.stream(sql)
            pages = [next(stream), next(stream)]
            store.cluster.kill(store.cluster.status().storages[victim].process.node)
            assert rows_of([*pages, *stream]) == QUERIES[sql]


def test_a_replica_with_another_order_fails_the_stream(monkeypatch):
    with filled(storages=2, replication=2) as store:
        stream = store.stream("SELECT * FROM t")
        next(stream)
        reader = pages_of(stream)._readers[0]
        reader._yielded.digest += 1
        store.cluster.kill(reader._owners[0].node)
        for _ in range(2):
            with pytest.raises(ReadLostError, match="in another order"):
                list(stream)


@pytest.mark.parametrize("sql", QUERIES)
def test_reads_that_evict_each_other_stay_exact(embedded, monkeypatch, sql):
    monkeypatch.setattr(pin_worker, "READS_MAX", 1)
    with embedded.pin("t", "kinds") as pinned:
        first, second = pinned.stream(sql), pinned.stream(sql)
        pages = [(next(first), next(second)) for _ in range(4)]
        assert rows_of([*(x for x, _ in pages), *first]) == QUERIES[sql]
        assert rows_of([*(x for _, x in pages), *second]) == QUERIES[sql]


def test_a_join_that_is_compiled_again_repeats_no_row(embedded, monkeypatch):
    embedded.sql("CREATE TABLE copies AS SELECT n % 7 AS kind, n FROM generate_series(1, 700) n")
    drains = []

    def drain(rows, scan, original=OutputRows.drain):
        drains.append(scan.binding.n_attempts)
        if len(drains) == 6:
            raise OutdatedError
        original(rows, scan)

    monkeypatch.setattr(OutputRows, "drain", drain)
    monkeypatch.setattr("crescando.engine.scan.bulk.pinned_join.STEP_WORK", 1)
    monkeypatch.setattr(paging, "PAGE_ROWS", 2_000)
    table = embedded.arrow_reader("SELECT id * 1000 + n AS pair FROM t JOIN copies USING (kind)").read_all()
    assert len(set(drains)) > 1
    assert len(table) == len(table["pair"].unique()) == N * 100


def test_a_late_error_is_raised_by_every_later_fetch(embedded):
    sql = "SELECT 1 / (id - 2999) FROM t"
    with pytest.raises(ReadFailedError, match=r"smallest key \(2999,\)"):
        embedded.sql(sql)
    with patch.object(TableQuery, "run", side_effect=LargeResultError):  # As in a table of many blocks.
        cursor, reader = dbapi.connect(embedded, autocommit=True).execute(sql), embedded.arrow_reader(sql)
    assert len(cursor.fetchmany(PAGE)) == PAGE
    for _ in range(2):
        with pytest.raises(dbapi.DataError):
            cursor.fetchall()
        with pytest.raises(ReadFailedError):
            reader.read_all()


def test_a_join_skips_a_failing_row_that_has_no_partner(embedded):
    sql = f"{JOIN} WHERE 1 / (kind - 6) < 5"
    assert rows_of(embedded.stream(sql)) == Counter(embedded.sql_nowait(sql).result().rows())


def test_an_interrupt_does_not_end_a_cursor_early(embedded, monkeypatch):
    def interrupt(*_):
        raise KeyboardInterrupt

    cursor = dbapi.connect(embedded, autocommit=True).execute("SELECT * FROM t")
    with monkeypatch.context() as patched:
        patched.setattr(part_reader.PartReader, "_reply", interrupt)
        with pytest.raises(KeyboardInterrupt):
            cursor.fetchall()
    with pytest.raises(dbapi.OperationalError, match="interrupted"):
        cursor.fetchall()


def test_closed_and_abandoned_streams_free_their_snapshots(embedded):
    stream = embedded.stream("SELECT * FROM t")
    assert n_pins(embedded) == 1
    stream.close()
    with pytest.raises(ReadCancelledError, match="closed"):
        next(stream)
    gc.disable()
    try:
        next(embedded.stream(JOIN))
        dbapi.connect(embedded, autocommit=True).execute("SELECT * FROM t").fetchone()
        eventually(lambda: not n_pins(embedded))
    finally:
        gc.enable()


def test_closing_a_session_frees_the_snapshots_of_its_streams(embedded):
    with embedded.session("reader") as session:
        stream = session.stream("SELECT * FROM t")
        assert n_pins(embedded) == 1
    eventually(lambda: not n_pins(embedded))
    with pytest.raises(ClosedError):
        list(stream)


def test_a_paused_cursor_frees_its_snapshot_and_keeps_its_rows(store, monkeypatch):
    monkeypatch.setattr(snapshot_pages, "PAUSE_S", 0.05)
    stream = store.stream("SELECT * FROM t")
    eventually(lambda: not n_pins(store))
    store.sql("DROP TABLE t")
    assert rows_of(stream) == Counter(ROWS)


def test_a_paused_huge_result_keeps_its_snapshot(embedded, monkeypatch):
    monkeypatch.setattr(snapshot_pages, "PAUSE_S", 0.01)
    monkeypatch.setattr(snapshot_pages, "READ_AHEAD_BYTES", 10_000)
    renewals = []
    monkeypatch.setattr(snapshot_pages, "keep_alive", lambda *given: renewals.append(given))
    stream = embedded.stream("SELECT * FROM t")
    eventually(lambda: len(renewals) > 10)
    assert not pages_of(stream)._ahead
    assert n_pins(embedded) == 1
    assert rows_of(stream) == Counter(ROWS)


def test_a_result_that_does_not_fit_names_the_streaming_call(embedded, monkeypatch):
    monkeypatch.setattr(room, "widened_bytes", lambda _: 1 << 40)
    n_refusals = POOL.counters()["memory_refusals"]
    with pytest.raises(QueryMemoryError, match=r"stream\(\)"):
        embedded.sql("SELECT * FROM t")
    assert POOL.counters()["memory_refusals"] == n_refusals + 1
    assert rows_of(embedded.stream("SELECT * FROM t")) == Counter(ROWS)


@pytest.mark.parametrize("method", ["rows", "dicts", "to_numpy", "to_pandas", "to_arrow"])
def test_a_conversion_that_does_not_fit_is_refused(embedded, monkeypatch, method):
    monkeypatch.setattr("crescando.client.data.answer.CHECKED_ROWS", 2)
    answer = embedded.sql("SELECT * FROM t")
    assert Counter(answer.rows()) == Counter(ROWS)
    monkeypatch.setattr(room, "widened_bytes", lambda _: 1 << 40)
    with pytest.raises(QueryMemoryError, match=r"stream\(\)"):
        getattr(answer, method)()
    assert Counter(answer) == Counter(ROWS)


def test_only_a_fetch_of_several_pages_needs_room_for_their_rows(embedded, monkeypatch):
    monkeypatch.setattr(room, "widened_bytes", lambda _: 1 << 40)
    cursor = dbapi.connect(embedded, autocommit=True).cursor()
    with pytest.raises(dbapi.OperationalError, match="out of memory"):
        cursor.execute("SELECT * FROM t").fetchall()
    with pytest.raises(dbapi.OperationalError, match="out of memory"):
        cursor.execute("SELECT * FROM t").fetchmany(N)
    assert Counter(cursor.execute("SELECT * FROM t")) == Counter(ROWS)
    cursor.execute("SELECT * FROM t")
    assert Counter(row for rows in iter(lambda: cursor.fetchmany(3), []) for row in rows) == Counter(ROWS)


def test_only_queries_are_streamed():
    with crescando.open() as store:
        store.sql(
            "CREATE TABLE t AS SELECT n AS id, CAST('a' AS char(3)) AS c FROM generate_series(1, 500) n"
        )
        for sql in "DELETE FROM t RETURNING id", "DROP TABLE t", "BEGIN":
            with pytest.raises(StatementError, match="only a query"):
                store.stream(sql)
        assert not store.in_transaction
        sql = "SELECT id + 1, c FROM t"
        stream, whole = store.stream(sql), store.sql_nowait(sql).result()
        assert (stream.names, rows_of(stream)) == (whole.names, Counter(whole.rows()))


@pytest.mark.parametrize("level", [None, "SERIALIZABLE", "READ COMMITTED"])
@pytest.mark.parametrize("sql", QUERIES)
def test_a_cursor_survives_writes_and_commits(embedded, level, sql):
    connection = dbapi.connect(embedded)
    connection.isolation_level = level
    cursor, found = connection.execute(sql), Counter()
    assert cursor._stream is not None
    while rows := cursor.fetchmany(700):
        found.update(rows)
        connection.executemany("DELETE FROM t WHERE id = ?", [row[:1] for row in rows])
        connection.commit()
    assert found == QUERIES[sql]
    assert cursor.rowcount == found.total() == N - embedded.table("t").count()


@pytest.mark.parametrize("level", [None, "serializable"])
@pytest.mark.parametrize("sql", [*QUERIES, "SELECT id + 1, s FROM t"])
def test_a_transaction_validates_what_it_has_streamed(embedded, level, sql):
    embedded.sql("CREATE TABLE log (n INTEGER)")
    transaction = embedded.begin(isolation=level)
    next(transaction.stream(sql))
    embedded.sql(f"UPDATE t SET s = 'changed' WHERE id = {N - 1}")
    transaction.sql("INSERT INTO log VALUES (1)")
    with pytest.raises(ConflictError):
        transaction.commit()


def test_a_transaction_streams_its_own_writes_and_a_pin_its_state(embedded):
    with embedded.pin("t") as pinned:
        with embedded.begin() as transaction:
            transaction.sql("DELETE FROM t WHERE id < 10")
            assert rows_of(transaction.stream("SELECT * FROM t")) == Counter(ROWS[10:])
        assert rows_of(pinned.stream("SELECT * FROM t")) == Counter(ROWS)
        assert pinned.sql("SELECT count(*) FROM t").rows() == [(N,)]


def test_a_transaction_counts_many_rows_before_it_fetches_them(embedded, monkeypatch):
    update = "UPDATE t SET id = id RETURNING id"
    with dbapi.connect(embedded) as connection:
        assert len(connection.cursor().execute(update).fetchall()) == len(ROWS)
    monkeypatch.setattr(write_paths, "CHANGED_MAX", len(ROWS) - 1)
    monkeypatch.setattr(overlay.Overlay, "_rows_of", None)
    monkeypatch.setattr(ForkedChange, "require_support", Mock(side_effect=UnmergeableError))
    with embedded.begin() as transaction, pytest.raises(TransactionTooLargeError, match="at most"):
        transaction.sql(update)


@pytest.mark.parametrize("sql", QUERIES)
def test_a_large_result_can_be_analyzed(embedded, sql):
    lines = embedded.sql(f"EXPLAIN ANALYZE {sql}").column("QUERY PLAN")
    assert any(f"{QUERIES[sql].total()} rows" in line for line in lines), "\n".join(lines)


def test_rowcount_is_that_of_the_whole_result(embedded):
    cursor = dbapi.connect(embedded).execute("SELECT * FROM t")
    first = cursor.fetchmany(150)
    assert cursor.rowcount == N
    assert first + cursor.fetchall() == ROWS


def test_sqlalchemy_and_pandas_fetch_on_demand(embedded):
    engine = sa.create_engine("crescando://", connect_args={"database": embedded})
    with engine.connect().execution_options(stream_results=True) as connection:
        chunks = pd.read_sql("SELECT id FROM t", connection, chunksize=250)
        assert list(next(chunks)["id"]) == list(range(250))
        assert n_pins(embedded) == 1
        assert sum(map(len, chunks)) == N - 250
    engine.dispose()


def test_the_arrow_schema_does_not_depend_on_the_values(embedded):
    sql = "SELECT id, s, CAST(CASE WHEN id < 2000 THEN '1' ELSE '0.125' END AS vardecimal) AS x FROM t"
    reader = embedded.arrow_reader(sql)
    assert isinstance(reader, pa.RecordBatchReader)
    table = reader.read_all()
    assert table.select(["id", "s"]) == embedded.sql(sql).to_arrow().select(["id", "s"])
    assert list(map(Decimal, table["x"].to_pylist())) == embedded.sql(sql).column("x")
    assert pa.table(embedded.stream(f"{JOIN} WHERE id < 0")).schema.names == ["id", "s", "name"]


def test_closing_an_arrow_reader_releases_its_snapshot(embedded):
    with embedded.arrow_reader("SELECT * FROM t") as reader:
        reader.read_next_batch()
        assert n_pins(embedded) == 1
    eventually(lambda: not n_pins(embedded))
    with pytest.raises(ReadCancelledError, match="closed"):
        reader.read_next_batch()


@pytest.mark.parametrize(
    "queries",
    [
        ["SELECT * FROM pages LIMIT 1", "SELECT count(*) FROM pages"],
        ["SELECT count(*) FROM pages", "SELECT count(*) FROM pages"],
        ["SELECT count(*) FROM pages a JOIN pages b USING (id)"],
        ["SELECT count(*) FROM (FROM pages UNION ALL FROM pages)"],
    ],
)
def test_duckdb_cannot_scan_a_stream_twice(embedded, queries):
    with duckdb.connect() as engine:
        engine.register("pages", embedded.stream("SELECT * FROM t"))
        engine.sql("DESCRIBE pages").fetchall()
        for each in queries[:-1]:
            assert engine.sql(each).fetchall() in ([ROWS[0]], [(N,)])
        with pytest.raises(duckdb.Error, match="only once"):
            engine.sql(queries[-1]).fetchall()


@pytest.mark.parametrize("method", ["stream", "arrow_reader"])
@pytest.mark.parametrize("first", [pa.table, list])
def test_a_later_arrow_consumer_gets_an_error_instead_of_no_rows(embedded, method, first):
    source = getattr(embedded, method)("SELECT * FROM t")
    first(source)
    with pytest.raises(StatementError, match="only once"):
        pa.table(source)


def test_pages_cannot_be_read_after_an_export_has_taken_rows(embedded):
    stream = embedded.stream("SELECT * FROM t")
    exported = pa.RecordBatchReader.from_stream(stream)
    assert len(exported.read_next_batch()) == PAGE
    for read in next, type(stream).read_all, type(stream).to_arrow_reader:
        with pytest.raises(StatementError, match="only once"):
            read(stream)
    assert len(exported.read_all()) == N - PAGE


@pytest.mark.parametrize("method", ["stream", "arrow_reader"])
def test_an_export_has_the_rows_that_remain(embedded, method):
    source = getattr(embedded, method)("SELECT * FROM t")
    assert pa.schema(source).names == ["id", "kind", "s"]
    next(source)
    assert pa.table(source)["id"].to_pylist() == list(range(PAGE, N))


@pytest.mark.parametrize("method", ["stream", "arrow_reader"])
def test_pandas_does_not_take_pages_for_rows(embedded, method):
    with pytest.raises(TypeError, match="not rows"):
        pd.DataFrame(getattr(embedded, method)("SELECT * FROM t"))


def test_a_reader_passes_its_remaining_batches_to_a_cast(embedded):
    reader = embedded.arrow_reader("SELECT * FROM t")
    first, rest = reader.read_next_batch(), reader.cast(reader.schema).read_all()
    assert first.to_pylist() + rest.to_pylist() == embedded.sql("SELECT * FROM t").dicts()


def test_pages_can_be_awaited(embedded):
    async def read():
        stream, pages = embedded.stream(JOIN), []
        while (page := await stream.next_nowait()) is not None:
            pages.append(page)
        return pages

    assert rows_of(asyncio.run(read())) == JOINED


@pytest.mark.real_thresholds
def test_results_of_several_real_pages_convert_like_whole_ones():
    n = 2 * paging.PAGE_ROWS + 5
    ids = np.arange(n)
    with crescando.open() as store:
        store.sql("CREATE TABLE t (id BIGINT PRIMARY KEY, x DOUBLE, s TEXT, at TIMESTAMP, d DECIMAL(9, 2))")
        columns = {
            "id": ids,
            "x": np.ma.masked_array(ids / 4, ids > n - 3),
            "at": ids.astype("datetime64[s]"),
            "d": ids,
        }
        store.table("t").insert(
            columns | {"s": [None if i % 9 == 0 else f"é{i % 70_000}" for i in ids]}
        ).result()
        paged, whole = store.sql("SELECT * FROM t"), store.sql_nowait("SELECT * FROM t").result()
        assert len(paged._pages()) > 1
        store.sql("UPDATE t SET x = 1 / 3.0, s = 'changed'")
        pd.testing.assert_frame_equal(paged.to_pandas(), whole.to_pandas())
        assert paged.to_arrow() == whole.to_arrow()
        assert repr(paged).splitlines()[:-1] == repr(whole).splitlines()[:-1]
        assert paged.rows() == whole.rows()
        assert paged.slice(n - 9).rows() == whole.rows()[-9:]
