"""A write has the same effects with a branch, whatever happens between its preparation and its commit."""

from random import Random

import pytest
from msgspec.structs import replace

from crescando.compute.statement.shape import Assignment, CopyShape, Kind
from crescando.engine.preparing import Statement
from crescando.engine.scan.branches import branch, matching
from crescando.engine.scan.match import sampling
from crescando.engine.storage import segment_set, zones
from crescando.engine.storage.stale_rows import StaleRows
from crescando.types import FULL_RING, KeyRange
from tests.engine.differential import Play, Shares, split
from tests.engine.kv.test_kv import on_dictionaries
from tests.engine.scan.write.test_blocks import changes_of, filled
from tests.scale import scaled


@pytest.fixture(autouse=True)
def small_steps(monkeypatch):
    monkeypatch.setattr(zones, "ZONE_ROWS", 8)
    monkeypatch.setattr(sampling, "ZONED_ROWS_MIN", 1)
    monkeypatch.setattr(segment_set, "SEGMENT_ROWS_MIN", 64)
    monkeypatch.setattr(branch, "SCANNED_ROWS", 70)
    monkeypatch.setattr(branch, "READY_ROWS", 3)
    monkeypatch.setattr(matching, "SHARED_STRINGS_MAX", 4)


def play(seed):
    """Compare every result and row with the oracle's; return how many writes used a branch."""
    game, random = Play(seed, plain=False, others=(2,)), Random(seed)
    schema, engines = game.world.schema, [each for layout in game.layouts for each in layout.engines]
    game.layouts.append(on_dictionaries(split(schema, Random(seed), 1, 1, 64)))
    reference = game.layouts[-1].engines[0]
    reference.create_table(schema)
    for engine in (engines[0], reference) if schema.primary_key and seed % 2 else ():
        engine.capture([schema.id])
    game.next_batch(Shares(), 1)
    for _ in range(3):
        planned = game.world.batch(9)
        writes = [Statement(*each) for each in planned if each[0].kind in (Kind.UPDATE, Kind.DELETE)]
        branches = [engine.use_branches().open(each, None) for engine in engines for each in writes]
        for _ in range(2):
            for each in branches:
                for _ in range(random.choice((1, 4, 50))):
                    if not each.is_open or each.step():
                        break
            game.next_batch(Shares(), 4)
            if random.random() < 0.3:
                random.choice(engines).reclaim()
        for each in random.sample(branches, len(branches) // 8):
            each.close()
        game._play(planned)
        assert changes_of(engines[0]) == changes_of(reference), seed
        for each in branches:
            each.close()
    assert not any(table.n_branches for each in engines for table in each.tables_to_change().values())
    return sum(each.statistics()["branch_commits"] for each in engines)


@pytest.mark.differential
@pytest.mark.parametrize("chunk", range(scaled(2, 50)))
def test_random_writes_equal_the_oracle(chunk, kernels_in_turn):
    assert sum(play(800_000 + 4 * chunk + n) for n in range(4)) > 10


def test_a_branch_that_misses_changed_rows_is_detected(monkeypatch):
    monkeypatch.setattr(StaleRows, "_on_update", lambda *_: None)
    with pytest.raises(AssertionError):
        sum(play(800_000 + n) for n in range(8))


def test_a_copy_of_split_segments_is_drained_too():
    bench = filled(2_000)
    engine, source = bench.engine, bench.schema
    expected = engine.digest(source.id, FULL_RING)
    engine.set_ranges_lazily([KeyRange(0, 1 << 63), KeyRange((1 << 63) + 1, FULL_RING.high)])
    tidying = engine.tidy()
    next(tidying)
    engine.create_table(copy := replace(source, id=source.id + 1))
    same = Assignment(source.column_names.index("n"), bench.col("n"))
    bench.write(bench.operation(CopyShape(Kind.UPDATE, copy.id, 0, assignments=(same,), source=source.id)))
    table = engine.tables_to_change()[copy.id]
    assert table.defer_merges()
    list(tidying)
    assert not table.defer_merges()
    assert engine.digest(copy.id, FULL_RING) == engine.digest(source.id, FULL_RING) == expected
