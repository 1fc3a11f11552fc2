"""The sorted partitions of a table have each row once, in the order of a single read."""

import random

import pytest
from msgspec.structs import replace

from crescando.spark import reading
from crescando.spark.options import read_options
from crescando.spark.selection import Selection
from crescando.spark.snapshots import take_snapshot
from tests.scale import scaled
from tests.spark.programs import COLUMNS, create_table

NAMES = ['"{}"'.format(name.replace('"', '""')) for name in COLUMNS]


@pytest.fixture(autouse=True)
def small_partitions(monkeypatch):
    monkeypatch.setattr(reading, "TASK_BYTES_MIN", 1)


@pytest.fixture(scope="module", autouse=True)
def ordered(store):
    create_table(store, "ordered")


@pytest.mark.parametrize("seed", range(scaled(20, 100)))
def test_intervals_cover_the_table(store, at, seed):
    first = NAMES[seed % len(NAMES)]
    others = random.Random(seed).sample([each for each in NAMES if each != first], seed % 5)
    store.sql(
        f"CREATE TABLE ordered{seed} AS SELECT {', '.join([first, *others])}, id % 50 AS n FROM ordered"
    )
    check_partitions(at, f"ordered{seed}")


@pytest.mark.parametrize("kind", ["date", "timestamp", "timestamptz"])
def test_extreme_keys(store, at, kind):
    values = "(ARRAY[NULL, '0001-01-01', '2024-01-01', '9999-12-31', '1582-10-10'])[id % 5 + 1]"
    store.sql(f"CREATE TABLE ends_{kind} AS SELECT {values}::{kind} AS at, id AS n FROM ordered")
    check_partitions(at, f"ends_{kind}")


def check_partitions(at, table):
    """Compare the tasks' partitions with those of the driver, and their order with that of the store."""
    snapshot = replace(take_snapshot(read_options({**at, "table": table})), parallelism=7)
    source, selection = reading.TableSource(snapshot, None), Selection(columns=("n",))
    parts = [each.keys_and_rows()[1].rows() for each in source.partitions(selection)]
    whole, sizes = source.rows(selection)
    assert len(parts) > 2
    assert sizes == list(map(len, parts))
    assert [row for part in parts for row in part] == whole.rows()
    assert source.rows(Selection(columns=("n",), limit=170))[0].rows() == whole.rows()[:170]
    snapshot.release()
    return sizes


def test_a_table_whose_keys_have_moved_is_divided_anew(store, at):
    store.sql("CREATE TABLE moving AS SELECT id AS n FROM ordered")
    sizes = check_partitions(at, "moving")
    store.sql("DELETE FROM moving WHERE n < 3")
    assert check_partitions(at, "moving") == [sizes[0] - 3, *sizes[1:]]
    store.sql("UPDATE moving SET n = n + 1000")
    assert set(check_partitions(at, "moving")) == {42, 43}


def test_a_partition_key_limits_the_ranges(at):
    snapshot = take_snapshot(read_options({**at, "table": "ordered"}))
    for where, n_ranges in [("small = 7", 3), ("id = 7", 1)]:
        partitions = reading.TableSource(snapshot, where).partitions(Selection(columns=("id",)))
        assert {len(each.parts) for each in partitions} == {n_ranges}
    snapshot.release()
