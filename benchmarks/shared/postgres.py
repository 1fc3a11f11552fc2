"""PostgreSQL with a key and four indexes."""

import io
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from typing import Any

import pyarrow as pa
import pyarrow.csv

from benchmarks.peers.databases.postgres_server import PostgresServer
from benchmarks.shared.workloads import COLUMNS, Call, Dataset, check


def postgres_rates(data: Dataset, answers: dict[str, tuple[Call, Any]], seconds: float) -> dict[str, float]:
    """Return the statements per second of each kind, the better of one and two connections.

    `answers` has one of crescando's for each kind, which PostgreSQL must reproduce.
    """
    with closing(PostgresServer(1 << 30)) as server, server.connect() as first, server.connect() as second:
        for name, rows in ((data.name, data.large), ("small", data.small)):
            types = (f"{x.name} {'text' if x.type == pa.string() else 'integer'}" for x in rows.schema)
            first.execute(f"CREATE UNLOGGED TABLE {name} ({', '.join(types)})")
            with first.cursor().copy(f"COPY {name} FROM STDIN (FORMAT csv, HEADER)") as copy:
                pyarrow.csv.write_csv(rows, buffer := io.BytesIO())
                copy.write(buffer.getbuffer())
            first.execute(f"ALTER TABLE {name} ADD PRIMARY KEY ({rows.column_names[0]})")
        for column in COLUMNS[data.name].split()[:4]:
            first.execute(f"CREATE INDEX ON {data.name} ({column})")
        first.execute("VACUUM ANALYZE")
        for kind, (call, rows) in answers.items():
            check(
                kind, call, rows, first.execute(call[0].replace("?", "%s"), call[1]).fetchall(), "PostgreSQL"
            )

        def rate(streams: list[Iterator[Call]]) -> float:
            began = time.perf_counter()

            def client(number: int) -> int:
                done = 0
                while not done or time.perf_counter() < began + seconds:
                    sql, parameters = next(streams[number])
                    (first, second)[number].execute(sql.replace("?", "%s"), parameters).fetchall()
                    done += 1
                return done

            with ThreadPoolExecutor(len(streams)) as pool:
                return sum(pool.map(client, range(len(streams)))) / (time.perf_counter() - began)

        return {kind: max(rate([data.calls(kind, i) for i in range(n)]) for n in (1, 2)) for kind in answers}
