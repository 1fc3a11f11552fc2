"""A partitioner whose code changes is checked against the rows; `verify` and a restore deal with the rest."""

import asyncio
from datetime import datetime, timedelta
from decimal import Decimal

import numpy as np
import pytest

import crescando
from crescando.certificates import Authority
from crescando.engine import KvEngine
from crescando.errors import PluginError, SpecError
from tests.client.partitioners import defined, disable_checks
from tests.client.test_partitioner import load, rows

CHANGED = "Slots' computes other positions than table 't' stores"


@pytest.fixture(scope="module")
def opened():
    with crescando.open(storages=3, replication=2, timeout_s=120) as store:
        yield store


@pytest.fixture
def store(opened):
    yield opened
    opened.sql("DROP TABLE IF EXISTS t, renamed")


def created(store, position, keys=range(40)):
    """Select the class by name, so that the table follows its redefinitions, as after a restart."""
    defined(position)
    table = store.create_table("t", like=rows(keys or [0]), primary_key="id", partition="notebook:Slots")
    if keys:
        table.insert(rows(keys)).result()
    return table


def tripled(key):
    return 3 * key


@pytest.mark.parametrize(
    ("keys", "number"),
    [
        ([datetime(2026, 1, 1) + timedelta(n) for n in range(30)], lambda key: key.day),
        ([f"shop-{n}" for n in range(30)], lambda key: int(key[5:])),
        ([f"{n:03}".encode() * 5_000 for n in range(30)], lambda key: int(key[:3])),
        ([Decimal(10**30 + n) for n in range(30)], int),
        ([n + 0.5 for n in range(30)], int),
    ],
)
def test_only_the_stored_keys_decide(store, keys, number):
    table = created(store, number, keys)
    defined(lambda key: number(key) + (key == keys[0]))
    with pytest.raises(PluginError, match=CHANGED):
        table.upsert(rows(keys))
    defined(lambda key: number(key) + (key not in keys))
    table.upsert(rows(keys)).result()
    assert table.count() == 30


def in_batch(store):
    with store.write_batch() as batch:
        batch.table("t").delete("id = 2")
        batch.table("t").upsert(rows([1]))
    batch.handle.result()


def in_transaction(store):
    with store.begin() as transaction:
        transaction.table("t").upsert(rows([1])).result()


def with_ddl(store):
    with store.subsession() as session:
        session.sql("BEGIN")
        session.sql("ALTER TABLE t ADD note TEXT")
        session.sql("INSERT INTO t VALUES (1, 1) ON CONFLICT (id) DO UPDATE SET value = excluded.value")
        session.sql("COMMIT")


def on_pin(store):
    with store.pin("t") as pinned:
        return [list(store.read_pinned(pinned.ticket, x, where="id = 1")) for x in pinned.parts("t")]


async def in_task(store):
    await store.table("t").upsert(rows([1]))


@pytest.mark.parametrize(
    "use",
    [
        "SELECT * FROM t WHERE id IN (1, 3)",
        "INSERT INTO t VALUES (1, 1)",
        "INSERT INTO t VALUES (1, 1), (3, 1) ON CONFLICT (id) DO UPDATE SET value = 1",
        "INSERT INTO t SELECT id + 100, 1 FROM t",
        "UPDATE t SET id = 101 WHERE id = 1",
        "ALTER TABLE t ALTER value TYPE TEXT",
        lambda store: load(store, store.table("t"), rows([1]), write="upsert"),
        lambda store: asyncio.run(in_task(store)),
        in_batch,
        in_transaction,
        with_ddl,
        on_pin,
    ],
)
def test_every_route_is_refused_and_changes_nothing(store, use):
    table = created(store, int)
    defined(tripled)
    with pytest.raises(PluginError, match=CHANGED):
        store.sql(use) if isinstance(use, str) else use(store)
    assert store.sql("SELECT * FROM t ORDER BY id").rows() == [(key, 0) for key in range(40)]
    defined(int)
    assert table.count("id = 1") == 1


def test_transactional_ddl_is_checked_although_reads_skip_the_log():
    with crescando.open(timeout_s=120) as store:
        table = created(store, int)
        defined(tripled)
        with pytest.raises(PluginError, match=CHANGED):
            with_ddl(store)
        defined(int)
        with_ddl(store)
        assert (table.count(), table.count("value = 1")) == (40, 1)


def test_work_keeps_its_order_behind_a_check(store):
    table = created(store, int)
    defined(int)

    async def pipeline():
        sent = [table.upsert(rows([1], 5)), table.delete("value = 5"), table.drop_column_nowait("value")]
        return [await each for each in sent]

    assert asyncio.run(pipeline())[1].affected == 1


def test_a_rare_key_of_a_large_table_is_sampled(store):
    keys = np.arange(400_000) % 50 * 2
    keys[123_456] = 31
    defined(int)
    table = store.create_table("t", like={"id": keys}, partition_key="id", partition="notebook:Slots")
    table.insert({"id": keys}).result()
    defined(lambda key: key + (key == 31))
    with pytest.raises(PluginError, match="as for key 31"):
        table.count("id = 2")


