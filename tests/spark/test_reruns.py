"""A job is skipped only if it repeats its keys, and the values that derive from its input alone."""

import json
import shutil
from functools import partial

import pytest
from pyspark.errors import PySparkException
from pyspark.sql import functions as F  # noqa: N812

from crescando.errors import JobConflictError
from crescando.spark import extract, load, lookup, lookup_udf
from crescando.spark.lineage import CONSTANT, Origin
from crescando.spark.reruns import PlanFacts, varying_inputs
from tests.scale import full_only, scaled
from tests.spark.conftest import needs_spark
from tests.spark.declared import Declared
from tests.spark.tables import fresh

INPUT, SCAN, VOLATILE = Origin.INPUT, Origin.SCAN, Origin.VOLATILE
LOOKED_UP = INPUT | VOLATILE
REFUSED = (JobConflictError, PySparkException)


@pytest.fixture(scope="module")
def stored(spark, store, at):
    """A declared table with the columns id and day."""
    return Declared(spark, store, at).name


def origins(frame):
    return list(PlanFacts.decode(varying_inputs(frame._jdf.queryExecution().analyzed())).origins)


@pytest.mark.parametrize(
    ("query", "expected"),
    [
        ("SELECT id, 1, id + 1, input_file_name() FROM range(3)", [INPUT, CONSTANT, INPUT, CONSTANT]),
        ("SELECT now(), current_timestamp(), localtimestamp(), curdate(), unix_timestamp()", [VOLATILE] * 5),
        ("SELECT rand(), randn(1), uuid(), shuffle(array(1)), uniform(1, 9), randstr(3)", [VOLATILE] * 6),
        ("SELECT current_user(), current_timezone(), monotonically_increasing_id()", [INPUT] * 3),
        ("SELECT id, date_add(current_date(), int(id)) FROM range(3)", [INPUT, INPUT | VOLATILE]),
        ("SELECT id FROM range(3) WHERE rand() < 0.5 AND id IN (SELECT id FROM {t})", [INPUT]),
        ("SELECT r.id, day, r.id + day FROM range(3) r JOIN {t} USING (id)", [INPUT, SCAN, INPUT | SCAN]),
        ("SELECT day, count(*), row_number() OVER (ORDER BY day) FROM {t} GROUP BY day", [SCAN] * 3),
        ("SELECT count(*), max(now()) FROM range(3)", [INPUT, VOLATILE]),
        ("SELECT (SELECT count(*) FROM {t}), (SELECT max(id) FROM range(3))", [LOOKED_UP, INPUT]),
        ("SELECT EXISTS (SELECT 1 FROM {t} t WHERE t.id = r.id) FROM range(3) r", [LOOKED_UP]),
        ("SELECT count(*) FROM range(3) JOIN {t} USING (id)", [INPUT]),
        ("SELECT day, now() FROM {t} UNION SELECT 7, now()", [INPUT, VOLATILE]),
        ("WITH c AS (SELECT id, now() n FROM range(3)) SELECT b.n, a.id FROM c a, c b", [VOLATILE, INPUT]),
        ("SELECT id, id FROM range(3) UNION SELECT id, rand() FROM range(3)", [INPUT, INPUT]),
        ("SELECT id, explode(array(rand())), explode(array(id)) FROM range(3)", [INPUT, VOLATILE, INPUT]),
        ("SELECT a, b, sum(a) FROM (SELECT id a, now() b FROM range(3)) GROUP BY ROLLUP (a, b)",
         [INPUT, VOLATILE, INPUT]),
    ],
)  # fmt: skip
def test_the_origins_of_columns(spark, stored, query, expected):
    assert origins(spark.sql(query.format(t=stored))) == expected


