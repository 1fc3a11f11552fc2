"""The clients' statements, the faults, and the check of the writes."""

import asyncio
import itertools
import os
import random
import signal
import time
from collections import Counter
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager
from typing import Any

from benchmarks.web.server import Server
from crescando.tools.demo.queries import N_KINDS, Query, queries

WRITE = "UPDATE flights SET visits = visits + 1 WHERE id = ?"
VISITS = "SELECT id, visits FROM flights WHERE visits <> 0"
RESET = Query("UPDATE flights SET visits = 0 WHERE visits <> 0", ())


def mix(sample: list[dict[str, Any]], n_rows: int, seed: int) -> Iterator[Query]:
    """Yield the demo's queries and a tenth of writes, shuffled."""
    rng, reads = random.Random(seed), queries(sample, seed)
    while True:
        writes = [Query(WRITE, (rng.randrange(n_rows),)) for _ in range(N_KINDS)]
        block = [*itertools.islice(reads, 9 * N_KINDS), *writes]
        yield from rng.sample(block, len(block))


def reads_by_key(n_rows: int) -> Iterator[Query]:
    rng = random.Random(0)
    while True:
        yield Query("SELECT carrier, flight, dep_delay FROM flights WHERE id = ?", (rng.randrange(n_rows),))


class Clients:
    """Closed-loop clients, and what they have seen."""

    def __init__(self, server: Server, statements: Iterator[Query], n_clients: int) -> None:
        self._server, self._statements, self._n_clients = server, statements, n_clients
        self.errors = Counter[str]()
        self.latencies_s: list[float] = []
        self.answers: dict[Query, int] = {}
        self._acknowledged, self._uncertain = Counter[int](), Counter[int]()
        self._workers: set[int] = set()
        self._holder = 0

    @asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        """Send statements during the block, and then wait for those in flight."""
        stop = asyncio.Event()

        async def client() -> None:
            while not stop.is_set():
                await self._send(next(self._statements))

        async with asyncio.TaskGroup() as group:
            for _ in range(self._n_clients):
                group.create_task(client())
            yield
            stop.set()

    async def _send(self, query: Query) -> None:
        began_s = time.monotonic()
        reply = await self._server.request(query)
        if "error" in reply:
            self.errors[f"{query.sql.split()[0]}: {reply['error']}"] += 1
        else:
            self.latencies_s.append(time.monotonic() - began_s)
            self._workers.add(reply["pid"])
            self._holder = reply["pid"] if reply["is_holder"] else self._holder
        applied = reply.get("applied", "yes")
        if query.sql == WRITE and applied != "no":
            (self._acknowledged if applied == "yes" else self._uncertain)[query.params[0]] += 1
        elif "value" in reply:
            self.answers[query] = hash(frozenset(Counter(map(tuple, reply["value"])).items()))

    async def await_workers(self) -> None:
        """Wait until all workers have responded."""
        await _until(lambda: sum(map(_is_running, self._workers)) >= self._server.n_workers)

    async def reload(self) -> None:
        """Have the server replace all its workers."""
        await self.await_workers()
        former = list(filter(_is_running, self._workers))
        os.kill(self._server.pid, signal.SIGHUP)
        await _until(lambda: not any(map(_is_running, former)))
        await self.await_workers()

    async def kill_holder(self) -> None:
        """Kill the worker that holds the rows, and wait for its successor."""
        await _until(lambda: self._holder and _is_running(self._holder))
        os.kill(killed := self._holder, signal.SIGKILL)
        await _until(lambda: not _is_running(killed))
        await self.await_workers()

    def check_writes(self, visits: dict[int, int]) -> dict[str, int]:
        """Compare the stored counters with the replies."""
        stored = Counter(visits)
        return {
            "acknowledged": self._acknowledged.total(),
            "uncertain": self._uncertain.total(),
            "lost": (self._acknowledged - stored).total(),
            "surplus": (stored - self._acknowledged - self._uncertain).total(),
        }


def _is_running(pid: int) -> bool:
    try:
        os.kill(pid, 0)
    except ProcessLookupError:
        return False
    return True


async def _until(condition: Callable[[], object]) -> None:
    async with asyncio.timeout(180):
        while not condition():
            await asyncio.sleep(0.1)
