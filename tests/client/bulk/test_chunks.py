"""Rows of a staged part, cut into chunks that are what they were, whatever pieces they came in."""

from bisect import bisect_right
from collections import Counter

import numpy as np
import pyarrow as pa
import pytest

from crescando.client.bulk.chunks import ROWS_MAX, ChunkBuffer
from crescando.client.data.inference import schema_from
from crescando.client.data.intake import convert_rows
from crescando.compute.columns.dtypes import PHYSICAL
from crescando.compute.statement.encoded_rows import EncodedRows
from crescando.compute.statement.owned_ranges import in_scope
from crescando.schema import ColumnDef, DataType, TableSchema
from crescando.types import RING_MAX

KEYLESS = TableSchema("t", (ColumnDef("n", DataType.INT64),), "")


@pytest.mark.parametrize("n_batches", [1, 2, 7])
@pytest.mark.parametrize("borders", [(), (1 << 62, 1 << 63)])
def test_chunks_are_the_rows_in_their_physical_types(n_batches: int, borders: tuple[int, ...]) -> None:
    n_rows = 700
    chance = np.random.default_rng(n_batches)
    rows = pa.table(
        {
            "id": np.arange(n_rows),
            # Few texts, which are sent as they are; many, which are cut down; and NULL.
            "few": pa.array([("MR", "MRS", None)[code] for code in chance.integers(0, 3, n_rows)]),
            "many": pa.array([f"text {number}" for number in range(n_rows)]),
            "none": pa.array([None] * n_rows, pa.string()),
        }
    )
    schema = schema_from("t", rows, primary_key="id")
    chunks = ChunkBuffer(schema, schema.column_names, "insert")

    cut = [
        chunk
        for batch in rows.to_batches(max_chunksize=n_rows // n_batches)
        for chunk in chunks.add(convert_rows(schema, batch), borders)
    ]
    cut += chunks.flush(borders)

    found: Counter[tuple[object, ...]] = Counter()
    for chunk in cut:
        columns = EncodedRows.from_bytes(chunk.payload)
        for column in columns:
            assert column.values.dtype == PHYSICAL[column.type]
        found.update(zip(*(column.to_list() for column in columns), strict=True))
    assert found == Counter(zip(*(column.to_pylist() for column in rows.columns), strict=True))


@pytest.mark.parametrize("n_rows", [1, 2, 3, 64, 1_000, 70_000])
@pytest.mark.parametrize("borders", [(), (1 << 62, 1 << 63)])
def test_rows_without_a_key_are_spread_evenly_and_their_positions_take_no_space(
    n_rows: int, borders: tuple[int, ...]
) -> None:
    rows = {"n": np.arange(n_rows) % 100}
    schema = KEYLESS
    chunks = ChunkBuffer(schema, schema.column_names, "insert")
    cut = [*chunks.add(convert_rows(schema, rows), borders), *chunks.flush(borders)]

    values, positions = [], []
    for chunk in cut:
        assert len(chunk.payload) < chunk.n_rows + 200
        numbers, carried = EncodedRows.from_bytes(chunk.payload)
        own = carried.values.view(np.uint64)
        assert in_scope(own, chunk.ranges).all()
        assert len({bisect_right(borders, each) for each in own.tolist()}) == 1
        values += numbers.to_list()
        positions += own.tolist()
    assert values == rows["n"].tolist()
    assert [position // (RING_MAX // n_rows) for position in positions] == list(range(n_rows))


@pytest.mark.parametrize(("n_rows", "n_joined"), [(ROWS_MAX // 2 + 1, 1), (ROWS_MAX // 2, 2), (20_000, 3)])
def test_a_chunk_takes_as_many_whole_batches_as_fit(n_rows: int, n_joined: int) -> None:
    rows, chunks = convert_rows(KEYLESS, {"n": np.arange(n_rows)}), ChunkBuffer(KEYLESS, ("n",), "insert")
    sizes = [chunk.n_rows for _ in range(6) for chunk in chunks.add(rows, ())]
    assert sizes == [n_joined * n_rows] * (6 // n_joined)
