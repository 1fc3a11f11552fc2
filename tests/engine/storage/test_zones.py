"""The bounds of zones hold in every version of a segment, in whatever order the versions are scanned."""

from random import Random

import numpy as np
import pytest

from crescando.engine.storage import zones
from crescando.engine.storage.segment import Segment
from crescando.schema import DataType
from tests.engine.workbench import Bench, table
from tests.scale import quick_cases

ZONE_ROWS = 4


def _has_sound_bounds(segment):
    (lows, highs), valid = segment.bounds(0), segment.valid.get(0)
    deep = segment.ends(0, with_strays=True).tolist()

    def is_covered(zone, key):
        return lows[zone] <= key <= highs[zone] and (zone == len(deep) or key in deep[zone])

    return all(
        is_covered(row // ZONE_ROWS, segment.data[0].item(row))
        for row in range(segment.n_rows)
        if valid is None or valid.item(row)
    )


def _stays_sound(seed):
    rng, segment = Random(seed), Segment(0, 512, {0: DataType.INT64})
    snapshots, versions = [], [segment]
    for _ in range(300):
        value, action = rng.choice([None, *rng.sample(range(-999, 999), 5)]), rng.randrange(20)
        rows = np.array([rng.randrange(max(segment.n_rows, 1))])
        if action < 9 or not segment.n_rows:
            segment.append({0: value}, 0)
        elif action < 13:
            segment.put(rows.item(), {0: value})
        elif action < 16:
            segment.store(0, rows, np.array([value or 0]), None)
        elif action < 19:
            snapshots.append(segment.snapshot())
            versions.append(Segment.from_snapshot(snapshots[-1], 0, set()))
        else:
            segment.mark_deleted(rows)
            segment.compact()
        if not _has_sound_bounds(rng.choice([segment, *versions[-3:]])):
            return False
    return True


@pytest.fixture(autouse=True)
def small_zones(monkeypatch):
    monkeypatch.setattr(zones, "ZONE_ROWS", ZONE_ROWS)
    monkeypatch.setattr(zones, "STRAYS_MAX", ZONE_ROWS // 2)


@quick_cases(every=3)
@pytest.mark.parametrize("seed", range(5))
def test_bounds_follow_appends_updates_and_compaction(seed):
    assert _stays_sound(seed)


def test_an_update_that_is_not_recorded_is_found(monkeypatch):
    monkeypatch.setattr(Segment, "note_update", lambda *_: None)

    assert not _stays_sound(0)


def test_an_update_also_narrows_the_bounds():
    segment = Segment(0, 8, {0: DataType.INT64})
    for value in (1, 2, 900, None, 5):
        segment.append({0: value}, 0)
    assert segment.bounds(0).tolist() == [[1, 5], [900, 5]]

    segment.put(2, {0: 3})

    assert segment.bounds(0).tolist() == [[1, 5], [3, 5]]


def test_bounds_count_as_memory_until_the_engine_reclaims_it():
    bench = Bench(table(("n", DataType.INT64)))
    bench.load(*((key, key) for key in range(200)))
    before, (segment,) = bench.engine.statistics()["bytes"], bench.engine._tables[1].all_segments()

    n_bytes = segment.ends(1).nbytes + segment.ends(1, with_strays=True).nbytes
    assert bench.engine.statistics()["bytes"] == before + n_bytes

    bench.engine.reclaim()
    assert bench.engine.statistics()["bytes"] == before
