"""A bank whose total never changes, and mirrors fed by change feeds, in one client process.

Each transfer also inserts a receipt, so the final tables show exactly which transfers committed. It adds
a mark to one row of a further table or, as a large transaction, to most of its rows.
"""

import random
import threading
import time
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from itertools import count

from crescando import Answer, Table, col
from crescando.cluster.session.interactive import SerializableTransaction
from crescando.cluster.session.store import Session
from crescando.errors import OperationError
from crescando.testing.checks.checkers import Violations, step_of
from crescando.testing.checks.judge import ReferenceLog
from crescando.testing.checks.workload import SCHEMA, TableModel, Workload

BANK, RECEIPTS = "bank", "receipts"
ACCOUNTS, OPENING = 8, 100
N_MARKED, LARGE_EVERY = 12_000, 4
"""A transfer is large, and marks so many rows, if its amount is a multiple of `LARGE_EVERY`."""

N_MARKS = 2 * N_MARKED

PAUSE_S = 0.1
"""Mean time between transactions, and between polls of a feed."""

LAST_S = 60.0
"""How long a mirror may take to catch up on the healthy cluster."""

Rows = list[tuple[int, ...]]


@dataclass(slots=True)
class Books:
    """What one client observed."""

    transfers: dict[int, str] = field(default_factory=dict)
    """The reported effect by receipt: ``yes``, ``no`` or ``unknown``."""
    audits: list[Rows] = field(default_factory=list)
    mirrors: dict[str, list[tuple[int, Rows]]] = field(default_factory=dict)
    """By table, the position and the mirror's rows after each batch."""
    resyncs: int = 0


def open_bank(session: Session, partition: str) -> None:
    """Create the tables and the accounts."""
    rows = {"id": list(range(ACCOUNTS)), "balance": [OPENING] * ACCOUNTS}
    session.create_table(BANK, like=rows, primary_key="id", partition=partition).insert(rows).result()
    like = {"id": [0], "payer": [0], "payee": [0], "amount": [0]}
    session.create_table(RECEIPTS, like=like, primary_key="id")
    rows = {"id": list(range(N_MARKS)), "n": [0] * N_MARKS}
    session.create_table("marks", like=rows, primary_key="id").insert(rows).result()


class Bank:
    """Runs transactions and two mirrors in threads; receipts are `first`, `first + stride`, and so on."""

    def __init__(self, session: Session, seed: str, first: int, stride: int) -> None:
        self._session, self._seed = session, seed
        self._books = Books()
        self._is_over = threading.Event()
        self._receipts = count(first, stride)
        self._pool = pool = ThreadPoolExecutor(3, "bank")
        self._mirrors = [pool.submit(self._mirror, session.table(name)) for name in (BANK, SCHEMA.name)]
        self._teller = pool.submit(self._work)

    def stop(self) -> Books:
        """Finish on a healthy cluster; each mirror must catch up with its table."""
        self._is_over.set()
        try:
            self._teller.result(2 * LAST_S)
            for mirror in self._mirrors:
                mirror.result(2 * LAST_S)
        finally:
            self._pool.shutdown(wait=False)
        return self._books

    def _work(self) -> None:
        rng = random.Random(self._seed)
        books, n_last = self._books, 0
        while n_last < 10 or not books.audits or "yes" not in books.transfers.values():
            n_last += self._is_over.wait(rng.expovariate(1 / PAUSE_S))
            assert n_last < 100, "no transaction commits on the healthy cluster"
            if rng.random() < 0.2 or n_last == 10:
                with suppress(OperationError):
                    books.audits.append(self._session.run_transaction(audit))
                continue
            receipt = next(self._receipts)
            row = (receipt, *rng.sample(range(ACCOUNTS), 2), rng.randint(1, OPENING))
            try:
                is_paid = self._session.run_transaction(partial(transfer, row))
                books.transfers[receipt] = "yes" if is_paid else "no"
            except OperationError as error:
                books.transfers[receipt] = error.applied

    def _mirror(self, table: Table) -> None:
        rng = random.Random(f"{self._seed}/{table.name}")
        states = self._books.mirrors[table.name] = []
        rows: dict[int, tuple[int, ...]] = {}
        final, end_s = None, float("inf")
        with table.subscribe() as feed:
            while not (final is not None and states and _has_reached(*states[-1], final)):
                assert time.monotonic() < end_s, f"the mirror of {table.name} does not catch up"
                if self._is_over.wait(rng.expovariate(1 / PAUSE_S)) and self._teller.done():
                    final, end_s = table.select(), min(end_s, time.monotonic() + LAST_S)
                if (batch := feed.poll(0.5)) is None:
                    continue
                if batch.is_snapshot:
                    self._books.resyncs += bool(states)
                    rows.clear()
                for (key,) in batch.removed.rows():
                    rows.pop(key, None)
                rows.update((row[0], row) for row in batch.upserts.rows())
                states.append((batch.position, sorted(rows.values())))


