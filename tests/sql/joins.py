"""Generates joins and subqueries, and compares the shared path with the one through DuckDB.

python -m tests.sql.joins --statements 5000
"""

import argparse
import random
import re
import sys
from collections import Counter
from contextlib import ExitStack
from unittest.mock import Mock, patch

import crescando
from crescando.engine import group_filters
from crescando.engine.scan.joins import indexed
from crescando.engine.scan.match import sampling
from crescando.engine.scan.programs import (
    assembler,
    compiler,
    filters,
    lookups,
    operands,
    routes,
    rows,
    teams,
    totals,
)
from crescando.engine.storage import indexes
from crescando.errors import CrescandoError
from crescando.query.execute.joins import scheduler
from tests.indexing import index_at_once
from tests.sql.paths import duckdb_runs, in_duckdb

STATEMENTS_PER_LOAD = 15

_SHARED = "s TEXT, day DATE, x DOUBLE, ok BOOLEAN"
TABLES = {
    "f": (f"id INT PRIMARY KEY, k SMALLINT, m DECIMAL(9,2), n INT, {_SHARED}", (8, 40, 90, 90)),
    "a": (f"id INT PRIMARY KEY, k BIGINT, m DECIMAL(6,1), p INT, {_SHARED}", (5, 12, 12)),
    "b": (f"id INT, k TINYINT, m INT, q BIGINT, {_SHARED}", (1, 4, 9)),
}
_NUMBER = {"f": "n", "a": "p", "b": "q"}
_KEYS = ["{0}.k = {1}.k", "{1}.s = {0}.s", "{0}.k = {1}.id", "{0}.m = {1}.m", "{0}.day = {1}.day"]
_KEYS += ["{0}.id = {1}.k", "{0}.k = {1}.m", "lower({0}.s) = lower({1}.s)", "{0}.k + 1 = {1}.id"]
_KEYS += ["{0}.k = {1}.k AND {0}.s = {1}.s", "{0}.ok = {1}.ok AND {0}.k = {1}.id"]


def _row(rng, table, number, has_nulls):
    amounts = {"f": ["1", "2", "2.5", "2.55", "-3"], "a": ["1", "2.5", "2.6", "-3"], "b": ["1", "2", "7"]}
    values = [
        str(rng.randrange(-1, 7)),
        rng.choice(amounts[table]),
        str(rng.choice([0, 1, 2, 3, 5, 8, -4, 2_000_000_000])),
        rng.choice(["''", "'a'", "'A'", "'é'", "'bc'", f"'{table}'"]),
        f"DATE '2024-01-0{rng.randrange(1, 6)}'",
        rng.choice(["0.1", "0.25", "-7.5", "1e9", "0"]),
        rng.choice(["TRUE", "FALSE"]),
    ]
    return f"({number}, {', '.join('NULL' if has_nulls and rng.random() < 0.15 else x for x in values)})"


def load(store, rng):
    for table, (_, sizes) in TABLES.items():
        has_nulls = rng.random() < 0.7
        store.sql(f"DELETE FROM {table}")
        size = 0 if rng.random() < 0.08 else rng.choice(sizes)
        if rows := [_row(rng, table, n, has_nulls) for n in range(size)]:
            store.sql(f"INSERT INTO {table} VALUES {', '.join(rows)}")


def _change(store, rng):
    for table in "ab":
        number = rng.randrange(9)
        store.sql(f"DELETE FROM {table} WHERE id = ?", (number,))
        store.sql(f"INSERT INTO {table} VALUES {_row(rng, table, number, has_nulls=False)}")


def _filter(rng, t):
    n, c = _NUMBER[t], rng.randrange(6)
    forms = [f"{t}.{n} > {c}", f"{t}.k <> {c}", f"{t}.s IN ('a', 'é', '')", f"{t}.id BETWEEN 1 AND {c + 3}"]
    forms += [f"{t}.m >= 2.5", f"({t}.ok OR {t}.x < 0.2)", f"{t}.day < DATE '2024-01-04'", f"{t}.id IS NULL"]
    return rng.choices([*forms, f"10 / {t}.{n} > 1"], [4, 4, 3, 3, 3, 3, 3, 1, 1])[0]


def _value(rng, tables):
    t, u = rng.choice(tables), rng.choice(tables)
    forms = [f"{t}.{column}" for column in ("k", "s", "m", "day", "x", "ok", "id", _NUMBER[t])]
    return rng.choice([*forms, f"upper({t}.s)", f"{t}.k % 2", f"coalesce({t}.k, {u}.id)", f"{t}.k + {u}.m"])


