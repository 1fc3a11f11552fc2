from types import SimpleNamespace

import pytest

from benchmarks.spark.__main__ import cells, compete
from benchmarks.spark.postgres_side import _lines
from benchmarks.spark.reads import race


def test_sides_take_turns_and_other_rows_invalidate_a_run(monkeypatch):
    monkeypatch.setattr("benchmarks.spark.__main__.drain", lambda frame: None)
    monkeypatch.setattr("benchmarks.spark.__main__.checksum", lambda frame, schema: frame.rows)
    frame, loads = SimpleNamespace(rows=1, schema=None), []

    def side(name, extracted):
        return SimpleNamespace(
            name=name, clear=lambda: None, load=lambda _: loads.append(name), extract=lambda: extracted
        )

    seconds = compete(frame, [side("a", frame), side("b", frame)], 2)
    assert "".join(loads) == "abbaab"
    assert [len(trials) for trials in seconds.values()] == [2, 2]
    with pytest.raises(AssertionError, match="b has the row count and checksum 2, not 1"):
        compete(frame, [side("a", frame), side("b", SimpleNamespace(rows=2))], 1)


def test_another_answer_invalidates_a_race():
    assert race({"a": abs, "b": int}, 2).keys() == {"a", "b"}
    with pytest.raises(AssertionError, match="another answer in trial 2"):
        race({"a": abs, "b": bool}, 2)


def test_cells_are_the_median_and_range_of_rates():
    assert cells(8000, [(4, 1), (1, 1), (2, 8)]) == ["4,000", "2,000–8,000", "8,000", "1,000–8,000"]


def test_what_is_copied_out_comes_in_pieces_of_whole_lines(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("benchmarks.spark.postgres_side.COPY_BYTES", 5)

    assert list(_lines(iter([b"ab\n", b"cd\n", b"e\n"]))) == [b"ab\ncd\n", b"e\n"]
    assert list(_lines(iter([]))) == []
