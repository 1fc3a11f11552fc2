import numpy as np
import pyarrow as pa
import pytest

import crescando
from tests.compute.compiled import using


@pytest.fixture(scope="module")
def store():
    """A table t of many zones and a small one, d. All columns but the key have NULLs and duplicates."""
    rng = np.random.default_rng(0)

    def nullable(values):
        return pa.array(values, mask=rng.random(len(values)) < 0.03)

    with using("numba"), crescando.open(timeout_s=120) as opened:
        for name, n_rows, n_keys in ("t", 40_000, 100), ("d", 300, 120):
            columns = {
                "n": rng.integers(0, n_keys, n_rows),
                "big": rng.integers(-4_000, 4_000, n_rows) * 10**11,
                "x": rng.integers(-999, 999, n_rows) / 8,
                "s": np.char.add("s", rng.integers(0, 40, n_rows).astype(str)),
            }
            rows = pa.table({"id": np.arange(n_rows)} | {x: nullable(y) for x, y in columns.items()})
            opened.create_table(name, like=rows, primary_key="id").insert(rows).result()
        opened.sql("DELETE FROM t WHERE id % 97 = 50")
        yield opened
