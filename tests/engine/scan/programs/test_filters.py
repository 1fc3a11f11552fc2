"""The tests of a table drop rows in their stored encoding, before any instruction runs."""

import numpy as np
import pyarrow as pa
import pytest

import crescando
from crescando.compute.kernels import program_format as ops
from crescando.engine.scan.programs.scans import ProgramScan
from tests.compute.compiled import using
from tests.engine.scan.programs.harness import in_cycles, spy

N_ROWS = 100_000


@pytest.fixture(scope="module")
def store():
    rng = np.random.default_rng(0)
    names = pa.array(
        np.char.add("k", rng.integers(0, 500, N_ROWS).astype(str)), mask=rng.random(N_ROWS) < 0.1
    )
    numbers = pa.array(rng.integers(0, 1_000, N_ROWS), mask=rng.random(N_ROWS) < 0.1)
    rows = pa.table({"id": np.arange(N_ROWS), "name": names, "n": numbers})
    with using("numba"), crescando.open(timeout_s=120, reuse=False) as opened:
        opened.create_table("t", like=rows, primary_key="id").insert(rows).result()
        opened.sql("DELETE FROM t WHERE id % 97 = 0")
        yield opened


def last_scan(store, where):
    """Return the scan that has answered a query, after comparing the answer with that of a cycle."""
    sql = f"SELECT count(*), sum(id) FROM t WHERE {where}"
    with in_cycles():
        expected = store.sql(sql).rows()
    for _ in range(2):
        with spy(ProgramScan, "__init__") as scans:
            assert store.sql(sql).rows() == expected
    return scans.call_args_list[0].args[0]


@pytest.mark.parametrize(
    ("where", "is_selective"),
    [
        ("name LIKE '%17%'", True),
        ("upper(name) = 'K17'", True),
        ("upper(name) = 'absent'", True),
        ("name = 'k17' OR n < 5", True),
        ("name = 'absent' OR n = 5 AND id > 9 OR n > 995", True),
        ("coalesce(name, 'k17') LIKE '%17%'", False),
        ("name = 'k17' OR n IS NULL", False),
        ("name = 'k17' OR n <> 5", False),
    ],
)
def test_a_selective_predicate_needs_less_work_than_one_instruction_per_row(store, where, is_selective):
    assert (last_scan(store, where).work < N_ROWS) == is_selective


def test_alternatives_skip_the_zones_that_none_of_them_selects(store):
    scan = last_scan(store, f"id < 100 OR id > {N_ROWS - 100}")

    assert 0 < scan.frame[ops.N_VISITED] < N_ROWS // ops.ZONE_ROWS // 2


def test_a_string_that_arrives_later_is_tested_too(store):
    last_scan(store, "name LIKE '%ew%'")
    store.sql(f"INSERT INTO t VALUES ({N_ROWS}, 'new', 1)")

    assert last_scan(store, "name LIKE '%ew%'").frame[ops.N_NUMBERED] == 1
