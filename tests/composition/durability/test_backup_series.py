"""A folder of backups shares unchanged parts, and each backup restores alone."""

import json
import random
import signal
import subprocess
import sys
from datetime import UTC, datetime, timedelta
from pathlib import Path
from types import SimpleNamespace

import numpy as np
import pyarrow.parquet as pq
import pytest

import crescando
from crescando.cluster.backups import backup as backups
from crescando.cluster.backups.folders import LocalFolder
from crescando.cluster.backups.units import TableUnits
from crescando.engine.storage.zones import Zones
from crescando.errors import DiskError, SpecError, UnknownTableError
from crescando.tools.cli.main import main
from tests.cluster.nodes.clusters import until
from tests.composition.durability.test_backup import killed
from tests.composition.durability.torture_backups import back_up_during_ddl
from tests.scale import scaled

ROWS = 600_000
"""Enough for several blocks of both sizes, also in each of three key ranges."""


def insert(store, start, stop):
    keys = np.arange(start, stop)
    store.table("t").insert(
        {"k": keys, "n": keys * 2654435761 % 99991, "s": (keys % 977).astype(str)}
    ).result()


def fill(store, n_rows=ROWS):
    store.sql("CREATE TABLE t (k bigint PRIMARY KEY, n bigint, s text)")
    insert(store, 0, n_rows)


def shifted(**shift):
    """Return a stand-in for `datetime` whose clock is wrong."""
    return SimpleNamespace(now=lambda zone: datetime.now(zone) + timedelta(**shift))


def totals(store):
    return store.sql("SELECT count(*), sum(k), sum(n), count(s) FROM t").rows()


def restored_totals(folder, at=None):
    with crescando.open() as store:
        crescando.restore(store, folder, at=at)
        return totals(store)


def parts(folder):
    return set(map(str, folder.rglob("*.parquet*")))


def listed_parts(folder):
    return {
        path for each in crescando.list_backups(folder) for paths in each.files.values() for path in paths
    }


def change(store, rng, n_keys):
    """Make a random change, and return the new number of keys."""
    key, step = rng.randrange(n_keys), rng.randrange(1, 1000)
    statements = (
        f"UPDATE t SET n = n + {step} WHERE k = {key}",
        f"UPDATE t SET s = 'new {step}' WHERE k = {key}",
        f"UPDATE t SET n = NULL WHERE k = {key}",
        f"UPDATE t SET n = {step} WHERE k BETWEEN {key} AND {key + 20_000}",
        f"UPDATE t SET n = n + 1 WHERE k < {key}",
        f"UPDATE t SET s = s || 'x' WHERE n = {step}",
        f"DELETE FROM t WHERE k = {key}",
        f"DELETE FROM t WHERE k BETWEEN {key} AND {key + 70_000}",
        f"INSERT INTO t (k, n) VALUES ({key}, {step}) ON CONFLICT (k) DO UPDATE SET n = excluded.n",
        f"COMMENT ON TABLE t IS '{step}'",
        "VACUUM t",
    )
    kind = rng.choice(("statement", "statement", "transaction", "insert"))
    if kind == "insert":
        insert(store, n_keys, n_keys := n_keys + rng.choice((1, 5000, 80_000)))
    elif kind == "statement":
        store.sql(rng.choice(statements))
    else:
        with store.subsession() as session:
            for statement in ("BEGIN", *rng.sample(statements[:9], 2), rng.choice(("COMMIT", "ROLLBACK"))):
                session.sql(statement)
    return n_keys


def check_random_changes(folder, seed, n_backups, **options):
    rng, n_keys = random.Random(seed), ROWS
    with crescando.open(**options) as store:
        fill(store)
        for _ in range(n_backups):
            saved = pq.read_table(crescando.backup(store, folder, keep=1).files["t"]).sort_by("k")
            live = store.sql("SELECT * FROM t ORDER BY k").to_arrow()
            assert saved.equals(live.cast(saved.schema)), "the backup differs"
            for _ in range(rng.randint(1, 2)):
                n_keys = change(store, rng, n_keys)


