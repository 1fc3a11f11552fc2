"""Frames as sets of parameters, and series as arrays."""

import datetime as dt

import numpy as np
import pandas as pd
import polars as pl
import pyarrow as pa
import pytest

import crescando
from crescando import dbapi
from crescando.errors import StatementError

SQUARE = {"id": [1, 2], "n": [10, 20]}
ROWS = [(1, 10), (2, 20)]

FRAMES = {
    "polars": pl.DataFrame,
    "pandas": lambda columns: pd.DataFrame(columns, index=pd.Index([7, 8], name="label")),
    "table": pa.table,
    "batch": pa.record_batch,
    "stream": lambda columns: pa.table(columns).to_reader(),
    "records": lambda columns: pd.DataFrame(columns).to_records(index=False),
}
SERIES = [pd.Series, pd.Index, pd.array, pl.Series, pa.array, lambda x: pa.chunked_array([x])]


@pytest.fixture(scope="module")
def opened():
    with crescando.open() as store:
        store.sql("CREATE TABLE t (id INTEGER PRIMARY KEY, n INTEGER, s TEXT, at TIMESTAMPTZ)")
        yield store


@pytest.fixture
def store(opened):
    opened.sql("DELETE FROM t")
    return opened


def taken(store):
    return sorted(store.sql("DELETE FROM t RETURNING id, n").returned.rows())


@pytest.mark.parametrize("make", FRAMES.values(), ids=FRAMES)
def test_a_square_frame_supplies_one_set_per_row(store, make):
    insert = "INSERT INTO t (id, n) VALUES ($1, $2)"
    assert store.sql_many(insert, make(SQUARE)) == 2
    assert taken(store) == ROWS
    store.run_transaction(lambda tx: tx.sql_many(insert, make(SQUARE)))
    assert taken(store) == ROWS
    connection = dbapi.connect(store, autocommit=True)
    connection.executemany(insert, make(SQUARE))
    connection.close()
    count = store.table("t").prepare_select(["id"], "id = ? AND n = ?")
    assert [each.result().rows() for each in count.many(make(SQUARE))] == [[(1,)], [(2,)]]


@pytest.mark.parametrize("make", FRAMES.values(), ids=FRAMES)
def test_named_parameters_match_columns_by_name(store, make):
    backwards = dict(reversed(SQUARE.items()))
    store.sql_many("INSERT INTO t (id, n) VALUES (:id, :n)", make(backwards))
    select = store.table("t").prepare_select(["id"], "id = :id AND n = :n")
    assert [each.result().rows() for each in select.many(make(backwards))] == [[(1,)], [(2,)]]


@pytest.mark.parametrize("make", [pd.DataFrame, pl.DataFrame, pa.table])
def test_columns_keep_their_types_and_missing_values(store, make):
    at = dt.datetime(2031, 1, 2, 3, tzinfo=dt.UTC)
    frame = make({"id": [1, 2], "n": [5, None], "s": [None, "x"], "at": [at, None]})
    store.sql_many("INSERT INTO t VALUES ($1, $2, $3, $4)", frame)
    assert store.sql("SELECT * FROM t ORDER BY id").rows() == [(1, 5, None, at), (2, None, "x", None)]


@pytest.mark.parametrize("make", [*SERIES, np.array])
def test_a_series_is_a_column_of_sets_or_one_array(store, make):
    store.sql_many("INSERT INTO t (id, s) VALUES (?, 'a')", make([1, 2, 3]))
    assert store.sql("SELECT count(*) FROM t WHERE id IN ?", (make([2, 3, 9]),)).rows() == [(2,)]
    assert store.sql("SELECT count(*) FROM t WHERE id = ANY($1)", (make([2, 9]),)).rows() == [(1,)]
    assert store.sql("SELECT $1::text[]", (make(["a", None]),)).rows() == [(["a", None],)]


def test_what_has_no_rows_is_refused(store):
    insert = "INSERT INTO t (id, n) VALUES (:id, :n)"
    with pytest.raises(StatementError, match="LazyFrame"):
        store.sql_many(insert, pl.LazyFrame(SQUARE))
    with pytest.raises(StatementError, match="two columns 'id'"):
        store.sql_many(insert, pd.DataFrame([[1, 2, 3]], columns=["id", "n", "id"]))
    with pytest.raises(StatementError, match="cannot be a frame"):
        store.sql_many("INSERT INTO t (id, n) VALUES (?, ?)", pl.DataFrame(SQUARE).iter_slices(2))
    assert taken(store) == []


def test_arrow_intervals_and_scalars_are_values(store):
    spans = pa.array([pa.MonthDayNano([1, 2, 3000])])
    store.sql_many("INSERT INTO t (id, s) VALUES ($1, $2::text)", pa.table({"id": [1], "s": spans}))
    assert store.sql("SELECT s FROM t WHERE s::interval = ANY($1)", (spans,)).rows() == [
        ("1 mon 2 days 00:00:00.000003",)
    ]
    assert store.table("t").count(crescando.col("id").isin(pa.array([1, 5]))) == 1
