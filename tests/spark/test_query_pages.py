"""A task reads a query in pages and in intervals. This needs no Spark session."""

import random
from datetime import UTC, date, datetime
from decimal import Decimal

import pytest

from crescando.spark import query_source
from crescando.spark.options import read_options
from crescando.spark.selection import Selection
from crescando.spark.snapshots import take_snapshot
from tests.spark.tables import fresh
from tests.tiny_pages import tiny_pages

COLUMNS = {
    "s text": ["", "a", "é", "it's", "Z"],
    "d date": [date(1, 1, 1), date(2024, 2, 29)],
    "m decimal(12,5)": [Decimal("-0.00001"), Decimal("1.50000")],
    "t timestamptz": [datetime(2024, 1, 1, 0, 0, 0, 1, UTC), datetime(1969, 1, 1, tzinfo=UTC)],
    "n bigint": [-(2**63), 0, 2**63 - 1],
    "x double": [-1.5, 2.0],
}
NAMES = tuple(each.split()[0] for each in COLUMNS)


@pytest.fixture(scope="module")
def table(store):
    name, rng = fresh("paged"), random.Random(0)
    store.sql(f"CREATE TABLE {name} ({', '.join(COLUMNS)})")
    rows = [tuple(rng.choice([None, *values]) for values in COLUMNS.values()) for _ in range(400)]
    store.table(name).insert(rows).result()
    return name


def partition_of(at, query, **options):
    snapshot = take_snapshot(read_options({**at, "query": query, **options}))
    (partition,) = query_source.QuerySource(snapshot, None).partitions(Selection(columns=NAMES))
    return partition


def rows_of(partition):
    batches = list(partition.batches(partition.answer().to_arrow().schema))
    assert len(batches) > 1
    return [tuple(row.values()) for batch in batches for row in batch.to_pylist()]


def test_intervals_keep_the_order_of_a_query(store, at, table, monkeypatch):
    monkeypatch.setattr(query_source, "SORTED_VALUES", 50 * len(NAMES))
    monkeypatch.setattr(query_source, "SAMPLES_PER_INTERVAL", 20)
    order = ", ".join(f"{name} NULLS FIRST" for name in NAMES)

    found = rows_of(partition_of(at, f"SELECT * FROM {table}"))

    assert found == store.sql(f"SELECT * FROM {table} ORDER BY {order}").rows()
    # Each interval would be taken from another run, with other rows.
    assert not partition_of(at, f"SELECT * FROM {table} LIMIT 300", rerun=True).interval_keys


@pytest.mark.parametrize("ending", ["ORDER BY n", "WHERE random() < 2"])
def test_a_sorted_or_kept_result_is_read_in_pages(store, at, table, ending):
    with tiny_pages():
        found = rows_of(partition_of(at, f"SELECT * FROM {table} {ending}"))

    expected = store.table(table).select().to_arrow().to_pylist()
    assert sorted(map(repr, found)) == sorted(repr(tuple(row.values())) for row in expected)


def test_a_large_kept_result_is_read_from_its_file(at, table, monkeypatch, tmp_path):
    def ship(chunks):
        (tmp_path / "kept").write_bytes(b"".join(chunks))
        return tmp_path / "kept"

    monkeypatch.setattr(query_source, "KEPT_BYTES", 1_000)
    monkeypatch.setattr(query_source, "can_ship", lambda: True)
    monkeypatch.setattr(query_source, "ship", ship)
    monkeypatch.setattr(query_source, "shipped_file", tmp_path.joinpath)
    with tiny_pages():
        partition = partition_of(at, f"SELECT * FROM {table} WHERE random() < 2")

    assert partition.result == query_source.KeptResult(400, file="kept")
    assert len(rows_of(partition)) == 400
