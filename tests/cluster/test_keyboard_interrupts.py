"""Ctrl-C at any point of a query raises `KeyboardInterrupt`, and leaves the store usable."""

import sys
import time
import traceback
from collections.abc import Iterator
from contextlib import suppress
from itertools import count
from types import FrameType
from typing import Any

import numpy as np
import pytest

import crescando
from crescando.client.memory.guard import ClientGuard
from crescando.composition import readers
from crescando.compute.guard import GUARD, IS_DIVISIBLE
from crescando.compute.kernels import grouping
from tests.client.transactions.test_interrupts import interrupted
from tests.compute.compiled import compiled_module, using
from tests.scale import scaled

N_ROWS = 600

QUERIES = [
    "SELECT n FROM t WHERE id = 7",
    "SELECT count(*), sum(n) FROM t WHERE n > 0",
    "SELECT max(id), min(n) FROM t",
    "SELECT upper(name), count(*) FROM t WHERE name LIKE '%1%' GROUP BY 1 ORDER BY 1",
    "SELECT id, name FROM t ORDER BY name DESC, id LIMIT 3",
    "SELECT count(*), sum(b.n) FROM t a JOIN t b ON b.id = a.n",
    "SELECT id, rank() OVER (PARTITION BY name ORDER BY n, id) FROM t WHERE n < 3 ORDER BY id",
]


@pytest.fixture(scope="module")
def store() -> Iterator[crescando.Store[Any]]:
    with using("numba"), crescando.open(timeout_s=60) as opened:
        ids = np.arange(N_ROWS)
        rows = {"id": ids, "n": ids % 50, "name": [f"n{each % 30}" for each in ids]}
        opened.create_table("t", like=rows, primary_key="id").insert(rows).result()
        yield opened


def nested_calls(function: Any, *arguments: Any) -> list[str]:
    """Return the Python functions that run within a compiled function."""
    names = []

    def profile(frame: FrameType, event: str, _: object) -> None:
        if event == "call":
            names.append(frame.f_code.co_name)

    function(*arguments)  # The first call with these types resolves them in Python.
    sys.setprofile(profile)
    try:
        function(*arguments)
    finally:
        sys.setprofile(None)
    return [each for each in names if each != function.__name__]


def test_a_kernel_returns_arrays_without_running_python_code() -> None:
    kernel = compiled_module(grouping).group_order
    assert nested_calls(kernel, np.arange(5), 5) == []
    # Other functions of the process are compiled as before, which also shows that the check can fail.
    other = pytest.importorskip("numba").njit(lambda array: array)
    assert nested_calls(other, np.arange(5))


# The profiler also raises in finalizers, where Python only reports the exception.
@pytest.mark.filterwarnings("ignore::pytest.PytestUnraisableExceptionWarning")
@pytest.mark.parametrize("query", QUERIES)
def test_a_query_can_be_interrupted_at_any_point(store: crescando.Store[Any], query: str) -> None:
    expected = store.sql(query).rows()
    store.sql(query)  # From its second execution on, a query runs in the caller's thread.
    n_interrupts = 0
    for after in count(0, scaled(13, 1)):
        # The query then has to take a new snapshot and to extend what it has kept.
        store.sql("UPDATE t SET name = ? WHERE id = 99", (f"a{after}".replace("1", "x"),))
        store.sql("UPDATE t SET name = 'n9' WHERE id = 99")
        points = count()
        try:
            with interrupted(after, points):
                store.sql(query)
        except KeyboardInterrupt:
            n_interrupts += 1
        assert (GUARD.get(), IS_DIVISIBLE.get()) == (None, False), after
        assert store.sql(query).rows() == expected, after
        if next(points) <= after:
            break
    assert n_interrupts > 3


def test_an_interrupted_handover_does_not_lose_the_next_scan(
    store: crescando.Store[Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(readers.ReplicaScan, "is_prepared", lambda _: False)  # Every scan moves to a thread.
    query, n_interrupts = QUERIES[1], 0
    expected = store.sql(query).rows()

    def profile(frame: FrameType, event: str, _: object) -> None:
        callers = (each.f_code for each, _ in traceback.walk_stack(frame))
        if event == "c_return" and readers.Readers.submit.__code__ in callers and next(points) == after:
            raise KeyboardInterrupt

    for after in range(12):
        points = count()
        assert store.sql(query).rows() == expected
        sys.setprofile(profile)
        try:
            store.sql(query)
        except KeyboardInterrupt:
            n_interrupts += 1
        finally:
            sys.setprofile(None)
        time.sleep(0.02)  # The threads become idle.
        assert store.sql(query, timeout_s=20).rows() == expected, after
    assert n_interrupts


def test_an_interrupt_leaves_no_guard_behind() -> None:
    for after in count():
        points = count()
        with suppress(KeyboardInterrupt), interrupted(after, points):
            ClientGuard(bool).run(len, ())
        assert GUARD.get() is None, after
        if next(points) <= after:
            break
    assert after > 5
