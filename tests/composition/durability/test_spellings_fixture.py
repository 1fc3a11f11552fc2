"""Rows that were stored without normalisation stay whole and usable.

The package at commit e8506d1d ran `write` on two storage processes, in its PostgreSQL dialect.
"""

import shutil
from decimal import Decimal
from pathlib import Path

import pytest

import crescando
from crescando import col
from tests.client.partitioners import installed
from tests.scale import quick_cases
from tests.stored_sql import stored_view

STORES = Path(__file__).parent / "stores"
KEY, OTHER = "5d1c0e7a-93bf-4a26-8c44-e0f1a2b3c4d5", "F7E6D5C4-B3A2-4190-8F7E-6D5C4B3A2190"
ROWS = [
    (KEY, 1, "ab", '{"a": 1}', [KEY]),
    (KEY.upper(), 2, "ab  ", '{"a":1}', [KEY.upper()]),
    (OTHER, 3, "cd ", "{broken", ["x"]),
    ("no uuid", 4, " ", "", []),
]
PRICES = [Decimal(10**20 + n) for n in range(8)]


def write(store, backup):
    for name in ("checkpointed", "logged"):
        store.cluster.checkpoint()
        store.sql(f"CREATE TABLE {name} (id uuid PRIMARY KEY, n int, c char(4) UNIQUE, j jsonb, a uuid[])")
        store.sql(
            f"CREATE TABLE {name}_child (id uuid REFERENCES {name} ON UPDATE CASCADE ON DELETE CASCADE)"
        )
        store.table(name).insert(ROWS).result()
        store.table(f"{name}_child").insert([row[:1] for row in ROWS]).result()
    prices = {"p": PRICES}
    store.create_table("prices", like=prices, primary_key="p", partition="checksum").insert(prices).result()
    crescando.backup(store, backup)


@pytest.fixture(params=["logged", "checkpointed", "restored"])
def old(request, tmp_path):
    """A store, and the name of a table with `ROWS`."""
    is_restored = request.param == "restored"
    if not is_restored:
        shutil.copytree(STORES / "format-4-spellings", tmp_path / "db")
    with installed(tmp_path, "checksum", "Checksum"), crescando.open(tmp_path / "db", storages=2) as store:
        if is_restored:
            crescando.restore(store, STORES / "backup-4-spellings")
        yield store, "logged" if is_restored else request.param


@quick_cases(every=2)
def test_rows_survive_updates_rewrites_and_backups(old, tmp_path):
    store, name = old
    assert store.table(name).select(order_by="n").rows() == ROWS
    store.sql(f"UPDATE {name} SET n = -n, j = CASE WHEN n = 9 THEN '1' ELSE j END, a = a")
    with store.begin() as tx:
        assert len(tx.sql(f"SELECT n FROM {name} FOR UPDATE")) == len(ROWS)
        tx.sql(f"UPDATE {name} t SET n = -n FROM {name}_child k WHERE k.id = t.id")
        tx.sql(f"ALTER TABLE {name} ALTER n TYPE bigint")
    store.sql(f"ALTER TABLE {name} ALTER COLUMN n TYPE smallint")
    crescando.backup(store, tmp_path / "backup")
    with crescando.open() as restored:
        crescando.restore(restored, tmp_path / "backup")
        assert restored.table(name).select(order_by="n").rows() == ROWS


def test_rows_are_found_as_written_and_can_be_repaired(old):
    store, name = old
    table = store.table(name)
    assert table.select("n", col("id") == KEY.upper(), order_by="n").rows() == [(2,)]
    assert table.count(col("id").cast("string") == KEY.upper()) == 1
    assert store.sql(f"UPDATE {name} SET n = 2 WHERE id = (SELECT id FROM {name} WHERE n = 2)").affected == 1
    assert store.sql(f"DELETE FROM {name} WHERE id IN (SELECT id FROM {name} WHERE n = 2)").affected == 1
    assert table.delete(col("id") == "no uuid").result().affected == 1
    assert table.update(col("id") == OTHER, {"j": "[1,2]"}).result().affected == 1
    store.sql(f"ALTER TABLE {name}_child DROP CONSTRAINT {name}_child_id_fkey")
    store.sql(f"ALTER TABLE {name} ALTER id TYPE uuid, ALTER c TYPE char(4), ALTER j TYPE jsonb")
    store.sql(f"ALTER TABLE {name}_child ALTER id TYPE uuid")
    assert table.select("id, n, c, j", order_by="n").rows() == [
        ROWS[0][:4],
        (OTHER.lower(), 3, "cd", "[1, 2]"),
    ]
    assert sorted(store.table(f"{name}_child").select().rows()) == [(KEY,), (OTHER.lower(),)]


def test_views_and_checks_on_old_columns_compare_strings_as_written(old):
    store, name = old
    stored_view(store, "v", f"SELECT n FROM {name} WHERE id = '{KEY.upper()}' OR c = 'ab  '")
    assert store.sql("SELECT n FROM v").rows() == [(2,)]
    store.table(name).add_constraint(crescando.Check("c <> 'ef  '"))
    row = ("any string", 5, "ef", "{", ["y"])
    store.table(name).insert(row).result()
    assert store.table(name).select(order_by="n").rows() == [*ROWS, row]


def test_wide_decimal_keys_keep_their_positions(old):
    store, _ = old
    store.sql("ALTER TABLE prices ADD COLUMN note text")
    assert [store.table("prices").count(col("p") == each) for each in PRICES] == [1] * len(PRICES)
    store.table("prices").upsert({"p": PRICES, "note": ["seen"] * len(PRICES)}).result()
    assert store.table("prices").count() == len(PRICES)
