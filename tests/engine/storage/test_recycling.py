"""Copy-on-write that reuses the arrays of closed snapshots."""

import numpy as np
import pytest

from crescando.engine.storage import segment as segments
from crescando.engine.storage.segment import Segment
from crescando.schema import DataType


@pytest.mark.parametrize("seed", range(6))
def test_snapshots_and_the_segment_keep_their_rows(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(segments, "RECYCLED_BYTES", 1)
    copies, copy = [], Segment._copy_array
    monkeypatch.setattr(Segment, "_copy_array", lambda *each: (copies.append(1), copy(*each))[1])
    random, segment = np.random.default_rng(seed), Segment(0, 1 << 14, {0: DataType.INT64})
    model = random.integers(0, 100, 8000)
    segment.store(0, slice(0, len(model)), model, None)
    segment.n_rows = len(model)
    taken, n_taken = [], 0
    for step in range(1500):
        action, row = random.integers(6), int(random.integers(len(model)))
        value = int(random.integers(0, 100)) if step % 400 else 1 << (step // 40)  # Widens the encoding.
        if action == 0 and len(taken) < 3:
            taken.append((segment.snapshot(), model.copy()))
            n_taken += 1
        elif action == 1 and taken:
            snapshot, expected = taken.pop(random.integers(len(taken)))
            assert np.array_equal(snapshot.data[0][: snapshot.n_rows], expected)
            snapshot.close()
            del snapshot
        elif action == 2:
            segment.append({0: value}, 0)
            model = np.append(model, value)
        elif action == 3:
            segment.store(0, np.array([row]), np.array([value]), None)
            model[row] = value
        elif step % 97 == 0:
            segment.mark_deleted(np.array([row]))
            segment.compact()
            model = np.delete(model, row)
        else:
            segment.put(row, {0: value})
            model[row] = value
        assert np.array_equal(segment.data[0][: segment.n_rows], model)
    assert len(copies) < n_taken / 2
    segment.drop_spare_arrays()
    assert segment.n_bytes <= 16 * (len(model) + 50)
