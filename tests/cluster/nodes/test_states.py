"""A node changes its state only as the manual's diagram permits."""

import re
from itertools import permutations
from pathlib import Path

import pytest

from crescando.cluster.nodes.states import Condition, LifeCycle
from crescando.roles.protocol.discovery import NodeState

MANUAL = (Path(__file__).parents[3] / "docs/reference/failures.md").read_text()
MEMBER = "standby, catching up, serving"


@pytest.mark.parametrize(("old", "new"), list(permutations(NodeState, 2)))
def test_only_documented_transitions_are_accepted(old, new):
    documented = re.search(rf"^\| {old} \|.*\| (.*) \|$", MANUAL, re.MULTILINE)[1].replace(
        "any state of a member", MEMBER
    )
    life, states = LifeCycle(), iter((old, new))
    life.run(lambda: Condition(next(states)))
    assert life.condition.state is old
    if new in documented.split(", "):
        assert life.condition.state is new
    else:
        with pytest.raises(RuntimeError, match=f"from {old} to {new}"):
            _ = life.condition


def test_a_start_in_progress_does_not_undo_a_stop():
    life = LifeCycle()
    life.drain()
    life.recover("reading")
    life.run(lambda: Condition(NodeState.SERVING))
    assert life.condition.state is NodeState.DRAINING
    life.exit("first")
    life.exit("second")
    life.retry()
    assert life.condition == (NodeState.OUT, "stopped: first")
