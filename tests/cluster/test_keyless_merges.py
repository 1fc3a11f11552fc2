"""Merges find the rows of a table without a primary key by its hidden key, under every placement."""

import shutil
from collections import Counter

import numpy as np
import pytest

import crescando
from crescando.compute.statement.row_keys import row_key_columns, with_row_key
from crescando.errors import StatementError
from crescando.schema import (
    ColumnDef,
    DataType,
    RangePartition,
    ReferencePartition,
    TableSchema,
    select_partition,
)
from crescando.spec import ClusterSpec
from tests.branches import all_large
from tests.client.backend import AlteredCatalog
from tests.cluster.test_merges import is_tidy, merges  # noqa: F401
from tests.scale import quick_cases

pytestmark = pytest.mark.real_thresholds


class ByRemainder:
    def positions(self, column):
        return [key % 4 << 62 for key in column.tolist()]


PLACEMENTS = {
    "random": {"partition_key": ""},
    "hash": {"partition_key": "kind"},
    "range": {"partition_key": "kind", "partition": RangePartition(0, 9)},
    "reference": {"partition_key": "", "partition": ReferencePartition()},
    "plug-in": {"partition_key": "kind", "partition": select_partition(ByRemainder)},
}

WRITES = (
    "UPDATE bag SET n = bag.n + s.n, name = 'joined' FROM s WHERE s.kind = bag.kind",
    "DELETE FROM bag USING s WHERE s.kind = bag.kind AND bag.n % 5 = 1 RETURNING bag.*",
    "UPDATE bag SET kind = kind + 1 WHERE n % 2 = 0",
    "INSERT INTO bag SELECT kind, n, name FROM bag WHERE n < 3 RETURNING n",
    "UPDATE bag SET n = doubled(n) WHERE kind IN (SELECT kind FROM s)",
    "UPDATE bag SET name = 'self' FROM bag AS o WHERE o.n = bag.kind AND o.kind IS NULL",
    """MERGE INTO bag USING s ON s.kind = bag.kind + 6 WHEN MATCHED AND bag.n = 0 THEN DELETE
        WHEN MATCHED THEN UPDATE SET n = bag.n + 1 WHEN NOT MATCHED THEN INSERT VALUES (s.kind, s.n, NULL)""",
)


@pytest.fixture(autouse=True, scope="module")
def doubled():
    crescando.create_function("doubled", lambda n: 2 * n, ["int64"], "int64")
    yield
    crescando.drop_function("doubled")


def filled(store, placement):
    """Add equal rows in each way that assigns hidden keys."""
    columns = (*(ColumnDef(x, DataType.INT64) for x in ("kind", "n")), ColumnDef("name", DataType.STRING))
    store.create_table(TableSchema("bag", columns, **PLACEMENTS[placement]))
    bag = store.table("bag")
    numbers = np.arange(120)
    bag.insert({"kind": numbers % 8, "n": numbers % 6}).result()
    store.sql("INSERT INTO bag VALUES (1, 1, NULL), (1, 1, NULL), (NULL, 3, 'x')")
    with store.begin() as transaction:
        transaction.sql("SELECT count(*) FROM bag")
        transaction.sql("INSERT INTO bag VALUES (1, 1, NULL), (NULL, 3, 'x')")
        transaction.sql("UPDATE bag SET name = 'seen' WHERE n = 2")
        transaction.sql("INSERT INTO bag VALUES (1, 1, NULL)")
    load = store.begin_load("bag", job="fill")
    with store.stage(load.ticket, 0, attempt=0) as part:
        part.write({"kind": numbers % 8, "n": numbers % 6})
        load.commit([part.finish()])
    store.sql("CREATE TABLE s AS SELECT i AS kind, 2 * i AS n FROM generate_series(1, 9, 2) AS i")
    return store


def rows_of(store):
    return Counter(store.sql("SELECT * FROM bag").rows())


def outcomes(store):
    for statement in WRITES:
        result = store.sql(statement)
        returned = Counter(result.rows()) if "RETURNING" in statement else result.affected
        yield returned, rows_of(store), sorted(store.sql("SELECT sum(n), count(name) FROM bag").rows())


