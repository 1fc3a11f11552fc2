"""Generate Spark jobs that write a table repeatedly, and compare them with Parquet and a model of job names.

A program has a time zone, a table with or without a key, audit columns and a way to write. It then runs a
batch job under several epochs, or restarts a stream from several checkpoints, with equal and with other rows.
"""

import datetime as dt
import os
import random
import re
from collections import Counter
from typing import NamedTuple

import pyarrow as pa
import pyarrow.parquet as pq
from pyspark.errors import PySparkException
from pyspark.sql import functions as F  # noqa: N812

from crescando.errors import CrescandoError
from crescando.spark import load, lookup_udf
from tests.spark.conftest import settings
from tests.spark.declared import clause
from tests.spark.tables import fresh

ZONES = ["UTC", "Europe/Berlin", "America/Chicago", "Asia/Kathmandu", "Pacific/Auckland"]
# The clocks change in Chicago, Berlin and Auckland.
FIRST_DAYS = [dt.date(2026, 3, 7), dt.date(2026, 3, 28), dt.date(2026, 4, 4)]
PREDICATES = [
    "ts >= '{day}' AND ts < '{next}'",
    "CAST(ts AS DATE) = DATE'{day}'",
    "to_date(ts) = '{day}'",
    "ts BETWEEN TIMESTAMP'{day} 00:00' AND TIMESTAMP'{day} 23:59:59'",
    "ts < DATE'{next}' AND n % 2 = 0",
]
AUDITS = {
    "loaded": ("TIMESTAMPTZ", "current_timestamp()"),
    "stamp": ("BIGINT", "unix_micros(now())"),
    "lot": ("DOUBLE", "rand() + n"),
    "token": ("TEXT", "uuid()"),
    "price": ("BIGINT", "price_of(id % 2)"),
    "file": ("TEXT", "input_file_name()"),
}
VARIANTS = ["equal", "equal", "shuffled", "key", "value", "time", "fewer", "more", "empty"]
BATCH_ROUTES = ["load", "save", "insertInto", "sql", "writeTo"]
STREAM_ROUTES = ["sink", "foreachBatch"]
SCHEMA = pa.schema([("id", pa.int64()), ("n", pa.int64()), ("ts", pa.timestamp("us", "UTC"))])
SPARK_SCHEMA = "id long, n long, ts timestamp"


class Write(NamedTuple):
    """What a repeat must reproduce: the replaced rows, if any, and the values from the input."""

    predicate: str | None
    rows: Counter


class JobModel:
    """The epochs that one job has committed."""

    def __init__(self):
        self.committed = {}

    def outcome(self, epoch, write, may_differ=None):
        if all(epoch > each for each in self.committed):
            self.committed[epoch] = write
            return "written"
        if not write.rows and write.predicate is None:
            return "skipped"
        if epoch not in self.committed:
            is_superseded = any(later > epoch and x == write for later, x in self.committed.items())
            return "skipped" if is_superseded else "refused"
        first = self.committed[epoch]
        is_admitted = may_differ == "rows" and first.predicate == write.predicate
        return "skipped" if first == write or is_admitted else "refused"


def values_of(frame):
    return Counter(map(tuple, frame.select("id", "n", F.unix_micros("ts")).collect()))


