"""A shuffled mix of large groupings and string searches, from threads that wait for their results."""

from collections.abc import Iterator
from contextlib import nullcontext
from functools import partial
from itertools import count
from random import Random
from typing import Any

from benchmarks.dashboards.clients import duckdb_client, run
from benchmarks.dashboards.workload import Statement
from benchmarks.mixes import whole_decks

CLIENTS = 8, 64

_TEMPLATES = (
    "SELECT watch, count(*), sum(width) FROM hits WHERE clerk <> {n} GROUP BY 1 ORDER BY 3 DESC, 1 LIMIT 10",
    "SELECT visitor, count(*) FROM hits WHERE width > {n} GROUP BY 1 ORDER BY 2 DESC, 1 LIMIT 10",
    "SELECT address, shop, avg(width) FROM hits WHERE clerk <> {n} GROUP BY 1, 2 ORDER BY 3, 1, 2 LIMIT 10",
    "SELECT url, count(*) FROM hits WHERE width <> {n} GROUP BY 1 ORDER BY 2 DESC, 1 LIMIT 10",
    "SELECT clerk, count(DISTINCT visitor) FROM hits WHERE width > {n} GROUP BY 1 ORDER BY 2, 1 LIMIT 10",
    "SELECT count(*) FROM hits WHERE url LIKE '%host{n}.%'",
    "SELECT shop, count(*), max(seen) FROM hits WHERE url LIKE '%{n}?from=google%' GROUP BY 1",
    "SELECT id, url FROM hits WHERE url LIKE '%a{n}f%' ORDER BY seen, id LIMIT 10",
)


def _decks(seed: int) -> Iterator[list[Statement]]:
    rng = Random(seed)
    for _ in count():
        shuffled = rng.sample(_TEMPLATES, len(_TEMPLATES))
        yield [Statement(each, each.format(n=rng.randrange(100, 500)), 0) for each in shuffled]


def measure(store: Any, link: Any, seconds: float) -> dict[str, float]:
    """Compare the first columns of the answers to one deck, and return the statements per second."""
    for _ in range(2):
        for statement in next(_decks(0)):
            ours, theirs = store.sql(statement.sql).rows(), link.execute(statement.sql).fetchall()
            if sorted(row[0] for row in ours) != sorted(row[0] for row in theirs):
                raise AssertionError(f"crescando and DuckDB give different answers to {statement.sql}")
    rates = {}
    for n_clients in CLIENTS:
        stream = whole_decks(_decks(n_clients), seconds, 2 * n_clients)
        rates[f"{n_clients} clients"] = run(partial(nullcontext, store.sql), stream, n_clients).rate
    peer = [run(partial(duckdb_client, link), whole_decks(_decks(n), seconds / 2, 1), n).rate for n in (1, 2)]
    return rates | {"DuckDB": max(peer)}