@pytest.fixture(scope="module")
def expected(doubled):
    """The outcomes of small statements."""
    with crescando.open() as store:
        return list(outcomes(filled(store, "hash")))


@quick_cases("random", "plug-in")
@pytest.mark.parametrize("placement", PLACEMENTS)
def test_merges_equal_small_writes_and_are_replayed(placement, expected, merges, tmp_path):  # noqa: F811
    spec = ClusterSpec(storages=3, replication=2)
    with crescando.open(tmp_path / "store", spec=spec) as store:
        filled(store, placement)
        with all_large(drops=True):
            assert list(outcomes(store)) == expected
        assert merges.call_count >= len(WRITES) - 1
        assert is_tidy(store)
        crashed = shutil.copytree(tmp_path / "store", tmp_path / "crashed")
    with crescando.open(crashed, spec=spec) as store, all_large():
        assert rows_of(store) == expected[-1][1]
        n_rows = store.sql("SELECT count(*) FROM bag WHERE kind IN (SELECT kind FROM s)").rows()[0][0]
        assert store.sql(WRITES[0]).affected == n_rows


@quick_cases("hash")
@pytest.mark.parametrize("placement", ["random", "hash"])
def test_a_feed_reports_each_equal_row(placement):
    with crescando.open(storages=2) as store, filled(store, placement).table("bag").subscribe() as feed:
        followed = Counter(next(feed).upserts.rows())
        for statement in WRITES:
            with all_large():
                store.sql(statement)
            while followed != rows_of(store):
                batch = feed.poll(30)
                assert not batch.is_snapshot
                followed.subtract(batch.removed)
                followed.update(batch.upserts.rows())


def test_equal_rows_draw_for_themselves():
    with crescando.open() as store, all_large():
        filled(store, "random").sql("UPDATE bag SET name = gen_random_uuid()::text FROM s WHERE s.kind = 1")
        assert set(rows_of(store).values()) == {1}


def test_users_cannot_read_the_row_key():
    with crescando.open() as store:
        bag = filled(store, "random").table("bag")
        for column in row_key_columns(bag.schema):
            with pytest.raises(StatementError):
                store.sql(f'SELECT "{column.name}" FROM bag')
            with pytest.raises(StatementError):
                bag.count(crescando.col(column.name) > 0)


@pytest.mark.parametrize(
    "query",
    [
        "SELECT {key} FROM bag WHERE {key} = (SELECT max({key}) FROM bag)",
        "SELECT {key}, n FROM bag WHERE {key} >= 3 AND n IN (1, 2) ORDER BY {key}, n LIMIT 7",
        "SELECT {key} % 3, count(*), min({key}) FROM bag WHERE {key} NOT IN (1, 2) GROUP BY 1",
        "SELECT {key}, count(*) FROM bag GROUP BY 1",
        "SELECT count(*), max(bag.{key}) FROM s LEFT JOIN bag ON bag.{key} = s.kind",
        "SELECT s.n, bag.{key} FROM bag JOIN s ON s.kind = bag.kind WHERE bag.{key} <> 4",
    ],
)
def test_storage_reads_the_row_key_like_any_column(query, monkeypatch):
    with crescando.open(storages=2) as store:
        keyed = with_row_key(filled(store, "random").table("bag").schema)
        backend = store._dispatcher.backend
        store.sql("CREATE TABLE plain (kind bigint, n bigint, name text, c0 bigint, c1 bigint, c2 bigint)")
        monkeypatch.setattr(
            backend, "catalog", AlteredCatalog(backend.catalog, lambda x: {**x, "bag": keyed})
        )
        store.table("plain").insert(store.sql("SELECT * FROM bag").rows()).result()
        for number, column in enumerate(keyed.columns[3:]):
            plain = store.sql(query.format(key=f"c{number}").replace("bag", "plain")).rows()
            for _ in range(3):  # A statement that recurs is compiled.
                assert Counter(store.sql(query.format(key=f'"{column.name}"')).rows()) == Counter(plain)
