"""A join through an index finds the rows of its snapshot, between writes and for keys of any spread."""

import time
from collections import Counter
from contextlib import ExitStack
from random import Random
from unittest.mock import patch

import numpy as np
import pyarrow as pa
import pytest

import crescando
from crescando.compute.kernels import lookups
from crescando.compute.kernels import program_format as ops
from crescando.engine.scan.joins import indexed, translations
from crescando.engine.scan.programs.joins import Scanned
from crescando.engine.scan.programs.scans import ProgramScan
from crescando.engine.scan.programs.states import ALIVE, TableState
from crescando.engine.storage import index_keys, indexes, zones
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
    # Otherwise the join would scan the table as soon as its runs overlap. The keys are unique all the same.
    monkeypatch.setattr(indexed, "_are_distinct", lambda _: True)
    with using("numba"), routed("in place"), through_the_log(), crescando.open(timeout_s=120) as store:
        yield Shop(store, Random(getattr(request, "param", 0)))


@pytest.mark.parametrize("span_min", [0, indexes.RANKED_SPAN_MIN], ids=["searched", "ranked"])
@pytest.mark.parametrize(("kernel_set", "shop"), [("numpy", 1), ("numba", 2)], indirect=["shop"])
def test_lookups_are_right_between_writes_and_on_old_snapshots(shop, kernel_set, span_min):
    ranked = patch.multiple(indexes, RANKED_SPAN_MIN=span_min, RANKED_SPAN_PER_ROW=0)
    with using(kernel_set), ranked, spy(Scanned, "finish") as scans:
        assert first_difference(shop, scaled(18, 60)) is None
    assert not scans.called


def without_tombstones(state, *arguments, initialize=TableState.__init__):
    initialize(state, *arguments)
    state._layout[ops.LAYOUT_WORDS + ALIVE :: state._layout[ops.SEGMENT_WORDS]] = 0


@pytest.mark.parametrize(
    "bug",
    [
        (indexes.SegmentIndex, "note", lambda *_: True),
        (indexes.SegmentIndex, "is_exact", property(lambda _: True, lambda *_: None)),
        (indexes.SegmentIndex, "n_behind", lambda index, _: len(index.request) - 1),
        (TableState, "__init__", without_tombstones),
        (translations, "_Known", lambda codes, n, _, known=translations._Known: known(codes, n, 10**6)),
    ],
    ids=[
        "ignores changed keys",
        "trusts stale entries",
        "ignores appended rows",
        "ignores tombstones",
        "ignores new strings",
    ],
)
def test_a_planted_bug_is_found(shop, bug):
    with patch.object(*bug):
        assert first_difference(shop, 30) is not None


def test_a_key_that_becomes_a_duplicate_finds_both_rows():
    with routed("in place"), through_the_log(), crescando.open(timeout_s=120) as store:
        shop = Shop(store, Random(0))
        assert all(is_right(store, shop.rows, each) for each in KEYS)
        for _ in range(2):
            shop.update("code", 1, 5)
            assert all(is_right(store, shop.rows, each) for each in KEYS)


def test_the_fingerprints_of_near_keys_differ():
    distances = np.arange(1, lookups.FINGERPRINTED_SPAN + 2)
    steps = np.abs(distances * lookups.FINGERPRINT_FACTOR) >> lookups.FINGERPRINT_SHIFT
    assert steps[:-1].all()
    assert not steps[-1]


SPREADS = {
    "consecutive": lambda rng, n: np.arange(n) - 7,
    "few gaps": lambda rng, n: rng.choice(3 * n, n, replace=False),
    "many gaps": lambda rng, n: rng.choice(100 * n, n, replace=False),
    "skewed": lambda rng, n: np.arange(n) ** 3,
    "extreme": lambda rng, n: np.append(rng.integers(-(2**63), 2**63, n - 2), [-(2**63), 2**63 - 1]),
}


def load(store, name, key, **columns):
    rows = pa.table(columns)
    store.create_table(name, like=rows, primary_key=key).insert(rows).result()


@pytest.mark.parametrize("kernel_set", ["numpy", "numba"])
@pytest.mark.parametrize("spread", SPREADS)
def test_keys_of_any_spread_find_only_their_rows(spread, kernel_set):
    rng = np.random.default_rng(0)
    keys = SPREADS[spread](rng, 50_000)
    probes = np.concatenate([keys, keys + 1, keys - 4096, keys + lookups.FINGERPRINTED_SPAN + 1])
    values = dict(zip(keys.tolist(), range(len(keys)), strict=True))
    with (
        using(kernel_set),
        routed("in place"),
        crescando.open(timeout_s=120) as store,
        spy(Scanned, "finish") as scans,
    ):
        load(store, "d", "k", k=keys, v=np.arange(len(keys)))
        load(store, "f", "id", id=np.arange(len(probes)), k=probes)
        found = store.sql("SELECT f.id, d.v FROM f LEFT JOIN d USING (k)").rows()
    assert sorted(found) == list(enumerate(map(values.get, probes.tolist())))
    assert not scans.called


@pytest.mark.parametrize("kernel_set", ["numpy", "numba"])
def test_columns_with_the_same_combination_are_different_keys(kernel_set):
    with using(kernel_set), routed("in place"), crescando.open() as store, spy(Scanned, "finish") as scans:
        store.sql("CREATE TABLE d (a BIGINT, b BIGINT, v INT, PRIMARY KEY (a, b))")
        store.sql("CREATE TABLE f (id INT PRIMARY KEY, a BIGINT, b BIGINT)")
        pairs = [(n, -n * index_keys.KEY_FACTOR) for n in range(3)]
        store.table("d").insert([(*pair, n) for n, pair in enumerate(pairs[:2])]).result()
        store.table("f").insert([(n, *pair) for n, pair in enumerate(pairs)]).result()
        found = store.sql("SELECT f.id, d.v FROM f LEFT JOIN d USING (a, b) ORDER BY 1").rows()
    assert found == [(0, 0), (1, 1), (2, None)]
    assert not scans.called


@pytest.mark.real_thresholds
@pytest.mark.parametrize("key", ["id", "code"])
def test_a_repeated_join_earns_an_index(key):
    numbers, deadline = np.arange(100_000), time.monotonic() + 60
    with crescando.open(reuse=False) as store:
        load(store, "d", "id", id=numbers, code=numbers, v=numbers % 7)
        load(store, "f", "id", id=numbers[:5_000], k=numbers[::20])
        with spy(Scanned, "finish") as scans:
            for attempt in range(10_000):
                scans.reset_mock()
                found = store.sql(
                    f"SELECT sum(d.v) + ? FROM f LEFT JOIN d ON d.{key} = f.k", [attempt]
                ).rows()
                assert found == [(int((numbers[::20] % 7).sum()) + attempt,)]
                if not scans.called or time.monotonic() > deadline:
                    break
        assert attempt > 0
        assert not scans.called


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
