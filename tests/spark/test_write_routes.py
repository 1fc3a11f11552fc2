"""Every way to write a declared table or view applies its options, or refuses them."""

from functools import partial

import pytest
from pyspark.errors import PySparkException
from pyspark.sql import functions as F  # noqa: N812

from crescando.errors import JobConflictError
from crescando.spark import load
from tests.scale import full_only, scaled
from tests.spark.declared import Declared, clause

BEFORE = {key: key % 3 for key in range(6)}


@pytest.fixture
def declare(spark, store, at):
    return partial(Declared, spark, store, at)


def rows(spark, values):
    return spark.sql(f"SELECT bigint(id) AS id, bigint(day) AS day FROM VALUES {values} AS t (id, day)")


def in_sql(statement):
    def run(frame, name, options):
        frame.createOrReplaceTempView("new")
        frame.sparkSession.sql(statement.format(name=name, options=f"WITH ({clause(options)})"))

    return run


APPENDS = {
    "insertInto": lambda frame, name, options: frame.write.options(**options).insertInto(name),
    "format": lambda frame, name, options: (
        frame.write.format("crescando").options(**options).insertInto(name)
    ),
    "saveAsTable": lambda frame, name, options: frame.write.saveAsTable(
        name, "crescando", "append", **options
    ),
    "writeTo": lambda frame, name, options: frame.writeTo(name).options(**options).append(),
    "sql": in_sql("INSERT INTO {name} {options} SELECT * FROM new"),
    "cte": in_sql("WITH c AS (SELECT * FROM new) INSERT INTO {name} {options} SELECT * FROM c"),
    "identifier": in_sql("INSERT INTO IDENTIFIER('{name}' || '') {options} SELECT * FROM new"),
    "multiple": in_sql(
        "FROM new INSERT INTO {name} SELECT * WHERE id < 0 INSERT INTO {name} {options} SELECT *"
    ),
}
OVERWRITES = {
    "sql": in_sql("INSERT OVERWRITE {name} {options} SELECT * FROM new"),
    "insertInto": lambda frame, name, options: frame.write.options(**options).insertInto(name, True),
    "writeTo": lambda frame, name, options: frame.writeTo(name).options(**options).overwrite(F.lit(True)),
    "option": lambda frame, name, options: frame.writeTo(name).options(**options, write="overwrite").append(),
}
ROUTES = [("TABLE", each) for each in APPENDS] + [
    (kind, each)
    for kind in ("TEMPORARY VIEW", "FRAME")
    for each in APPENDS
    if each not in ("format", "saveAsTable")
]


@pytest.mark.parametrize(("kind", "route"), scaled([("TABLE", "insertInto")], ROUTES))
def test_an_update_inserts_nothing(spark, declare, kind, route):
    table = declare(kind)
    APPENDS[route](rows(spark, "(1, 9), (7, 9)"), table.name, {"WRITE": "update"})
    assert table.stored() == BEFORE | {1: 9}


def test_pushed_groups_are_written_to_a_key(spark, declare):
    table = declare()
    groups = f"SELECT id, count(*) FROM {table.name} GROUP BY id"
    spark.sql(f"INSERT INTO {table.name} WITH ('write' = 'update') {groups}")
    assert table.stored() == dict.fromkeys(BEFORE, 1)


@full_only
def test_options_that_cannot_apply_are_refused(spark, declare):
    table, frame = declare(), rows(spark, "(7, 9)")
    with pytest.raises(PySparkException, match="unknown option 'wrte'"):
        frame.write.option("wrte", "update").insertInto(table.name)
    with pytest.raises(PySparkException, match="format"):
        frame.write.saveAsTable(table.name, mode="append", write="update")
    frame.write.insertInto(table.name)
    assert table.stored() == BEFORE | {7: 9}


@full_only
def test_a_stream_has_the_declared_options_and_its_own(spark, declare, tmp_path):
    table = declare()
    rows(spark, "(1, 9), (7, 9)").write.parquet(str(tmp_path / "in"))
    writer = spark.readStream.schema("id long, day long").parquet(str(tmp_path / "in")).writeStream
    writer = writer.options(write="update", checkpointLocation=str(tmp_path / "checkpoint"))
    assert writer.trigger(availableNow=True).toTable(table.name).awaitTermination(120)
    assert table.stored() == BEFORE | {1: 9}


