"""Generate DataFrame programs, and rows whose values the two systems might treat differently."""

import datetime as dt
import math
import random
from collections import Counter
from decimal import Decimal

from pyspark.sql import functions as F  # noqa: N812

MOMENTS = [
    dt.datetime(*each)
    for each in [
        (1582, 10, 10),
        (1969, 12, 31, 23, 59, 59, 999999),
        (2024, 3, 10, 2, 30),
        (2024, 3, 10, 7, 30),
        (2024, 11, 3, 5, 30),
        (2024, 12, 31, 23, 30),
    ]
]
FLOATS = [0.0, -0.0, 0.5, -2.25, 1.0, math.nan, math.inf, -math.inf]
STRINGS = [
    "",
    " ",
    "a",
    "a ",
    "A",
    "ab",
    "%",
    "_",
    "a\\",
    "' OR 1=1 --",
    ":p1",
    "\u00e9",
    "e\u0301",
    "\uffff",
    "\U0001f6eb",
    "\u00df",
]
UUID = "a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a1"

# Each column's type in SQL, and its values.
COLUMNS = {
    "flag": ("boolean", [True, False]),
    "small": ("smallint", [-(2**15), -1, 0, 1, 7, 2**15 - 1]),
    "medium": ("integer", [-(2**31), 0, 1, 7, 2**24 + 1, 2**31 - 1]),
    "large": ("bigint", [-1, 0, 7, 2**53, 2**53 + 1]),
    "single": ("real", [*FLOATS, 0.10000000149011612]),
    "double": ("float8", [*FLOATS, 0.1]),
    "finite": ("float8", [0.25, -8.0, 1.0, 7.0]),
    "price": ("numeric(7,2)", list(map(Decimal, ["0", "0.1", "-0.01", "7", "99999.99"]))),
    "rate": ("numeric(18,4)", list(map(Decimal, ["0", "0.1", "0.1001", "7", "99999999999999.9999"]))),
    "wide": ("numeric(30,10)", list(map(Decimal, ["0", "0.1", "-1e-10", "7", "1e19"]))),
    "name": ("text", STRINGS),
    'odd "na.me': ("varchar(20)", STRINGS),
    "padded": ("char(3)", ["a", "ab", "", "A"]),
    "token": ("uuid", [f"{UUID}1", f"{UUID}f"]),
    "mood": ("{}_mood", ["sad", "ok", "a"]),
    "free": ("numeric", list(map(Decimal, ["1", "1.0", "10", "9"]))),
    "raw": ("bytea", [b"", b"\0", b"a", b"a\0", b"\xff"]),
    "day": ("date", [dt.date.min, dt.date.max, *(each.date() for each in MOMENTS)]),
    "moment": ("timestamptz", [each.replace(tzinfo=dt.UTC) for each in MOMENTS]),
    "wall": ("timestamp", MOMENTS),
}
NUMBERS = ["small", "medium", "large", "single", "double", "finite", "price", "rate", "wide"]
TEXTS = ["name", 'odd "na.me', "padded", "token", "mood", "free"]
TIMES = ["day", "moment", "wall"]
FAMILIES = [NUMBERS, NUMBERS, TEXTS, TEXTS, TIMES, ["flag"], ["raw"]]
OPERATORS = ["__eq__", "__ne__", "__lt__", "__le__", "__gt__", "__ge__", "eqNullSafe"]


def create_table(store, name, n_rows=300):
    rng = random.Random(0)
    store.sql(f"CREATE TYPE {name}_mood AS ENUM ('sad', 'ok', 'a')")
    columns = ", ".join(
        '"{}" {}'.format(x.replace('"', '""'), kind.format(name)) for x, (kind, _) in COLUMNS.items()
    )
    store.sql(f"CREATE TABLE {name} (id bigint PRIMARY KEY, {columns})")
    rows = [(n, *(rng.choice([None, *values]) for _, values in COLUMNS.values())) for n in range(n_rows)]
    store.table(name).insert(rows).result()


def column(name):
    return F.col(f"`{name}`")


def through_view(frame, name):
    frame.createOrReplaceTempView(name)
    return frame.sparkSession.sql(f"SELECT * FROM {name}")


def rows_of(frame):
    """Return a frame's types and rows. The sign of a zero and the last bits of a sum depend on row order."""
    frame = frame.toDF(*(f"c{n}" for n in range(len(frame.columns))))
    rows = frame.collect()
    return frame.dtypes, Counter(
        tuple(f"{x + 0.0:.11g}" if isinstance(x, float) else x for x in row) for row in rows
    )


