"""One of three replicas reaches its limit under load: all refuse alike, across a router failover."""

import pytest

from crescando.engine.scan.match.matcher import BLOCK_ROWS
from crescando.errors import MemoryFullError
from crescando.roles.limits import UNLIMITED
from crescando.roles.protocol.requests import WriteOutcome
from crescando.roles.storage.scheduler.backpressure import MemoryGauge
from crescando.roles.supervisor.core import Supervisor
from crescando.spec import ClusterSpec
from crescando.types import FULL_RING, ProcessId
from tests.scale import scaled
from tests.testing.simulation.test_lost_outcomes import Story

pytestmark = pytest.mark.simulation

SPEC = ClusterSpec(routers=3, storages=3, supers=3, replication=3)
MIB = 1 << 20
N_ROWS, N_WRITES = 512, 24


def limit(story: Story, process: ProcessId, n_bytes: int) -> None:
    story.world.storages()[process].memory = MemoryGauge(n_bytes, 0.5)
    story.world.nodes[process].engine._block_rows = BLOCK_ROWS


@pytest.mark.parametrize("seed", range(scaled(1, 3)))
def test_replicas_refuse_the_same_writes(seed: int) -> None:
    story = Story(seed, SPEC)
    world = story.world
    small, *others = sorted(world.storages())
    for process, n_bytes in zip((small, *others), (MIB // 8, 64 * MIB, 256 * MIB), strict=True):
        limit(story, process, n_bytes)
    tokens = {}
    for first in range(0, N_WRITES * N_ROWS, N_ROWS):
        keys = list(range(first, first + N_ROWS))
        tokens[first] = story.ask(world.workload._put("upsert", keys, [key**4 for key in keys], 1))
        if first == (4 + 5 * seed) * N_ROWS:
            world.crash(story.client.multicast.lead, "crash_router")

    written = []
    for first, token in tokens.items():
        outcome = story.ends(token, 60.0)
        if isinstance(outcome, WriteOutcome):
            written += range(first, first + N_ROWS)
        else:
            assert isinstance(outcome, MemoryFullError)
            assert not story.is_stable(token)
    assert 0 < len(written) < N_WRITES * N_ROWS
    read = story.ends(story.ask(story.read()), 60.0)
    assert sorted(key for piece in read.pages for key in piece.columns[0].values.tolist()) == written
    assert sorted(world.storages()) == [small, *others]
    assert len({world.nodes[process].engine.digest(0, FULL_RING) for process in world.storages()}) == 1
    supers = [node.core for node in world.nodes.values() if isinstance(node.core, Supervisor)]
    assert {core.full for core in supers} == {(small,)}

    world.crash(small, "crash_storage")
    story.run(10.0)
    assert isinstance(story.ends(story.ask(story.add(1)), 60.0), WriteOutcome)


def test_a_limit_that_is_not_reached_changes_nothing() -> None:
    memory = MemoryGauge(100, 0.5)
    assert memory.record(50) == ""
    assert not memory.is_full
    assert [memory.headroom(queued) for queued in (50, 51)] == [32, 0]
    assert memory.record(100) == ""
    assert memory.is_full
    assert "exhausted" in memory.record(101)
    assert MemoryGauge(UNLIMITED, 0.5).record(1 << 60) == ""
