"""Durable, serializable transfers. One driver runs the same statements on crescando and PostgreSQL."""

import asyncio
import itertools
import os
import random
import shutil
import statistics
import tempfile
import time
from collections import Counter
from collections.abc import Awaitable, Callable, Sequence
from contextlib import AsyncExitStack, closing
from dataclasses import dataclass, field
from functools import partial
from multiprocessing.connection import Connection
from pathlib import Path
from typing import Any

import crescando
from benchmarks.kernels import wait_for_kernels
from benchmarks.peers.databases.postgres_server import PostgresServer, unavailable
from benchmarks.peers.processes import HOST, free_ports
from benchmarks.reuse import without_reuse
from benchmarks.transactions.bank import (
    OPENING_BALANCE,
    TIMEOUT_S,
    Size,
    certificates,
    child,
    create_accounts,
)

HOT = 10
READ = "SELECT id, balance FROM accounts WHERE id IN (?, ?)"
WRITE = "UPDATE accounts SET balance = ? WHERE id = ?"
BALANCES = "SELECT id, balance FROM accounts"

Execute = Callable[[str, tuple[int, ...]], Awaitable[Any]]
Body = Callable[[Execute], Awaitable[int]]
Client = Callable[[Body], Awaitable[int]]
"""Runs a transaction, retrying it until it commits."""


@dataclass
class Bank:
    """The clients of one system, and the net effect of their acknowledged transfers."""

    name: str
    clients: Sequence[Client]
    balances: Callable[[], Any]
    moved: Counter[int] = field(default_factory=Counter)

    async def trial(self, accounts: range, seconds: float, seed: int) -> tuple[float, float]:
        """Return the commits per second and the fraction of attempts that aborted."""
        attempts, commits = 0, []

        async def transfer(source: int, target: int, amount: int, execute: Execute) -> int:
            nonlocal attempts
            attempts += 1
            balances = dict(await execute(READ, (source, target)))
            if balances[source] < amount:
                return 0
            # Key order avoids deadlocks, which PostgreSQL would take a second to detect.
            for key, change in sorted([(source, -amount), (target, amount)]):
                await execute(WRITE, (balances[key] + change, key))
            return amount

        async def work(number: int, run: Client) -> None:
            rng = random.Random(seed * len(self.clients) + number)
            while not commits or commits[-1] < end:
                source, target = rng.sample(accounts, 2)
                amount = await run(partial(transfer, source, target, rng.randint(1, 100)))
                commits.append(time.perf_counter())
                self.moved[source] -= amount
                self.moved[target] += amount

        end = time.perf_counter() + seconds
        await asyncio.gather(*itertools.starmap(work, enumerate(self.clients)))
        return sum(at < end for at in commits) / seconds, 1 - len(commits) / attempts

    def verify(self, size: Size) -> None:
        """Check the total and every balance."""
        balances = dict(self.balances())
        assert sum(balances.values()) == size.accounts * OPENING_BALANCE, f"{self.name}: the total changed"
        expected = {key: OPENING_BALANCE + self.moved[key] for key in range(size.accounts)}
        assert balances == expected, f"{self.name}: balances differ from the acknowledged transfers"


def crescando_bank(store: crescando.Session, size: Size) -> Bank:
    """Create the accounts in a store."""
    create_accounts(store, size)

    def run(body: Body) -> Awaitable[int]:
        return store.run_transaction_async(lambda tx: body(tx.sql_nowait))

    return Bank("crescando", [run] * size.clients, partial(store.sql, BALANCES))