class Program:
    """The same seed applies the same steps to any frame."""

    def __init__(self, seed):
        self.rng, self.cached = random.Random(seed), []

    def constant(self, name, family):
        rng = self.rng
        value = rng.choice(COLUMNS[name if rng.random() < 0.75 else rng.choice(family)][1])
        if family is TEXTS:
            return F.lit(rng.choice([str(value)] * 4 + [str(value).upper(), f"{value} ", f"{value}\0"]))
        if isinstance(value, dt.date):
            kind = rng.choice(["TIMESTAMP", "TIMESTAMP_NTZ"]) if isinstance(value, dt.datetime) else "DATE"
            return F.expr(f"CAST('{value}' AS {kind})" if rng.random() < 0.9 else "DATE'+10000-01-01'")
        return F.lit(value)

    def predicate(self, depth=2):
        rng = self.rng
        if depth and rng.random() < 0.45:
            first, second = self.predicate(depth - 1), self.predicate(depth - 1)
            return rng.choice([first & second, first | second, ~(first | second), ~first, first.isNull()])
        family = rng.choice(FAMILIES)
        name = rng.choice(family)
        value, operator = column(name), rng.choice(OPERATORS)
        match rng.randrange(10):
            case 0:
                return rng.choice([value.isNull(), value.isNotNull(), F.col("flag"), F.isnan("double")])
            case 1 | 2:
                items = [self.constant(name, family) for _ in range(rng.choice([2, 3, 14]))]
                return value.isin(*items, *[None] * (rng.random() < 0.2))
            case 3:
                return getattr(value, operator)(column(rng.choice(family)))
            case 4:
                part = rng.choice([F.lit(rng.choice(STRINGS))] * 3 + [F.col("name")])
                return getattr(
                    column(rng.choice(TEXTS[:3])), rng.choice(["startswith", "endswith", "contains"])
                )(part)
            case 5:
                return getattr(self.computed(), operator)(rng.choice([1, 2, 3, 10, 2024]))
        return getattr(value, operator)(self.constant(name, family))

    def computed(self):
        rng = self.rng
        field = rng.choice([F.year, F.quarter, F.month, F.dayofmonth])
        return rng.choice(
            [field("day"), field(rng.choice(TIMES)), F.length("name"), F.col("id"), F.col("id") % 3]
        )

    def columns(self, low, high):
        return [column(name) for name in self.rng.sample(list(COLUMNS), self.rng.randint(low, high))]

    def aggregate(self):
        rng, (value,) = self.rng, self.columns(1, 1)
        number = column(rng.choice(NUMBERS))
        if rng.random() < 0.1:
            return rng.choice(
                [F.expr("count(*) FILTER (WHERE flag)"), F.sum_distinct("small"), F.try_sum(number)]
            )
        return rng.choice(
            [
                F.count("*"),
                F.count(value),
                F.count_distinct(value),
                F.min(value),
                F.max(value),
                F.sum(number),
                F.sum(number),
                F.avg(number),
            ]
        )

    def filtered(self, frame):
        for _ in range(self.rng.choice([0, 1, 1, 1, 2])):
            frame = frame.where(self.predicate())
        return frame

    def relation(self, frame):
        """Return a frame with the table's columns."""
        first, second = self.filtered(frame), self.filtered(frame)
        match self.rng.randrange(12):
            case 0 | 1:
                return first.union(second)
            case 2 | 3:
                other = second.select((F.col("id") + 1).alias("other"))
                how = self.rng.choice(["inner", "left", "semi", "anti"])
                return self.filtered(first.join(other, F.col("id") == F.col("other"), how).drop("other"))
            case 4:
                self.cached.append(first.cache())
                return self.filtered(first).union(second)
            case 5:
                test = self.rng.choice(
                    [
                        "id IN (SELECT id + 1 FROM {b})",
                        "id < (SELECT count(*) FROM {b})",
                        "small = (SELECT max(small) FROM {b} b WHERE b.name = a.name)",
                    ]
                )
                return frame.sparkSession.sql(f"SELECT * FROM {{a}} a WHERE {test}", a=first, b=second)
            case 6:
                return through_view(first, "first").union(through_view(second, "second"))
            case 7:
                first.createOrReplaceTempView("first")
                frame.sparkSession.sql("CACHE LAZY TABLE first")
                self.cached.append(frame.sparkSession.table("first"))
                return self.filtered(self.cached[-1])
        return first

    def result(self, frame):
        # Groups and limits are pushed only if nothing below them stays in Spark.
        rng, simple = self.rng, frame.where(self.predicate(0))
        frame = self.relation(frame) if rng.random() < 0.6 else rng.choice([frame, simple, simple])
        match rng.randrange(9):
            case 0 | 1 | 2:
                keys = self.columns(0, 2) + [self.computed()] * (rng.random() < 0.2)
                groups = frame.groupBy(*keys).agg(
                    *(self.aggregate().alias(f"a{n}") for n in range(rng.randint(1, 3)))
                )
                return groups.where("a0 IS NOT NULL") if rng.random() < 0.2 else groups
            case 3:
                return frame.select(self.columns(1, 2)).distinct()
            case 4 | 5:
                directions = [F.asc, F.desc, F.asc_nulls_last, F.desc_nulls_first]
                ordered = frame.orderBy(*(rng.choice(directions)(x) for x in [*self.columns(1, 2), "id"]))
                return ordered.offset(rng.choice([0, 0, 5])).limit(rng.choice([1, 60])).select("id")
            case 6:
                return frame.limit(rng.choice([3, 200])).groupBy().count()
        return frame.select("id", *self.columns(0, 3))

    def run(self, frame):
        try:
            return rows_of(self.result(frame))
        finally:
            for each in self.cached:
                each.unpersist()
