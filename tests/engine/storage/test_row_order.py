"""Rows keep their order of arrival on every path, so that a short period reads few of them."""

import numpy as np
import pytest

import crescando
from crescando.client.bulk import chunks
from crescando.engine.scan.match import monotonic, sampling
from crescando.engine.storage import segment_set, zones
from crescando.errors import ReadFailedError
from tests.engine.scan.programs.harness import in_cycles
from tests.scale import quick_cover

N_ROWS, ZONE_ROWS = 30_000, 64


@pytest.fixture(autouse=True)
def small_units(monkeypatch):
    monkeypatch.setattr(zones, "ZONE_ROWS", ZONE_ROWS)
    monkeypatch.setattr(zones, "STRAYS_MAX", 8)
    monkeypatch.setattr(sampling, "ZONED_ROWS_MIN", 0)
    monkeypatch.setattr(segment_set, "SMALL_ROWS", 4_096)
    monkeypatch.setattr(chunks, "ROWS_MAX", 1_000)
    with in_cycles():  # The size of a zone is compiled into the kernel of prepared programs.
        yield


def create(store, key="PRIMARY KEY"):
    store.sql(f"CREATE TABLE t (id bigint {key}, n bigint, at timestamp)")
    return store.table("t")


def events(start=0, stop=N_ROWS):
    """Return one event an hour, with keys in no order."""
    n = np.arange(start, stop)
    return {"id": n * 2_654_435_761 % 2**32, "n": n, "at": n.astype("datetime64[h]").astype("datetime64[us]")}


def zones_read(store, sql, expected):
    def n_scanned():
        return sum(each.get("rows_scanned", 0) for each in store.cluster.statistics().values())

    before = n_scanned()
    assert store.sql(sql).rows() == expected
    return (n_scanned() - before) / ZONE_ROWS


def is_ordered(store, n_ranges=1, n_rows=100):
    sql = "SELECT count(*) FROM t WHERE n BETWEEN {} AND {}"
    found = [zones_read(store, sql.format(x, x + 99), [(n_rows,)]) for x in (100, 12_000, N_ROWS - 100)]
    return all(0 < each <= 2 + 3 * n_ranges for each in found)


def by_insert(store, table):
    table.insert(events()).result()


def by_small_inserts(store, table):
    for start in range(0, N_ROWS, 600):
        table.insert(events(start, start + 600)).result()


def by_upsert(store, table):
    table.insert(events(0, 1)).result()
    table.upsert(events()).result()


def by_load(store, table):
    with store.begin_load("t", job="load") as load, store.stage(load.ticket, 0, attempt=0) as part:
        part.write(events())
        load.commit([part.finish()])


def by_transaction(store, table):
    with store.write_batch() as transaction:
        transaction.table("t").insert(events())


def by_query(store, table):
    store.create_table("source", like=events(), primary_key="id").insert(events()).result()
    store.sql("INSERT INTO t SELECT * FROM source ORDER BY n")


@quick_cover
@pytest.mark.parametrize("storages", [1, 3])
@pytest.mark.parametrize("write", [by_insert, by_small_inserts, by_upsert, by_load, by_transaction, by_query])
def test_writes(write, storages):
    with crescando.open(storages=storages) as store:
        write(store, create(store))

        assert is_ordered(store, storages)


@pytest.mark.parametrize("write", [by_insert, by_load])
def test_a_table_without_a_key(write):
    with crescando.open(storages=2) as store:
        write(store, create(store, ""))

        assert is_ordered(store, 2)


def test_shuffled_rows_are_noticed():
    with crescando.open() as store:
        order = events()["id"].argsort()
        create(store).insert({name: values[order] for name, values in events().items()}).result()

        assert not is_ordered(store)


def test_compaction_and_a_changed_column_type():
    with crescando.open() as store:
        by_small_inserts(store, create(store))
        store.sql("DELETE FROM t WHERE n % 5 > 0")
        assert is_ordered(store, n_rows=20)

        store.sql("ALTER TABLE t ALTER n TYPE integer")
        assert is_ordered(store, n_rows=20)


def test_moves():
    with crescando.open(storages=2) as store:
        by_insert(store, create(store))
        added = store.cluster.start_storage()
        store.cluster.expand().result(120)
        assert is_ordered(store, 3)

        store.cluster.contract(added).result(120)
        assert is_ordered(store, 3)


@pytest.mark.parametrize("storages", [1, 2])
def test_reopening(tmp_path, storages):
    with crescando.open(tmp_path, storages=storages) as store:
        create(store).insert(events(0, 20_000)).result()
        store.cluster.checkpoint()
        store.table("t").insert(events(20_000)).result()
    with crescando.open(tmp_path, storages=storages) as store:
        assert is_ordered(store, storages)


@pytest.fixture
def with_strays():
    """Every zone has an event of 1960."""
    with crescando.open() as store:
        by_insert(store, create(store))
        store.sql("UPDATE t SET at = '1960-01-01' WHERE n % 48 = 1")
        yield store


def test_filters_skip_zones_despite_stray_rows(with_strays):
    for where, n_rows in {
        "date(at) = '1970-01-04'": 24,
        "at::date BETWEEN '1970-01-04' AND '1970-01-05'": 47,
        "date_trunc('day', at) = '1970-01-04'": 24,
        f"n IN {(*range(128), *range(6_400, 6_572))}": 300,
    }.items():
        assert 0 < zones_read(with_strays, f"SELECT count(*) FROM t WHERE {where}", [(n_rows,)]) <= 5, where


@pytest.mark.parametrize("zone", ["Europe/Paris", "America/New_York"])
def test_growing_expressions_skip_zones(with_strays, zone, monkeypatch):
    with_strays.sql(f"SET timezone = '{zone}'")
    for where in (
        "extract(epoch FROM at) BETWEEN 8640000 AND 8726400",
        "date_part('year', at) = 1973",
        "at BETWEEN timestamptz '1971-10-31 05:00Z' AND timestamptz '1971-10-31 07:00Z'",
        "at BETWEEN timestamptz '1971-04-25 07:30Z' AND timestamptz '1971-04-25 12:00Z'",
        "at + interval '1 day' > '1973-06-01'",
        "at + interval '1 month' = '1971-02-28 03:00'",
        "at::timestamptz - interval '1 month' BETWEEN '1973-02-28 22:00' AND '1973-02-28 23:00'",
        "date_trunc('month', at::timestamptz) = '1972-04-01'",
    ):
        sql = f"SELECT count(*), sum(n) FROM t WHERE {where}"
        with monkeypatch.context() as patch:
            patch.setattr(monotonic, "SETBACK_DAYS", {})
            expected = with_strays.sql(sql).rows()
        assert 0 < expected[0][0] / ZONE_ROWS <= zones_read(with_strays, sql, expected) < 70, where


def test_a_growing_expression_that_fails_on_some_row_skips_nothing(with_strays):
    with_strays.sql("UPDATE t SET at = '9999-12-20' WHERE n >= 29000")

    with pytest.raises(ReadFailedError):
        with_strays.sql("SELECT count(*) FROM t WHERE at + interval '20 days' < '1970-03-01'")