def test_the_origins_of_functions(spark, stored, at):
    def same(batches):
        return batches

    day = spark.udf.register("day_of", lookup_udf(stored, "id", columns="day", **at))
    plain, drawn = F.udf(lambda x: x), F.udf(lambda x: x).asNondeterministic()
    frame = spark.range(3)
    mixed = INPUT | VOLATILE
    assert origins(frame.select(day("id"), F.expr("day_of(id)"), plain("id"), drawn("id"))) == [
        mixed,
        mixed,
        INPUT,
        mixed,
    ]
    assert origins(lookup(frame, stored, "id", **at)) == [INPUT, LOOKED_UP]
    assert origins(extract(spark, stored, **at)) == [SCAN, SCAN]
    assert origins(frame.mapInArrow(same, "id long")) == [INPUT]
    assert origins(frame.withColumn("r", F.rand()).mapInPandas(same, "id long, r double")) == [INPUT, INPUT]
    assert origins(spark.table(stored).mapInPandas(same, "id long, day long")) == [SCAN, SCAN]


def test_a_wide_and_deep_plan_is_traced(spark):
    frame = spark.range(1).selectExpr("id AS `a#1\0`", "now()")
    for number in range(scaled(20, 150)):
        frame = frame.withColumn(f"c{number}", F.lit(number))
    assert origins(frame)[:3] == [INPUT, VOLATILE, CONSTANT]


def save(frame, table, **options):
    frame.write.save(format="crescando", mode="append", table=table, **options)


def create(store, columns):
    store.sql(f"CREATE TABLE {(name := fresh('reruns'))} ({columns})")
    return store.table(name)


@pytest.mark.parametrize("write", scaled([save], [save, load]))
@pytest.mark.parametrize("key", ["PRIMARY KEY", ""])
def test_an_audit_column_hides_no_other_rows(spark, store, at, write, key):
    table = create(store, f"id BIGINT {key}, n BIGINT, loaded TIMESTAMPTZ, lot DOUBLE")

    def run(key, n, **options):
        frame = spark.sql(f"SELECT {key}L AS id, {n}L AS n, now() AS loaded, rand() AS lot")
        write(frame, table.name, job="nightly", **at, **options)

    run(1, 1)
    first = table.select().rows()
    run(1, 1)
    for key, n, options in [(2, 1, {}), (1, 2, {}), *scaled([], [(1, 1, {"may_differ": "nothing"})])]:
        with pytest.raises(REFUSED, match="other rows"):
            run(key, n, **options)
    run(2, 2, may_differ="rows")
    assert table.select().rows() == first


@pytest.mark.parametrize(
    ("key", "query", "is_skipped"),
    [
        ("PRIMARY KEY", "SELECT id, day FROM {t}", True),
        ("PRIMARY KEY", "SELECT id + 10 * day AS id, day FROM {t}", False),
        ("", "SELECT id, day FROM {t}", False),
        ("", "SELECT 7L AS id, day FROM {t}", False),
        ("", "SELECT r.id, day FROM range(3) r JOIN {t} USING (id)", True),
        ("", "SELECT (SELECT max(day) FROM {t}) AS id, bigint(rand()) AS day", False),
        ("", "SELECT 7L AS id, (SELECT sum(day) FROM {t}) AS day", True),
    ],
)
def test_rows_from_the_store_need_a_key_or_another_input(spark, store, at, key, query, is_skipped):
    source, table = Declared(spark, store, at).name, create(store, f"id BIGINT {key}, day BIGINT")
    run = partial(load, table=table.name, job="copy", **at)
    run(spark.sql(query.format(t=source)))
    store.sql(f"UPDATE {source} SET day = day + 1")
    if is_skipped:
        assert run(spark.sql(query.format(t=source))).is_repeat
    else:
        with pytest.raises(JobConflictError, match="other rows"):
            run(spark.sql(query.format(t=source)))


