"""A stream of long strings computes only about a page of them at a time."""

import pytest

import crescando
from crescando.compute.columns.dictionary import Dictionary
from crescando.engine import paging
from crescando.errors import CrescandoError
from tests.compute.compiled import using

N_ROWS, N_LONG, WIDTH = 40_000, 1_600, 25_000
"""Only the last rows are long, so no estimate from the first ones would do. Together they take 40 MB."""

QUERIES = {
    "repeated": "SELECT id, repeat('x', width) || note FROM t",
    "converted": "SELECT id, upper(body) || note FROM t",
    "joined": "SELECT t.id, repeat('x', width) || note FROM t JOIN d ON d.id = t.id % 10",
    "stored": "SELECT id, body, note FROM t",
}


@pytest.fixture(scope="module")
def store():
    widths = [WIDTH * (key >= N_ROWS - N_LONG) for key in range(N_ROWS)]
    rows = {"id": range(N_ROWS), "width": widths, "note": [f"note {key}" for key in range(N_ROWS)]}
    with using("numba"), crescando.open(timeout_s=120) as opened:
        opened.sql("CREATE TABLE t (id BIGINT PRIMARY KEY, width INTEGER, note TEXT, body TEXT)")
        opened.table("t").insert({name: list(each) for name, each in rows.items()}).result()
        opened.sql("UPDATE t SET body = repeat('x', width)")
        opened.sql("CREATE TABLE d AS SELECT id FROM t WHERE id < 10")
        yield opened


@pytest.fixture
def sizes(monkeypatch):
    """A list that receives the size of each dictionary that is filled, which all computed strings are in."""
    found = []
    for name in "_intern", "init_distinct", "append_from":

        def recorded(dictionary, *arguments, original=getattr(Dictionary, name)):  # noqa: B008
            result = original(dictionary, *arguments)
            found.append(dictionary.string_bytes)
            return result

        monkeypatch.setattr(Dictionary, name, recorded)
    return found


@pytest.mark.parametrize("query", QUERIES.values(), ids=QUERIES)
def test_strings_are_computed_in_batches(store, query, sizes, kernel_set):
    n_bytes, keys = 0, []
    for page in store.stream(query):
        rows = page.rows()
        assert all(row[-1].endswith(f"note {row[0]}") for row in rows)
        sizes.append(size := sum(len(string) for _, *strings in rows for string in strings))
        keys += [row[0] for row in rows]
        n_bytes += size  # The thread that prepares the next page also adds to `sizes`.
    assert sorted(keys) == list(range(N_ROWS))
    assert n_bytes > N_LONG * WIDTH
    assert max(sizes) < 2 * paging.PAGE_BYTES


def test_pages_grow_again_after_a_long_string(store):
    query = "SELECT repeat('x', CASE id WHEN 0 THEN 1000000 ELSE 1 END) || note FROM t"
    assert sum(1 for _ in store.stream(query)) < 40


@pytest.mark.parametrize("source", ["t", "t JOIN d ON d.id = t.id % 10"])
def test_long_intermediate_strings_leave_a_small_result(store, source, kernel_set):
    query = f"SELECT t.id, right(repeat('x', width) || note, 11), t.id + 1 FROM {source} WHERE t.id % 8 = 0"
    found = sorted(row for page in store.stream(query) for row in page.rows())
    assert found == sorted(store.sql(query).rows())
    assert found[-1] == (N_ROWS - 8, f"xnote {N_ROWS - 8}", N_ROWS - 7)


@pytest.mark.parametrize("source", ["t", "t JOIN d ON d.id = t.id % 10"])
def test_an_error_in_a_later_page_is_reported(store, source):
    query = f"SELECT repeat('x', width) || 1 / ({N_ROWS - 1} - t.id) FROM {source}"
    with pytest.raises(CrescandoError, match="division by zero"):
        for _ in store.stream(query):
            pass
