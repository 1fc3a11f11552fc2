"""Every option with a predicate, and every form of an overwrite, follows the session's time zone."""

import pytest
from pyspark.errors import PySparkException
from pyspark.sql import functions as F  # noqa: N812

from crescando.errors import JobConflictError, StatementError
from crescando.spark import extract, load
from tests.scale import full_only, scaled
from tests.spark.conftest import PATIENCE_S, needs_spark, settings
from tests.spark.declared import Declared, clause, ids
from tests.spark.tables import fresh

ZONE, DYNAMIC = "spark.sql.session.timeZone", "spark.sql.sources.partitionOverwriteMode"

DAY = "ts >= '2026-03-02' AND ts < '2026-03-03'"
"""The rows 1 and 2 in Berlin, but 2 and 3 in UTC."""


class Visits:
    """Three rows around one day."""

    def __init__(self, spark, store, at):
        self.spark, self.store, self.name = spark, store, fresh("visits")
        self.options = {**at, "table": self.name}
        store.sql(f"CREATE TABLE {self.name} (id bigint PRIMARY KEY, ts timestamptz)")
        store.sql(
            f"INSERT INTO {self.name} VALUES "
            "(1, '2026-03-01 23:30:00Z'), (2, '2026-03-02 11:00:00Z'), (3, '2026-03-02 23:30:00Z')"
        )

    def declare(self, kind="TABLE", **options):
        self.spark.sql(
            f"CREATE {kind} {self.name} USING crescando OPTIONS ({clause(self.options | options)})"
        )
        return self.name

    def new(self):
        return self.spark.sql(f"SELECT {NEW}")

    def read(self, **options):
        return self.spark.read.load(format="crescando", **self.options | options)

    def stored(self):
        return sorted(key for (key,) in self.store.table(self.name).select("id").rows())


NEW = "9L AS id, TIMESTAMP '2026-03-02 12:00:00Z' AS ts"


@pytest.fixture
def visits(spark, store, at):
    with settings(spark, {ZONE: "Europe/Berlin", DYNAMIC: "dynamic"}):
        yield Visits(spark, store, at)


def writer(visits):
    return visits.new().write.format("crescando").mode("overwrite")


def in_sql(statement, kind="TABLE"):
    return lambda t, where: t.spark.sql(statement.format(t.declare(kind), where) + f" SELECT {NEW}")


OVERWRITES = {
    "save": lambda t, where: writer(t).save(**t.options, replace_where=where),
    "replace where": in_sql("INSERT INTO {} REPLACE WHERE {}"),
    "option": in_sql("INSERT OVERWRITE {} WITH ('replace_where' = \"{}\")"),
    "view": in_sql("INSERT INTO {} REPLACE WHERE {}", "TEMPORARY VIEW"),
    "insertInto": lambda t, where: writer(t).option("replace_where", where).insertInto(t.declare()),
    "saveAsTable": lambda t, where: writer(t).saveAsTable(t.declare(), replace_where=where),
    "writeTo": lambda t, where: t.new().writeTo(t.declare()).overwrite(F.expr(where)),
    "partitions": lambda t, where: (
        t.new().writeTo(t.declare()).option("replace_where", where).overwritePartitions()
    ),
    "declared": lambda t, where: (
        t.new().writeTo(t.declare(where="id > 0")).overwrite(F.expr(where) | (F.col("id") < 0))
    ),
}


def test_the_functions_follow_the_zone(visits):
    assert ids(extract(visits.spark, where=DAY, **visits.options)) == [1, 2]
    load(visits.new(), **visits.options, replace_where='to_date(ts) <=> "2026-03-02"')
    assert visits.stored() == [3, 9]


@needs_spark(4, 1)
@pytest.mark.parametrize("route", scaled(["replace where", "saveAsTable"], OVERWRITES))
def test_an_overwrite_replaces_the_sessions_day(visits, route):
    OVERWRITES[route](visits, DAY)
    assert visits.stored() == [3, 9]
    if route != "save":
        assert ids(visits.spark.table(visits.name)) == [3, 9]


@full_only
@needs_spark(4, 1)
@pytest.mark.parametrize("kind", ["TABLE", "TEMPORARY VIEW"])
def test_a_condition_keeps_the_declared_predicate_and_the_options(visits, kind):
    name = visits.declare(kind, where="id > 1")
    statement = f"INSERT INTO {name} WITH ('job' = 'reload') REPLACE WHERE {{}} SELECT {NEW}"
    visits.spark.sql(statement.format(DAY))
    assert visits.stored() == [1, 3, 9]
    visits.store.sql(f"DELETE FROM {name} WHERE id = 9")
    visits.spark.sql(statement.format(DAY))
    with pytest.raises(PySparkException, match="another mode"):
        visits.spark.sql(statement.format("id > 0"))
    assert visits.stored() == [1, 3]


@needs_spark(4, 1)
def test_a_frame_keeps_the_zone_in_which_it_was_created(visits):
    frame = visits.read(where="to_date(ts) = '2026-03-02'", columns="id")
    visits.spark.conf.set(ZONE, "UTC")
    assert ids(frame) == [1, 2]


@full_only
@needs_spark(4, 1)
def test_a_declaration_and_a_query_follow_the_zone_of_each_statement(visits, at):
    visits.spark.catalog.createTable(visits.name, source="crescando", **visits.options, where=DAY)
    query = visits.spark.read.format("crescando").options(**at, query=f"SELECT * FROM {visits.name}")
    query = query.option("where", "date(ts) = '2026-03-02'")
    for zone, expected in [("Europe/Berlin", [1, 2]), ("UTC", [2, 3])]:
        visits.spark.conf.set(ZONE, zone)
        assert ids(visits.spark.table(visits.name)) == ids(query.load()) == expected


