"""Runs one stream of statements from many clients, each of which waits for its result."""

import threading
import time
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, ExitStack, contextmanager
from dataclasses import dataclass
from typing import Any, NamedTuple

import numpy as np
import psycopg

from benchmarks.dashboards.workload import Statement

Execute = Callable[[str], Any]
Connect = Callable[[], AbstractContextManager[Execute]]


class Execution(NamedTuple):
    """A statement with its latency, and its unconverted result or the server's error."""

    statement: Statement
    seconds: float
    result: Any

    @property
    def has_failed(self) -> bool:
        """Whether the server refused the statement, or cancelled it at its timeout."""
        return isinstance(self.result, psycopg.Error)


@dataclass(frozen=True)
class Run:
    """The executions of a stream, and the time until the last one ended."""

    executions: list[Execution]
    seconds: float

    @property
    def rate(self) -> float:
        """The completed statements per second."""
        return sum(not each.has_failed for each in self.executions) / self.seconds

    def figures(self) -> dict[str, float]:
        """Return the rate, the latencies and the number of failures."""
        median, p95 = np.percentile([each.seconds for each in self.executions], [50, 95])
        failed = sum(each.has_failed for each in self.executions)
        return {
            "rate": self.rate,
            "median_s": median,
            "p95_s": p95,
            "statements": len(self.executions),
            "failed": failed,
        }


@contextmanager
def server_client(url: str, timeout_s: int, settings: str = "") -> Iterator[Execute]:
    """Connect through PostgreSQL's protocol. `settings` are further options, such as ``-c jit=off``."""

    def execute(sql: str) -> Any:
        try:
            return link.execute(sql)
        except psycopg.Error as error:
            if error.sqlstate is None:  # The connection is lost.
                raise
            return error

    options = f"-c TimeZone=UTC -c statement_timeout={timeout_s}s {settings}"
    with psycopg.connect(url, autocommit=True, prepare_threshold=None, options=options) as link:
        yield execute


@contextmanager
def duckdb_client(duck: Any) -> Iterator[Execute]:
    """Open a connection to DuckDB in this process."""
    with duck.cursor() as cursor:
        yield lambda sql: cursor.sql(sql).to_arrow_table()


def run(connect: Connect, statements: Iterable[Statement], n_clients: int) -> Run:
    """Execute all statements. The time to connect is excluded, and the executions keep the stream's order."""
    stream, lock, executions = enumerate(statements), threading.Lock(), {}

    def take() -> tuple[int, Statement] | None:
        with lock:
            return next(stream, None)

    def client(execute: Execute) -> None:
        for number, statement in iter(take, None):
            sent = time.perf_counter()
            result = execute(statement.sql)
            executions[number] = Execution(statement, time.perf_counter() - sent, result)

    with ExitStack() as stack, ThreadPoolExecutor(n_clients) as pool:
        connections = [stack.enter_context(connect()) for _ in range(n_clients)]
        began = time.perf_counter()
        list(pool.map(client, connections))
        return Run([executions[number] for number in sorted(executions)], time.perf_counter() - began)
