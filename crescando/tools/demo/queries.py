"""Seeded ad hoc queries on the flights, in SQL that crescando and SQLite both accept."""

import random
from collections.abc import Iterator, Sequence
from typing import Any, NamedTuple

from crescando.tools.demo.flights import NAMES, Flights

FILTERED = ("tailnum", "dest", "carrier", "flight", "origin", "month", "day", "hour", "minute", "distance")
"""The columns from which a query draws its equality conditions."""

_SAMPLE_ROWS = 4096

_KINDS = (
    # The SQL, and the names of its parameters. {a}, {b} and {c} stand for random columns.
    ("SELECT count(*) FROM flights WHERE {a} = ? AND {b} = ? AND {c} = ?", "a b c"),
    ("SELECT carrier, flight, dep_delay FROM flights WHERE tailnum = ? AND {a} = ?", "tailnum a"),
    ("SELECT origin, count(*), max(dep_delay) FROM flights WHERE {a} = ? AND {b} = ? GROUP BY origin", "a b"),
    ("SELECT count(*) FROM flights WHERE {a} = ? OR {b} = ?", "a b"),
    (
        "SELECT arr_delay, carrier, flight FROM flights WHERE dest = ? AND {a} = ? AND arr_delay > 0 "
        "ORDER BY arr_delay DESC, carrier, flight LIMIT 10",
        "dest a",
    ),
    ("SELECT count(DISTINCT tailnum) FROM flights WHERE {a} = ? AND {b} = ?", "a b"),
    ("SELECT count(*), sum(distance) FROM flights WHERE {a} = ? AND arr_delay - dep_delay > ?", "a lost"),
    ("SELECT count(*) FROM flights WHERE tailnum LIKE ?", "pattern"),
)
N_KINDS = len(_KINDS)


class Query(NamedTuple):
    """A statement and its parameters."""

    sql: str
    params: tuple[Any, ...]


def sample_rows(flights: Flights, seed: int) -> list[dict[str, Any]]:
    """Return random flights without NULL, from which the queries take their constants."""
    indexes = random.Random(f"{seed}/sample").choices(range(len(flights)), k=_SAMPLE_ROWS)
    rows = ({name: flights.columns[name][index] for name in NAMES} for index in indexes)
    return [row for row in rows if None not in row.values()]


def _columns(sql: str, rng: random.Random) -> dict[str, str]:
    """Draw distinct columns for the placeholders of `sql`."""
    placeholders = [name for name in "abc" if f"{{{name}}}" in sql]
    return dict(zip(placeholders, sorted(rng.sample(FILTERED, len(placeholders))), strict=True))


def queries(rows: Sequence[dict[str, Any]], seed: int) -> Iterator[Query]:
    """Yield queries without end. The kinds take turns, so that a short run has the same mix as a long one."""
    rng = random.Random(f"{seed}/queries")
    while True:
        for sql, names in _KINDS:
            row, columns = rng.choice(rows), _columns(sql, rng)
            values = row | {
                "lost": row["arr_delay"] - row["dep_delay"],
                "pattern": f"%{row['tailnum'][1:4]}%",
            }
            params = tuple(values[columns.get(name, name)] for name in names.split())
            yield Query(sql.format(**columns), params)
