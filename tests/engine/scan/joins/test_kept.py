"""Kept indexes give the rows of each snapshot, between writes, and read only what has changed."""

from collections import Counter
from contextlib import ExitStack
from copy import copy
from random import Random
from unittest.mock import patch

import pyarrow as pa
import pytest

import crescando
from crescando.composition.readers import ReplicaScan
from crescando.compute.kernels import program_format as ops
from crescando.engine.scan.engine import ScanEngine
from crescando.engine.scan.joins import kept, translations
from crescando.engine.scan.programs.execution import Execution
from crescando.engine.scan.programs.joins import InPlace, Scanned
from crescando.engine.scan.programs.scans import ProgramScan
from crescando.engine.scan.programs.states import ALIVE, TableState
from crescando.engine.storage import zones
from crescando.errors import DeadlineError
from tests.composition.direct_scans import through_the_log
from tests.compute.compiled import using
from tests.engine.scan.programs.harness import routed, spy
from tests.scale import scaled

N_KEYS = 900

KEYS = {
    "d.id = f.id": lambda row: row[0],
    "d.code = f.id": lambda row: row[1],
    "d.code = f.id AND d.zero = f.zero": lambda row: row[1],
    "d.label = f.label": lambda row: int(row[2]),
}
"""Each condition, with the row of f that it pairs with a row of d."""


