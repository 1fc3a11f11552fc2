"""The plans of batches are bounded in bytes, and do not displace those of ordinary statements."""

import gc
from collections import OrderedDict

import crescando
from crescando.client.memory.pool import POOL
from crescando.common.heavy_entries import HEAVY_ENTRIES, LIGHT_BYTES_MAX, HeavyEntries
from crescando.sql.recent import RecentCache


def test_caches_share_one_limit():
    heavy, caches = HeavyEntries(4 * LIGHT_BYTES_MAX), (OrderedDict(), OrderedDict())
    for n, size in enumerate([1, 2, 2, 1, 2, 2]):
        caches[n % 2][n] = size
        heavy.add(caches[n % 2], n, size * LIGHT_BYTES_MAX)

    assert list(map(list, caches)) == [[0, 4], [3, 5]]


def test_the_pool_frees_large_entries():
    cache = RecentCache(10)
    cache.put("short", 1)
    cache.put("long", 2, n_bytes=2 * LIGHT_BYTES_MAX)
    POOL.reclaim()

    assert [cache.get("short"), cache.get("long")] == [1, None]


def test_batches_of_many_lengths_leave_a_bounded_number_of_objects(monkeypatch):
    monkeypatch.setattr(HEAVY_ENTRIES, "_bytes_max", 1 << 20)
    with crescando.open() as store:
        store.sql("CREATE TABLE t (id int PRIMARY KEY, v int)")

        def objects_after(sizes):
            for n in sizes:
                sql = f"INSERT INTO t VALUES {', '.join(['(?, ?)'] * n)} ON CONFLICT (id) DO UPDATE SET v = 1"
                assert store.sql(sql, [x for key in range(n) for x in (key, n)]).affected == n
            gc.collect()
            return len(gc.get_objects())

        before = objects_after(range(200, 210))
        assert objects_after(range(210, 240)) - before < 5_000