async def postgres_bank(stack: AsyncExitStack, size: Size, certs: Path | None) -> Bank:
    """Start a server with default durability and create the accounts."""
    import psycopg

    port = free_ports(1)[0] if certs else 0
    # A size that no memory file system has puts the server on the disk.
    server = stack.enter_context(closing(PostgresServer(1 << 60, port=port, settings={})))
    admin = stack.enter_context(server.connect())
    if certs:
        _enable_tls(admin, certs / "client-app.pem")
    admin.execute("CREATE TABLE accounts (id bigint PRIMARY KEY, branch bigint, balance bigint)")
    admin.execute(
        "INSERT INTO accounts SELECT i, mod(i, %s), %s FROM generate_series(0, %s::int) i",
        (size.branches, OPENING_BALANCE, size.accounts - 1),
    )
    admin.execute("VACUUM ANALYZE accounts")

    async def connect() -> Client:
        address = f"{server.conninfo} host={HOST} sslmode=require" if certs else server.conninfo
        link = await psycopg.AsyncConnection.connect(address, prepare_threshold=0)
        stack.push_async_callback(link.close)
        await link.set_isolation_level(psycopg.IsolationLevel.SERIALIZABLE)
        cursor = link.cursor()

        async def execute(statement: str, params: tuple[int, ...]) -> Any:
            await cursor.execute(statement.replace("?", "%s"), params)
            return await cursor.fetchall() if statement is READ else None

        async def run(body: Body) -> int:
            attempt = 0
            while True:
                try:
                    result = await body(execute)
                    await link.commit()
                    return result
                except psycopg.errors.SerializationFailure:
                    # link.rollback() would also discard psycopg's prepared statements.
                    link.pgconn.exec_(b"ROLLBACK")
                await asyncio.sleep(backoff_s(attempt))
                attempt += 1

        return run

    clients = [await connect() for _ in range(size.clients)]
    return Bank("PostgreSQL", clients, partial(admin.execute, BALANCES))


def backoff_s(attempt: int) -> float:
    """Return the delay before a retry."""
    return random.uniform(0, min(0.001 * 2**attempt, 0.1))


def _enable_tls(admin: Any, pem: Path) -> None:
    data = Path(admin.execute("SHOW data_directory").fetchone()[0])
    for name in ("server.crt", "server.key"):
        os.chown(shutil.copy(pem, data / name), data.stat().st_uid, -1)
    admin.execute("ALTER SYSTEM SET ssl = on")
    admin.execute("SELECT pg_reload_conf()")


def _serve(pipe: Connection, path: Path, certs: Path) -> None:
    wait_for_kernels()
    with crescando.open(path, sync="fsync", **without_reuse()) as store:
        pipe.send(store.serve(tls=certs))
        pipe.poll(None)


def compare(size: Size, *, over_tls: bool) -> None:
    """Print the rates of both systems, with low and with high contention."""
    asyncio.run(_compare(size, over_tls))


async def _compare(size: Size, over_tls: bool) -> None:
    async with AsyncExitStack() as stack:
        folder = stack.enter_context(tempfile.TemporaryDirectory())
        path, certs = Path(folder, "store"), certificates(folder) if over_tls else None
        if certs:
            url = stack.enter_context(child(_serve, path, certs)).recv()
            store = crescando.connect(url, tls=certs, timeout_s=TIMEOUT_S)
        else:
            store = crescando.open(path, sync="fsync", timeout_s=TIMEOUT_S, **without_reuse())
        banks = [crescando_bank(stack.enter_context(store), size)]
        if reason := unavailable():
            print(f"PostgreSQL is skipped: {reason}")
        else:
            banks.append(await postgres_bank(stack, size, certs))
        for bank in banks:
            await bank.trial(range(size.accounts), size.seconds / 2, size.trials)
        for accounts in (range(size.accounts), range(0, size.accounts, size.accounts // HOT)):
            print(f"{'TLS' if certs else 'embedded'}, {size.clients} clients, {len(accounts):,} accounts:")
            await _measure(banks, accounts, size)


async def _measure(banks: Sequence[Bank], accounts: range, size: Size) -> None:
    rounds = [
        [await bank.trial(accounts, size.seconds, seed) for bank in banks] for seed in range(size.trials)
    ]
    medians = []
    for bank, trials in zip(banks, zip(*rounds, strict=True), strict=True):
        bank.verify(size)
        rates, aborts = zip(*trials, strict=True)
        medians.append(statistics.median(rates))
        print(
            f"  {bank.name}: {medians[-1]:,.0f} transfers/s ({min(rates):,.0f} to {max(rates):,.0f}),",
            f"{statistics.median(aborts):.1%} of attempts aborted",
        )
    if len(banks) > 1 and medians[1]:
        print(f"  ratio: {medians[0] / medians[1]:.2f}x (target 0.5, goal 2)", flush=True)
