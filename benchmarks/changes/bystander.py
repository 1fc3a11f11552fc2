"""Another client, which updates single rows. It has its own process, and so its own interpreter lock."""

import multiprocessing
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from multiprocessing.connection import Connection
from random import Random
from typing import NamedTuple

from benchmarks.changes.systems import Execute

PAUSE_S = 0.02


class Write(NamedTuple):
    """One update. `sent_s` is on the monotonic clock, which the processes share."""

    sent_s: float
    took_s: float


def _write_until_stopped(connect: Callable[[], Execute], ids: Sequence[int], parent: Connection) -> None:
    execute, random, writes = connect(), Random(0), list[Write]()
    while not parent.poll(PAUSE_S):
        sent_s = time.monotonic()
        execute(f"UPDATE flights SET visits = visits + 1 WHERE id = {random.choice(ids)}")
        writes.append(Write(sent_s, time.monotonic() - sent_s))
        if len(writes) == 1:
            parent.send("started")
    parent.send(writes)


@contextmanager
def writing(connect: Callable[[], Execute], ids: Sequence[int]) -> Iterator[list[Write]]:
    """Yield a list that has all writes when the block has ended. A failed write raises an error there."""
    context = multiprocessing.get_context("spawn")
    child, parent = context.Pipe()
    process = context.Process(target=_write_until_stopped, args=(connect, ids, parent))
    process.start()
    parent.close()
    try:
        child.recv()
        yield (writes := list[Write]())
        child.send("stop")
        writes += child.recv()
    finally:
        process.kill()
        process.join()
        child.close()
