"""``min``, ``max`` and ORDER BY with a limit agree with DuckDB, and sort no dictionary of a table."""

from contextlib import nullcontext
from random import Random
from unittest.mock import patch

import duckdb
import pyarrow as pa
import pytest

import crescando
from crescando.compute.columns import dictionary
from crescando.compute.columns.dictionary import Dictionary
from crescando.compute.statement.row_errors import NO_MEMORY
from crescando.engine.budget import Budget
from crescando.engine.scan.cycle_guard import CycleGuard
from crescando.engine.scan.match import matcher
from crescando.engine.scan.programs import operands, rows, totals
from crescando.engine.scan.programs.sort_bounds import SortBound
from crescando.engine.scan.read import slots
from crescando.errors import QueryMemoryError
from tests.compute.compiled import using
from tests.engine.scan.programs.harness import dividing, in_cycles, spy
from tests.stored_sql import stored_sql

N_ROWS = 70_000

EXTREMES = [
    "SELECT min(s), max(s), min(url), max(url), min(kind), max(rising) FROM t",
    "SELECT min(s), max(url), count(*) FROM t WHERE n < 50 AND kind <> 'b'",
    "SELECT n, min(s), max(url) FROM t GROUP BY n ORDER BY n NULLS LAST",
    "SELECT id - id % 3 AS g, max(s) FROM t GROUP BY g ORDER BY g DESC LIMIT 50",
    "SELECT kind, max(upper(url)), min(url || s) FROM t GROUP BY kind ORDER BY kind NULLS LAST",
    "SELECT max(url) FILTER (WHERE n = 7), min(s) FILTER (WHERE n = -1) FROM t",
    "SELECT d.name, max(t.url) FROM t JOIN d ON d.id = t.n GROUP BY d.name ORDER BY d.name",
]

FIRST_ROWS = [
    "SELECT id, s FROM t ORDER BY s NULLS LAST, id LIMIT 10",
    "SELECT id, s FROM t ORDER BY s DESC NULLS LAST, id DESC LIMIT 10 OFFSET 300",
    "SELECT id, url FROM t ORDER BY url NULLS FIRST, id LIMIT 5 OFFSET 3000",
    "SELECT id, url FROM t WHERE n <> 3 ORDER BY url DESC NULLS FIRST, s NULLS LAST, id LIMIT 7",
    "SELECT id FROM t ORDER BY kind NULLS LAST, url DESC NULLS LAST, id LIMIT 20",
    "SELECT id FROM t ORDER BY id % 2 DESC, x NULLS LAST, url NULLS LAST, id LIMIT 20",
    "SELECT id FROM t ORDER BY rising DESC LIMIT 3",
    "SELECT id FROM t WHERE s > 'abcdefgh5' AND url LIKE 'https:%' ORDER BY s, id LIMIT 10",
    "SELECT id FROM t ORDER BY upper(url) DESC NULLS LAST, id LIMIT 10",
    "SELECT id FROM t ORDER BY upper(kind) NULLS LAST, url || s NULLS LAST, id LIMIT 10",
    "SELECT t.id FROM t JOIN d ON d.id = t.n ORDER BY t.url NULLS LAST, d.name, t.id LIMIT 10",
]


def columns(chance, ids):
    def nullable(values):
        return [None if chance.random() < 0.03 else each for each in values]

    prefixes = "", "a", "abcdefgh", "éééé"
    return pa.table(
        {
            "id": list(ids),
            "n": nullable(chance.randrange(100) for _ in ids),
            "x": nullable(chance.choice((-0.5, 2.0)) for _ in ids),
            "kind": nullable(chance.choice("abc") for _ in ids),
            "s": nullable(
                chance.choice(prefixes) + str(chance.random())[2 : chance.randrange(12)] for _ in ids
            ),
            "url": nullable(f"https://example.com/{chance.choice('ab') * 30}/{chance.random()}" for _ in ids),
            "rising": [f"order-{key:07}" for key in ids],
        }
    )


@pytest.fixture(scope="module")
def stores():
    """Equal tables in both systems, whose dictionaries also have strings that are no longer used."""
    chance, peer = Random(0), duckdb.connect()
    names = pa.table({"id": range(100), "name": [f"name {key % 7}" for key in range(100)]})
    with using("numba"), crescando.open(timeout_s=120, reuse=False) as store:
        for name, source in ("t", columns(chance, range(N_ROWS))), ("d", names):
            store.create_table(name, like=source, primary_key="id").insert(source).result()
            peer.from_arrow(source).create(name)
        for execute in store.sql, peer.execute:
            execute("INSERT INTO t (id, s, url, rising) VALUES (-1, 'ü', 'zzz', 'z'), (-2, '!', 'a', 'a')")
            execute("UPDATE t SET url = url || '!' WHERE id % 50 = 0")
            execute("DELETE FROM t WHERE id < 0 OR id % 97 = 50")
        yield store, peer