@pytest.mark.parametrize("seed", scaled([0], range(10)))
@pytest.mark.parametrize("size", [{}, {"storages": 3, "replication": 2}], ids=["one", "replicated"])
def test_the_files_of_each_backup_have_the_rows_of_its_time(tmp_path, seed, size):
    check_random_changes(tmp_path, seed, scaled(12, 40), **size)


def test_a_missed_update_is_found(tmp_path, monkeypatch):
    ages = Zones.ages
    monkeypatch.setattr(Zones, "ages", lambda *x: ages(*x) * 0)
    with pytest.raises(AssertionError, match="the backup differs"):
        check_random_changes(tmp_path, 0, 12)


def test_only_changed_blocks_are_read_and_only_changed_parts_are_written(tmp_path, monkeypatch):
    folder, read, n_read = tmp_path / "saved", TableUnits.read, []
    with crescando.open(tmp_path / "db") as store:
        fill(store)
        full, before = crescando.backup(store, folder), totals(store)
        monkeypatch.setattr(TableUnits, "read", lambda *x: (n_read.append(len(y)) or y for y in read(*x)))
        assert (crescando.backup(store, folder).written_bytes, n_read) == (0, [])
        insert(store, ROWS, ROWS + 100)
        store.sql("UPDATE t SET n = -1 WHERE k = ?", (ROWS - 1,))
        assert 0 < crescando.backup(store, folder).written_bytes < full.written_bytes / 30
        assert 0 < sum(n_read) < ROWS / 30
    with crescando.open(tmp_path / "db") as store:
        store.sql("UPDATE t SET s = 'a longer string than all others' WHERE k = 5")
        assert 0 < crescando.backup(store, folder).written_bytes < full.written_bytes / 5
        assert restored_totals(folder) == totals(store) != before == restored_totals(folder, full.time)


def test_an_engine_without_blocks_shares_unchanged_tables(tmp_path):
    with crescando.open(engine="kv") as store:
        fill(store, 100)
        assert (
            crescando.backup(store, tmp_path).written_bytes
            > crescando.backup(store, tmp_path).written_bytes
            == 0
        )
        store.sql("DELETE FROM t WHERE k = 5")
        crescando.backup(store, tmp_path, keep=1)
        assert restored_totals(tmp_path) == totals(store)


def test_equal_blocks_of_a_table_without_a_key_have_a_file_each(tmp_path):
    with crescando.open() as store:
        store.sql("CREATE TABLE t AS SELECT 1 AS n FROM generate_series(1, 300000)")
        for comment in "ab":
            store.sql(f"COMMENT ON TABLE t IS '{comment}'")
            done = crescando.backup(store, tmp_path)
            assert sum(pq.read_metadata(each).num_rows for each in set(done.files["t"])) == 300_000
        assert done.written_bytes == 0


def test_keep_removes_only_the_parts_that_no_backup_lists(tmp_path):
    with crescando.open() as store:
        fill(store, 200_000)
        states = []
        for n in range(5):
            store.sql("UPDATE t SET n = -1 WHERE k = ?", (40_000 * n,))
            states.append((crescando.backup(store, tmp_path, keep=3).time, totals(store)))
        assert [each.time for each in crescando.list_backups(tmp_path)] == [time for time, _ in states[2:]]
        assert parts(tmp_path) == listed_parts(tmp_path)
        assert all(restored_totals(tmp_path, time) == expected for time, expected in states[2:])
        with pytest.raises(DiskError, match="no backup from before"):
            restored_totals(tmp_path, states[1][0])
        crescando.backup(store, tmp_path, keep=timedelta(hours=1))
        assert len(crescando.list_backups(tmp_path)) == 4
        crescando.backup(store, tmp_path, keep=timedelta(microseconds=1))
        assert len(crescando.list_backups(tmp_path)) == 3
        for keep in (0, -1, True, "3", timedelta()):
            with pytest.raises(SpecError, match="keep must be"):
                crescando.backup(store, tmp_path, keep=keep)


