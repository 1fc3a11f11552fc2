import pytest

from benchmarks.lookups import help_desk, unsuitable
from benchmarks.lookups.__main__ import main
from tests.scale import full_only
from tests.system import needs


@needs("postgres")
def test_the_statements_agree_with_postgres(tmp_path):
    found = main(["--rows", "2000", "--decks", "3", "--only", "statements", "--out", str(tmp_path / "out")])
    assert found["mean"] > 0


@full_only
@needs("postgres")
def test_a_wrong_answer_is_noticed(monkeypatch):
    monkeypatch.setattr(help_desk, "INDEXES", ("UPDATE replies SET n_words = 0",))
    with pytest.raises(AssertionError, match="Children"):
        help_desk.compare(2_000, 3)


@full_only
def test_each_unsuitable_workload_has_a_ratio():
    assert unsuitable.compare(1_000, 1).keys() == unsuitable.WORKLOADS.keys()
