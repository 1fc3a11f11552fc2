"""A closed loop of puts under unique keys, timed in the same way as the peers' loops."""

import asyncio
import time

import numpy as np

from benchmarks.order.cores import KEY_BYTES, Sender
from benchmarks.peers.lane import MASK, SPREAD
from benchmarks.peers.result import percentile_ms
from benchmarks.peers.trio import Load

VALUE_BYTES = 100
_VALUE = b"v" * VALUE_BYTES


def put(sender: Sender, batch: int = 1) -> asyncio.Future[None]:
    """Submit `batch` puts under new keys, and return a future that completes when all are stable."""
    done, first = asyncio.get_running_loop().create_future(), sender.n_put
    if batch == 1:
        sender.put(first * SPREAD & MASK, _VALUE, done)
    else:
        keys = np.arange(first, first + batch, dtype=np.uint64) * np.uint64(SPREAD)
        payloads = np.full((batch, KEY_BYTES + VALUE_BYTES), _VALUE[0], np.uint8)
        payloads[:, :KEY_BYTES] = keys.view(np.uint8).reshape(batch, KEY_BYTES)
        sender.put_block(keys, payloads.tobytes(), done)
    return done


async def closed_loop(sender: Sender, in_flight: int, batch: int, seconds: float) -> Load:
    """Keep `in_flight` requests outstanding for `seconds`, and then wait for the last ones."""
    waits_s: list[float] = []
    began_s = time.monotonic()

    async def client() -> None:
        sent_s = time.monotonic()
        while True:
            await put(sender, batch)
            now_s = time.monotonic()
            waits_s.append(now_s - sent_s)
            if now_s >= began_s + seconds:
                return
            sent_s = now_s

    await asyncio.gather(*(client() for _ in range(in_flight)))
    took_s = time.monotonic() - began_s
    waits_s.sort()
    return Load(len(waits_s) * batch, took_s, percentile_ms(waits_s, 0.5), percentile_ms(waits_s, 0.99), "")
