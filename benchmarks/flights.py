"""A large table of shuffled copies of the real flights, with a key and a counter."""

import io
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import numpy as np
import pyarrow as pa
import pyarrow.csv
import pyarrow.parquet

from crescando.tools.demo.flights import N_FLIGHTS, Flights, load_flights

ROWS = 20_000_000

CHECKSUM = "SELECT count(*), count(tailnum), sum(id * sched_dep_time), sum(distance) FROM flights"

_TYPES = {pa.int64(): "BIGINT", pa.string(): "TEXT", pa.bool_(): "BOOLEAN"}


def copies(flights: Flights, n_rows: int) -> Iterator[pa.Table]:
    """Yield one copy after another, with consecutive ids."""
    table = pa.table(flights.columns)
    for first in range(0, n_rows, len(table)):
        copy = table.take(np.random.default_rng(first).permutation(len(table))[: n_rows - first])
        ids = np.arange(first, first + len(copy))
        yield copy.add_column(0, "id", pa.array(ids)).append_column("visits", pa.array(ids * 0))


def write_file(path: Path, n_rows: int) -> None:
    """Write the table as Parquet."""
    flights = load_flights(min(n_rows, N_FLIGHTS))
    with pyarrow.parquet.ParquetWriter(path, next(copies(flights, n_rows)).schema) as writer:
        for copy in copies(flights, n_rows):
            writer.write_table(copy)


def create_table(path: Path, *, has_key: bool = True) -> str:
    """Return the statement that creates the table of a file, in any of the systems."""
    columns = [f"{each.name} {_TYPES[each.type]}" for each in pyarrow.parquet.read_schema(path)]
    if has_key:
        columns.append("PRIMARY KEY (id)")
    return f"CREATE TABLE flights ({', '.join(columns)})"


def load_postgres(link: Any, path: Path) -> None:
    """Load a file in PostgreSQL's fastest way: as frozen rows, with the key added afterwards."""
    options = pyarrow.csv.WriteOptions(include_header=False)
    with link.transaction():
        link.execute(create_table(path, has_key=False))
        with link.cursor().copy("COPY flights FROM STDIN (FORMAT csv, FREEZE)") as copy:
            for batch in pyarrow.parquet.ParquetFile(path).iter_batches():
                pyarrow.csv.write_csv(batch, data := io.BytesIO(), options)
                copy.write(data.getbuffer())
    link.execute("ALTER TABLE flights ADD PRIMARY KEY (id)")


def load_duckdb(link: Any, path: Path) -> None:
    """Load a file into DuckDB, which is likewise faster if the key is added afterwards."""
    link.execute("SET enable_progress_bar = false")
    link.execute("CREATE TABLE flights AS FROM read_parquet(?)", [str(path)])
    link.execute("ALTER TABLE flights ADD PRIMARY KEY (id)")
