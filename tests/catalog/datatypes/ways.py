"""The ways in which a value reaches a table, and a check that they agree.

A way takes a `Target` and one spelling, and writes the row ``(n, v)``.
"""

import csv
import json
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

import numpy as np
import openpyxl
import pandas as pd
import polars as pl
import pyarrow as pa
import pyarrow.parquet as pq
import sqlalchemy as sa

import crescando
from crescando import col


class Target(NamedTuple):
    store: crescando.Session
    engine: sa.Engine
    folder: Path
    name: str = "t"
    n: int = 0

    @property
    def table(self):
        return self.store.table(self.name)

    def load(self, file, **options):
        return crescando.load_file(self.store, self.folder / file, self.name, **options)


class Way(NamedTuple):
    write: Callable
    spellings: Callable
    is_file: bool = False
    is_update: bool = False


def quoted(string):
    return "'" + string.replace("'", "''") + "'"


def _strings(case):
    return case.strings


def _python(case):
    return case.python_values


def _both(case):
    return (case.value, *case.objects, *case.strings)


def _columnar(case):
    return [x for x in case.python_values if type(x).__module__ not in ("ipaddress", "uuid")]


def _json_values(case):
    nested = [x for x in case.objects if "json" in case.type or "uuid[]" in case.type]
    return (*case.strings, *nested)


def _inserting(container):
    return lambda to, value: to.table.insert(container({"n": [to.n], "v": [value]})).result()


def _numpy(columns):
    (value,) = columns["v"]
    is_native = isinstance(value, str | int | float)
    return {**columns, "v": np.array([value]) if is_native else np.fromiter([value], object)}


def _bulk(to, value):
    with to.store.begin_load(to.name, job=f"{to.table.schema.id}-{to.n}") as load:
        with to.store.stage(load.ticket, 0, 0) as part:
            part.write([(to.n, value)])
            receipt = part.finish()
        load.commit([receipt])


def _transaction(to, value):
    with to.store.begin() as transaction:
        transaction.table(to.name).insert([{"n": to.n, "v": value}]).result()


def _sqlalchemy(to, value):
    with to.engine.begin() as connection:
        connection.execute(
            sa.table(to.name, sa.column("n"), sa.column("v")).insert(), {"n": to.n, "v": value}
        )


def _csv(to, string):
    with (to.folder / "in.csv").open("w", newline="", encoding="utf-8") as file:
        csv.writer(file, quoting=csv.QUOTE_NONNUMERIC).writerows([("n", "v"), (to.n, string)])
    to.load("in.csv")


def _json_lines(to, value):
    (to.folder / "in.jsonl").write_text(json.dumps({"n": to.n, "v": value}))
    to.load("in.jsonl")


def _parquet(to, value):
    pq.write_table(pa.table({"n": [to.n], "v": [value]}), to.folder / "in.parquet")
    to.load("in.parquet")


def _workbook(to, string):
    book = openpyxl.Workbook()
    book.active.append(["n", "v"])
    book.active.append([to.n, string])
    book.save(to.folder / "in.xlsx")
    to.load("in.xlsx")


def _sql(statement):
    def write(to, value):
        if "{literal}" in statement:
            to.store.sql(statement.format(table=to.name, n=to.n, literal=quoted(value)))
        else:
            to.store.sql(statement.format(table=to.name), (value, to.n))

    return write


_ON_CONFLICT = "INSERT INTO {table} (v, n) VALUES (?, ?) ON CONFLICT (n) DO UPDATE SET v = excluded.v"

WAYS = {
    "row": Way(lambda to, x: to.table.insert({"n": to.n, "v": x}).result(), _python),
    "tuple": Way(lambda to, x: to.table.insert((to.n, x)).result(), _python),
    "lists": Way(_inserting(dict), _python),
    "numpy": Way(_inserting(_numpy), _python),
    "pandas": Way(_inserting(pd.DataFrame), _python),
    "polars": Way(_inserting(pl.DataFrame), _columnar),
    "arrow": Way(_inserting(pa.table), _columnar),
    "bulk load": Way(_bulk, _python),
    "transaction": Way(_transaction, _python),
    "sqlalchemy": Way(_sqlalchemy, _both),
    "csv": Way(_csv, _strings, is_file=True),
    "json lines": Way(_json_lines, _json_values, is_file=True),
    "parquet": Way(_parquet, _columnar, is_file=True),
    "workbook": Way(_workbook, _strings, is_file=True),
    "literal": Way(_sql("INSERT INTO {table} VALUES ({n}, {literal})"), _strings),
    "parameter": Way(_sql("INSERT INTO {table} (v, n) VALUES (?, ?)"), _both),
    "query": Way(_sql("INSERT INTO {table} SELECT {n}, {literal}"), _strings),
    "update": Way(
        lambda to, x: to.table.update(col("n") == to.n, {"v": x}).result(), _python, is_update=True
    ),
    "sql update": Way(_sql("UPDATE {table} SET v = ? WHERE n = ?"), _both, is_update=True),
    "upsert": Way(lambda to, x: to.table.upsert((to.n, x)).result(), _python, is_update=True),
    "on conflict": Way(_sql(_ON_CONFLICT), _both, is_update=True),
}


def attempts(case):
    """Return the name, way and spelling of each cell in a type's row of the matrix."""
    return [(name, way, each) for name, way in WAYS.items() for each in way.spellings(case)]


def wrong_values(target, case, cells):
    """Write each cell, and return those that fail or store anything but the value of `case`."""
    target.store.sql("DROP TABLE IF EXISTS t")
    target.store.sql(f"CREATE TABLE t (n int PRIMARY KEY, v {case.type})")
    results = {}
    for n, (_, way, spelling) in enumerate(cells):
        if way.is_update:
            target.table.insert({"n": n}).result()
        try:
            way.write(target._replace(n=n), spelling)
        except (crescando.errors.CrescandoError, sa.exc.DBAPIError) as error:
            results[n] = error
    results = dict(target.table.select().rows()) | results
    # Unlike equality, repr() distinguishes 1.5 from 1.50.
    return [
        (name, x, results[n]) for n, (name, _, x) in enumerate(cells) if repr(results[n]) != repr(case.value)
    ]


def duplicated_keys(target, case, cells):
    """Return the cells that an existing key with the value of `case` does not stop."""
    target.store.sql("DROP TABLE IF EXISTS t")
    target.store.sql(f"CREATE TABLE t (n int, v {case.type} PRIMARY KEY)")
    target.store.sql("INSERT INTO t VALUES (-1, $1)", case.strings[:1])
    for n, (_, way, spelling) in enumerate(cells):
        try:
            if not way.is_update:
                way.write(target._replace(n=n), spelling)
        except (crescando.errors.CrescandoError, sa.exc.IntegrityError) as error:
            if getattr(error, "sqlstate", "23505") != "23505":
                raise
    return [(cells[n][0], cells[n][2]) for (n,) in target.table.select("n", where="n >= 0").rows()]
