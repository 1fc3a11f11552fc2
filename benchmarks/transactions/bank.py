"""The accounts table, the size of a run, and helper processes."""

import multiprocessing
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from multiprocessing.connection import Connection
from pathlib import Path
from typing import Any

import numpy as np

import crescando
from crescando.certificates import Authority

OPENING_BALANCE = 10_000
TIMEOUT_S = 120.0


@dataclass(frozen=True)
class Size:
    """The parameters of a run; `seconds` is the length of one trial."""

    accounts: int = 100_000
    branches: int = 10_000
    clients: int = 64
    seconds: float = 1.0
    trials: int = 3


QUICK = Size(accounts=1_000, branches=100, clients=8, seconds=0.2, trials=1)


def create_accounts(store: crescando.Session, size: Size) -> crescando.Table:
    """Create and fill the table."""
    ids = np.arange(size.accounts)
    rows = {"id": ids, "branch": ids % size.branches, "balance": np.full(size.accounts, OPENING_BALANCE)}
    table = store.create_table("accounts", like=rows, primary_key="id")
    table.insert(rows).result()
    return table


def certificates(folder: str) -> Path:
    """Create an authority and a client certificate; return their directory."""
    authority = Authority.create(Path(folder, "certs"))
    authority.issue("client/app")
    return authority.folder


@contextmanager
def child(function: Callable[..., None], *arguments: Any) -> Iterator[Connection]:
    """Run ``function(pipe, *arguments)`` in a new process; yield the other end of the pipe."""
    context = multiprocessing.get_context("spawn")
    ours, theirs = context.Pipe()
    process = context.Process(target=function, args=(theirs, *arguments))
    process.start()
    theirs.close()  # Otherwise recv() would block forever if the child fails.
    try:
        yield ours
    finally:
        process.kill()
        process.join()
        ours.close()
