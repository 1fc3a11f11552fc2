"""An endless series of migrations that mix DDL and writes, and the exact tables that each one leaves.

Several applications can migrate their own tables at once. They share only the table ``history``.
"""

from collections.abc import Callable, Iterable
from typing import Any

from crescando.catalog.hidden import hidden_columns
from crescando.routing.catalog import Catalog
from crescando.schema import TableSchema

Tables = dict[str, tuple[list[tuple[str, str]], list[tuple[Any, ...]]]]
"""The names and types of the columns, and the sorted rows, by table."""

Query = Callable[[str], Iterable[tuple[Any, ...]]]

HISTORY = "CREATE TABLE IF NOT EXISTS history (app text, n int, PRIMARY KEY (n, app))"

_KEYS = range(8)


def _is_wide(n: int) -> bool:
    return n // 3 % 2 == 1


def migration(app: str, n: int) -> list[str]:
    """Return the transaction that leads to version `n`; the first is 1."""
    items, old = f"{app}_items", n - 1
    if n == 1:
        change = [
            f"CREATE TABLE {items} (id int PRIMARY KEY, v int NOT NULL, c1 int)",
            f"INSERT INTO {items} VALUES {', '.join(f'({key}, 1, {key})' for key in _KEYS)}",
        ]
    else:
        drop, update = f"ALTER TABLE {items} DROP COLUMN c{old}", f"UPDATE {items} SET v = v + 1, c{n} ="
        change = [
            f"DROP VIEW {app}_view",
            f"DROP TABLE {app}_child{old}",
            f"ALTER TABLE {items} ADD c{n} int",
        ]
        # DDL after a write moves the rows to a hidden table; otherwise the commit carries the write.
        change += [drop, f"{update} id * {n}"] if n % 4 else [f"{update} c{old} + id", drop]
    if _is_wide(n) != _is_wide(old):
        change.append(f"ALTER TABLE {items} ALTER v TYPE {'bigint' if _is_wide(n) else 'int'}")
    if n % 2:
        change += ["SAVEPOINT s", f"DROP TABLE {items}", "ROLLBACK TO s"]
    return [
        "BEGIN",
        *change,
        f"CREATE TABLE {app}_child{n} (id serial PRIMARY KEY, item int REFERENCES {items})",
        f"INSERT INTO {app}_child{n} (item) VALUES ({n % len(_KEYS)})",
        f"CREATE VIEW {app}_view AS SELECT c{n} FROM {items} WHERE id = 1",
        f"INSERT INTO history VALUES ('{app}', {n})",
        "COMMIT",
    ]


def expected(app: str, n: int) -> Tables:
    """Return an application's tables and views at version `n`."""
    if not n:
        return {}
    key, latest = ("id", "int32"), (f"c{n}", "int32")
    return {
        f"{app}_items": (
            [key, ("v", "int64" if _is_wide(n) else "int32"), latest],
            [(x, n, x * n) for x in _KEYS],
        ),
        f"{app}_child{n}": ([key, ("item", "int32")], [(1, n % len(_KEYS))]),
        f"{app}_view": ([latest], [(n,)]),
    }


def version(app: str, query: Query) -> int:
    """Return the number of migrations that ``history`` records."""
    return len(list(query(f"SELECT n FROM history WHERE app = '{app}'")))


def observed(app: str, schemas: Iterable[TableSchema], query: Query) -> Tables:
    """Read an application's tables and views."""
    return {
        x.name: (
            [(y.name, y.type.value) for y in x.columns],
            sorted(query(f"SELECT * FROM {x.name}"), key=repr),
        )
        for x in schemas
        if x.name.startswith(f"{app}_")
    }


def broken_migration(app: str, n: int, tables: Tables, acknowledged: int, submitted: int) -> list[str]:
    """Check the tables at recorded version `n`, given the last commits that were acknowledged and sent."""
    checks = (
        (n >= acknowledged, f"lost: {app} is at version {n}, but {acknowledged} was acknowledged"),
        (n <= submitted, f"uncommitted: {app} is at version {n}, but only {submitted} was committed"),
        (tables == expected(app, n), f"atomicity: {app} is at version {n}, but has {tables}"),
    )
    return [violation for holds, violation in checks if not holds]


def leftovers(catalog: Catalog) -> list[str]:
    """Return what remains of transactions and temporary objects."""
    names = [
        x.name
        for x in catalog.tables
        if x.is_hidden or x.locked_by or hidden_columns(x) or x.namespace.is_temporary
    ]
    return [f"leftover: {each}" for each in (*names, *catalog.drafts)]
