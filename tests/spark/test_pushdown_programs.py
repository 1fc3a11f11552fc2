"""Generated programs return the same rows from the store as from Parquet."""

import random
from collections import Counter
from contextlib import closing, contextmanager

import numpy as np
import pytest
from pyspark.sql import functions as F  # noqa: N812

from crescando.client.data import sorting
from crescando.spark import extract, reading
from crescando.spark.pushdown import planner, translation
from tests.scale import full_only, scaled
from tests.spark.conftest import settings
from tests.spark.histories import History
from tests.spark.programs import COLUMNS, NUMBERS, Program, column, create_table, rows_of

BATCH = scaled(4, 25)
DECLARED = {"table": "programs"}
ZONES = ["UTC", "America/New_York", "Asia/Kathmandu"]
SOURCES = [{"table": "programs"}] * 3 + [
    {"table": "programs_view"},
    {"query": "SELECT * FROM programs; -- all"},
    {"table": "programs_keyless"},
    {"query": "SELECT * FROM programs WHERE id < 99 UNION ALL SELECT * FROM programs WHERE id >= 99"},
    {"query": "SELECT * FROM programs ORDER BY small"},
    {"query": "SELECT * FROM programs ORDER BY random()"},
]


@pytest.fixture(scope="module")
def parquet(spark, store, at, tmp_path_factory):
    create_table(store, "programs")
    store.sql("CREATE TABLE programs_keyless AS SELECT * FROM programs")
    store.sql("CREATE VIEW programs_view AS SELECT * FROM programs")
    store.sql("CREATE TABLE programs_archive (id bigint PRIMARY KEY)")
    for name in ("programs", "programs_archive"):
        spark.catalog.createTable(name, source="crescando", **at, table=name, lease_s="3600")
    path = str(tmp_path_factory.mktemp("programs") / "rows")
    extract(spark, "programs", **at).coalesce(1).sortWithinPartitions("id").write.parquet(path)
    return spark.read.parquet(path)


@contextmanager
def changed_rows(store, frames):
    """Take the frames' snapshots, and yield a function that changes all rows until the block ends."""
    shifts = []

    def shift(amount=1000):
        shifts.append(amount)
        for name in ("programs", "programs_keyless"):
            store.sql(f"UPDATE {name} SET id = id + ?", (amount,))

    assert {each.count() for each in frames} == {300}
    try:
        yield shift
    finally:
        shift(-sum(shifts))


def differences(spark, store, at, parquet, seeds, monkeypatch, steps):
    """Yield the seeds that fail, and count the `steps` of their histories."""
    # Frames are reused, so that one program's pushdown could leak into the next.
    sources = [*SOURCES, *[DECLARED] * 3]
    drawn = {seed: random.Random(f"source {seed}").randrange(len(sources)) for seed in seeds}
    frames = {
        index: spark.table("programs")
        if sources[index] is DECLARED
        else spark.read.format("crescando").load(**at, **sources[index], lease_s=3600)
        for index in set(drawn.values())
    }
    carried_bytes, task_bytes = planner.CARRIED_BYTES, reading.TASK_BYTES_MIN
    archive = store.table("programs_archive"), at
    with changed_rows(store, frames.values()) as write:
        for seed, index in drawn.items():
            rng = random.Random(f"settings {seed}")
            # The keys take less than 3,000 bytes, and whole rows more.
            monkeypatch.setattr(
                planner, "CARRIED_BYTES", rng.choice([carried_bytes, carried_bytes, 3_000, 200])
            )
            is_divided = rng.random() < 0.5
            monkeypatch.setattr(reading, "TASK_BYTES_MIN", 1 if is_divided else task_bytes)
            chosen = {
                "spark.sql.session.timeZone": rng.choice(ZONES),
                "spark.sql.ansi.enabled": rng.random() < 0.7,
                "spark.sql.codegen.factoryMode": "NO_CODEGEN" if seed % 5 else "FALLBACK",  # It is faster.
                "spark.sql.parquet.filterPushdown": False,  # Parquet's statistics omit NaN.
            }
            with settings(spark, chosen):
                frame = frames[index]
                found, expected = Program(seed).run(frame), Program(seed).run(parquet)
                if found != expected:
                    print(seed, chosen, list(found[1] - expected[1])[:3], list(expected[1] - found[1])[:3])
                    Program(seed).result(frame).explain()
                    yield seed
                history = History(seed, frame)
                failed = history.disagreement(write, archive)
                # The file has one partition, in the order of the key.
                is_like_file = not is_divided and "ORDER BY" not in sources[index].get("query", "")
                if not failed and is_like_file and history.is_portable:
                    history.steps.append("parquet")
                    failed = History(seed, parquet).rows() != history.expected
                steps.update(history.steps)
                if failed:
                    print(seed, sources[index], is_divided, history.steps)
                    yield seed