def test_a_remote_client_that_saw_an_empty_table_checks_again(store, tmp_path):
    Authority.create(tmp_path / "certs").issue("client/app")
    table = created(store, int, [])
    with crescando.connect(store.serve(tls=tmp_path / "certs"), tls=tmp_path / "certs") as remote:
        other = defined(tripled)
        assert remote.table("t").count("id = 1") == 0
        defined(int)
        table.insert(rows(range(40))).result()
        crescando.registry.select("partitioner", other)
        with pytest.raises(PluginError, match=CHANGED):
            remote.sql("INSERT INTO t VALUES (1, 1)")


def test_the_writers_of_a_first_load_must_agree(store):
    created(store, int, [])
    with store.begin_load("t", job="first") as begun:
        with store.stage(begun.ticket, 0, 0) as part:
            part.write(rows([1]))
            part.finish()
        defined(tripled)
        with store.stage(begun.ticket, 1, 0) as part:
            part.write(rows([1]))
            with pytest.raises(PluginError, match=CHANGED):
                part.finish()


@pytest.mark.parametrize("replication", [1, 2])
def test_a_failed_process_does_not_prevent_the_check(monkeypatch, replication):
    monkeypatch.setattr("crescando.composition.backend.samples.CONNECT_S", 0.1)
    with crescando.open(storages=3, replication=replication, timeout_s=120) as store:
        table = created(store, int)
        store.cluster.kill("s2")
        assert table.count("id = 0") == 1
        defined(tripled)
        with pytest.raises(PluginError, match=CHANGED):
            table.count("id = 0")


@pytest.mark.parametrize("version", [1, 2])
def test_changes_of_the_definition_neither_need_nor_adopt_the_code(store, version):
    created(store, int)
    defined(tripled, version)
    for change in ("ADD note TEXT", "ADD CHECK (value = 0)", "RENAME id TO k", "RENAME TO renamed"):
        store.sql(f"ALTER TABLE t {change}")
    defined(int)
    assert store.table("renamed").count("k = 1") == 1


@pytest.mark.parametrize("version", [1, 2])
def test_a_restore_places_the_rows_anew(store, tmp_path, version):
    created(store, int)
    defined(tripled, version)
    crescando.backup(store, tmp_path)
    store.drop_table("t")
    crescando.restore(store, tmp_path)
    assert store.table("t").count(f"id IN {tuple(range(0, 40, 3))}") == 14


def test_a_restore_of_rejected_keys_takes_another_partitioner(store, tmp_path):
    created(store, int)
    crescando.backup(store, tmp_path)
    store.drop_table("t")
    defined(lambda key: 8 // key)
    with pytest.raises(PluginError, match="create the table with another partitioner"):
        crescando.restore(store, tmp_path)
    table = store.create_table("t", like=rows([0]), primary_key="id")
    crescando.restore(store, tmp_path)
    assert table.count() == 40


def test_duplicate_keys_are_reported_and_can_be_restored(store, tmp_path, monkeypatch):
    table = created(store, int)
    assert str(store.cluster.verify()) == "compared 40 rows: no difference"
    disable_checks(monkeypatch)
    defined(tripled)
    table.upsert(rows(range(40), 1)).result()
    (found,) = store.cluster.verify().differences
    assert (found.table, found.duplicate_keys) == ("t", 30)  # Multiples of 4 keep their positions.

    crescando.backup(store, tmp_path)
    store.drop_table("t")
    with pytest.raises(SpecError, match=r"twice.*without a primary key"):
        crescando.restore(store, tmp_path)
    store.sql("CREATE TABLE t (id BIGINT, value BIGINT)")
    assert crescando.restore(store, tmp_path).rows == {"t": 70}
    store.sql("DELETE FROM t WHERE value = 0")
    store.sql("ALTER TABLE t ADD PRIMARY KEY (id)")


def test_what_an_engine_cannot_check_is_reported(caplog):
    class Basic(KvEngine):
        image = pin = sample_positions = None

    with crescando.open(engine=lambda workers: Basic(), storages=2, replication=2) as store:
        created(store, int)
        result = store.cluster.verify()
    assert (result.rows, result.unchecked_rows, len(result.omissions)) == (0, 40, 2)
    assert "no difference" not in str(result)
    assert "lacks sample_positions" in caplog.text


def test_an_engine_without_samples_is_checked_on_fixed_keys(caplog):
    class Unsampled(KvEngine):
        sample_positions = None

    with crescando.open(engine=lambda workers: Unsampled(), storages=2, replication=1) as store:
        table = created(store, int)
        table.upsert(rows(range(40))).result()
        assert caplog.text.count("lacks sample_positions") == 1
        defined(tripled)
        with pytest.raises(PluginError, match="other positions than when table 't' was created"):
            table.upsert(rows(range(40))).result()
        defined(int)
        store.sql("ALTER TABLE t ALTER id TYPE TEXT")
        assert store.table("t").count("id = '7'") == 1


def test_the_holder_of_a_shared_directory_checks_and_verifies(tmp_path):
    with crescando.open(tmp_path / "data", shared=True, storages=2, replication=2) as store:
        created(store, int)
        assert str(store.cluster.verify()) == "compared 40 rows: no difference"
