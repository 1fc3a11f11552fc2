"""The sorted partitions of a table have each row once, in the order of a single read."""

import random

import pytest

from crescando.spark import reading
from crescando.spark.options import read_options
from crescando.spark.selection import Selection
from crescando.spark.snapshots import take_snapshot
from tests.scale import scaled
from tests.spark.programs import COLUMNS, create_table

NAMES = ['"{}"'.format(name.replace('"', '""')) for name in COLUMNS]


@pytest.fixture(scope="module")
def postgres(store):
    with store.subsession(dialect="postgres") as session:
        create_table(session, "ordered")
        yield session


@pytest.mark.parametrize("seed", range(scaled(20, 100)))
def test_intervals_cover_the_table(postgres, at, seed, monkeypatch):
    first = NAMES[seed % len(NAMES)]
    others = random.Random(seed).sample([each for each in NAMES if each != first], seed % 5)
    postgres.sql(
        f"CREATE TABLE ordered{seed} AS SELECT {', '.join([first, *others])}, id % 50 AS n FROM ordered"
    )
    snapshot = take_snapshot(read_options({**at, "table": f"ordered{seed}"}))
    source, selection = reading.TableSource(snapshot, None), Selection(columns=("n",), is_ordered=True)
    monkeypatch.setattr(reading, "SORTED_BYTES", 30 * source.row_bytes(snapshot.schema.column_names))
    parts = [source.read(selection, each.interval).rows() for each in source.partitions(selection, None)]
    assert len(parts) > 2
    assert [row for part in parts for row in part] == source.read(selection).rows()
    snapshot.release()
