"""Compares queries on a large table whose segments differ with a separate DuckDB database.

    python -m tests.sql.segments --seed 0 --tables 20

In each segment a column is all NULL, constant, of some width or nearly unique, or does not exist yet.
Statements are submitted in batches, so that they take the shared paths with their real thresholds.
"""

import argparse
import datetime as dt
import math
import sys
from collections import Counter
from contextlib import closing, suppress
from decimal import Decimal
from random import Random

import duckdb
import numpy as np
import pyarrow as pa

import crescando
from crescando.errors import CrescandoError
from tests.compute.compiled import using

SEGMENT_ROWS = 1 << 16
"""The smallest segments that the engine does not merge."""

# The type in crescando, in Arrow and in DuckDB, where it is wide enough for the arithmetic.
COLUMNS = {
    "flag": ("BOOLEAN", pa.bool_(), "BOOLEAN"),
    "i8": ("TINYINT", pa.int8(), "BIGINT"),
    "i16": ("SMALLINT", pa.int16(), "BIGINT"),
    "i32": ("INTEGER", pa.int32(), "BIGINT"),
    "i64": ("BIGINT", pa.int64(), "BIGINT"),
    "f32": ("REAL", pa.float32(), "DOUBLE"),
    "f64": ("DOUBLE PRECISION", pa.float64(), "DOUBLE"),
    "cents": ("DECIMAL(9,2)", pa.decimal128(9, 2), "DECIMAL(9,2)"),
    "amount": ("DECIMAL(18,4)", pa.decimal128(18, 4), "DECIMAL(18,4)"),
    "born": ("DATE", pa.date32(), "DATE"),
    "instant": ("TIMESTAMPTZ", pa.timestamp("us", "UTC"), "TIMESTAMP"),
    "clock": ("DATETIME", pa.timestamp("us"), "TIMESTAMP"),
    "word": ("TEXT", pa.string(), "VARCHAR"),
    "raw": ("BYTEA", pa.binary(), "BLOB"),
}
SMALL_INTEGERS = ("i8", "i16", "i32")
EXACT = (*SMALL_INTEGERS, "i64", "cents", "amount")

_RANGES = {
    "flag": (0, 1),
    **{f"i{bits}": (-(1 << bits - 1), (1 << bits - 1) - 1) for bits in (8, 16, 32, 64)},
    "f32": (-(10**6), 10**7),
    "f64": (-(10**6), 10**12),
    "cents": (1 - 10**9, 10**9 - 1),
    "amount": (1 - 10**18, 10**18 - 1),
    "born": (-719_162, 2_932_896),
    **dict.fromkeys(("instant", "clock"), (-62_135_596_800 * 10**6, 253_402_300_800 * 10**6 - 1)),
    **dict.fromkeys(("word", "raw"), (0, 10**9)),
}
"""The bounds of the integers from which a column's values are made."""

_TYPES = {"f32": np.float32, "f64": np.float64, "born": np.int32}


def _array(random, name, numbers):
    """Convert integers to a column's type."""
    kind = COLUMNS[name][1]
    if pa.types.is_decimal(kind):
        words = np.stack([numbers, numbers >> 63], axis=1)
        return pa.Array.from_buffers(kind, len(numbers), [None, pa.py_buffer(words)])
    if pa.types.is_floating(kind):
        floats = numbers / random.choice((1, 1, 100, 10_000, 3))
        if random.random() < 0.15:
            floats[::7] = random.choice((math.nan, math.inf, -math.inf, -0.0))
        return pa.array(floats.astype(_TYPES[name]))
    if name in ("word", "raw"):
        strings = pa.array(numbers).cast(pa.string()).to_numpy(zero_copy_only=False)
        return pa.array(
            np.where(numbers == 0, "", random.choice(("", "a", "é")) + strings), pa.string()
        ).cast(kind)
    return pa.array(numbers.astype(_TYPES.get(name, np.int64))).cast(kind)


def _origin(random, name):
    return random.choice((0, -100, 1 << 29, 1 << 31, 1_700_000_000 * 10**6, -(1 << 40), *_RANGES[name]))