def test_a_damaged_part_is_named_before_any_table_is_created_and_is_written_again(tmp_path, monkeypatch):
    with crescando.open() as store, crescando.open() as empty:
        fill(store, 200_000)
        part = Path(crescando.backup(store, tmp_path).files["t"][-1])
        part.write_bytes(part.read_bytes()[::-1])
        with monkeypatch.context() as patch:
            patch.setattr(type(empty), "create_table", lambda *_: pytest.fail("a table is created"))
            with pytest.raises(DiskError, match=part.name):
                crescando.restore(empty, tmp_path)
        monkeypatch.setattr(backups, "datetime", shifted(days=1))
        assert crescando.backup(store, tmp_path).written_bytes
        assert restored_totals(tmp_path) == totals(store)


def test_a_damaged_manifest_loses_no_part_and_stops_no_backup(tmp_path):
    with crescando.open() as store:
        fill(store, 100)
        crescando.backup(store, tmp_path)
        first = set(crescando.backup(store, tmp_path).files["t"])
        max(tmp_path.rglob("manifest-*")).write_bytes(b"{")
        crescando.backup(store, tmp_path, keep=2)
        assert first < parts(tmp_path)
        with pytest.warns(UserWarning, match="choose an earlier backup"):
            assert len(crescando.list_backups(tmp_path)) == 1
        assert restored_totals(tmp_path) == totals(store)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("function", "n_calls"),
    [("backup.BackupWriter._write", 2), ("backup.SeriesWriter.publish", 0)],
    ids=["parts", "manifest"],
)
def test_a_killed_backup_damages_no_earlier_one(tmp_path, function, n_calls):
    folder = tmp_path / "saved"
    with crescando.open(tmp_path / "db") as store:
        fill(store, 200_000)
        crescando.backup(store, folder)
        before = totals(store)
        store.sql("UPDATE t SET n = n + 1")
    killed(function, n_calls, "backup", folder, tmp_path / "db")
    assert parts(folder) > listed_parts(folder)
    assert restored_totals(folder) == before
    assert main(["backup", str(folder), "--db", str(tmp_path / "db")]) == 0
    assert parts(folder) == listed_parts(folder)
    assert not list(folder.rglob("writer-*"))


def test_a_failed_write_at_any_point_leaves_a_complete_backup(tmp_path, monkeypatch):
    def failing(function, calls):
        def call(*arguments):
            if next(calls, False) is False:
                raise DiskError("saved", "cannot be written")
            return function(*arguments)

        return call

    with crescando.open() as store:
        fill(store, 40_000)
        crescando.backup(store, tmp_path)
        states = [totals(store)]
        for n_calls in range(100):
            store.sql("UPDATE t SET n = n + 1 WHERE k IN (1, 39999)")
            states.append(totals(store))
            with monkeypatch.context() as patch:
                calls = iter(range(n_calls))
                for name in ("write", "remove"):
                    patch.setattr(LocalFolder, name, failing(getattr(LocalFolder, name), calls))
                try:
                    crescando.backup(store, tmp_path, keep=1)
                    break
                except DiskError:
                    assert all(
                        restored_totals(tmp_path, x.time) in states for x in crescando.list_backups(tmp_path)
                    )
        assert 5 < n_calls < 99
        assert parts(tmp_path) == listed_parts(tmp_path)
        assert restored_totals(tmp_path) == states[-1]


