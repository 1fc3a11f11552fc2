"""One seed of each simulation."""

import pytest

from crescando.testing.runs import WORLDS

SEED = 500
"""The simulations' own tests begin at zero."""


@pytest.mark.simulation
@pytest.mark.parametrize("world", WORLDS)
def test_seed_has_no_violation(world):
    assert WORLDS[world].attempt(SEED).violations == []
