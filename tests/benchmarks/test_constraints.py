import pytest

from benchmarks import constraints


def test_the_benchmark_notices_a_constraint_that_is_not_enforced(monkeypatch):
    assert set(constraints.measure(100, "TEXT", 1, 1)) == {"plain", "constrained"}
    monkeypatch.setitem(constraints.CLAUSES, "constrained", ("UNIQUE", ""))
    with pytest.raises(AssertionError, match="not enforced"):
        constraints.measure(100, "BIGINT", 1, 1)