class JobProgram:
    """One seeded program. `steps` records what it did, and `run` returns the first disagreement or None."""

    def __init__(self, seed, spark, store, at, folder):
        self.spark, self.store, self.folder = spark, store, folder
        self.rng = rng = random.Random(f"job {seed}")
        self.zone, self.first_day = rng.choice(ZONES), rng.choice(FIRST_DAYS)
        self.audits = rng.sample(sorted(AUDITS), rng.choice([0, 1, 1, 2, 3]))
        self.route = rng.choice(BATCH_ROUTES + STREAM_ROUTES)
        self.mode = rng.choice(["append", "upsert", "replace", "replace"])
        self.has_key = self.mode == "upsert" or rng.random() < 0.6
        self.template = rng.choice(PREDICATES)
        self.name, self.at = fresh("job"), at
        self.model = JobModel()
        self.steps = [self.zone, self.route, self.mode, "key" if self.has_key else "no key", *self.audits]

    def run(self):
        self.create_tables()
        overwrites = self.rng.choice(["static", "dynamic"])
        chosen = {
            "spark.sql.session.timeZone": self.zone,
            "spark.sql.sources.partitionOverwriteMode": overwrites,
        }
        with settings(self.spark, chosen):
            return self.run_stream() if self.route in STREAM_ROUTES else self.run_batches()

    def create_tables(self):
        name, store = self.name, self.store
        audits = "".join(f", {each} {AUDITS[each][0]}" for each in self.audits)
        key = "PRIMARY KEY" * self.has_key
        store.sql(f"CREATE TABLE {name} (id BIGINT {key}, n BIGINT, ts TIMESTAMPTZ{audits})")
        earlier = self.rows(9, n_rows=40)
        store.table(name).insert([dict(zip(SCHEMA.names, row, strict=True)) for row in earlier]).result()
        self.parquet = self.spark.read.schema(SPARK_SCHEMA).parquet(self.put("earlier.parquet", earlier))
        self.options = {**self.at, "table": name}
        if self.route in ("insertInto", "sql", "writeTo"):
            self.spark.sql(f"CREATE TABLE {name} USING crescando OPTIONS ({clause(self.options)})")
        if "price" in self.audits:
            store.sql(f"CREATE TABLE {name}_prices (id BIGINT PRIMARY KEY, price BIGINT)")
            store.sql(f"INSERT INTO {name}_prices VALUES (0, 0), (1, 1)")
            self.spark.udf.register(
                "price_of", lookup_udf(f"{name}_prices", "id", columns="price", **self.at)
            )

    def rows(self, epoch, variant="equal", n_rows=16):
        """Return an epoch's rows, which lie in four days around the replaced ones."""
        rng = random.Random(f"{self.zone} {self.audits} {epoch}")
        start = dt.datetime.combine(self.first_day - dt.timedelta(1), dt.time(), dt.UTC)
        first = epoch if self.mode == "upsert" else 100 * epoch
        rows = [
            [first + n, rng.randrange(4), start + dt.timedelta(minutes=15 * rng.randrange(4 * 96))]
            for n in range(n_rows)
        ]
        rng.shuffle(rows)
        for row in rows[: n_rows // 2]:
            row[0] += 50 * (variant == "key")
            row[1] += 2 * (variant == "value")
            row[2] += dt.timedelta(seconds=variant == "time")
        if variant == "more":
            rows += [[row[0] + 50 * self.has_key, *row[1:]] for row in rows]
        return {"shuffled": rows[::-1], "fewer": rows[::2], "empty": []}.get(variant, rows)

    def put(self, name, rows):
        path = self.folder / name
        path.parent.mkdir(exist_ok=True)
        pq.write_table(
            pa.Table.from_pylist([dict(zip(SCHEMA.names, x, strict=True)) for x in rows], SCHEMA), path
        )
        return str(path)

    def predicate(self, offset):
        day = self.first_day + dt.timedelta(offset)
        return self.template.format(day=day, next=day + dt.timedelta(1)) if self.mode == "replace" else None

    def audited(self, frame, predicate):
        if "price" in self.audits:
            self.store.sql(f"UPDATE {self.name}_prices SET price = price + 1")
        audits = [f"{AUDITS[each][1]} AS {each}" for each in self.audits]
        return frame.where(predicate or "true").selectExpr("*", *audits)

    def expect(self, epoch, rows, predicate, may_differ=None):
        """Ask the model for the outcome of a write, and apply it to the Parquet files if it is written."""
        path = self.put(f"copy{len(self.steps)}.parquet", rows)
        new = self.spark.read.schema(SPARK_SCHEMA).parquet(path).where(predicate or "true")
        outcome = self.model.outcome(epoch, Write(predicate, values_of(new)), may_differ)
        if outcome == "written":
            kept = self.parquet.where(f"NOT ({predicate})") if predicate else self.parquet
            if self.mode == "upsert":
                kept = kept.where(~F.col("id").isin([row[0] for row in rows]))
            self.parquet = kept.union(new)
        self.steps.append(outcome)
        return outcome

    def disagreement(self, action, is_refused):
        """Run an action that should or should not be refused, and compare the table with Parquet."""
        try:
            action()
        except (CrescandoError, PySparkException) as error:
            if not re.search(r"nothing was written to table .* because .*job", str(error)):
                raise
            if not is_refused:
                return f"a needless refusal: {str(error)[:300]}"
        else:
            if is_refused:
                return "no refusal"
        stored = self.store.sql(f"SELECT id, n, ts FROM {self.name}").rows()
        found = Counter((key, n, round(ts.timestamp() * 1e6)) for key, n, ts in stored)
        expected = values_of(self.parquet)
        return None if found == expected else f"surplus {found - expected}, missing {expected - found}"

    def run_batches(self):
        rng = self.rng
        for index, epoch in enumerate([1, 1, *rng.choices([0, 1, 2, 2], k=rng.randint(1, 2))]):
            variant = rng.choice(VARIANTS) if index else "equal"
            predicate = self.predicate(epoch % 2 if rng.random() < 0.9 else 1 - epoch % 2)
            may_differ = "rows" if rng.random() < 0.1 else None
            self.steps += [f"epoch {epoch}", variant]
            rows = self.rows(epoch, variant)
            frame = self.spark.read.schema(SPARK_SCHEMA).parquet(self.put(f"{epoch}.parquet", rows))
            options = {"job": "nightly", "epoch": epoch} | ({"may_differ": may_differ} if may_differ else {})
            is_refused = self.expect(epoch, rows, predicate, may_differ) == "refused"
            arguments = self.audited(frame, predicate), predicate, options
            if found := self.disagreement(lambda x=arguments: self.write(self.route, *x), is_refused):
                return found
        return None

    def write(self, route, frame, predicate, options):
        if self.mode == "upsert":
            options = options | {"write": "upsert"}
        if route == "sql":
            frame.createOrReplaceTempView("new")
            replacing = f"REPLACE WHERE {predicate}" if predicate else ""
            self.spark.sql(f"INSERT INTO {self.name} WITH ({clause(options)}) {replacing} SELECT * FROM new")
        elif route == "writeTo":
            writer = frame.writeTo(self.name).options(**options)
            writer.overwrite(F.expr(predicate)) if predicate else writer.append()
        elif route == "load":
            load(frame, **self.options, **options, replace_where=predicate)
        else:
            writer = frame.write.options(**options, **({"replace_where": predicate} if predicate else {}))
            if route == "insertInto":
                writer.insertInto(self.name, overwrite=bool(predicate))
            else:
                writer.save(format="crescando", mode="overwrite" if predicate else "append", **self.options)

    def run_stream(self):
        """Run a stream with a micro-batch for each file, from two checkpoints that share its job name."""
        rng, files, next_batch = self.rng, [], Counter()
        predicate = self.predicate(0)
        for step in ["add", *rng.choices(["add", "replay", "new checkpoint", "new checkpoint"], k=3)]:
            checkpoint = "first"
            if step == "add" or next_batch["second"] == len(files):
                step, number = "add", len(files)
                files.append(None)
            elif step == "replay":
                number = next_batch[checkpoint] = next_batch[checkpoint] - 1
                for name in (str(number), f".{number}.crc"):
                    (self.folder / checkpoint / "commits" / name).unlink(missing_ok=True)
            else:
                checkpoint, number = "second", rng.randrange(next_batch["second"], len(files))
            variant = "equal" if step == "add" else rng.choice(VARIANTS[:-1])
            files[number] = self.rows(number, variant)
            os.utime(self.put(f"in/{number}.parquet", files[number]), (1e9 + number,) * 2)
            self.steps += [step, variant]
            is_refused = False
            while next_batch[checkpoint] < len(files) and not is_refused:
                batch = next_batch[checkpoint]
                is_refused = self.expect(batch, files[batch], predicate) == "refused"
                next_batch[checkpoint] += not is_refused
            found = self.disagreement(lambda x=checkpoint: self.stream(x, predicate), is_refused)
            if found or is_refused:
                return found
        return None

    def stream(self, checkpoint, predicate):
        reader = self.spark.readStream.schema(SPARK_SCHEMA).option("maxFilesPerTrigger", 1)
        writer = self.audited(reader.parquet(str(self.folder / "in")), predicate).writeStream
        if self.route == "foreachBatch":
            route = self.rng.choice(["load", "save"])
            writer = writer.foreachBatch(
                lambda batch, epoch: self.write(route, batch, predicate, {"job": "stream", "epoch": epoch})
            )
        else:
            options = {
                "upsert": {"write": "upsert"},
                "replace": {"write": "overwrite", "replace_where": predicate},
            }
            writer = writer.format("crescando").options(
                **self.options, job="stream", **options.get(self.mode, {})
            )
        query = writer.trigger(availableNow=True).start(checkpointLocation=str(self.folder / checkpoint))
        assert query.awaitTermination(300)
