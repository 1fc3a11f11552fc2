"""A client that has lost its cluster searches less often as the outage lasts."""

import asyncio
from contextlib import closing
from itertools import pairwise
from types import SimpleNamespace

from crescando.cluster.locator import BACKOFF_S_MAX, Locator
from crescando.testing.harness.loop import VirtualLoop
from crescando.transport.simulated import VirtualTime


def test_searches_back_off_up_to_a_limit():
    clock, asked_s = VirtualTime(), []

    async def ask(address):
        asked_s.append(clock.now_s())
        return ()

    async def session():
        locator = Locator([("db1", 7401)], SimpleNamespace(places=list), None, SimpleNamespace(ask=ask))
        while not await locator.refresh():
            await asyncio.sleep(0.1)

    with closing(VirtualLoop(clock)) as loop:
        loop.spawn(session())
        clock.run_until(60)
    pauses_s = [round(later - earlier, 3) for earlier, later in pairwise(asked_s)]
    assert pauses_s[:5] == [0.1] * 5
    assert pauses_s[-40:] == [BACKOFF_S_MAX] * 40
