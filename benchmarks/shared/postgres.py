"""PostgreSQL with a key and up to four indexes."""

import io
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from itertools import islice
from typing import Any

import pyarrow.csv

from benchmarks.peers.databases.postgres_server import PostgresServer
from benchmarks.shared.pgbench import MAX_SCRIPTS, STATEMENTS, inline, pgbench_rate
from benchmarks.shared.workloads import PLACEHOLDER, Call, Dataset, check

_SLOW_S = 0.01
"""Above this time per statement, two connections fill the cores and planning is negligible."""


def load(link: Any, data: Dataset, *, is_logged: bool = False) -> None:
    """Create, fill and index the tables."""
    for name, columns, rows in data.definitions():
        link.execute(f"CREATE {'' if is_logged else 'UNLOGGED'} TABLE {name} ({columns})")
        with link.cursor().copy(f"COPY {name} FROM STDIN (FORMAT csv, HEADER)") as copy:
            pyarrow.csv.write_csv(rows, buffer := io.BytesIO())
            copy.write(buffer.getbuffer())
        link.execute(f"ALTER TABLE {name} ADD PRIMARY KEY ({rows.column_names[0]})")
    for column in data.indexed():
        link.execute(f"CREATE INDEX ON {data.name} ({column})")
    link.execute("VACUUM ANALYZE")


@contextmanager
def loaded(data: Dataset, answers: dict[str, tuple[Call, Any]]) -> Iterator[PostgresServer]:
    """Start a server with the tables, which must reproduce crescando's answer for each kind."""
    with closing(PostgresServer(1 << 30)) as server, server.connect() as link:
        load(link, data)
        for kind, (call, rows) in answers.items():
            check(kind, call, rows, link.execute(inline(call)).fetchall(), "PostgreSQL")
        yield server


def psycopg_rate(server: PostgresServer, data: Dataset, kind: str, seconds: float) -> float:
    """Return the statements per second from Python, the better of one and two connections."""

    def rate(streams: list[Iterator[Call]]) -> float:
        began = time.perf_counter()

        def client(number: int) -> int:
            done = 0
            while not done or time.perf_counter() < began + seconds:
                sql, parameters = next(streams[number])
                (first, second)[number].execute(PLACEHOLDER.sub("%s", sql), parameters).fetchall()
                done += 1
            return done

        with ThreadPoolExecutor(len(streams)) as pool:
            return sum(pool.map(client, range(len(streams)))) / (time.perf_counter() - began)

    with server.connect() as first, server.connect() as second:
        return max(rate([data.calls(kind, i) for i in range(n)]) for n in (1, 2))


def best_pgbench_rate(server: PostgresServer, data: Dataset, kind: str, seconds: float) -> tuple[float, str]:
    """Return the highest rate that pgbench reaches, and the settings that reach it."""
    calls = list(islice(data.calls(kind), STATEMENTS))
    with server.connect() as link:
        began, done = time.perf_counter(), 0
        while not done or (done < len(calls) and time.perf_counter() < began + seconds / 10):
            link.execute(inline(calls[done]), prepare=False).fetchall()
            done += 1
        each_s = (time.perf_counter() - began) / done

    def run(clients: int, protocol: str, expected: float) -> tuple[float, int, str]:
        # A connection prepares every statement separately, so only a short list profits.
        chosen = calls[:MAX_SCRIPTS] if protocol == "prepared" else calls
        return (
            pgbench_rate(server.conninfo, chosen, clients, expected * seconds / 2, protocol),
            clients,
            protocol,
        )

    best = run(2, "simple", 1 / each_s)
    if each_s > _SLOW_S:
        best = max(best, run(1, "simple", best[0]))
    else:
        best = max(best, run(2, "prepared", best[0]))
        for clients in (4, 8):
            best = max(best, run(clients, best[2], best[0]))
    return best[0], f"{best[1]}, {best[2]}"
