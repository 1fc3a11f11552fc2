import asyncio

import pytest

from benchmarks.order.__main__ import cells
from benchmarks.order.fleet import Fleet
from benchmarks.order.load import closed_loop, put
from benchmarks.peers.trio import Load
from tests.scale import full_only


def test_cells_are_medians_of_the_trials():
    trials = [Load(writes, 2.0, ms, 10 * ms, "") for writes, ms in ((2000, 3.0), (18_000, 1.0), (4000, 2.0))]

    assert cells([trials, trials, trials[:1]], None) == ["2.00", "2,000", "20", "1,000", "none"]


@full_only
@pytest.mark.slow
def test_acknowledged_puts_are_applied_once_across_a_failover_and_a_missing_one_is_found():
    async def main():
        async with Fleet(tls=True) as fleet:
            sender, election = fleet.sender, await fleet.check()
            loads = [await closed_loop(sender, 4, batch, 0.05) for batch in (1, 5)]
            assert sum(load.operations for load in loads) == sender.n_put

            # With several submissions, each batch must wait for its own last put.
            sender._batch_max, before = 10, sender.upto
            for number, done in enumerate([put(sender, 5) for _ in range(40)], 1):
                await done
                assert sender.upto >= before + 5 * number

            fleet.kill_leader()
            await put(sender)
            assert await fleet.check() > election

            sender.n_put += 1
            with pytest.raises(RuntimeError, match=r"applied \d+ of"):
                await fleet.check()

    asyncio.run(asyncio.wait_for(main(), 120))
