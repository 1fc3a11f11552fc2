"""A history that uses every stored structure.

``python -m tests.composition.durability.sample DIR`` writes a fixture.

Released fixtures hold this history: extend it in a new function, and never regenerate one.
"""

import datetime as dt
import shutil
import sys
import tempfile
from decimal import Decimal

import crescando
from crescando import ColumnDef, DataType, RangePartition, TableSchema

VALUES = {
    "bool": True,
    "int8": -128,
    "int16": 32767,
    "int32": -(2**31),
    "int64": -(2**63),
    "float32": 0.5,
    "float64": float("inf"),
    "string": "Zürich\0✈",
    "bytes": b"\xff\0",
    "date": dt.date(1, 1, 1),
    "timestamp": dt.datetime(9999, 12, 31, 23, 59, 59, 999999, tzinfo=dt.UTC),
    "timestamp_ntz": dt.datetime(1969, 7, 20, 20, 17),
    "decimal(9,2)": Decimal("-9.99"),
    "decimal(18,6)": Decimal("123456789012.345678"),
}
_FULL, _NULLS = tuple(VALUES.values()), (None,) * len(VALUES)

ROWS = {
    "kinds": [(1, *_FULL), (2, *_NULLS), (3, *_FULL), (4, *_NULLS)],
    "accounts": [("ann", 70), ("bob", 130), ("dan", 8), ("eve", 5), ("zoe", 6)],
    "events": [(1,), (1,), (1,), (2,)],
}


def stage(store, load, partition, rows):
    with store.stage(load.ticket, partition, 0) as part:
        part.write(rows)
        return part.finish()


def write(store):
    """Write half of the history, take a checkpoint inside a load, and leave the rest in the log."""
    columns = (ColumnDef("k", DataType.INT64, False), *(ColumnDef(x, DataType(x)) for x in VALUES))
    kinds = store.create_table(TableSchema("kinds", columns, "k", ("k",), RangePartition(0, 5)))
    accounts = store.create_table("accounts", like={"k": ["a"], "n": [1]}, primary_key="k")
    events = store.create_table("events", like={"k": [1]}, partition_key="k")
    store.create_table("dropped", like={"k": [1]}, primary_key="k").insert({"k": 1}).result()
    kinds.insert(ROWS["kinds"][:2]).result()
    accounts.insert([("ann", 100), ("bob", 100), ("cy", 1)]).result()
    events.insert({"k": [1, 1]}).result()
    load = store.begin_load("accounts", job="import")
    first = stage(store, load, 0, [("eve", 5)])

    store.cluster.checkpoint()

    load.commit([first, stage(store, load, 1, [("zoe", 6)])])
    kinds.insert(ROWS["kinds"][2:]).result()
    with store.write_batch() as block:
        block.table("accounts").update("k = 'ann'", "n = n - 30")
        block.table("accounts").update("upper(k) LIKE 'B%'", "n = n + 30")
        block.table("events").insert({"k": [1, 2]})
    accounts.delete("k IN ('cy', 'nobody')", returning="*").result()
    with store.subsession(atomic_statements=False) as skipping:  # The log must hold a partial write.
        skipping.table("accounts").insert([("ann", 0), ("dan", 7)]).result(check=False)
    accounts.upsert([("dan", 8)]).result()
    store.drop_table("dropped")
    stage(store, store.begin_load("events", job="unfinished"), 0, {"k": [9]})


class Thirds:
    """The partitioner of the fixtures with plug-ins."""

    def positions(self, column):
        return [int(key) % 3 * (2**64 // 3) for key in column]


def write_partitioned(store):
    """Add a table with a custom partitioner, partly checkpointed, to the history."""
    table = store.create_table("thirds", like={"k": [1]}, primary_key="k", partition=Thirds)
    table.insert({"k": [0, 1, 2]}).result()
    write(store)
    table.insert({"k": [3, 4, 5]}).result()


def contents(store):
    return {name: store.table(name).select(order_by="k").rows() for name in store.tables()}


def write_crashed(path, history=write, **shape):
    """Write the directory that a crash after the history would leave."""
    with tempfile.TemporaryDirectory() as live, crescando.open(live, **shape) as store:
        history(store)
        shutil.copytree(live, path, ignore=shutil.ignore_patterns("store.lock"))


if __name__ == "__main__":
    write_crashed(sys.argv[1], storages=2)
