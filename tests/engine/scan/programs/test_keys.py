"""Probes find the keys of a table whose dictionary or scale differs from their own."""

from collections import Counter

import numpy as np
import pyarrow as pa
import pytest

import crescando
from crescando.compute.kernels import program_format as ops
from crescando.engine.scan.programs import joins
from crescando.engine.scan.programs.scans import ProgramScan
from tests.compute.compiled import using
from tests.engine.scan.programs.harness import METHODS, routed, spy
from tests.sql.paths import in_duckdb, in_storage


@pytest.fixture(scope="module")
def store():
    """The dictionaries of f and d have different orders, and each has strings that the other lacks."""
    rng = np.random.default_rng(0)
    with using("numba"), crescando.open(timeout_s=120) as opened:
        for name, keys in ("f", rng.integers(0, 3_000, 50_000)), ("d", rng.permutation(3_000) + 200):
            names = pa.array(np.char.add("k", keys.astype(str)), mask=rng.random(len(keys)) < 0.02)
            rows = pa.table({"id": np.arange(len(keys)), "name": names, "n": keys})
            opened.create_table(name, like=rows, primary_key="id").insert(rows).result()
        opened.sql("CREATE TABLE prices (id int PRIMARY KEY, price decimal(9, 2))")
        opened.sql("INSERT INTO prices SELECT x, x * 0.25 FROM generate_series(1, 400) x")
        yield opened


@pytest.mark.parametrize("looked_up_max", [0, 1 << 20], ids=["translated", "looked up"])
@pytest.mark.parametrize("n_keys", [0, 1, 40, 1_100])
def test_string_keys_select_the_rows_of_the_scanned_table(store, monkeypatch, n_keys, looked_up_max):
    monkeypatch.setattr(joins, "_LOOKED_UP_MAX", looked_up_max)
    sql = f"SELECT count(*), sum(f.id + d.id) FROM f JOIN d USING (name) WHERE d.id < {n_keys}"
    with routed("scanned"), spy(ProgramScan, "__init__") as scans:
        found = in_storage(store, sql).rows()

    assert found == in_duckdb(store, sql).rows()
    frame = scans.call_args.args[0].frame
    assert (frame[ops.N_VISITED] > 0) == (n_keys > 0)


@pytest.mark.parametrize(
    "sql",
    [
        "SELECT f.id, d.id FROM f LEFT JOIN d USING (name) WHERE f.id < 900",
        "SELECT f.id, d.id FROM f JOIN d ON d.name = f.name || '0' WHERE d.id < 90",
        "SELECT f.id, d.id FROM f JOIN d ON d.name = f.name AND d.n = f.n WHERE d.id < 30",
        "SELECT count(*) FROM f WHERE name NOT IN (SELECT name FROM d WHERE id < 90 AND name > '')",
        "SELECT f.id, p.id FROM f JOIN prices p ON p.price = f.n",
        "SELECT p.id, d.id FROM prices p LEFT JOIN d ON d.id = p.price",
    ],
)
def test_probes_are_converted_to_the_form_of_their_keys(store, sql):
    expected = Counter(in_duckdb(store, sql).rows())
    assert expected
    for method in METHODS:
        with routed(method):
            assert Counter(in_storage(store, sql).rows()) == expected, method