@pytest.fixture(autouse=True)
def large_dictionaries(monkeypatch):
    monkeypatch.setattr(dictionary, "RANKED_MAX", 100)
    monkeypatch.setattr(slots, "MANY_STRINGS", 100)
    monkeypatch.setattr(operands, "_MEMOIZED_STRINGS_MAX", 100)
    monkeypatch.setattr(rows, "ROWS_MAX", 1 << 13)
    monkeypatch.setattr(totals, "LISTED_STRINGS_MIN", 1 << 10)


def check(stores, queries):
    store, peer = stores
    with spy(Dictionary, "_order_of") as order_of:
        for query in queries:
            assert store.sql(query).rows() == peer.execute(query).fetchall(), query
            assert sum(len(call.args[1]) for call in order_of.call_args_list) < N_ROWS / 2, query
            order_of.reset_mock()


@pytest.mark.parametrize("is_divided", [False, True])
def test_programs(stores, is_divided):
    with dividing() if is_divided else nullcontext(), spy(SortBound, "tighten") as tighten:
        check(stores, EXTREMES)
        check(stores, FIRST_ROWS)
    assert len({call.args[0] for call in tighten.call_args_list}) > len(FIRST_ROWS) / 2


def test_cycles(stores, kernel_set):
    with in_cycles():
        check(stores, EXTREMES + FIRST_ROWS)


@pytest.mark.parametrize("executor", [nullcontext, in_cycles])
def test_a_collation(stores, executor):
    """In EBCDIC, digits follow letters. Translated queries sort by these expressions."""
    (store, peer), key = stores, "collation_key(s, 'bytes:cp037:C')"
    known = peer.execute("SELECT s, id FROM t WHERE s IS NOT NULL").fetchall()
    known.sort(key=lambda row: (row[0].encode("cp037"), row[1]), reverse=True)
    with executor(), spy(Dictionary, "_order_of") as order_of:
        first = stored_sql(
            store, f"SELECT s, id FROM t ORDER BY {key} DESC NULLS LAST, id DESC LIMIT 5"
        ).rows()
        greatest = stored_sql(store, f"SELECT collation_string(max({key})) FROM t").rows()
    assert (first, greatest) == (known[:5], [known[0][:1]])
    assert sum(len(call.args[1]) for call in order_of.call_args_list) < N_ROWS / 8


def test_a_crowd_shares_its_sort_keys(stores):
    store, peer = stores
    query = "SELECT id FROM t WHERE n <> ? ORDER BY url DESC NULLS LAST, id LIMIT 5"
    with in_cycles():
        handles = [store.sql_nowait(query, [n]) for n in range(40)]
        assert [each.result().rows() for each in handles] == [
            peer.execute(query, [n]).fetchall() for n in range(40)
        ]


def test_a_bound_that_is_too_tight_is_found(stores):
    is_greater = patch.object(Dictionary, "compared_with", lambda _, codes, __: codes * 0 + 1)
    with is_greater, pytest.raises(AssertionError):
        check(stores, FIRST_ROWS[:3])


def test_a_cycle_claims_the_sort_for_its_index(stores, monkeypatch):
    def refuse(_, n_bytes):
        if n_bytes > 100 * N_ROWS:
            raise QueryMemoryError(f"{NO_MEMORY}: refused")

    monkeypatch.setattr(matcher, "_UNRANKED_OPERATIONS_MAX", 0)
    monkeypatch.setattr(CycleGuard, "claim", refuse)
    with in_cycles(), pytest.raises(QueryMemoryError, match="refused"):
        stores[0].sql("SELECT id FROM t WHERE rising > 'order-0069990' AND n > 0").rows()


def test_a_write_by_a_range_of_strings_sorts_none():
    with crescando.open() as store, spy(Dictionary, "_order_of") as order_of:
        store.sql(
            f"CREATE TABLE w AS SELECT 0 AS n, 's' || i AS s FROM generate_series(1, {N_ROWS}) AS g (i)"
        )
        order_of.reset_mock()
        assert store.sql("UPDATE w SET n = 1 WHERE s > 's9990'").affected == 9
        assert store.sql("DELETE FROM w WHERE s LIKE 's6999%'").affected == 11
        assert sum(len(call.args[1]) for call in order_of.call_args_list) < N_ROWS / 2


def test_a_sort_claims_its_memory():
    strings = Dictionary(map(str, range(10_000)))
    assert Budget(50 * len(strings), 100).attempt(strings.ranks) is None
    assert Budget(500 * len(strings), 100).attempt(strings.ranks) is not None