def test_another_store_and_an_older_format_are_not_continued(tmp_path):
    old = (Path(__file__).parent / "stores" / "backup-10").copy(tmp_path / "old")
    with crescando.open() as store, crescando.open() as other:
        fill(store, 1)
        crescando.backup(store, tmp_path / "saved")
        crescando.restore(other, old)
        with pytest.raises(DiskError, match="of another store"):
            crescando.backup(other, tmp_path / "saved", keep=1)
        with pytest.raises(DiskError, match="before the upgrade"):
            crescando.backup(other, old)
        with pytest.raises(DiskError, match="records no time"):
            crescando.restore(store, old, at=datetime.now(UTC))
        assert restored_totals(tmp_path / "saved") == totals(store)


def test_stores_with_the_same_tables_are_told_apart(tmp_path):
    for name in "ab":
        with crescando.open(tmp_path / name) as store:
            fill(store, 1)
    assert main(["backup", str(tmp_path / "saved"), "--db", str(tmp_path / "a")]) == 0
    with crescando.open(tmp_path / "a") as store, crescando.open(tmp_path / "b") as other:
        with pytest.raises(DiskError, match="of another store"):
            crescando.backup(other, tmp_path / "saved", keep=1)
        store.sql("ALTER TABLE t RENAME TO renamed")
        assert crescando.backup(store, tmp_path / "saved").rows == {"renamed": 1}
    assert (
        main(["restore", str(tmp_path / "saved"), "--db", str(tmp_path / "c"), "--table=renamed", "--as=x"])
        == 2
    )


def test_a_clock_that_is_far_ahead_removes_no_backup_and_is_reported(tmp_path, monkeypatch):
    with crescando.open() as store:
        fill(store, 1)
        for shift in (0, 0, 0, 365):
            monkeypatch.setattr(backups, "datetime", shifted(days=shift))
            crescando.backup(store, tmp_path, keep=timedelta(days=7))
        assert len(crescando.list_backups(tmp_path)) == 4
        monkeypatch.undo()
        with pytest.raises(DiskError, match="dated in the future"):
            crescando.backup(store, tmp_path)


def test_a_backup_continues_on_another_replica(tmp_path, monkeypatch):
    with crescando.open(storages=3, replication=2) as store:
        fill(store)
        read, owners = TableUnits.read, []

        def kill_second_owner(self, unit):
            owners.append(unit.reads[0][0].owners[0])
            if len(owners) == 2:
                store.cluster.kill(owners[-1])
            return read(self, unit)

        monkeypatch.setattr(TableUnits, "read", kill_second_owner)
        assert crescando.backup(store, tmp_path).rows == {"t": ROWS}
        assert restored_totals(tmp_path) == totals(store)


def test_backups_beside_writes_ddl_and_moves_restore_to_states_that_existed(tmp_path):
    n_backups, moves = scaled(6, 50), []
    with crescando.open(storages=3, replication=2) as store:

        def move(n):
            if n % 10 == 1:
                moves.append(store.cluster.expand(store.cluster.start_storage()))

        assert back_up_during_ddl(store, tmp_path, n_backups, 2, before_each=move)["backups"] == n_backups
        assert [each.result() for each in moves]


SHOP = """
CREATE SCHEMA sales;
CREATE TYPE state AS ENUM ('open', 'paid');
CREATE TABLE customers (id int PRIMARY KEY);
CREATE TABLE sales.orders (
    id serial PRIMARY KEY,
    customer int NOT NULL REFERENCES customers ON DELETE CASCADE,
    code varchar(5) UNIQUE,
    token uuid DEFAULT gen_random_uuid(),
    state state DEFAULT 'open',
    total numeric(8, 2) CHECK (total > 0),
    twice numeric GENERATED ALWAYS AS (total * 2) STORED
);
CREATE INDEX by_total ON sales.orders (total);
CREATE VIEW paid AS SELECT id FROM sales.orders WHERE state = 'paid';
INSERT INTO customers VALUES (1), (2);
INSERT INTO sales.orders (customer, code, total) VALUES (1, 'a', 1.5), (2, 'b', 2), (2, NULL, NULL)
"""


@pytest.fixture
def shop():
    with crescando.open() as store:
        for statement in SHOP.split(";"):
            store.sql(statement)
        yield store