def _aggregate(rng, tables):
    t, u = rng.choice(tables), rng.choice(tables)
    number = rng.choice([f"{t}.{_NUMBER[t]}", f"{t}.m", f"{t}.x", f"{t}.k * {u}.m", f"{t}.k * 0.1", "2"])
    forms = ["count(*)", f"sum({number})", f"avg({number})", f"count(*) FILTER (WHERE {_filter(rng, t)})"]
    forms += [f"{name}{_value(rng, tables)})" for name in ("min(", "max(", "count(", "count(DISTINCT ")]
    return rng.choice(forms)


def _semi_join(rng, outer, t):
    negation, conditions = rng.choice(["", "NOT "]), [_filter(rng, t)] * rng.randrange(2)
    source = t + f" JOIN b c ON c.k = {t}.k AND c.q > {rng.randrange(3)}" * (rng.random() < 0.25)
    form = rng.randrange(3)
    if form == 0 or (form == 1 and rng.random() < 0.7):
        conditions.append(rng.choice(_KEYS).format(outer, t))
    if form == 0:
        conditions += [f"{t}.id <> {outer}.id + {rng.randrange(2)}"] * (rng.random() < 0.4)
        return f"{negation}EXISTS (SELECT {rng.choice('1*')} FROM {source} WHERE {' AND '.join(conditions)})"
    where = f" WHERE {' AND '.join(conditions)}" * bool(conditions)
    if form == 1:
        value = rng.choice(
            ["count(*)", f"max({t}.k)", f"0.5 * avg({t}.id)", f"sum({t}.m) - 1", f"min({t}.x)"]
        )
        return f"{outer}.k {rng.choice(['=', '<', '>='])} (SELECT {value} FROM {source}{where})"
    column = f"{t}.{rng.choice(['k', 's', 'm', 'day'])}"
    groups = f" GROUP BY {column} HAVING count(*) > {rng.randrange(3)}" * (rng.random() < 0.3)
    return f"{outer}{column[1:]} {negation}IN (SELECT {column} FROM {source}{where}{groups})"


def _grouped(rng, t):
    """Return a grouped subquery that has the columns of a table."""
    number, key = _NUMBER[t], rng.choice(["id", "k"])
    other = "count(DISTINCT s) AS k" if key == "id" else "count(*) AS id"
    columns = f"{key}, {other}, max(m) AS m, sum({number}) AS {number}, "
    columns += "min(s) AS s, max(day) AS day, avg(x) AS x, ok"
    return f"(SELECT {columns} FROM {t} WHERE {_filter(rng, t)} GROUP BY {key}, ok) {t}"


def _source(rng):
    """Return a FROM clause with its WHERE clause, and the visible tables."""
    first, *others = rng.choice(["fa", "fa", "fb", "af", "fab", "fba", "afb"])
    sql, tables, where, reachable = (
        first if rng.random() < 0.9 else _grouped(rng, first),
        [first],
        [],
        [first],
    )
    for t in others:
        form, on = rng.randrange(10), rng.choice(_KEYS).format(rng.choice(reachable), t)
        if form < 3:
            where.append(_semi_join(rng, rng.choice(tables), t))
            continue
        if form == 9:
            sql, reachable = f"{sql}, {t}", []
            where.append(on)
        elif form == 3 and len(tables) == 1:
            sql += f" {rng.choice(['', 'LEFT '])}JOIN {t} USING ({rng.choice(['k', 's', 'day, k'])})"
        else:
            condition = " AND ".join([on, *[_filter(rng, t)] * rng.randrange(2)])
            source = t if rng.random() < 0.8 else _grouped(rng, t)
            sql += f" {'LEFT' if form < 6 else 'INNER'} JOIN {source} ON {condition}"
        tables.append(t)
        reachable.append(t)
    where += [_filter(rng, t) for t in tables if rng.random() < 0.4]
    if rng.random() < 0.15:
        where.append(f"({tables[0]}.k > {tables[-1]}.id OR {_filter(rng, tables[-1])})")
    return f"{sql} WHERE {' AND '.join(where)}" if where else sql, tables


def statement(seed):
    """Return a query, and whether the order of its rows is determined."""
    rng = random.Random(seed)
    (source, tables), form, tail = _source(rng), rng.randrange(8), ""
    items = [_value(rng, tables) for _ in range(rng.randrange(1, 3))]
    if form < 2:
        items = [_aggregate(rng, tables) for _ in range(rng.randrange(1, 4))]
    elif form < 5:
        tail = f" GROUP BY {', '.join(items)}" + " HAVING count(*) > 1" * (form == 2)
        items += [_aggregate(rng, tables) for _ in range(rng.randrange(1, 3))]
    elif rng.random() < 0.1:
        items = [rng.choice(["*", f"{tables[-1]}.*"])]
    elif form == 5:
        items[0] = f"DISTINCT {items[0]}"
    if is_ordered := rng.random() < 0.5:
        key = _value(rng, tables) if form > 5 else rng.randrange(len(items)) + 1
        tail += f" ORDER BY {key}{rng.choice(['', ' DESC', ' NULLS LAST'])} LIMIT {rng.choice([0, 1, 3, 7])}"
        tail += " OFFSET 2" * (rng.random() < 0.3)
    return f"SELECT {', '.join(items)} FROM {source}{tail}", is_ordered


