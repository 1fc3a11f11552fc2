"""What subscriptions cost writers, and the memory that a stopped reader holds."""

import asyncio
import statistics
import tempfile
import time
from collections import Counter, deque
from multiprocessing.connection import Connection
from pathlib import Path
from typing import Any

import crescando
from benchmarks.kernels import wait_for_kernels
from benchmarks.reuse import without_reuse
from benchmarks.transactions.bank import (
    OPENING_BALANCE,
    TIMEOUT_S,
    Size,
    certificates,
    child,
    create_accounts,
)

IN_FLIGHT, BATCH, STRIDE = 1024, 256, 7919
HOT_KEYS, SAMPLES = 100, 8

Mirror = dict[int, tuple[int, ...]]


class Writer:
    """Increments the balances of the first `n_keys` accounts, one row per statement."""

    def __init__(self, table: crescando.Table, n_keys: int) -> None:
        self.table, self.n_keys, self.count = table, n_keys, 0

    def run(self, seconds: float) -> float:
        """Return acknowledged updates per second."""
        update = self.table.prepare_update("id = ?", "balance = balance + 1")
        waiting = deque[crescando.WriteHandle]()
        first, began = self.count, time.perf_counter()
        while self.count == first or time.perf_counter() - began < seconds:
            waiting += update.many([((self.count + i) * STRIDE % self.n_keys,) for i in range(BATCH)])
            self.count += BATCH
            while len(waiting) > IN_FLIGHT - BATCH:
                waiting.popleft().result()
        for handle in waiting:
            handle.result()
        return (self.count - first) / (time.perf_counter() - began)

    def rows(self) -> Mirror:
        """Return the accounts, after checking their total."""
        rows = {row[0]: row for row in self.table.select(where="id < ?", params=(self.n_keys,))}
        assert sum(row[2] - OPENING_BALANCE for row in rows.values()) == self.count, "the total is wrong"
        return rows


def apply(mirror: Mirror, batch: Any) -> None:
    """Apply a feed's batch to a mirror."""
    if batch.is_snapshot:
        mirror.clear()
    for (key,) in batch.removed:
        mirror.pop(key, None)
    mirror.update((row[0], row) for row in batch.upserts)


def subscriptions(size: Size) -> None:
    """Print the write rate without subscriptions and with one per branch."""
    with (
        tempfile.TemporaryDirectory() as folder,
        crescando.open(timeout_s=TIMEOUT_S, **without_reuse()) as store,
    ):
        writer = Writer(create_accounts(store, size), size.accounts)
        certs = certificates(folder)
        url = store.serve(tls=certs)

        def rate() -> float:
            writer.run(size.seconds / 2)
            return statistics.median(writer.run(1.5 * size.seconds) for _ in range(size.trials))

        alone = rate()
        with child(_read, url, certs, size) as readers:
            subscribe_s, before = readers.recv(), writer.count
            followed = rate()
            readers.send(None)
            counts = readers.recv()
            began = time.perf_counter()
            readers.send(writer.rows())
            assert readers.recv(), "the mirrors differ from the table"
            verify_s = time.perf_counter() - began
    print(f"updates/s, no subscriptions: {alone:,.0f}")
    print(
        f"updates/s, {size.branches:,} subscriptions: {followed:,.0f} ({followed / alone:.2f}x; target 0.5)"
    )
    print(
        f"  received during {writer.count - before:,} updates: {counts['rows']:,} rows in",
        f"{counts['batches']:,} batches, {counts['snapshots']:,} resyncs",
    )
    print(f"  subscribing took {subscribe_s:.1f} s; mirrors verified {verify_s:.1f} s after the last update")


def _read(pipe: Connection, url: str, certs: Path, size: Size) -> None:
    with crescando.connect(url, tls=certs, timeout_s=TIMEOUT_S) as store:
        asyncio.run(_mirror_branches(pipe, store.table("accounts"), size))


async def _mirror_branches(pipe: Connection, table: crescando.Table, size: Size) -> None:
    mirrors: list[Mirror] = [{} for _ in range(size.branches)]
    counts = Counter[str]()

    async def follow(branch: int) -> None:
        async with table.subscribe("branch = ?", (branch,)) as feed:
            async for batch in feed:
                apply(mirrors[branch], batch)
                counts["rows"] += len(batch.upserts)
                counts["batches"] += 1
                counts["snapshots"] += batch.is_snapshot

    async with asyncio.TaskGroup() as group:
        began = time.perf_counter()
        for branch in range(size.branches):
            group.create_task(follow(branch))
        async with asyncio.timeout(TIMEOUT_S):
            while not all(mirrors):
                await asyncio.sleep(0.05)
        counts.clear()
        pipe.send(time.perf_counter() - began)
        await asyncio.to_thread(pipe.recv)
        pipe.send(counts)
        expected: list[Mirror] = [{} for _ in mirrors]
        for key, row in (await asyncio.to_thread(pipe.recv)).items():
            expected[row[1]][key] = row
        deadline = time.monotonic() + TIMEOUT_S
        while mirrors != expected and time.monotonic() < deadline:
            await asyncio.sleep(0.05)
        pipe.send(mirrors == expected)
        await asyncio.to_thread(pipe.recv)  # Raises if the parent dies without ending this process.


def stopped_reader(size: Size) -> None:
    """Print resident memory over time while a subscriber of the updated keys does not read."""
    # Memory freed by the other parts would hide growth in this process.
    with child(_stop_reading, size) as pipe:
        samples, n_rows = pipe.recv()
    print(f"stopped reader of {HOT_KEYS} hot keys:")
    for updates, resident in samples:
        print(f"  after {updates:>9,} updates: {resident / 1e6:.1f} MB resident")
    print(f"  the reader caught up with {n_rows:,} rows and no resync")


def _stop_reading(pipe: Connection, size: Size) -> None:
    wait_for_kernels()
    with crescando.open(timeout_s=TIMEOUT_S, **without_reuse()) as store:
        writer = Writer(create_accounts(store, size), HOT_KEYS)
        writer.run(size.seconds)
        mirror: Mirror = {}
        with writer.table.subscribe("id < ?", (HOT_KEYS,)) as feed:
            apply(mirror, feed.poll(TIMEOUT_S))
            before, samples = writer.count, [(0, _resident())]
            for _ in range(SAMPLES):
                writer.run(size.seconds)
                samples.append((writer.count - before, _resident()))
            expected, n_rows = writer.rows(), 0
            while mirror != expected:
                batch = feed.poll(TIMEOUT_S)
                assert batch is not None, "the mirror differs from the table"
                assert not batch.is_snapshot, "the store dropped the subscription instead of purging it"
                apply(mirror, batch)
                n_rows += len(batch.upserts)
    pipe.send((samples, n_rows))


def _resident() -> int:
    return 1024 * int(Path("/proc/self/status").read_text().partition("VmRSS:")[2].split()[0])
