"""Dictionary-encoded strings are loaded without being decoded."""

import pyarrow as pa
import pyarrow.parquet as pq
import pytest

import crescando
from crescando.client.data import arrow
from crescando.errors import CrescandoError

CITIES = ["Zürich", None, "", "Bern"] * 500


@pytest.mark.parametrize("encoding", [None, "DELTA_BYTE_ARRAY"])
def test_parquet_strings_keep_their_values(tmp_path, monkeypatch, encoding):
    path, rows = tmp_path / "cities.parquet", pa.table({"k": range(len(CITIES)), "city": CITIES})
    options = {"use_dictionary": False, "column_encoding": {"city": encoding}} if encoding else {}
    pq.write_table(rows, path, row_group_size=701, **options)
    if encoding is None:
        monkeypatch.delattr(arrow, "_from_strings")
    with crescando.open() as store:
        crescando.load_file(store, path, "t")
        assert store.table("t").select(order_by="k").rows() == list(enumerate(CITIES))


def test_only_the_entries_in_use_must_suit_the_column():
    codes = pa.DictionaryArray.from_arrays(pa.array([0, 1, None, 2], pa.int32()), ["too long", "ab", "ab"])
    with crescando.open() as store:
        store.sql("CREATE TABLE t (k int PRIMARY KEY, code varchar(2))")
        store.table("t").insert({"k": [1, 2, 3], "code": codes[1:]}).result()
        with pytest.raises(CrescandoError, match="too long"):
            store.table("t").insert({"k": [0], "code": codes[:1]}).result()
        assert store.table("t").select(order_by="k").rows() == [(1, "ab"), (2, None), (3, "ab")]
