"""Functions are computed once per distinct value, whatever the blocks, operations and scans."""

from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace

import numpy as np
import pytest

from crescando.compute.columns.dictionary import Dictionary
from crescando.compute.columns.dictionary_view import DictionaryView
from crescando.compute.expressions.values import Value, to_column
from crescando.compute.functions import FUNCTIONS, cache
from crescando.compute.functions.vectors import from_results, map_distinct
from crescando.engine.scan import pacing
from crescando.engine.scan.match import operands, query_sets
from crescando.schema import DataType
from tests.engine.workbench import CLIENT, Bench, apply, par, table

STRING = DataType.STRING


class Doubling:
    """Applies one function through a cache, checks the results, and counts the calls."""

    def __init__(self, bytes_max=cache.BYTES_MAX):
        self.cache = cache.ResultCache(bytes_max)

    def __call__(self, dictionary, codes=None, key="twice"):
        codes, calls = np.arange(len(dictionary)) if codes is None else codes, []

        def compute(value):
            return map_distinct(lambda x: calls.append(x) or x * 2, [value], STRING)

        found = self.cache.apply(key, Value(STRING, codes, None, None, dictionary), STRING, compute)
        assert to_column(found).to_list() == [each * 2 for each in dictionary.decode(codes)]
        return len(calls)


def test_views_share_results_until_they_diverge():
    doubled, dictionary = Doubling(), Dictionary(["a", "b"])
    view = DictionaryView(dictionary)
    dictionary.intern(["c"])
    assert [doubled(view), doubled(dictionary), doubled(view)] == [2, 1, 0]

    view.intern(["d"])
    assert [doubled(view), doubled(dictionary)] == [3, 0]


def test_the_least_recently_used_and_the_oversized_are_dropped():
    doubled, dictionary = Doubling(60_000), Dictionary(map(str, range(100)))
    for key in range(20):
        assert [doubled(dictionary, key=key), doubled(dictionary)] == [100, 0 if key else 100]
        assert doubled.cache.n_bytes <= 60_000
    assert doubled(dictionary, key=0) == 100

    large = Dictionary(map(str, range(3_000)))
    assert [doubled(large), doubled(large), doubled(dictionary)] == [3_000, 3_000, 0]


def test_strings_keep_their_codes_until_there_are_too_many():
    doubled = Doubling(200_000)

    def n_calls(numbers):
        strings = list(map(str, numbers))
        lasting = doubled.cache.with_lasting_codes(from_results(strings, STRING))
        assert to_column(lasting).to_list() == strings
        return doubled(lasting.dictionary, lasting.data)

    assert [n_calls(range(100)), n_calls(range(149, 49, -1))] == [100, 50]
    assert [n_calls(range(9_000)), n_calls(range(100))] == [9_000, 0]
    with ThreadPoolExecutor(4) as pool:
        list(pool.map(n_calls, (range(n, n + 300) for n in range(100, 9_000, 100))))
    assert n_calls(range(100)) == 100


def test_threads_fill_one_entry():
    doubled, dictionary = Doubling(), Dictionary(map(str, range(20_000)))
    blocks = np.random.default_rng(0).integers(len(dictionary), size=(80, 300))
    with ThreadPoolExecutor(4) as pool:
        list(pool.map(lambda codes: doubled(dictionary, codes), blocks))

    assert doubled(dictionary, blocks.ravel()) == 0


def test_results_need_not_wait_for_the_thread_that_stores():
    doubled, dictionary = Doubling(), Dictionary("abcd")
    doubled(dictionary, np.array([1]))
    turn = dictionary.lineage.results["twice"]._changes._turn

    turn.pop()
    assert [doubled(dictionary, np.array(codes)) for codes in ([2, 1, 0, 2], [0])] == [2, 1]
    turn.append(True)
    assert [doubled(dictionary, np.array([3])), doubled(dictionary)] == [1, 0]


@pytest.fixture
def reversing(monkeypatch):
    """Return a table of distinct strings, a read that reverses each twice, and the list of those calls."""
    calls, bench = [], Bench(table(("s", STRING)), 1_000)
    counted = replace(FUNCTIONS["reverse"], scalar=lambda s: calls.append(s) or s[::-1], vector=None)
    monkeypatch.setitem(FUNCTIONS, "reverse", counted)
    monkeypatch.setattr(query_sets, "ROWS_MIN", 1)
    bench.load(*((k, f"s{k}") for k in range(3_000)))
    where = apply("=", apply("reverse", apply("reverse", bench.col("s"))), par(0, STRING))
    return bench, bench.read_shape(where, "k"), calls


def test_scans_share_nested_calls_and_their_comparison(reversing, monkeypatch):
    bench, shape, calls = reversing
    monkeypatch.delattr(operands.TruthOperand, "load")  # It would make a pass per operation.

    def found(keys):
        (rows,) = bench.run(*(bench.operation(shape, f"s{k}") for k in keys)).rows
        return rows.columns[0].to_list()

    assert (found(range(20)), len(calls)) == ([*range(20)], 6_000)
    bench.load(*((k, f"s{k}") for k in range(3_000, 3_100)))
    assert (found(range(3_090, 3_110)), len(calls)) == ([*range(3_090, 3_100)], 6_200)


def test_a_cancellation_waits_for_few_calls(reversing, monkeypatch):
    bench, shape, calls = reversing
    monkeypatch.setattr(pacing, "BLOCK_CALLS", 200)
    read = bench.operation(shape, "s1")

    bench.engine.execute([read], lambda: {(CLIENT, read.number)} if len(calls) > 500 else ())

    assert 500 < len(calls) <= 700