def random_column(random, name, n_rows, origin):
    """Return the values of one segment, or of a part of one.

    They usually start at the column's `origin`. If that is far from 0, a filler lies outside all values.
    """
    generator, (least, greatest) = np.random.default_rng(random.getrandbits(32)), _RANGES[name]
    step = random.choice((1, 1, 1_000, 10**6, 60 * 10**6)) if name in ("instant", "clock") else 1
    span = min(random.choice((0, 3, 200, 60_000, 1 << 23, 1 << 31, 1 << 64)) * step, greatest - least)
    low = origin if random.random() < 0.7 else _origin(random, name)
    low = min(max(low, least), greatest - span)
    if random.random() < 0.1 and low + n_rows * step <= greatest:
        numbers = low + np.arange(n_rows) * step
    else:
        inner = (low + random.randint(0, span // step) * step for _ in range(random.choice((2, 20, 400))))
        numbers = generator.choice(np.array([low, low + span, *inner], np.int64), n_rows)
    nulls = generator.random(n_rows) < random.choice((0, 0, 0, 0.02, 0.5, 0.9999, 1, 1))
    return _array(random, name, numbers).take(pa.array(np.arange(n_rows), mask=nulls))


def _literal(value):
    """Write a parameter for DuckDB, whose binding gives NaN and the extreme dates special meanings."""
    if isinstance(value, bytes):
        return f"from_hex('{value.hex()}')"
    if isinstance(value, dt.datetime):
        return f"TIMESTAMP '{value.replace(tzinfo=None)}'"
    formats = {float: "CAST('{}' AS DOUBLE)", dt.date: "DATE '{}'", str: "'{}'", Decimal: "({:f})"}
    return "NULL" if value is None else formats.get(type(value), "({})").format(value)


class Tables:
    """The large table ``t`` and the small table ``d``, with the same rows in a store and in DuckDB."""

    def __init__(self, seed):
        self.random = random = Random(seed)
        self.store, self.duck = crescando.open(timeout_s=300), duckdb.connect(config={"threads": 1})
        self.names = random.sample(list(COLUMNS), len(COLUMNS))
        self.values = {name: [] for name in COLUMNS}
        self.n_rows, parts, origins = 0, [], {name: _origin(random, name) for name in COLUMNS}
        n_columns = [random.randint(7, 12), random.randint(12, 14), 14]
        for table in "td":
            definitions = [
                f"{x} {COLUMNS[x][0]}" for x in self.names[: n_columns[0] if table == "t" else None]
            ]
            self.store.sql(f"CREATE TABLE {table} (id BIGINT PRIMARY KEY, {', '.join(definitions)})")
            self.duck.execute(
                f"CREATE TABLE {table} (id BIGINT, {', '.join(f'{x} {COLUMNS[x][2]}' for x in COLUMNS)})"
            )
        before = n_columns[0]
        for size, n in zip(
            (SEGMENT_ROWS, SEGMENT_ROWS, random.choice((500, 5_000, 30_000))), n_columns, strict=True
        ):
            for name in self.names[before:n]:
                self.store.sql(f"ALTER TABLE t ADD COLUMN {name} {COLUMNS[name][0]}")
            before, cut = n, random.choice((0, 0, 0, 100, size // 2))
            # A second part makes the segment change its encoding.
            for n_rows in filter(None, (cut, size - cut)):
                columns = {
                    name: random_column(random, name, n_rows, origins[name]) for name in self.names[:n]
                }
                rows = pa.table({"id": np.arange(self.n_rows, self.n_rows + n_rows), **columns})
                self._insert("t", rows)
                self.n_rows += n_rows
                parts.append(rows.slice(0, 8))
        few = pa.concat_tables(parts, promote_options="default")
        self._insert("d", few.set_column(0, "id", pa.array(range(len(few)))))
        self.n_small = len(few)
        for name in COLUMNS:
            self.values[name] = [x for x in few[name].to_pylist() if x is not None] or [None]

    def _insert(self, table, rows):
        self.store.table(table).insert(rows).result()
        if "instant" in rows.column_names:
            naive = rows["instant"].cast(pa.timestamp("us"))
            rows = rows.set_column(rows.column_names.index("instant"), "instant", naive)
        self.duck.register("added", rows)
        self.duck.execute(f"INSERT INTO {table} BY NAME SELECT * FROM added")

    def close(self):
        self.store.close()
        self.duck.close()

    def expected(self, sql, parameters):
        """Run a statement in DuckDB."""
        return self.duck.execute(sql.replace("?", "{}").format(*map(_literal, parameters))).fetchall()


class Statement:
    """A random statement, and a function for each parameter that draws a value."""

    def __init__(self, tables, form=None):
        self._tables, self._random, self.draws = tables, tables.random, []
        forms = ("aggregate",) * 3 + (
            "groups",
            "groups",
            "first",
            "first",
            "distinct",
            "rows",
            "semi",
            "join",
        )
        self.form = form or self._random.choice(forms)
        self.sql = getattr(self, f"_{self.form}")()

    def _name(self):
        return self._random.choice(self._tables.names)

    def _parameter(self, draw):
        self.draws.append(draw)
        return "?"

    def _value(self, name):
        return self._parameter(lambda: self._random.choice(self._tables.values[name]))

    def _id(self):
        return self._parameter(lambda: self._random.randrange(self._tables.n_rows))

    def _test(self):
        random, name = self._random, self._name()
        column, op, pick = f"t.{name}", random.choice(("=", "<>", "<", "<=", ">", ">=")), random.random()
        if pick < 0.15:
            return f"t.id {random.choice('<>')} {self._id()}"
        if pick < 0.25:
            return f"{column} IS {random.choice(('', 'NOT '))}NULL"
        if pick < 0.4:
            listed = ", ".join(self._value(name) for _ in range(random.choice((1, 3, 40))))
            return f"{column} {random.choice(('', 'NOT '))}IN ({listed})"
        if pick < 0.48:
            a, b, c = (random.choice(SMALL_INTEGERS) for _ in range(3))
            addend = self._parameter(lambda: random.randrange(9))
            return f"t.{a}::bigint {random.choice('+-')} t.{b} {op} t.{c}::bigint + {addend}"
        if pick < 0.54:
            return f"t.{random.choice(EXACT)} {op} t.{random.choice(EXACT)}"
        if pick < 0.58:
            return f"t.word LIKE {self._parameter(lambda: random.choice(('a%', '%1', '%2_3%', '', '_%')))}"
        if pick < 0.64:
            return f"coalesce({column}, {self._value(name)}) {op} {self._value(name)}"
        if pick < 0.68:
            return (
                f"t.{random.choice(SMALL_INTEGERS)} % 3 {op} {self._parameter(lambda: random.randrange(3))}"
            )
        return f"{column} {op} {self._value(name)}"

    def _where(self):
        pattern = self._random.choice(
            ("", "t.id >= 0", "t.id >= 0", "@", "@", "@ AND @", "@ OR @", "NOT (@ AND @)")
        )
        first, *rest = pattern.split("@")
        return pattern and f" WHERE ({first}{''.join(self._test() + each for each in rest)})"

    def _term(self, name, table="t"):
        pick, column = self._random.random(), f"{table}.{name}"
        if pick < 0.1:
            return f"CASE WHEN t.flag THEN {column} END"
        return f"{column}::bigint + t.i8" if pick < 0.25 and name in SMALL_INTEGERS else column

    def _aggregates(self, tables="t"):
        calls = ["count(*)"] * self._random.randrange(2)
        for name in self._random.sample(self._tables.names, self._random.choice((1, 2, 4, 10))):
            functions = (
                ["min(", "max("] * 3 + ["count("] + ["count(DISTINCT "] * (self._random.random() < 0.3)
            )
            # Sums of the widest types would overflow.
            functions += ["avg("] * (name in (*EXACT, "f32", "f64"))
            functions += ["sum(", "sum("] * (name in (*SMALL_INTEGERS, "cents", "f32", "f64"))
            function, term = self._random.choice(functions), self._term(name, self._random.choice(tables))
            # A sum of reals would be rounded to a real.
            calls.append(
                f"sum(({term})::float8)" if (function, name) == ("sum(", "f32") else f"{function}{term})"
            )
        return ", ".join(calls)

    def _terms(self, n_max):
        return [
            self._term(x) for x in self._random.sample(self._tables.names, self._random.randint(1, n_max))
        ]

    def _page(self, n_keys):
        directions = ("ASC NULLS FIRST", "DESC NULLS LAST") * 3 + ("ASC NULLS LAST", "DESC NULLS FIRST")
        order = ", ".join(f"{n + 1} {self._random.choice(directions)}" for n in range(n_keys))
        return f" ORDER BY {order} LIMIT {self._random.choice((1, 10, 100))}"

    def _aggregate(self):
        return f"SELECT {self._aggregates()} FROM t{self._where()}"

    def _groups(self):
        keys = ", ".join(terms := self._terms(2))
        start = f"SELECT {keys}, {self._aggregates()} FROM t{self._where()}"
        return f"{start} GROUP BY {keys}{self._page(len(terms))}"

    def _first(self):
        terms = self._terms(3)
        return f"SELECT {', '.join(terms)} FROM t{self._where()}{self._page(len(terms))}"

    def _distinct(self):
        terms = self._terms(2)
        return f"SELECT DISTINCT {', '.join(terms)} FROM t{self._where()}{self._page(len(terms))}"

    def _rows(self):
        where = self._where() or " WHERE TRUE"
        return f"SELECT id, {', '.join(self._terms(4))} FROM t{where} AND id % 997 = 5 ORDER BY id"

    def _keys(self):
        """Return a column of each table. Those of different exact types have values that cannot match."""
        if self._random.random() < 0.5:
            return f"t.{self._random.choice(EXACT)}", f"d.{self._random.choice(EXACT + EXACT[-2:] * 2)}"
        return f"t.{(name := self._name())}", f"d.{name}"

    def _few(self):
        start = self._parameter(lambda: self._random.randrange(self._tables.n_small))
        return f"d.id - {start} BETWEEN 0 AND {self._random.choice((0, 0, 2, 9))}"

    def _semi(self):
        (left, right), negation = self._keys(), self._random.choice(("", "NOT ", "NOT "))
        start = f"SELECT count(*), {self._aggregates()} FROM t{self._where() or ' WHERE TRUE'} AND "
        if self._random.random() < 0.6:
            return f"{start}{left} {negation}IN (SELECT {right} FROM d WHERE {self._few()})"
        return f"{start}{negation}EXISTS (SELECT 1 FROM d WHERE {left} = {right} AND {self._few()})"

    def _join(self):
        (left, right), kind = self._keys(), self._random.choice(("", "LEFT "))
        outputs, key = self._aggregates("td"), f"{self._random.choice('td')}.{self._name()}"
        source = f"t {kind}JOIN d ON {left} = {right} AND {self._few()}{self._where()}"
        if self._random.random() < 0.5:
            return f"SELECT count(*), {outputs} FROM {source}"
        return f"SELECT {key}, {outputs} FROM {source} GROUP BY {key}{self._page(1)}"

    def _write(self):
        name, pick = self._name(), self._random.random()
        start = (
            "DELETE FROM t"
            if pick < 0.2
            else f"UPDATE t SET {name} = {'NULL' if pick < 0.6 else self._value(name)}"
        )
        where = f"{self._test()} AND id - {self._id()} BETWEEN 0 AND {self._random.choice((9, 40_000))}"
        return f"{start} WHERE {where}"


def _is_same(found, expected):
    if isinstance(found, float | Decimal) and isinstance(expected, float):
        # DuckDB rounds a sum after each row.
        return math.isclose(found, expected, rel_tol=1e-9, abs_tol=1e-7) or (
            found != found and expected != expected
        )
    return (found.replace(tzinfo=None) if isinstance(found, dt.datetime) else found) == expected


def _difference(tables, sql, parameters, handle):
    expected = tables.expected(sql, parameters)
    try:
        found = handle.result().rows()
    except CrescandoError as error:
        return f"{error!r}"
    if len(found) != len(expected):
        return f"{len(found)} rows instead of {len(expected)}"
    pairs = zip(found, expected, strict=True)
    return next((f"{a} instead of {b}" for a, b in pairs if not all(map(_is_same, a, b))), None)


def differences(tables, n_batches, counts, form=None):
    """Run batches of statements, with writes between some, and yield a description of each wrong result."""
    random = tables.random
    for _ in range(n_batches):
        if not form and random.random() < 0.15:
            write = Statement(tables, "write")
            parameters = tuple(draw() for draw in write.draws)
            tables.store.sql(write.sql, parameters)
            tables.expected(write.sql, parameters)
            counts["write"] += 1
        batch = []
        for statement in [Statement(tables, form) for _ in range(random.choice((1, 1, 4)))]:
            n = random.choice((1, 1, 1, 3, 6, 60 if statement.form == "aggregate" else 10))
            batch += [(statement, tuple(draw() for draw in statement.draws)) for _ in range(n)]
        handles = [tables.store.sql_nowait(statement.sql, parameters) for statement, parameters in batch]
        # Checking all copies of a statement would spend most of the time in DuckDB.
        for at in random.sample(range(len(batch)), min(len(batch), 6)):
            statement, parameters = batch[at]
            counts[statement.form] += 1
            if problem := _difference(tables, statement.sql, parameters, handles[at]):
                yield f"{statement.sql} with {parameters}: {problem}"
        for handle in handles:
            with suppress(CrescandoError):
                handle.result()


def main():
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("--seed", type=int, default=0, help="the seed of the first table")
    parser.add_argument("--tables", type=int, default=10)
    parser.add_argument("--batches", type=int, default=40, help="for each table")
    parser.add_argument("--kernels", choices=("numpy", "numba"), default="numba")
    options, counts = parser.parse_args(), Counter()
    for seed in range(options.seed, options.seed + options.tables):
        with using(options.kernels), closing(Tables(seed)) as tables:
            for each in differences(tables, options.batches, counts):
                counts["differences"] += 1
                print(f"seed {seed}: {each}", flush=True)
    n_wrong = counts.pop("differences", 0)
    print(f"{counts.total():,} statements {dict(counts)}; {n_wrong:,} differences")
    sys.exit(bool(n_wrong))


if __name__ == "__main__":
    main()
