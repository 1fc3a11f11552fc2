"""A long list of keys is scanned for by a program, which skips the zones without any."""

import numpy as np
import pyarrow as pa
import pytest

import crescando
from tests.compute.compiled import using


@pytest.mark.parametrize("column", ["id", "parent"])
def test_a_list_of_narrow_integers_selects_zones(column):
    numbers = np.arange(200_000, dtype=np.int32)
    rows = pa.table({"id": numbers, "parent": numbers})
    query = (
        f"SELECT sum(sum(id)) OVER () FROM t WHERE {column} IN ({', '.join(map(str, range(0, 3_000, 3)))})"
    )
    with using("numba"), crescando.open() as store:
        store.create_table("t", like=rows, primary_key="id").insert(rows).result()
        store.sql(query)
        (before,) = (each for each in store.cluster.statistics().values() if "rows_scanned" in each)

        assert store.sql(query).rows() == [(sum(range(0, 3_000, 3)),)]

        (after,) = (each for each in store.cluster.statistics().values() if "rows_scanned" in each)
    assert after["program_reads"] == before["program_reads"] + 1
    assert after["rows_scanned"] - before["rows_scanned"] < 100_000
