"""A column's normal form survives in format 5. Run this module with a path to write the fixture."""

import shutil
import sys
from pathlib import Path

import crescando
from tests.catalog.datatypes.spellings import KEY
from tests.composition.durability import sample


def write(store):
    store.sql("CREATE TABLE t (n int PRIMARY KEY, written text, token uuid NORMALIZED)")
    store.sql("INSERT INTO t VALUES (1, ?, NULL)", (KEY.upper(),))
    store.cluster.checkpoint()
    store.sql("UPDATE t SET token = written")


def test_the_log_and_new_rows_are_normalised(tmp_path):
    shutil.copytree(Path(__file__).parent / "stores" / "format-5-normalised", tmp_path / "db")
    with crescando.open(tmp_path / "db") as store:
        store.table("t").insert([(2, None, KEY.upper())]).result()
        assert store.sql("SELECT token FROM t").rows() == [(KEY,), (KEY,)]


if __name__ == "__main__":
    sample.write_crashed(sys.argv[1], write)