def test_a_mistaken_delete_is_undone_from_a_copy(shop, tmp_path):
    expected = shop.sql("SELECT * FROM sales.orders ORDER BY id").rows()
    crescando.backup(shop, tmp_path)
    at = datetime.now()
    shop.sql("DELETE FROM sales.orders WHERE customer = 2")
    crescando.backup(shop, tmp_path)
    done = crescando.restore(shop, tmp_path, at=at, table="sales.orders", name="sales.earlier")
    assert done.rows == {"sales.earlier": 3}
    columns = "id, customer, code, token, state, total"
    shop.sql(
        f"INSERT INTO sales.orders ({columns}) SELECT {columns} FROM sales.earlier ON CONFLICT DO NOTHING"
    )
    assert shop.sql("SELECT * FROM sales.orders ORDER BY id").rows() == expected
    shop.sql("DELETE FROM customers")
    assert shop.sql("SELECT * FROM sales.earlier ORDER BY id").rows() == expected


@pytest.mark.parametrize(
    "statement",
    ["ALTER TYPE state RENAME VALUE 'open' TO 'new'", "DROP SCHEMA sales CASCADE; DROP TYPE state"],
)
def test_a_copy_keeps_labels_that_the_store_has_lost(shop, tmp_path, statement):
    crescando.backup(shop, tmp_path)
    for each in statement.split(";"):
        shop.sql(each)
    crescando.restore(shop, tmp_path, table="sales.orders", name="earlier")
    assert shop.sql("SELECT DISTINCT state FROM earlier").rows() == [("open",)]


def test_a_copy_is_refused_with_its_reason(shop, tmp_path):
    crescando.backup(shop, tmp_path)
    tables = shop.tables()
    for options, error, message in (
        ({"table": "customer", "name": "x"}, UnknownTableError, "customers"),
        ({"table": "paid", "name": "x"}, SpecError, "is a view"),
        ({"table": "customers", "name": "paid"}, SpecError, "already exists"),
        ({"table": "customers", "name": "sales.orders_id_seq"}, SpecError, "already exists"),
        ({"table": "customers", "name": "absent.x"}, SpecError, "schema of"),
        ({"at": datetime.max}, SpecError, "out of range"),
        ({"table": "customers"}, SpecError, "both"),
        ({"at": "yesterday"}, SpecError, "datetime"),
    ):
        with pytest.raises(error, match=message):
            crescando.restore(shop, tmp_path, **options)
    assert shop.tables() == tables


@pytest.mark.slow
def test_the_commands_keep_a_schedule_and_restore_a_table(tmp_path, capsys):
    folder, db = str(tmp_path / "saved"), str(tmp_path / "db")
    with crescando.open(db) as store:
        fill(store, 10)
        store.serve()
        command = [sys.executable, "-m", "crescando", "backup", folder, "--db", db]
        with subprocess.Popen(
            [*command, "--every=0.2s", "--keep=2", "--json"], stdout=subprocess.PIPE
        ) as child:
            try:
                printed = [json.loads(child.stdout.readline()) for _ in range(4)]
            finally:
                child.send_signal(signal.SIGTERM)
        assert [bool(each["written_bytes"]) for each in printed] == [True, False, False, False]
        until(lambda: any(x.get("backup_time") for x in store.cluster.statistics().values()), "it is noted")
        store.sql("DELETE FROM t")
        assert main(["backup", folder, "--db", db, "--keep=3"]) == 0
        assert main(["backup", folder, "--list", "--json"]) == 0
        *_, before, last = map(json.loads, capsys.readouterr().out.splitlines()[-2:])
        assert (before["rows"], last["rows"]) == ({"t": 10}, {"t": 0})
        assert main(["restore", folder, "--db", db, "--at", before["time"], "--table=t", "--as=earlier"]) == 0
        assert store.sql("SELECT count(*) FROM earlier").rows() == [(10,)]
