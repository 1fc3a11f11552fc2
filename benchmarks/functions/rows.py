"""Generated tables with a column of each type."""

from typing import Any

import duckdb

FEW = 100
"""The distinct values of each column in the table ``few``. In ``many``, nearly all rows differ."""

COLUMNS = {
    "i": ("int", "(n * 7919 % 1000003 + 1)::INT"),
    "small": ("smallint", "(n % 30000 + 1)::SMALLINT"),
    "big": ("bigint", "n * 2654435761 + 1"),
    "unit": ("double precision", "(n + 1) / 4000037"),
    "f": ("double precision", "1 + n / 7919"),
    "d": ("numeric(12,2)", "((n + 1) / 100)::DECIMAL(12, 2)"),
    "b": ("boolean", "n % 3 = 0"),
    "s": ("text", "'https://host' || n % 97 || '.example/Page ' || n || '?q=word' || n % 1009"),
    "day": ("date", "DATE '1990-01-01' + (n % 20000)::INT"),
    "ts": ("timestamp", "TIMESTAMP '2024-01-01' + to_seconds(n * 31)"),
    "tz": ("timestamptz", "TIMESTAMPTZ '2024-01-01 00:00:00+00' + to_seconds(n * 31)"),
    "digits": ("text", "n::VARCHAR"),
    "doc": ("text", """'{"a": ' || n || ', "b": [1, 2], "c": "x' || n % 7 || '"}'"""),
}
"""The type of each, and its value in DuckDB's SQL as a function of a number."""

HITS = {
    "shop": ("int", "(n % 3)::INT"),
    "clerk": ("int", "(n % 500)::INT"),
    "width": ("int", "(hash(n) % 2000)::INT"),
    "visitor": ("bigint", "(hash(n // 2) >> 2)::BIGINT"),
    "address": ("bigint", "(hash(n % 400000, 1) >> 34)::BIGINT"),
    "watch": ("bigint", "(hash(n, 2) >> 2)::BIGINT"),
    "total": ("numeric(12,2)", "((hash(n) % 300000 + 1) / 100)::DECIMAL(12, 2)"),
    "seen": ("timestamp", "TIMESTAMP '2024-01-01' + to_seconds(n // 2)"),
    "url": (
        "text",
        "'https://www.host' || n % 700000 % 977 || '.example/catalog/' || md5((n % 700000)::VARCHAR) "
        "|| '?from=' || CASE WHEN n % 700000 % 53 = 0 THEN 'google' ELSE 'direct' END",
    ),
}
"""The table of the cliffs, which has three times as many rows."""


EVENTS = {
    "site": ("int", "(hash(n) % 150)::INT"),
    "ts": ("timestamptz", "TIMESTAMPTZ '2024-01-01 00:00:00+00' + to_seconds(n * 5)"),
    "url": (
        "text",
        "'https://site' || hash(n) % 150 || '.example/p/' || hash(n, 1) % 1000000 "
        "|| CASE WHEN n % 3 = 0 THEN '' ELSE '?utm_source=s' || n % 19 || '&page=' || n % 7 END",
    ),
    "props": (
        "jsonb",
        "json_object('order', n, 'plan', 'p' || n % 5, 'paid', n % 3 = 0, 'k' || n % 11, hash(n) % 1000 / 8, "
        "'tags', ['a', 't' || n % 7], 'screen', json_object('w', 300 + hash(n) % 1700))::VARCHAR",
    ),
}
"""Three million events span six months. No two have the same properties."""

SITES = {
    "zone": ("text", "['UTC', 'Europe/Berlin', 'Asia/Tokyo', 'America/Denver', 'Asia/Kolkata'][n % 5 + 1]")
}

_TABLES = {"few": COLUMNS, "many": COLUMNS, "hits": HITS, "events": EVENTS, "sites": SITES}


def definition(name: str) -> str:
    """Return the statement that creates a table in crescando or PostgreSQL."""
    columns = ", ".join(f"{column} {kind}" for column, (kind, _) in _TABLES[name].items())
    return f"CREATE TABLE {name} (id bigint PRIMARY KEY, {columns})"


def load(store: Any, link: duckdb.DuckDBPyConnection, name: str, n_rows: int) -> None:
    """Create a table in crescando and DuckDB."""
    number = f"hash(id) % {FEW} * {max(n_rows // FEW, 1)}" if name == "few" else "id"
    values = ", ".join(f"{value} AS {column}" for column, (_, value) in _TABLES[name].items())
    numbers = f"SELECT id, ({number})::BIGINT AS n FROM range({n_rows}) r (id)"
    link.execute(f"CREATE TABLE {name} AS SELECT id, {values} FROM ({numbers})")
    link.execute("CHECKPOINT")
    store.sql(definition(name))
    with link.table(name).to_arrow_reader(1 << 18) as batches:
        for batch in batches:
            store.table(name).insert(batch).result()
