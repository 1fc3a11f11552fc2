"""The tables, and seeded statements whose constants are drawn from their rows."""

import random
import re
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from itertools import combinations
from typing import Any

import numpy as np
import pyarrow as pa

from benchmarks.application.workloads import flights
from benchmarks.tickets.generate import tickets

Call = tuple[str, tuple[object, ...]]
PLACEHOLDER = re.compile(r"\?|\$\d")
"""Each parameter occurs once, in order."""

SINGLE = (
    "count",
    "rows",
    "in",
    "group-selective",
    "top",
    "distinct",
    "expression",
    "or",
    "group-half",
    "like",
)
JOINS = ("join-large", "join-small")
# The order gives each column its role in `Dataset.calls`.
COLUMNS = {
    "flights": "tailnum dest carrier flight distance sched_dep_time origin month day hour minute year",
    "tickets": "last_name origin airline flight_no fare_cents miles cabin tier bags status currency payment",
}


@dataclass
class Dataset:
    """A large table with the key ``id``, and a small one named ``small``."""

    name: str
    large: pa.Table
    small: pa.Table

    def calls(self, kind: str, seed: int = 0) -> Iterator[Call]:
        """Yield statements of a kind, or of the mixes ``mixed`` and ``mixed-updates``."""
        rng, t, names = random.Random(seed), self.name, COLUMNS[self.name].split()
        word, place, group, code, amount, other = names[:6]
        sets = random.Random(0).sample(list(combinations(names, 3)), 200)
        rows = (
            self.large.take(np.random.default_rng(seed).integers(len(self.large), size=4096))
            .drop_null()
            .to_pylist()
        )
        middle = int(np.median([row[amount] for row in rows]))
        count, where = f"SELECT count(*) FROM {t} WHERE", f"FROM {t} WHERE {place} = ? AND {group} = ?"
        join = f"SELECT region, count(*) FROM {t} JOIN small ON {word} = label WHERE"

        def draw(kind: str) -> Call:
            r, columns = rng.choice(rows), rng.choice(sets)
            pair, literal = (r[place], r[group]), r[word].replace("'", "''")
            match kind:
                case "count":
                    return f"{count} {' AND '.join(f'{c} = ?' for c in columns)}", tuple(
                        r[c] for c in columns
                    )
                case "rows":
                    return (
                        f"SELECT id, {amount} FROM {t} WHERE {word} = '{literal}' AND {code} = {r[code]}",
                        (),
                    )
                case "in":
                    return f"{count} {word} IN (?, ?, ?, ?, ?)", tuple(
                        x[word] for x in rng.choices(rows, k=5)
                    )
                case "group-selective":
                    return f"SELECT {place}, sum({amount}) FROM {t} WHERE {word} = ? GROUP BY {place}", (
                        r[word],
                    )
                case "top":
                    return f"SELECT id, {other} {where} ORDER BY {other} DESC, id LIMIT 10", pair
                case "distinct":
                    return f"SELECT count(DISTINCT {word}) {where}", pair
                case "expression":
                    return f"{count} {amount} - {other} > ? AND lower({place}) = ?", (
                        r[amount] - r[other],
                        r[place].lower(),
                    )
                case "or":
                    return f"{count} {place} = ? OR {code} = ?", (r[place], r[code])
                case "group-half":
                    return (
                        f"SELECT {group}, sum({other}) FROM {t} WHERE {amount} > ? GROUP BY {group}",
                        (int(middle * rng.uniform(0.9, 1.1)),),
                    )
                case "like":
                    return f"{count} {word} LIKE ?", (f"%{r[word][1:4]}%",)
                case "join-large":
                    return f"{join} {place} = ? AND {other} <> ? GROUP BY region", (r[place], r[other])
                case "join-small":
                    low = rng.randrange(980)
                    return f"{join} seats BETWEEN ? AND ? GROUP BY region", (low, low + 19)
                case "key-read":
                    return f"SELECT {amount} FROM {t} WHERE id = ?", (r["id"],)
                case "key-update":
                    return f"UPDATE {t} SET {other} = ? WHERE id = ?", (r[other] + 1, r["id"])
                case "update":
                    return f"UPDATE {t} SET {other} = ? WHERE {word} = ? AND {code} = ?", (
                        r[other] + 1,
                        r[word],
                        r[code],
                    )
            raise ValueError(f"unknown kind {kind!r}")

        def pick() -> str:
            if kind == "mixed-updates" and rng.random() < 0.1:
                return rng.choice(("key-update", "update"))
            return rng.choice(SINGLE) if kind.startswith("mixed") else kind

        return iter(lambda: draw(pick()), None)

    def load(self, store: Any, times: int = 1) -> None:
        """Create both tables in a store; the large one is repeated with new keys."""
        large = store.create_table(self.name, like=self.large, primary_key="id")
        for copy in range(times):
            rows = self.large.set_column(
                0, "id", pa.array(np.arange(len(self.large)) + copy * len(self.large))
            )
            for start in range(0, len(rows), 1 << 19):
                large.insert(rows.slice(start, 1 << 19)).result()
        store.create_table("small", like=self.small, primary_key="label").insert(self.small).result()

    def load_duckdb(self, link: Any) -> None:
        """Create the tables in DuckDB."""
        link.from_arrow(self.large).create(self.name)
        link.from_arrow(self.small).create("small")

    def duckdb_spellings(self, kind: str) -> list[Callable[[Call], Call]]:
        """Return the ways to write a statement for DuckDB; the fastest counts."""
        return [lambda call: call]

    def definitions(self) -> list[tuple[str, str, pa.Table]]:
        """Return the name of each table, its columns in PostgreSQL and its rows."""

        def column(field: pa.Field) -> str:
            return f"{field.name} {'text' if field.type == pa.string() else 'integer'}"

        tables = (self.name, self.large), ("small", self.small)
        return [(name, ", ".join(map(column, rows.schema)), rows) for name, rows in tables]

    def indexed(self) -> list[str]:
        """Return the columns or expressions of PostgreSQL's indexes."""
        return COLUMNS[self.name].split()[:4]


def check(kind: str, call: Call, found: Iterable[Any], expected: Iterable[Any], peer: str) -> None:
    """Raise an error unless two systems returned the same rows."""
    collect = list if kind == "top" else Counter
    if collect(map(tuple, found)) != collect(map(tuple, expected)):
        raise AssertionError(f"crescando and {peer} give different answers to {call}")


def dataset(name: str, copies: int = 10, rows: int | None = None) -> Dataset:
    """Return shuffled copies of the flights, or 100,000 tickets per copy."""
    names, rng = COLUMNS[name].split(), np.random.default_rng(0)
    if name == "flights":
        large = pa.concat_tables([flights(rows).select(names)] * copies)
    else:
        size = rows or 100_000
        large = pa.concat_tables(tickets(size, 1 + i, i * size).select(names) for i in range(copies))
    large = large.take(rng.permutation(len(large))).add_column(0, "id", pa.array(np.arange(len(large))))
    labels = large[names[0]].drop_null().unique()[:4000]
    region, seats = (rng.integers(limit, size=len(labels)) for limit in (20, 1_000))
    return Dataset(name, large, pa.table({"label": labels, "region": region, "seats": seats}))
