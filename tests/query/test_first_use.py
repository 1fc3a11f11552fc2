"""The first statements after a load avoid work that they do not need."""

import pyarrow as pa
import pyarrow.parquet as pq
import pytest

import crescando
from crescando.compute.warming import warm_kernels
from crescando.engine.scan import executors
from crescando.engine.storage.locator import Locator
from crescando.engine.storage.string_cleanup import StringCleanup
from crescando.query.execute.joins import statistics
from tests.compute.compiled import using
from tests.engine.scan.programs.harness import spy

pytestmark = pytest.mark.real_thresholds

N_ROWS = 100_000


@pytest.fixture
def rows(tmp_path):
    ids = range(N_ROWS)
    pq.write_table(pa.table({"id": ids, "name": list(map(str, ids))}), path := tmp_path / "items.parquet")
    return path


@pytest.fixture
def loaded(rows):
    if loading := warm_kernels():  # Otherwise `using` would leave later tests with the NumPy kernels.
        loading.join()
    with using("numba"), crescando.open(timeout_s=120) as store:
        store.sql("CREATE TABLE items (id int64 PRIMARY KEY, name string)")
        crescando.load_file(store, rows, "items")
        yield store


def test_only_a_load_after_changes_causes_a_search_for_unused_strings(loaded, rows):
    with spy(StringCleanup, "run") as searches:
        loaded.sql("DELETE FROM items WHERE id % 100 = 0")
        assert not searches.called
        pq.write_table(pa.table({"id": [0], "name": ["0"]}), rows)
        crescando.load_file(loaded, rows, "items")
        loaded.sql("DELETE FROM items WHERE id % 100 = 1")
        assert searches.called


def test_only_a_list_of_keys_that_recurs_builds_the_key_index(loaded):
    query = "SELECT name, rank() OVER (ORDER BY id) FROM items WHERE id IN (?, ?)"
    # A read that arrives while the load is still ending can take the log, which uses the index.
    assert loaded.sql("SELECT count(*) FROM items WHERE name = ''").rows() == [(0,)]
    with spy(Locator, "_build") as builds:
        for n in range(3 * executors.SCANS_PER_INDEX):
            assert loaded.sql(query, (n, -1)).rows() == [(str(n), 1)]
            assert n > 1 or not builds.called
        assert builds.called


def test_a_join_needs_no_read_for_the_sizes_of_local_tables(loaded):
    with spy(statistics, "count_answer") as counts:
        joined = loaded.sql("SELECT count(*) FROM items a JOIN items b ON a.name = b.name")
    assert joined.rows() == [(N_ROWS,)]
    assert not counts.called