def _has_reached(position: int, rows: Rows, answer: Answer) -> bool:
    return position >= answer.position or rows == sorted(answer.rows())


def transfer(receipt: tuple[int, ...], tx: SerializableTransaction) -> bool:
    number, payer, payee, amount = receipt
    bank = tx.table(BANK)
    balances = dict(bank.select(where=col("id").isin([payer, payee])).rows())
    if balances[payer] < amount:
        return False
    # Absolute values, so that a lost update changes the total.
    bank.update(col("id") == payer, {"balance": balances[payer] - amount})
    if amount % LARGE_EVERY:
        tx.sql("UPDATE marks SET n = n + 1 WHERE id = ?", (number * 7_919 % N_MARKS,))
    else:
        tx.sql("UPDATE marks SET n = n + 1 WHERE id < ?", (N_MARKED,))
    bank.update(col("id") == payee, {"balance": balances[payee] + amount})
    tx.sql("INSERT INTO receipts VALUES (?, ?, ?, ?)", receipt)
    return True


def audit(tx: SerializableTransaction) -> Rows:
    """Read the accounts in two statements. A further row reports marks that disagree with the receipts."""
    low = col("id") < ACCOUNTS // 2
    rows = [row for where in (low, ~low) for row in tx.table(BANK).select(where=where).rows()]
    ((n_marks,),) = tx.sql("SELECT sum(n) FROM marks").rows()
    amounts = tx.sql("SELECT amount FROM receipts").rows()
    n_expected = sum(1 if amount % LARGE_EVERY else N_MARKED for (amount,) in amounts)
    return rows if n_marks == n_expected else [*rows, (n_marks, n_expected)]


def balances_after(receipts: Rows) -> Rows:
    """Return the accounts that result from the committed transfers."""
    expected = dict.fromkeys(range(ACCOUNTS), OPENING)
    for _, payer, payee, amount in receipts:
        expected[payer] -= amount
        expected[payee] += amount
    return list(expected.items())


def check_books(books: Sequence[Books], receipts: Rows) -> Violations:
    """Check every observed total, and every reported effect against the receipts."""
    found = []
    committed = {row[0] for row in receipts}
    for each in books:
        for receipt, applied in each.transfers.items():
            if applied not in ("unknown", "yes" if receipt in committed else "no"):
                found.append(f"bank: transfer {receipt} was wrongly reported as applied={applied!r}")
        for rows in (*each.audits, *(rows for _, rows in each.mirrors.get(BANK, ()))):
            amounts = [balance for _, balance in rows]
            if len(rows) != ACCOUNTS or sum(amounts) != ACCOUNTS * OPENING or min(amounts) < 0:
                found.append(f"bank: an audit or a mirror saw {rows}")
    return found


def check_mirrors(q: ReferenceLog, workload: Workload, books: Sequence[Books]) -> Violations:
    """Compare the mirrors of the workload's table with a replay of the log, at every batch."""
    writes = [(x.position, step) for x in q.entries if (step := step_of(workload, x)) and not step.is_read]
    found = []
    for each in books:
        model, left = TableModel(), writes[::-1]
        for position, rows in each.mirrors.get(SCHEMA.name, ()):
            while left and left[-1][0] <= position:
                model.write(left.pop()[1])
            if rows != (expected := sorted((key, *values) for key, values in model.rows.items())):
                found.append(f"mirror: holds {rows} at {position}, not {expected}")
    return found
