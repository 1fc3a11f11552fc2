"""Long reads of a large table in a running store, with the real threads."""

import threading
from contextlib import nullcontext
from random import Random

import numpy as np
import pytest

import crescando
from crescando.engine.scan.engine import LONG_ROWS
from crescando.engine.scan.programs import batches
from crescando.engine.scan.task import ScanTask
from tests.compute.compiled import using
from tests.engine.scan.programs.harness import in_cycles
from tests.scale import scaled

TOTAL = "SELECT sum(v) FROM t WHERE s >= ?"


@pytest.fixture(scope="module")
def store():
    with crescando.open() as opened:
        opened.sql("CREATE TABLE t (k BIGINT PRIMARY KEY, v BIGINT, s TEXT)")
        keys = np.arange(LONG_ROWS)
        opened.table("t").insert({"k": keys, "v": 0 * keys, "s": ["m"] * LONG_ROWS}).result()
        yield opened


@pytest.fixture(params=[(ScanTask, "_scan_block"), (batches, "_run")], ids=["cycle", "program"])
def scanning(request):
    """The function that scans, with the reads on its path."""
    with using("numba"), in_cycles() if request.param[0] is ScanTask else nullcontext():
        yield request.param


def test_key_operations_complete_while_a_long_read_is_inside_a_block(store, monkeypatch, scanning):
    ((last,),) = store.sql("SELECT v FROM t WHERE k = ?", (LONG_ROWS - 1,)).rows()
    before = store.sql(TOTAL, ("",)).rows()
    entered, released, scan_block = threading.Event(), threading.Event(), getattr(*scanning)

    def held(*arguments):
        if not entered.is_set():
            entered.set()
            released.wait(30)
        scan_block(*arguments)

    monkeypatch.setattr(*scanning, held)
    long = store.sql_nowait(TOTAL, ("",))
    try:
        assert entered.wait(30)
        store.sql("UPDATE t SET v = v + 1 WHERE k = ?", (LONG_ROWS - 1,))
        store.sql("UPDATE t SET v = v + 1 WHERE k > ?", (LONG_ROWS - 2,))
        assert store.sql("SELECT v FROM t WHERE k = ?", (LONG_ROWS - 1,)).rows() == [(last + 2,)]
        assert not long.done()
    finally:
        released.set()
    assert long.result().rows() == before


def test_pipelined_reads_see_exactly_the_writes_before_them(store):
    random, ((total,),) = Random(0), store.sql(TOTAL, ("m",)).rows()
    values, pending = dict.fromkeys(range(50), 0), []
    for number in range(scaled(300, 20_000)):
        key, choice = random.choice(list(values)), random.random()
        if choice < 0.3:
            values[key] += 1
            store.sql_nowait("UPDATE t SET v = v + 1 WHERE k = ?", (key,))
        elif choice < 0.5:
            values[LONG_ROWS + number] = 7
            store.sql_nowait("INSERT INTO t VALUES (?, 7, ?)", (LONG_ROWS + number, f"n{random.random()}"))
        elif choice < 0.6:
            del values[key]
            store.sql_nowait("UPDATE t SET s = ? WHERE k = ?", (f"a{number}", key))
        elif choice < 0.65:
            del values[key]
            store.sql_nowait("DELETE FROM t WHERE k = ?", (key,))
        else:
            pending.append((store.sql_nowait(TOTAL, ("m",)), total + sum(values.values())))
        if random.random() < 0.2:
            assert store.sql("SELECT k FROM t WHERE k = ?", (99,)).rows() == [(99,)]
    assert [handle.result().rows() for handle, _ in pending] == [[(expected,)] for _, expected in pending]
