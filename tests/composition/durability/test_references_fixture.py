"""Reference tables survive in format 6. Run this module with a path to write the fixture."""

import shutil
import sys
from pathlib import Path

import pytest

import crescando
from tests.composition.durability import sample


def write(store):
    store.sql("CREATE TABLE plans (id int PRIMARY KEY, price int) WITH (placement = reference)")
    store.sql("CREATE TABLE visits (id int PRIMARY KEY, plan int)")
    store.sql("INSERT INTO plans VALUES (0, 1), (1, 2)")
    store.cluster.checkpoint()
    store.sql("INSERT INTO visits SELECT g, g % 3 FROM generate_series(0, 29) g")
    store.sql("INSERT INTO plans VALUES (2, 3)")
    store.sql("UPDATE plans SET price = price * 10")


@pytest.mark.parametrize("storages", [1, 2, 3])
def test_each_reference_row_is_recovered_once(tmp_path, storages):
    shutil.copytree(Path(__file__).parent / "stores" / "format-6-references", tmp_path / "db")
    with crescando.open(tmp_path / "db", storages=storages) as store:
        assert store.table("plans").schema.partition == crescando.ReferencePartition()
        assert store.sql("SELECT * FROM plans ORDER BY id").rows() == [(0, 10), (1, 20), (2, 30)]
        assert store.sql("SELECT sum(price) FROM visits JOIN plans p ON p.id = plan").rows() == [(600,)]


if __name__ == "__main__":
    sample.write_crashed(sys.argv[1], write, storages=2)
