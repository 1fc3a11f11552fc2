import pytest

import crescando
from benchmarks.shared.__main__ import SECTIONS, measure
from benchmarks.shared.workloads import COLUMNS, JOINS, SINGLE, dataset


@pytest.mark.parametrize("name", COLUMNS)
def test_every_kind_is_compared_with_duckdb(name, monkeypatch):
    data = dataset(name, 1, 300)
    assert len(measure(data, SINGLE + JOINS, SECTIONS, 0.001, 2)["kinds"]) == 12

    monkeypatch.setattr(crescando.Answer, "rows", lambda _: [(-1,)])
    with pytest.raises(AssertionError, match="different answers"):
        measure(data, ["or"], ["kinds"], 0.001, 2)
