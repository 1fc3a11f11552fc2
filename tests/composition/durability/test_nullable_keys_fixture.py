"""NULL partition keys and global keys survive in format 7. Run this with a path to write the fixture."""

import shutil
import sys
from pathlib import Path

import pytest

import crescando
from crescando.errors import ConstraintError
from tests.composition.durability import sample
from tests.placement.test_global_keys import load


def write(store):
    store.sql("CREATE TABLE events (id int PRIMARY KEY, tenant int) WITH (partition_key = tenant)")
    store.sql("INSERT INTO events VALUES (1, NULL), (2, 5), (3, 6)")
    store.cluster.checkpoint()
    store.sql("INSERT INTO events (id) VALUES (4)")
    store.sql("UPDATE events SET tenant = CASE id WHEN 1 THEN 5 END WHERE id < 3")


def check(store):
    assert store.sql("SELECT * FROM events ORDER BY id").rows() == [(1, 5), (2, None), (3, 6), (4, None)]
    assert store.sql("SELECT id FROM events WHERE tenant = 5").rows() == [(1,)]
    with pytest.raises(ConstraintError, match="events_pkey"):
        store.sql("INSERT INTO events VALUES (4, 6)")
    for tenant in 9, 5:
        store.table("events").upsert([(1, 8)]).result()
        assert load(store, "events", {"id": [1], "tenant": [tenant]}, write="upsert").updated == 1
        assert store.sql("SELECT tenant FROM events WHERE id = 1").rows() == [(tenant,)]


@pytest.mark.parametrize("storages", [1, 3])
def test_rows_and_key_are_recovered_and_restored(tmp_path, storages):
    shutil.copytree(Path(__file__).parent / "stores" / "format-7-nullable-keys", tmp_path / "db")
    with crescando.open(tmp_path / "db", storages=storages) as store:
        check(store)
        crescando.backup(store, tmp_path / "saved")
    with crescando.open(storages=2) as store:
        crescando.restore(store, tmp_path / "saved")
        check(store)


if __name__ == "__main__":
    sample.write_crashed(sys.argv[1], write, storages=2)
