import pytest

from benchmarks import history


def test_the_benchmark_notices_a_wrong_answer(monkeypatch):
    assert len(history.measure(6_000, 2)) == 6
    wrong = history.Read("SELECT max(id) FROM events", lambda rows: rows["id"][:1])
    monkeypatch.setattr(history, "reads", lambda *_: {"wrong": wrong})
    with pytest.raises(AssertionError, match="wrong answer"):
        history.measure(6_000, 1)
