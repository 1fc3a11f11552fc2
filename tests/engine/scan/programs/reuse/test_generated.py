"""A sample of the generated dashboards. The package's command line runs more."""

from collections import Counter

import pytest

from tests.engine.scan.programs.reuse import planted
from tests.engine.scan.programs.reuse.database import WrongAnswerError
from tests.engine.scan.programs.reuse.history import History, weight_of
from tests.scale import full_only, scaled


@pytest.mark.parametrize("seed", scaled([0], range(8)))
def test_refreshes_equal_scans(seed):
    counts = Counter()
    with History(seed, counts) as history:
        history.run(scaled(40, 200) * weight_of(seed))

    # A short history consists mostly of events that invalidate everything. The command line requires half.
    assert 8 * counts["executions, reusing"] > counts["executions"]


@full_only
def test_the_generator_finds_a_planted_bug():
    with planted.without_deletions(), pytest.raises(WrongAnswerError), History(0, Counter()) as history:
        history.run(2_000)
