"""CREATE TABLE AS and INSERT ... SELECT stage the pages of a large result as they arrive."""

import numpy as np
import pytest

import crescando
from crescando import errors
from crescando.client.bulk.staged_part import StagedPart
from crescando.client.futures.waiting import Deadline
from crescando.client.transactions import write_paths
from crescando.query.writes import insert
from crescando.query.writes.insert_load import InsertLoad
from crescando.query.writes.query_rows import QueryRows
from tests.tiny_pages import tiny_pages

N_ROWS, SMALL_ROWS = 200, 20
SOURCE = [(n, None if n % 7 == 3 else f"word {n % 150}") for n in range(N_ROWS)]


class Pipe:
    """Counts the rows that the INSERT has read and staged, and calls `midway` when it has staged half."""

    def __init__(self, monkeypatch):
        self.n_read = self.n_staged = self.lead_max = 0
        self.midway = None
        write = StagedPart._write_converted

        def reading(page):
            if self.midway is not None and self.n_staged >= N_ROWS // 2:
                action, self.midway = self.midway, None
                action()
            self.n_read += len(page)
            self.lead_max = max(self.lead_max, self.n_read - self.n_staged)
            return page

        def writing(part, rows, timeout_s):
            self.n_staged += rows.n_rows
            write(part, rows, timeout_s)

        monkeypatch.setattr(insert, "QueryRows", lambda stream: QueryRows(map(reading, stream)))
        monkeypatch.setattr(StagedPart, "_write_converted", writing)


@pytest.fixture(scope="module")
def shared():
    with crescando.open(storages=2, timeout_s=60) as store:
        yield store


@pytest.fixture
def store(shared):
    shared.sql("DROP TABLE IF EXISTS source, target")
    shared.sql("CREATE TABLE source (id BIGINT PRIMARY KEY, word TEXT)")
    shared.table("source").insert({"id": np.arange(N_ROWS), "word": [word for _, word in SOURCE]}).result()
    return shared


@pytest.fixture
def pipe(store, monkeypatch):
    monkeypatch.setattr(write_paths, "REQUEST_ROWS", SMALL_ROWS)
    monkeypatch.setattr(write_paths, "OWN_ROWS", 4)
    monkeypatch.setattr("crescando.client.bulk.chunks.BUFFER_ROWS", 32)
    with tiny_pages(15):
        yield Pipe(monkeypatch)


def rows_of(store, query):
    return sorted(store.sql(query).rows())


def open_loads(store):
    return list(store.cluster.config().loads.open)


def test_a_created_table_is_filled_page_by_page(store, pipe):
    handle = store.sql_nowait("CREATE TABLE target AS SELECT * FROM source")
    handle.result()
    assert (handle.n_created_rows, pipe.n_staged) == (N_ROWS, N_ROWS)
    assert pipe.lead_max < 3 * SMALL_ROWS
    assert rows_of(store, "SELECT * FROM target") == SOURCE


@pytest.mark.parametrize("n_rows", [0, 1, SMALL_ROWS, SMALL_ROWS + 1])
def test_a_small_result_is_one_write(store, pipe, n_rows):
    store.sql("CREATE TABLE target (id BIGINT PRIMARY KEY, word TEXT)")
    written = store.sql(f"INSERT INTO target SELECT * FROM source WHERE id < {n_rows}")
    assert (written.affected, pipe.n_staged) == (n_rows, n_rows * (n_rows > SMALL_ROWS))
    assert rows_of(store, "SELECT * FROM target") == SOURCE[:n_rows]


def test_omitted_columns_continue_across_pages(store, pipe):
    store.sql("CREATE SEQUENCE tickets")
    store.sql(
        "CREATE TABLE target (n BIGINT GENERATED ALWAYS AS IDENTITY PRIMARY KEY, id BIGINT UNIQUE, "
        "ticket BIGINT DEFAULT (10 * nextval('tickets')), total BIGINT GENERATED ALWAYS AS (n + id) STORED, "
        "at TIMESTAMPTZ DEFAULT now(), kind TEXT DEFAULT 'copy')"
    )
    assert store.sql("INSERT INTO target (id) SELECT id FROM source ORDER BY id").affected == pipe.n_staged
    expected = [(n + 1, n, 10 * n + 10, 2 * n + 1, "copy") for n in range(N_ROWS)]
    assert rows_of(store, "SELECT n, id, ticket, total, kind FROM target") == expected
    assert store.sql("SELECT count(DISTINCT at) FROM target").rows() == [(1,)]


def test_conflicts_are_resolved_across_pages(store, pipe):
    store.sql("CREATE TABLE target (k BIGINT PRIMARY KEY, id BIGINT)")
    copy = "INSERT INTO target SELECT id % 50, id FROM source ORDER BY id"
    with pytest.raises(errors.LoadConflictError):
        store.sql(copy)
    assert store.sql(f"{copy} ON CONFLICT DO NOTHING").affected == 50
    assert rows_of(store, "SELECT * FROM target") == [(n, n) for n in range(50)]
    upsert = "INSERT INTO target SELECT id, -id FROM source ON CONFLICT (k) DO UPDATE SET id = excluded.id"
    assert store.sql(upsert).affected == N_ROWS
    assert rows_of(store, "SELECT * FROM target") == [(n, -n) for n in range(N_ROWS)]
    assert pipe.n_staged == 3 * N_ROWS