def drained(stream, tmp_path):
    query = stream.trigger(availableNow=True).start(checkpointLocation=str(tmp_path / fresh("checkpoint")))
    assert query.awaitTermination(int(PATIENCE_S))


def streamed(visits, tmp_path, where):
    changes = visits.spark.readStream.load(format="crescando", **visits.options, changes=True, where=where)
    name = fresh("changes")
    drained(changes.where("id IS NOT NULL").writeStream.format("memory").queryName(name), tmp_path)
    return ids(visits.spark.table(name).select("id"))


@full_only
@needs_spark(4, 2)
def test_a_streaming_read_follows_the_zone(visits, tmp_path):
    assert streamed(visits, tmp_path, "to_date(ts) = '2026-03-02'") == [1, 2]


@full_only
@needs_spark(4, 1)
def test_a_streaming_write_follows_the_zone(visits, tmp_path):
    visits.new().write.parquet(str(tmp_path / "in"))
    stream = visits.spark.readStream.schema("id long, ts timestamp").parquet(str(tmp_path / "in"))
    latest = stream.groupBy("id").agg(F.max("ts").alias("ts")).writeStream.outputMode("complete")
    drained(latest.format("crescando").options(**visits.options, replace_where=DAY), tmp_path)
    assert visits.stored() == [3, 9]


@full_only
@needs_spark(4, 2)
def test_without_pushdown_a_predicate_that_depends_on_the_zone_needs_utc(spark, store, at, tmp_path):
    visits = Visits(spark.newSession(), store, at)
    visits.spark.conf.set(ZONE, "Europe/Berlin")
    for use in (
        lambda: ids(visits.read(where=DAY)),
        lambda: streamed(visits, tmp_path, "ts < '2000-01-01'"),
        lambda: OVERWRITES["save"](visits, DAY),
        lambda: (
            visits.new()
            .limit(0)
            .write.save(None, "crescando", "overwrite", **visits.options, replace_where=DAY)
        ),
    ):
        with pytest.raises(Exception, match="time zone, which is Europe/Berlin"):
            use()
    assert ids(visits.read(where="ts < '2026-03-02 00:00:00Z'")) == [1]
    visits.spark.conf.set(ZONE, "UTC")
    assert ids(visits.read(where=DAY)) == streamed(visits, tmp_path, DAY) == [2, 3]
    OVERWRITES["save"](visits, DAY)
    assert visits.stored() == [1, 9]


@pytest.mark.parametrize(
    "where", scaled(["id / 9 = 1"], [DAY, "id / 9 = 1", "id = 9 OR ts > now() + interval 1 day"])
)
def test_a_job_that_committed_its_predicate_untranslated_is_recognized(spark, store, at, where):
    visits = Visits(spark, store, at)
    earlier = store.begin_load(visits.name, job="reload", write="overwrite", replace_where=where)
    with store.stage(earlier.ticket, 0, 0) as part:
        part.write({"id": [9], "ts": ["2026-03-02 12:00:00Z"]})
        earlier.commit([part.finish()])
    assert load(visits.new(), **visits.options, job="reload", replace_where=where).is_repeat


@full_only
def test_a_rerun_may_have_another_time_but_no_other_day(visits):
    recent = "id = 9 OR ts > now() + INTERVAL 1 DAY"
    for job, where in [("recent", recent), ("day", DAY)]:
        assert not load(visits.new(), **visits.options, job=job, replace_where=where).is_repeat
        assert load(visits.new(), **visits.options, job=job, replace_where=where).is_repeat
    visits.spark.conf.set(ZONE, "UTC")
    with pytest.raises(JobConflictError):
        load(visits.new(), **visits.options, job="day", replace_where=DAY)


def test_a_refused_predicate_leaves_no_table_or_column(visits):
    name, frame = fresh("never"), visits.new().withColumn("more", F.lit(1))
    options = visits.options | {"table": name, "create_table": True, "primary_key": "id"}
    with pytest.raises(StatementError, match="tss"):
        load(frame, **options, replace_where="tss > '2026-03-02'")
    with pytest.raises(StatementError, match="random value"):
        load(frame, **visits.options, add_columns=True, replace_where="more > random()")
    assert name not in visits.store.tables()
    assert visits.store.table(visits.name).schema.column_names == ("id", "ts")


@full_only
@needs_spark(4, 1)
def test_a_refused_write_leaves_the_catalog_as_it_was(spark, store, at):
    table, foreign, missing = Declared(spark, store, at), fresh("parquet"), fresh("missing")
    frame = spark.sql("SELECT 7L AS id, 1L AS day")
    frame.write.saveAsTable(foreign)
    replacing = frame.writeTo(table.name).using("crescando")

    def save(name, **options):
        frame.write.saveAsTable(name, "crescando", "overwrite", **options)

    frame.createOrReplaceTempView("new")
    for write, problem in [
        (lambda: save(table.name), "confirm_overwrite"),
        (lambda: replacing.option("replace_where", "day = 2").replace(), "does not match"),
        (lambda: spark.sql(f"REPLACE TABLE {table.name} USING crescando AS TABLE new"), "confirm_overwrite"),
        (lambda: frame.writeTo(table.name).overwrite(F.hash("day") == 1), "cannot evaluate"),
        (lambda: save(foreign, **table.options), "another format"),
        (lambda: frame.writeTo(foreign).using("crescando").createOrReplace(), "another format"),
        (lambda: save(missing, **table.options, replace_where="dya = 1"), "dya"),
        (lambda: save(table.name, table="other"), "not declared for table 'other'"),
    ]:
        with pytest.raises(PySparkException, match=problem):
            write()
    assert ids(spark.table(table.name)) == list(range(6))
    assert ids(spark.table(foreign)) == [7]
    assert not spark.catalog.tableExists(missing)
