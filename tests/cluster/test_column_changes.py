"""Storage changes the columns of a long table beside its writers, and shares the others with the copy."""

import shutil
from concurrent.futures import ThreadPoolExecutor
from unittest.mock import patch

import pytest

import crescando
from crescando.client.alteration import changes
from crescando.errors import CrescandoError
from crescando.spec import ClusterSpec
from tests.branches import all_large
from tests.cluster.test_alter import Thirds
from tests.cluster.test_large_writes import N_ROWS, eventually, filled, held

pytestmark = pytest.mark.real_thresholds

REFERENCE = "WITH (placement = reference)"

CHANGES = [
    "ADD status text DEFAULT 'new'",
    "ADD flag boolean NOT NULL DEFAULT true, ADD empty int",
    "ADD price numeric(30, 2) DEFAULT 1.005",
    "ADD twice int GENERATED ALWAYS AS (2 * n) STORED",
    "ADD code uuid DEFAULT 'A0EEBC99-9C0B-4EF8-BB6D-6BB9BD380A11'",
    "ADD padded char(5) DEFAULT 'a  '",
    "ADD tag varchar(2) DEFAULT 'ab  ', ADD tagged text GENERATED ALWAYS AS (tag || '-' || name) STORED",
    "ADD missing int NOT NULL",
    "ADD low int DEFAULT 1 CHECK (low < n)",
    "ALTER n TYPE bigint",
    "ALTER n TYPE text",
    "ALTER n TYPE numeric(8, 1) USING n / 3.0, DROP name",
    "ALTER n TYPE smallint USING n * 1000",
    "ALTER n TYPE bigint, ALTER name SET NOT NULL",
    "ALTER name TYPE int USING name::int",
    "ALTER name TYPE int USING (name || 'x')::int",
    "ALTER name TYPE varchar(3)",
    "ALTER name TYPE varchar(2)",
    "ALTER name TYPE text USING n::text, ALTER n TYPE int USING length(name)",
]


@pytest.fixture
def client_copies():
    with patch.object(changes, "fill", side_effect=changes.fill) as counted:
        yield counted


def outcomes(key, options, spec):
    found = {}
    with crescando.open(spec=spec) as store:
        for change in CHANGES:
            store.sql(f"CREATE TABLE t (id int {key}, n int, name text) {options}")
            store.sql(
                "INSERT INTO t SELECT g, nullif(g, 5), nullif(g, 7)::text FROM generate_series(1, 600) g"
            )
            store.sql("DELETE FROM t WHERE id % 9 = 0")
            sqlstate = None
            try:
                store.sql(f"ALTER TABLE t {change}")
            except CrescandoError as error:
                sqlstate = error.sqlstate
            store.sql("INSERT INTO t (id) VALUES (1000)")
            store.sql("DELETE FROM t WHERE id < 3")
            found[change] = sqlstate, store.sql("SELECT * FROM t ORDER BY id").rows()
            store.sql("DROP TABLE t")
    return found


@pytest.mark.parametrize(
    ("key", "options", "storages", "drops"),
    [("PRIMARY KEY", "", 1, False), ("", "", 3, True), ("PRIMARY KEY", REFERENCE, 3, True)],
)
def test_storage_and_the_client_compute_the_same_columns(key, options, storages, drops, client_copies):
    spec = ClusterSpec(storages=storages, replication=min(storages, 2))
    expected = outcomes(key, options, spec)
    assert client_copies.call_count == len(CHANGES)
    with all_large(drops=drops):
        assert outcomes(key, options, spec) == expected
    assert client_copies.call_count == len(CHANGES)


def test_writers_continue_and_the_log_replays_the_change(tmp_path, client_copies, monkeypatch):
    # No checkpoint may replace the log, or change the files while they are copied.
    monkeypatch.setattr("crescando.composition.durability.journal.CHEAP_SHARE", 1.0)
    first_rows = "SELECT * FROM t WHERE id < 3 ORDER BY id"
    expected = [(-1, "7", "new"), (0, "1", "later"), (1, "5", "changed")]
    with crescando.open(tmp_path / "store") as store, ThreadPoolExecutor(1) as pool:
        filled(store).cluster.checkpoint()
        with held() as ready:
            altered = pool.submit(store.sql, "ALTER TABLE t ALTER n TYPE TEXT USING CAST(n AS TEXT)")
            eventually(lambda: ready)
            store.sql("UPDATE t SET n = 5, name = 'changed' WHERE id = 1")
            store.sql("DELETE FROM t WHERE id = 2")
            store.sql("INSERT INTO t VALUES (-1, 7, 'new')")
        altered.result()
        store.sql("UPDATE t SET name = 'later' WHERE id = 0")
        assert store.sql(first_rows).rows() == expected
        shutil.copytree(tmp_path / "store", tmp_path / "crashed")
        store.cluster.checkpoint()
    assert not client_copies.called
    for name in "store", "crashed":
        with crescando.open(tmp_path / name) as store:
            assert store.sql(first_rows).rows() == expected
            assert store.sql("SELECT count(n) FROM t").rows() == [(N_ROWS,)]


def test_shared_arrays_stay_unchanged_for_pins_and_rollbacks(client_copies):
    state = "SELECT count(*), sum(n) FROM t"
    with crescando.open() as store:
        filled(store).sql("DELETE FROM t WHERE id = 0")
        before = store.sql(state).rows()
        store.sql("BEGIN")
        store.sql("ALTER TABLE t ADD a int DEFAULT 1")
        store.sql("UPDATE t SET n = 9 WHERE id < 5")
        store.sql("ALTER TABLE t ADD b int DEFAULT 2")
        assert store.sql("SELECT sum(n), sum(a + b) FROM t").rows() == [(N_ROWS + 31, 3 * (N_ROWS - 1))]
        store.sql("ROLLBACK")
        assert store.sql(state).rows() == before
        with store.pin("t") as pinned:
            store.sql("ALTER TABLE t ADD a int DEFAULT 1")
            store.sql("UPDATE t SET n = 9 WHERE id = 5")
            store.sql("DELETE FROM t WHERE id > 100")
            assert store.sql(state).rows() == [(100, 108)]
            assert pinned.sql(state).rows() == before
    assert not client_copies.called


@pytest.mark.parametrize("partition", [crescando.HashPartition(), crescando.ReferencePartition(), Thirds])
def test_replicas_and_their_logs_draw_the_same_values(tmp_path, partition, client_copies, monkeypatch):
    monkeypatch.setattr("crescando.composition.durability.journal.CHEAP_SHARE", 1.0)
    spec, rows = ClusterSpec(storages=3, replication=2), {"id": list(range(300))}
    with all_large(), crescando.open(tmp_path / "store", spec=spec) as store:
        store.create_table("t", like=rows, primary_key="id", partition=partition).insert(rows).result()
        store.sql("SELECT count(*) FROM t")
        store.sql(
            "ALTER TABLE t ADD a uuid DEFAULT gen_random_uuid(), "
            "ADD b text GENERATED ALWAYS AS (a::text) STORED"
        )
        drawn = store.sql("SELECT * FROM t ORDER BY id").rows()
        assert len({b for _, a, b in drawn if str(a) == b}) == 300
        shutil.copytree(tmp_path / "store", tmp_path / "crashed")
    with crescando.open(tmp_path / "crashed") as store:
        assert [store.sql(f"SELECT * FROM t WHERE id = {key}").rows()[0] for key in rows["id"]] == drawn
    assert not client_copies.called
