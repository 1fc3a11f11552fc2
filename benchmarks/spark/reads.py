"""Ordinary DataFrame code on the loaded tickets, and a lookup against a join."""

import random
import time
from collections.abc import Callable, Mapping
from statistics import median
from typing import TYPE_CHECKING, Any

from benchmarks.spark.side import KEY, TASKS
from benchmarks.tickets.generate import FIRST_TICKET

if TYPE_CHECKING:
    from pyspark.sql import DataFrame, SparkSession

# The second argument is the trial. It varies the constants, so that no side can repeat a result.
READS: dict[str, Callable[[DataFrame, int], object]] = {
    "Count": lambda frame, n: frame.where(f"miles > {n}").count(),
    "Filter": lambda frame, n: sorted(
        frame.where(f"flight_no = {100 + n} AND status = 'OPEN'").select(KEY, "airline").collect()
    ),
    "Groups": lambda frame, n: sorted(
        frame.where(f"miles > {n}").groupBy("airline").sum("fare_cents").collect()
    ),
    "One key": lambda frame, n: frame.where(f"{KEY} = {FIRST_TICKET + n}").select("airline").collect(),
    "First rows": lambda frame, n: len(frame.take(20 + n)),
}

N_KEYS = 10_000


def race(rivals: Mapping[str, Callable[[int], object]], trials: int) -> dict[str, float]:
    """Return each rival's median seconds after a warm-up. They run in random order, and must agree."""
    seconds: dict[str, list[float]] = {name: [] for name in rivals}
    for trial in range(trials + 1):
        answers = []
        for name in random.Random(trial).sample(list(rivals), len(rivals)):
            began = time.perf_counter()
            answers.append(rivals[name](trial))
            seconds[name].append(time.perf_counter() - began)
            if answers[-1] != answers[0]:
                raise AssertionError(f"{name} has another answer in trial {trial}")
    return {name: median(each[1:]) for name, each in seconds.items()}


def read_table(sides: Mapping[str, Callable[[], DataFrame]], trials: int) -> list[list[str]]:
    """Return a row for each side, with the milliseconds of each of `READS`."""
    columns = [
        race(
            {name: lambda n, table=table, read=read: read(table(), n) for name, table in sides.items()},
            trials,
        )
        for read in READS.values()
    ]
    return [[side, *(f"{1000 * each[side]:,.0f}" for each in columns)] for side in sides]


def lookup_table(spark: SparkSession, target: dict[str, Any], n_rows: int, trials: int) -> list[list[str]]:
    """Find the sales of some customers, who have about three each, by a lookup and by a broadcast join."""
    from crescando.spark import load, lookup

    customer = f"pmod(xxhash64(id), {n_rows // 3}) AS customer"
    values = "id % 9973 AS cents", "concat('shop ', id % 500) AS shop"
    sales = spark.range(n_rows, numPartitions=TASKS).selectExpr("id", customer, *values)
    load(sales, "sales", create_table=True, primary_key="id", **target)

    def keys(trial: int) -> DataFrame:
        return spark.range(trial * N_KEYS, (trial + 1) * N_KEYS, numPartitions=TASKS).selectExpr(customer)

    def digest(found: DataFrame) -> object:
        return found.selectExpr("count(id)", "sum(hash(customer, id, cents, shop))").first()

    def joined(trial: int) -> object:
        table = spark.read.format("crescando").load(table="sales", **target)
        return digest(table.join(keys(trial).hint("broadcast"), "customer"))

    rivals = {"Lookup": lambda n: digest(lookup(keys(n), "sales", "customer", **target)), "Join": joined}
    return [[name, f"{1000 * seconds:,.0f}"] for name, seconds in race(rivals, trials).items()]