class Stream:
    """A stream with a micro-batch for each file, and a random column."""

    def __init__(self, spark, store, at, folder, route, key="id"):
        self.spark, self.folder, self.route, self.key = spark, folder, route, key
        self.table = create(store, "id BIGINT PRIMARY KEY, lot DOUBLE")
        self.options = {**at, "table": self.table.name}
        (folder / "in").mkdir()

    def put(self, number, key):
        (self.folder / "in" / f"{number}.json").write_text(json.dumps({"id": key}))

    def run(self, checkpoint, **options):
        options |= self.options
        reader = self.spark.readStream.schema("id long").option("maxFilesPerTrigger", 1)
        rows = reader.json(str(self.folder / "in")).selectExpr(f"{self.key} AS id", "rand() AS lot")
        if self.route == "sink":
            writer = rows.writeStream.format("crescando").options(**options)
        else:
            write = {"load": load, "save": save}[self.route]
            writer = rows.writeStream.foreachBatch(lambda batch, n: write(batch, epoch=n, **options))
        query = writer.trigger(availableNow=True).start(checkpointLocation=str(self.folder / checkpoint))
        assert query.awaitTermination(300)

    def forget_commit(self, checkpoint, number):
        for name in (str(number), f".{number}.crc"):
            (self.folder / checkpoint / "commits" / name).unlink(missing_ok=True)


@pytest.mark.parametrize("route", scaled(["sink"], ["sink", "load", "save"]))
def test_the_first_micro_batch_of_a_restarted_stream_is_compared(spark, store, at, tmp_path, route):
    stream = Stream(spark, store, at, tmp_path, route)
    stream.put(0, 0)
    stream.run("first", job="stream")
    stream.run("second", job="stream")
    stream.put(1, 1)
    stream.run("first", job="stream")
    committed = stream.table.select().rows()
    stream.forget_commit("first", 1)
    stream.run("first", job="stream")
    stream.put(1, 2)
    with pytest.raises(PySparkException, match="other rows"):
        stream.run("second", job="stream")
    assert stream.table.select().rows() == committed
    assert len(committed) == 2


@full_only
def test_a_checkpoint_distinguishes_a_replay_from_a_new_micro_batch(spark, store, at, tmp_path):
    stream = Stream(spark, store, at, tmp_path, "sink", key="bigint(rand() * 1e15)")
    stream.put(0, 0)
    stream.run("checkpoint")
    shutil.copytree(tmp_path / "checkpoint", tmp_path / "backup")
    stream.put(1, 1)
    stream.run("checkpoint")
    stream.forget_commit("checkpoint", 1)
    stream.run("checkpoint")
    assert stream.table.count() == 2
    with pytest.raises(PySparkException, match="checkpoint was restored or edited"):
        stream.run("backup")
    stream.run("backup", job="restored")
    assert stream.table.count() == 3


@needs_spark(4, 2)
@pytest.mark.parametrize("route", scaled(["sink"], ["sink", "foreachBatch"]))
def test_a_change_stream_continues_after_a_replay_with_later_changes(spark, store, at, tmp_path, route):
    source, copy = Declared(spark, store, at), create(store, "id BIGINT PRIMARY KEY, day BIGINT")
    options = {**at, "table": copy.name, "write": "upsert", "job": "copy"}

    def run(checkpoint):
        changes = spark.readStream.load(format="crescando", **source.options, changes=True)
        writer = changes.where("_change = 'upsert'").select("id", "day").writeStream
        if route == "sink":
            writer = writer.format("crescando").options(**options)
        else:
            writer = writer.foreachBatch(lambda batch, epoch: load(batch, epoch=epoch, **options))
        query = writer.trigger(availableNow=True).start(checkpointLocation=str(tmp_path / checkpoint))
        assert query.awaitTermination(300)

    run("first")
    for name in ("0", ".0.crc"):
        (tmp_path / "first" / "commits" / name).unlink()
    source.add(7)
    run("first")
    assert dict(copy.select().rows()) == source.stored()
    with pytest.raises(PySparkException, match="other rows"):
        run("second")