@pytest.mark.parametrize("first", scaled([4], range(0, 500, BATCH)))
def test_programs_agree(spark, store, at, parquet, first, monkeypatch, caplog):
    pushed, describe = Counter(), planner._Scan._description

    def counted(scan, selection, outcome):
        pushed.update(each.partition(":")[0] for each in [*selection.explained(), outcome])
        return describe(scan, selection, outcome)

    monkeypatch.setattr(planner._Scan, "_description", counted)
    caplog.set_level("INFO", planner.__name__)
    seeds, steps = range(first, first + BATCH), Counter()
    assert list(differences(spark, store, at, parquet, seeds, monkeypatch, steps)) == []
    print(
        steps, pushed, [each.getMessage()[:150] for each in caplog.records if each.name == planner.__name__]
    )
    assert {"PushedFilters", "Rows", "Tasks"} <= pushed.keys()


@pytest.mark.parametrize("planted", scaled([{"<=": "<", ">": ">="}], [{"<=": "<"}]))
def test_a_planted_translation_is_found(spark, store, at, parquet, planted, monkeypatch):
    monkeypatch.setattr(translation, "COMPARISONS", translation.COMPARISONS | planted)
    with closing(differences(spark, store, at, parquet, range(500), monkeypatch, Counter())) as seeds:
        assert next(seeds, None) is not None


def test_a_planted_order_is_found(spark, store, at, parquet, monkeypatch):
    monkeypatch.setattr(planner, "CARRIED_BYTES", 3_000)
    # Only in the driver.
    monkeypatch.setattr(sorting, "sort_order", lambda _, start, stop: np.arange(start, stop))
    frame, archive = spark.table("programs"), (store.table("programs_archive"), at)
    assert any(History(seed, frame).disagreement(lambda: None, archive) for seed in range(30))


@full_only
def test_planted_partitions_are_found(spark, store, at, parquet, monkeypatch):
    monkeypatch.setattr(planner, "CARRIED_BYTES", 3_000)
    monkeypatch.setattr(reading, "TASK_BYTES_MIN", 1)
    monkeypatch.setattr(reading, "interval_sizes", lambda keys, _bounds: [len(keys)])
    frame, archive = spark.table("programs"), (store.table("programs_archive"), at)
    assert any(History(seed, frame).disagreement(lambda: None, archive) for seed in range(30))


@full_only
@pytest.mark.parametrize("source", [SOURCES[0], SOURCES[4]])
@pytest.mark.parametrize("name", COLUMNS)
def test_every_aggregate_of_every_type_agrees(spark, at, parquet, name, source):
    frame, value = spark.read.format("crescando").load(**at, **source), column(name)
    totals = [F.min(value), F.max(value), F.count(value), *[F.sum(value)] * (name in NUMBERS)]
    for query in (
        lambda rows: rows.groupBy("small", "medium").agg(*totals),
        lambda rows: rows.where("id < 0").agg(*totals),
        lambda rows: rows.groupBy(value).agg(F.avg("single"), F.avg("large"), F.count_distinct(value)),
    ):
        assert rows_of(query(frame)) == rows_of(query(parquet))
