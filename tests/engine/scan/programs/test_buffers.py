"""The pool of large regions is bounded, counts as used memory, and exposes no earlier contents."""

from collections import Counter

import numpy as np
import pytest

from crescando.engine.scan.programs import buffers, scans
from crescando.engine.scan.programs.buffers import WORDS_MIN, Buffers
from tests.compute.compiled import using
from tests.engine.scan.programs.harness import BackwardWorkers, Recorded, dividing, routed
from tests.engine.scan.programs.test_division import QUERIES
from tests.scale import quick_cases


def test_a_buffer_is_reused_only_after_its_last_view_is_gone():
    pool = Buffers()
    view = pool.take(WORDS_MIN + 1)[:8].reshape(2, 4).T
    address, other = view.ctypes.data, pool.take(2 * WORDS_MIN)
    assert not np.shares_memory(view, other)
    assert pool.n_bytes == 0

    del view

    assert pool.n_bytes == 16 * WORDS_MIN
    assert pool.take(2 * WORDS_MIN).ctypes.data == address


def test_the_unused_memory_is_bounded():
    pool = Buffers()
    pool.bytes_max = 3 * 8 * WORDS_MIN
    taken = [pool.take(WORDS_MIN) for _ in range(5)]

    taken.clear()

    assert pool.n_bytes == pool.bytes_max


def test_unused_buffers_count_as_memory_until_they_are_freed(store):
    recorded = Recorded(store, [QUERIES["hashed groups"]])
    engine, pool = recorded.engine, recorded.engine._programs.resources.buffers
    recorded.answers()
    used, n_pooled = engine.statistics()["bytes"], pool.n_bytes

    pool.clear()

    assert used - engine.statistics()["bytes"] == n_pooled > 0


@quick_cases("numba")
@pytest.mark.parametrize("kernel_set", ["numpy", "numba"])
def test_the_earlier_contents_of_a_buffer_change_no_result(store, monkeypatch, kernel_set):
    recorded, take = Recorded(store, QUERIES.values()), Buffers.take

    def answers(filling):
        def filled(pool, n_words):
            buffer = take(pool, n_words)
            buffer[:] = filling
            return buffer

        monkeypatch.setattr(Buffers, "take", filled)
        return {key: Counter(rows) for key, rows in recorded.answers(workers=BackwardWorkers()).items()}

    monkeypatch.setattr(buffers, "WORDS_MIN", 1)
    monkeypatch.setattr(scans, "_FRAME_WORDS_MAX", 0)
    with using(kernel_set), dividing(), routed("scanned"):
        assert answers(0) == answers(-3)