def outcome(result, is_ordered=False):
    try:
        answer = result()
    except CrescandoError as error:
        return type(error), str(error).partition("\n")[0]
    rows = list(map(repr, answer.rows()))
    return answer.names, answer.types, rows if is_ordered else sorted(rows)


SMALL_LIMITS = [
    (assembler, "TILE_ROWS", 8),
    (assembler, "CALLING_TILE_ROWS", 16),
    (assembler, "_REGION_WORDS", 2),
    (compiler, "_MAP_SIZE", -(10**9)),
    (routes, "RESTRICTED_ROWS_MIN", 0),
    (routes, "SCAN_COST", -(10**9)),
    (teams, "MEMBERS_MIN", 2),
    (teams, "_TABULATED_MAX", 0),
    (filters, "KEY_TESTED_ROWS_MIN", 0),
    (rows, "ROWS_MAX", 4),
    (rows, "_RANKED_ROWS_MIN", 0),
    (lookups, "ENTRIES_MAX", 1),
    (operands, "NODES_MAX", 1),
    (group_filters, "FILTERED_GROUPS_MIN", 0),
    (totals, "FILTERED_CHUNK_GROUPS", 4),
    (indexed, "index_for_join", index_at_once),
    (indexes, "RANKED_SPAN_MIN", 0),
    (sampling, "ZONED_ROWS_MIN", 0),
    (sampling, "CLUSTERING_MIN", 0),
]
"""With these, small tables take the paths of large ones."""


def variants(sql, rng):
    """Return a statement, and others that differ in their constants."""
    others = [re.sub(r"(?<=[<>] )\d\b(?!\.)", lambda _: str(rng.randrange(6)), sql) for _ in range(3)]
    return list(dict.fromkeys([sql, *others]))


def compare(seeds, storages=3):
    """Return the number of statements by path, and the differences."""
    counts, differences, loaded = Counter(), [], None
    with crescando.open(storages=storages, timeout_s=120) as store, duckdb_runs() as run:
        for table, (columns, _) in TABLES.items():
            store.sql(f"CREATE TABLE {table} ({columns})")
        for seed in seeds:
            if seed // STATEMENTS_PER_LOAD != loaded:
                loaded = seed // STATEMENTS_PER_LOAD
                load(store, random.Random(f"tables {loaded}"))
            (first, is_ordered), rng = statement(seed), random.Random(f"paths {seed}")
            batch = variants(first, rng) if seed % 3 else [first]
            with ExitStack() as limits:
                for limit in (each for each in SMALL_LIMITS if rng.random() < 0.5):
                    limits.enter_context(patch.object(*limit))
                if seed % 2:  # Leave copies of the tables that are out of date.
                    outcome(lambda first=first: store.sql(first))
                    _change(store, rng)
                run.reset_mock()
                limits.enter_context(patch.object(scheduler, "LINGER_S", 60))
                handles = [outcome_later(store, sql) for sql in batch]
                results = [outcome(each, is_ordered) for each in handles]
            is_shared = not run.called
            counts["shared" if is_shared else "duckdb"] += 1
            counts["with_rows"] += len(results[0]) == 3 and bool(results[0][2])
            for sql, found in zip(batch, results, strict=True):
                expected = outcome(lambda sql=sql: in_duckdb(store, sql), is_ordered)
                # Which rows a failing expression meets depends on the plan.
                if found != expected and not (expected[1] == "division by zero" and len(found) == 3):
                    differences.append(f"seed {seed}: {sql}\n  shared: {found}\n  duckdb: {expected}")
    return counts, differences


def outcome_later(store, sql):
    """Submit a statement, and return the function that waits for its result or raises its error."""
    try:
        return store.sql_nowait(sql).result
    except CrescandoError as error:
        return Mock(side_effect=error)


def main():
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("--statements", type=int, default=1000)
    parser.add_argument("--seed", type=int, default=0, help="the seed of the first statement")
    parser.add_argument("--storages", type=int, default=3)
    options = parser.parse_args()
    counts, differences = compare(range(options.seed, options.seed + options.statements), options.storages)
    print(*differences, f"{dict(counts)}; {len(differences)} differences", sep="\n")
    sys.exit(bool(differences))


if __name__ == "__main__":
    main()
