"""Random joins of four tables. Each draws its tables, filters, groups and measure, so few share a shape."""

from pathlib import Path
from random import Random

import duckdb

from benchmarks.joins.data import Schema

DAYS = 1_095

PERIODS = 7, 30, 90, 365, DAYS

_ATTRIBUTES = {
    "buyers": {"land": 25, "tier": 5, "vintage": 12},
    "articles": {"department": 15, "maker": 80},
    "receipts": {"state": 4, "outlet": 6},
}
"""By table, the columns to filter and group by, with the number of their values."""

_KEYS = {"buyers": "buyer", "articles": "article", "receipts": "receipt", "positions": "line"}

_SIZES = {"buyers": 100_000, "articles": 20_000, "receipts": 1_000_000, "positions": 4_000_000}

_KEY_STEP = 3
"""Keys have gaps, so that none is a row number."""

_MEASURES = "count(*)", "sum(units)", "sum(units * cents)"


def _uniform(name: str, n_values: int, first: int = 0, step: int = 1) -> str:
    return f"(hash(i || '{name}') % {n_values} * {step} + {first})::INT AS {name}"


def generate(folder: Path, scale: float) -> Schema:
    """Return the schema, and write its files unless `folder` has them. The receipts are in time order."""
    folder, sizes = folder / f"random-{scale:g}", {table: round(n * scale) for table, n in _SIZES.items()}
    columns = {table: [f"i * {_KEY_STEP} AS {key}"] for table, key in _KEYS.items()}
    for table, attributes in _ATTRIBUTES.items():
        columns[table] += map(_uniform, attributes, attributes.values())
    columns["receipts"] += [
        _uniform("buyer", sizes["buyers"], step=_KEY_STEP),
        f"(i * {DAYS} // {sizes['receipts']})::INT AS sold",
        "sold // 30 AS cycle_number",
    ]
    columns["positions"] += [
        f"i * {sizes['receipts']} // {sizes['positions']} * {_KEY_STEP} AS receipt",
        _uniform("article", sizes["articles"], step=_KEY_STEP),
        _uniform("units", 9, first=1),
        _uniform("cents", 9_000),
    ]
    if not (folder / "complete").exists():
        folder.mkdir(exist_ok=True)
        with duckdb.connect() as link:
            link.execute("SET enable_progress_bar = false")
            for table, size in sizes.items():
                rows = link.sql(f"SELECT {', '.join(columns[table])} FROM range({size}) r (i) ORDER BY i")
                rows.write_parquet(str(folder / f"{table}.parquet"))
        (folder / "complete").touch()
    return Schema(folder, {table: (key,) for table, key in _KEYS.items()})


def query(rng: Random, days: int) -> str:
    """Return a query on some days, with up to two other filters, and one or two grouping keys."""
    sizes = {column: n for attributes in _ATTRIBUTES.values() for column, n in attributes.items()}
    filtered, first = rng.sample(list(sizes), rng.randint(0, 2)), rng.randint(0, DAYS - days)
    keys = rng.sample([each for each in (*sizes, "cycle_number") if each not in filtered], rng.randint(1, 2))
    tables = ["receipts", *(x for x in ("buyers", "articles") if _ATTRIBUTES[x].keys() & {*filtered, *keys})]
    conditions = [f"sold >= {first} AND sold < {first + days}"]
    conditions += (f"{each} = {rng.randrange(sizes[each])}" for each in filtered)
    return f"""
        SELECT {", ".join(keys)}, {rng.choice(_MEASURES)}
        FROM positions {" ".join(f"JOIN {each} USING ({_KEYS[each]})" for each in tables)}
        WHERE {" AND ".join(conditions)} GROUP BY {", ".join(keys)}"""


def update(rng: Random, scale: float) -> str:
    """Return an update of one row, in equal shares of the tables that are looked up."""
    table = rng.choice(list(_ATTRIBUTES))
    column, n_values = rng.choice(list(_ATTRIBUTES[table].items()))
    key = rng.randrange(round(_SIZES[table] * scale)) * _KEY_STEP
    return f"UPDATE {table} SET {column} = {rng.randrange(n_values)} WHERE {_KEYS[table]} = {key}"