def test_a_table_is_copied_into_itself_as_of_one_state(store, pipe):
    with store.session("other") as other:
        pipe.midway = lambda: other.sql("UPDATE source SET word = 'changed'")
        assert store.sql(f"INSERT INTO source SELECT id + {N_ROWS}, word FROM source").affected == N_ROWS
    assert rows_of(store, f"SELECT id - {N_ROWS}, word FROM source WHERE id >= {N_ROWS}") == SOURCE
    assert store.sql("SELECT count(*) FROM source WHERE word = 'changed'").rows() == [(N_ROWS,)]


@pytest.mark.parametrize(
    ("definition", "error", "message"),
    [
        ("id BIGINT CHECK (id < 199)", errors.ConstraintError, "check"),
        ("id BIGINT NOT NULL", errors.TypeMismatchError, "row 198 has NULL"),
    ],
)
def test_a_bad_row_of_a_later_page_changes_nothing(store, pipe, definition, error, message):
    store.sql(f"CREATE TABLE target ({definition})")
    with pytest.raises(error, match=message):
        store.sql("INSERT INTO target SELECT nullif(id, 198) FROM source ORDER BY id")
    assert pipe.n_staged > SMALL_ROWS
    assert (store.table("target").count(), open_loads(store)) == (0, [])


@pytest.mark.parametrize("creates", [True, False])
@pytest.mark.parametrize("ending", ["failure", "cancellation", "timeout"])
def test_a_stream_that_ends_badly_leaves_nothing(store, pipe, monkeypatch, creates, ending):
    if not creates:
        store.sql("CREATE TABLE target (id BIGINT PRIMARY KEY, word TEXT)")
    statement = f"{'CREATE TABLE target AS' if creates else 'INSERT INTO target'} SELECT * FROM source"
    runs, load = [], InsertLoad._load
    monkeypatch.setattr(InsertLoad, "_load", lambda x, *y: runs.append(x.run) or load(x, *y))

    def end():
        if ending == "failure":
            raise errors.ReadFailedError("the page has failed")
        if ending == "cancellation":
            runs[0].cancel()
        else:
            runs[0]._deadline = Deadline(0)

    pipe.midway = end
    kinds = {
        "failure": errors.ReadFailedError,
        "cancellation": errors.ReadCancelledError,
        "timeout": errors.DeadlineError,
    }
    with pytest.raises(kinds[ending]) as caught:
        store.sql(statement)
    assert (caught.value.applied, open_loads(store)) == ("no", [])
    assert N_ROWS // 2 <= pipe.n_staged < N_ROWS
    assert "target" not in store.tables() if creates else store.table("target").count() == 0


def test_an_upsert_of_many_pages_returns_its_rows(store, pipe):
    half = N_ROWS // 2
    result = store.sql(
        f"INSERT INTO source SELECT id + {half}, 'new' FROM source "
        "ON CONFLICT (id) DO UPDATE SET word = 'again' RETURNING id, word"
    )
    written = [(n, "again" if n < N_ROWS else "new") for n in range(half, half + N_ROWS)]
    assert sorted(result.rows()) == written
    assert rows_of(store, "SELECT * FROM source") == SOURCE[:half] + written


@pytest.mark.parametrize("ending", ["COMMIT", "ROLLBACK"])
def test_a_transaction_loads_a_table_that_it_has_created(store, pipe, ending, monkeypatch):
    monkeypatch.setattr("crescando.client.transactions.write_paths.BUSY_ROWS", 2 * SMALL_ROWS)
    store.sql("BEGIN")
    try:
        store.sql("CREATE TABLE target AS SELECT * FROM source")
        store.sql("INSERT INTO target SELECT * FROM target")
        store.sql("SAVEPOINT twice")
        store.sql("INSERT INTO target SELECT * FROM target")
        assert rows_of(store, "SELECT * FROM target") == sorted(4 * SOURCE)
        store.sql("ROLLBACK TO twice")
    finally:
        store.sql(ending)
    assert pipe.n_staged == 4 * N_ROWS
    assert pipe.lead_max < 3 * SMALL_ROWS
    if ending == "COMMIT":
        assert rows_of(store, "SELECT * FROM target") == sorted(2 * SOURCE)
    else:
        assert "target" not in store.tables()


def test_a_transaction_loads_the_table_that_it_reads(store, pipe, monkeypatch):
    monkeypatch.setattr("crescando.client.transactions.write_paths.BUSY_ROWS", 2 * SMALL_ROWS)
    store.sql("BEGIN")
    try:
        store.sql(f"INSERT INTO source SELECT id + {N_ROWS}, word FROM source")
        store.sql("SAVEPOINT doubled")
        store.sql(f"INSERT INTO source SELECT id + {2 * N_ROWS}, word FROM source")
    finally:
        store.sql("COMMIT")
    assert pipe.n_staged == 3 * N_ROWS
    assert rows_of(store, f"SELECT id % {N_ROWS}, word FROM source") == sorted(4 * SOURCE)
