"""Reports and a queue consumer, alone and while another thread writes to their table without pausing."""

import itertools
import statistics
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

import numpy as np

import crescando
from benchmarks.reuse import without_reuse
from benchmarks.transactions.bank import OPENING_BALANCE, Size, create_accounts

MOVE = "UPDATE accounts SET balance = balance + CASE WHEN id = ? THEN 1 ELSE -1 END WHERE id IN (?, ?)"


@contextmanager
def _repeating(write: Callable[[], object]) -> Iterator[list[int]]:
    """Call `write` in a thread until the block ends; the yielded list holds the number of calls."""
    stop, n_calls = threading.Event(), [0]

    def run() -> None:
        while not stop.is_set():
            write()
            n_calls[0] += 1

    thread = threading.Thread(target=run)
    thread.start()
    try:
        yield n_calls
    finally:
        stop.set()
        thread.join()


def _rate(work: Callable[[], object], seconds: float) -> float:
    started, n_calls = time.perf_counter(), 0
    while (elapsed := time.perf_counter() - started) < seconds:
        work()
        n_calls += 1
    return n_calls / elapsed


def _compare(name: str, store: Any, body: Any, write: Callable[[], object], size: Size, **mode: Any) -> None:
    n_attempts = n_commits = 0

    def attempt(tx: crescando.SerializableTransaction) -> None:
        nonlocal n_attempts
        n_attempts += 1
        body(tx)

    def work() -> None:
        nonlocal n_commits
        store.run_transaction(attempt, **mode)
        n_commits += 1

    trials = []
    for _ in range(size.trials):
        alone = _rate(work, size.seconds)
        with _repeating(write) as n_writes:
            trials.append((alone, _rate(work, size.seconds), n_writes[0] / size.seconds))
    alone, busy, writes = map(statistics.median, zip(*trials, strict=True))
    ratio = statistics.median(busy / alone for alone, busy, _ in trials)
    print(
        f"{name}: {alone:,.0f}/s alone, {busy:,.0f}/s with {writes:,.0f} writes/s ({ratio:.2f}x);",
        f"{n_attempts - n_commits} of {n_attempts:,} attempts aborted",
        flush=True,
    )


def compare(size: Size) -> None:
    """Print the rates and aborts of both kinds of transaction, and verify their results."""
    with crescando.open(**without_reuse()) as store:
        writer, rng = store.session("writer"), np.random.default_rng(0)
        create_accounts(store, size)

        def move() -> None:
            source, target = rng.choice(size.accounts, 2, replace=False).tolist()
            writer.sql(MOVE, (target, source, target))

        def report(tx: crescando.SerializableTransaction) -> None:
            half = size.accounts // 2
            [(low,)] = tx.sql("SELECT sum(balance) FROM accounts WHERE id < ?", (half,))
            assert len(tx.sql("SELECT * FROM accounts ORDER BY balance DESC LIMIT 20")) == 20
            [(high,)] = tx.sql("SELECT sum(balance) FROM accounts WHERE id >= ?", (half,))
            assert low + high == size.accounts * OPENING_BALANCE, "a report saw two states"

        _compare("read-only report", store, report, move, size, read_only=True)

        jobs = {"id": np.arange(size.accounts), "payload": np.arange(size.accounts)}
        store.create_table("jobs", like=jobs, primary_key="id").insert(jobs).result()
        new_ids, taken = itertools.count(size.accounts), list[int]()

        def produce() -> None:
            writer.sql("INSERT INTO jobs VALUES (?, 0)", (next(new_ids),))

        def consume(tx: crescando.SerializableTransaction) -> None:
            for job, _ in tx.sql("SELECT id, payload FROM jobs ORDER BY id LIMIT 1"):
                taken.append(job)
                tx.sql("DELETE FROM jobs WHERE id = ?", (job,))

        _compare("queue consumer", store, consume, produce, size)
        left = store.table("jobs").select().column("id")
        assert [*dict.fromkeys(taken), *sorted(left)] == list(range(next(new_ids))), "a job was lost"