@pytest.mark.parametrize("kind", scaled(["TABLE"], ["TABLE", "TEMPORARY VIEW"]))
@pytest.mark.parametrize("route", scaled(["sql"], OVERWRITES))
def test_an_overwrite_spares_the_rows_outside_the_declaration(spark, declare, kind, route):
    table = declare(kind, where="day = 1")
    OVERWRITES[route](rows(spark, "(1, 1), (7, 1)"), table.name, {"confirm_overwrite": table.name})
    assert sorted(table.stored()) == [0, 1, 2, 3, 5, 7]


@full_only
def test_replace_where_is_one_load_that_a_rerun_skips(spark, declare):
    table = declare()
    options = {**table.options, "replace_where": "day = 1", "job": "reload"}
    frame = rows(spark, "(1, 1), (7, 1)")
    outcome = load(frame, **options | {"timeout_s": float(options["timeout_s"])})
    assert (outcome.deleted, outcome.inserted) == (2, 2)
    assert sorted(table.stored()) == [0, 1, 2, 3, 5, 7]
    table.store.sql(f"DELETE FROM {table.name} WHERE id = 7")
    frame.write.format("crescando").options(**options).save(mode="overwrite")
    assert sorted(table.stored()) == [0, 1, 2, 3, 5]


@full_only
def test_each_micro_batch_replaces_the_matching_rows(spark, declare, tmp_path):
    table = declare()
    rows(spark, "(7, 1), (8, 1), (8, 1)").write.parquet(str(tmp_path / "in"))
    stream = spark.readStream.schema("id long, day long").parquet(str(tmp_path / "in"))
    writer = stream.groupBy("id").agg(F.max("day").alias("day")).writeStream.format("crescando")
    writer = writer.options(**table.options, replace_where="day = 1", checkpointLocation=str(tmp_path / "at"))
    assert writer.outputMode("complete").trigger(availableNow=True).start().awaitTermination(120)
    assert sorted(table.stored()) == [0, 2, 3, 5, 7, 8]


@full_only
def test_an_overwrite_that_would_reach_other_rows_is_refused(spark, declare):
    table = declare(where="day = 1")
    options = {**table.options, "confirm_overwrite": table.name}
    for values, problem in [("(7, 2)", "does not match"), ("(0, 1)", "key")]:
        with pytest.raises(PySparkException, match=problem):
            OVERWRITES["sql"](rows(spark, values), table.name, options)
    with pytest.raises(PySparkException, match="would overwrite all of table"):
        rows(spark, "(7, 1)").write.saveAsTable(table.name, "crescando", "overwrite", **options)
    assert table.stored() == BEFORE


@full_only
@pytest.mark.parametrize("row", ["VALUES (7, 1)", "SELECT 7L AS id, 1L AS day"])
def test_an_overwrite_without_pushdown_spares_the_other_rows(spark, declare, row):
    table = declare(where="day = 1")
    options = {**table.options, "confirm_overwrite": table.name}
    frame = spark.newSession().sql(row)
    with pytest.raises(PySparkException, match="repeat it as the option replace_where"):
        OVERWRITES["sql"](frame, table.name, options)
    OVERWRITES["sql"](frame, table.name, options | {"replace_where": "day = 1"})
    assert sorted(table.stored()) == [0, 2, 3, 5, 7]


def test_another_write_under_a_job_name_is_refused(spark, declare, caplog):
    table = declare()
    write = partial(load, **table.options, job="nightly", epoch=2)
    write(rows(spark, "(7, 1)"))
    assert write(rows(spark, "(7, 1)")).is_repeat
    assert "is skipped" in caplog.text
    with pytest.raises(JobConflictError, match="other rows"):
        write(rows(spark, "(8, 1)"))
    with pytest.raises(JobConflictError, match="another mode"):
        write(spark.range(1), write="delete")
    assert table.stored() == BEFORE | {7: 1}