class Shop:
    """A dimension d, a model of it, and a table f with every possible key."""

    def __init__(self, store, rng):
        self.store, self.rng, self.rows = store, rng, {}
        for table in "fd":
            store.sql(f"CREATE TABLE {table} (id INT PRIMARY KEY, code INT, label TEXT, v INT, zero INT)")
        store.table("f").insert([(n, n, str(n), 0, 0) for n in range(N_KEYS)]).result()
        self.insert(240)

    def unused(self, column, n):
        return self.rng.sample(sorted(set(range(N_KEYS)) - {row[column] for row in self.rows.values()}), n)

    def insert(self, n):
        pairs = zip(self.unused(0, n), self.unused(1, n), strict=True)
        rows = [(key, code, str(key), self.rng.randrange(10**5), 0) for key, code in pairs]
        self.store.table("d").insert(rows).result()
        self.rows |= {row[0]: row for row in rows}

    def delete(self, n):
        keys = self.rng.sample(sorted(self.rows), n)
        self.store.sql(f"DELETE FROM d WHERE id IN ({', '.join(map(str, keys))})")
        for key in keys:
            del self.rows[key]

    def update(self, name, column, value):
        row = self.rng.choice(list(self.rows.values()))
        self.store.sql(f"UPDATE d SET {name} = ? WHERE id = ?", (value, row[0]))
        self.rows[row[0]] = (*row[:column], value, *row[column + 1 :])
        return row[column]

    def write(self, step):
        if step % 13 == 12:  # Enough for a compaction.
            self.delete(len(self.rows) // 2)
        elif step % 4 == 0:
            self.delete(12)
        elif step % 4 == 1:
            self.insert(60)
        elif step % 4 == 2:
            self.update("v", 3, self.rng.choice([None, -(10**9)]))
        else:
            self.update("code", 1, self.update("code", 1, None))
            self.update("code", 1, *self.unused(1, 1))


def is_right(reader, rows, condition):
    pairs = [(key, row[3]) for row in rows.values() if (key := KEYS[condition](row)) is not None]
    pairs += [(key, None) for key in set(range(N_KEYS)) - {key for key, _ in pairs}]
    return Counter(reader.sql(f"SELECT f.id, d.v FROM f LEFT JOIN d ON {condition}").rows()) == Counter(pairs)


def first_difference(shop, n_steps):
    with ExitStack() as stack:
        old = []
        for step in range(n_steps):
            old.append((stack.enter_context(shop.store.pin("f", "d")), dict(shop.rows)))
            shop.write(step)
            states = [(shop.store, shop.rows), shop.rng.choice(old[-4:])]
            for condition in KEYS:
                if not all(is_right(*each, condition) for each in states):
                    return step, condition
    return None


@pytest.fixture
def shop(request, monkeypatch):
    monkeypatch.setattr(zones, "ZONE_ROWS", 64)
    monkeypatch.setattr(translations, "STRINGS_MIN", 0)
    monkeypatch.setattr(kept, "CHUNK_ROWS", 50)
    with using("numba"), routed("in place"), through_the_log(), crescando.open(timeout_s=120) as store:
        yield Shop(store, Random(getattr(request, "param", 0)))


@pytest.mark.parametrize(("kernel_set", "shop"), [("numpy", 1), ("numba", 2)], indirect=["shop"])
def test_lookups_are_right_between_writes_and_on_old_snapshots(shop, kernel_set):
    n_steps = scaled(18, 60)
    with using(kernel_set), spy(InPlace, "prepare") as lookups, spy(Scanned, "finish") as scans:
        assert first_difference(shop, n_steps) is None
    assert lookups.call_count >= 2 * len(KEYS) * n_steps
    assert not scans.called


def without_tombstones(state, *arguments, initialize=TableState.__init__):
    initialize(state, *arguments)
    state._layout[ops.LAYOUT_WORDS + ALIVE :: state._layout[ops.SEGMENT_WORDS]] = 0


@pytest.mark.parametrize(
    "bug",
    [
        (kept.KeptIndex, "versions", lambda index, _: [0] * len(index.columns)),
        (kept.KeptIndex, "is_exact", property(lambda _: True, lambda *_: None)),
        (kept._Refresh, "_copy", lambda _: None),
        (TableState, "__init__", without_tombstones),
        (translations, "_Known", lambda codes, n, _, known=translations._Known: known(codes, n, 10**6)),
    ],
    ids=[
        "ignores changed keys",
        "trusts stale entries",
        "replaces shared entries",
        "ignores tombstones",
        "ignores new strings",
    ],
)
def test_a_planted_bug_is_found(shop, bug):
    with patch.object(*bug):
        assert first_difference(shop, 30) is not None


def test_a_key_that_becomes_a_duplicate_finds_both_rows(shop):
    assert all(is_right(shop.store, shop.rows, each) for each in KEYS)
    for _ in range(2):
        shop.update("code", 1, 5)
        assert all(is_right(shop.store, shop.rows, each) for each in KEYS)


def test_a_join_reads_only_the_keys_that_a_write_has_touched(shop):
    def n_read():
        with spy(kept._Refresh, "_enter") as enter:
            assert is_right(shop.store, shop.rows, "d.code = f.id")
        return sum(len(call.args[1]) for call in enter.call_args_list)

    assert n_read() == 240
    shop.update("v", 3, 7)
    shop.delete(3)
    assert n_read() == 0
    shop.insert(5)
    assert n_read() == 5
    shop.update("code", 1, *shop.unused(1, 1))
    assert 0 < n_read() <= zones.ZONE_ROWS


def test_indexes_count_as_memory_and_are_reclaimed(shop):
    with spy(ScanEngine, "_begin_program") as execute:
        assert is_right(shop.store, shop.rows, "d.code = f.id AND d.zero = f.zero")
    engine = execute.call_args.args[0]
    indexes = engine._joins.indexes
    with patch.object(kept.KeptIndexes, "n_bytes", 1 << 30):
        assert engine.statistics()["bytes"] > 1 << 30
    assert indexes.n_bytes > 16 * 240

    engine.reclaim()
    assert indexes.n_bytes == 0
    assert is_right(shop.store, shop.rows, "d.code = f.id AND d.zero = f.zero")


@pytest.mark.parametrize("key", ["number", "name"])
def test_a_filter_on_the_parent_skips_the_zones_of_its_children(key):
    def rows(ids, parents):
        return {
            "id": list(ids),
            "number": list(parents),
            "name": [f"k{each * 7919 % 10**6}" for each in parents],
        }

    with using("numba"), routed("scanned"), crescando.open(timeout_s=120) as store:
        for table in "pc":
            store.sql(f"CREATE TABLE {table} (id INT PRIMARY KEY, number INT, name TEXT)")
        store.table("p").insert(pa.table(rows(range(70_000), range(70_000)))).result()
        for first, end, expected in (0, 200_000, 200), (200_000, 210_000, 600):
            ids = range(first, end)
            store.table("c").insert(pa.table(rows(ids, [each // 4 + 9_000 for each in ids]))).result()
            with spy(ProgramScan, "__init__") as scans:
                found = store.sql(
                    f"SELECT count(*) FROM c JOIN p USING ({key}) WHERE p.id BETWEEN 58950 AND 59099"
                )
            assert found.rows() == [(expected,)]
            assert (
                0 < sum(x.args[0].frame[ops.N_VISITED] for x in scans.call_args_list) * ops.ZONE_ROWS < 30_000
            )


def test_an_abandoned_refresh_blocks_no_later_join(shop):
    with spy(kept.KeptIndexes, "covering") as covering:
        assert is_right(shop.store, shop.rows, "d.id = f.id")
    indexes, *arguments = covering.call_args.args
    indexes.clear()
    paused = indexes.covering(*arguments)
    next(paused)

    shop.insert(1)
    with spy(Scanned, "finish") as scans:
        handle = shop.store.sql_nowait("SELECT count(d.v) FROM f LEFT JOIN d ON d.id = f.id")
        with pytest.raises(DeadlineError):
            handle.result(0.1)
        paused.close()
        assert handle.result().rows() == [(len(shop.rows),)]
        assert is_right(shop.store, shop.rows, "d.id = f.id")
    assert not scans.called


def test_a_declined_statement_ends_the_refreshes_of_its_other_reads(shop):
    with spy(Execution, "proceed") as proceed, spy(kept.KeptIndexes, "covering") as covering:
        assert is_right(shop.store, shop.rows, "d.id = f.id")
    (joining,), (indexes, *arguments) = proceed.call_args.args, covering.call_args.args
    failed = copy(joining)
    indexes.clear()
    failed.results, joining.is_done, joining._steps = None, False, indexes.covering(*arguments)
    next(joining._steps)
    assert indexes._writers

    assert ReplicaScan(executions=[failed, joining]).settle()
    assert not indexes._writers
