"""A transfer that begins with former rows ends with the sender's, whatever those were."""

import random
from collections import Counter

import numpy as np
import pytest

import crescando
from crescando.common.scopes import cut
from crescando.engine.row_hashes import hash_columns
from crescando.engine.scan import former_rows
from crescando.engine.scan.bulk import range_snapshot
from crescando.engine.scan.engine import ScanEngine
from crescando.engine.scan.former_rows import ScanFormerRows
from crescando.engine.storage import row_hasher
from crescando.types import FULL_RING, ProcessId
from tests.compute.compiled import using
from tests.scale import scaled

ROWS = """
SELECT i, 'k' || i, CASE i % 4 WHEN 0 THEN 'NaN'::float8 WHEN 1 THEN i / 7.0::float8 WHEN 2 THEN 0 END,
    nullif('v' || i % 9, 'v0'), i % 2 = 0, DATE '2020-01-01' + i::int, i / 4.0
FROM generate_series({}, {}) AS g(i)
"""
CHANGES = (
    "UPDATE t SET x = -x WHERE id % 1001 = 2",
    "UPDATE t SET s = NULL WHERE id = 10",
    "UPDATE t SET s = s || id WHERE id % 2 = 0",
    "DELETE FROM t WHERE id % 500 = 0",
    "DELETE FROM t WHERE id > 100",
    "INSERT INTO t (id, k) VALUES (9999, 'new')",
    "ALTER TABLE t ADD COLUMN added TEXT",
    "ALTER TABLE t DROP COLUMN b",
)
KEYS = (", PRIMARY KEY (id)", ", PRIMARY KEY (k, id)", "")


def finish(steps):
    try:
        while True:
            next(steps)
    except StopIteration as end:
        return end.value


def copy_of(store, borders=()):
    store.sql("SELECT count(*) FROM t").rows()
    image = store.cluster._processes[ProcessId("storage", "s1", 1)].engine.image((FULL_RING,))
    engine = ScanEngine()
    engine.set_ranges(cut((FULL_RING,), borders))
    engine.create_table(store.table("t").schema)
    for index in range(image.n_chunks):
        engine.import_chunk(image.chunk(index))
    return engine


def rows_of(engine, table):
    return Counter(map(repr, zip(*(x.to_list() for x in engine.export(table, FULL_RING)), strict=True)))


def transfer(former, main, sender, scope, seed):
    shadow, image = former.shadow(main, scope), sender.image(scope)
    held = finish(former.summarize(shadow, seed))
    finish(former.delete(shadow, held, finish(image.omit(held))))
    chunks = [each for each in map(image.encoded_chunk, range(image.n_chunks)) if each.n_rows]
    for chunk in chunks:
        shadow.import_chunk(chunk)
    finish(shadow.tidy())
    return shadow, sum(each.n_rows for each in chunks)


@pytest.mark.parametrize("seed", range(scaled(18, 300)))
def test_result_is_the_senders(seed, monkeypatch):
    rng = random.Random(seed)
    monkeypatch.setattr(range_snapshot, "CHUNK_ROWS", rng.choice((100, 1 << 16)))
    monkeypatch.setattr(row_hasher, "HASHED_STRINGS_MAX", rng.choice((20, 1 << 16)))
    monkeypatch.setattr(former_rows, "BUCKETS_MAX", rng.choice((4, 1 << 22)))
    with crescando.open() as store:
        store.sql(
            f"CREATE TABLE t (id INT, k TEXT, x FLOAT8, s TEXT, b BOOL, d DATE, n NUMERIC{KEYS[seed % 3]})"
        )
        store.sql("INSERT INTO t" + ROWS.format(1, 2000))
        former = ScanFormerRows(copy_of(store, [rng.getrandbits(64)]))
        changes = rng.sample(CHANGES, rng.randint(0, 3))
        for change in changes:
            store.sql(change)
        sender, schema = copy_of(store), store.table("t").schema
    main, n_sent = ScanEngine(), 0
    main.create_table(schema)
    for key_range in cut((FULL_RING,), [rng.getrandbits(64)]):
        shadow, n_rows = transfer(former, main, sender, (key_range,), seed)
        n_sent += n_rows
        if rng.random() < 0.5:  # The change is dropped, and begins again.
            former.take_back(shadow)
            shadow, n_rows = transfer(former, main, sender, (key_range,), seed + 1)
            assert n_rows == 0
        main.adopt(shadow)
    assert rows_of(main, schema.id) == rows_of(sender, schema.id)
    assert n_sent == 0 or not all(each.startswith("ALTER") for each in changes)

    image = main.image((FULL_RING,))
    with using("numpy"):
        decoded = [hash_columns(image.chunk(index).columns, seed) for index in range(image.n_chunks)]
    with using("numba"):
        assert all(np.array_equal(x, y) for x, (_, y) in zip(decoded, image.hashes(seed), strict=True))
