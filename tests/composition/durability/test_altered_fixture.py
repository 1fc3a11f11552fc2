"""A stored table without a partition key, whose columns changed before and after a checkpoint."""

import shutil
from pathlib import Path

import pytest

import crescando
from tests.composition.durability import sample


def write(store):
    store.sql("CREATE TABLE t (a INT, b TEXT, c INT)")
    store.sql("INSERT INTO t VALUES (1, 'x', 5), (1, 'x', 6), (NULL, 'y', 7)")
    store.sql("ALTER TABLE t RENAME a TO k")
    store.cluster.checkpoint()
    store.sql("ALTER TABLE t DROP c")
    store.sql("ALTER TABLE t RENAME b TO c")
    store.sql("ALTER TABLE t ADD b INT")
    store.sql("INSERT INTO t VALUES (2, 'z', 8)")
    store.sql("UPDATE t SET k = 3 WHERE c = 'y'")


@pytest.mark.parametrize("is_fixture", [True, False])
def test_altered_keyless_table_opens(tmp_path, is_fixture):
    if is_fixture:
        shutil.copytree(Path(__file__).parent / "stores" / "format-2-altered", tmp_path / "db")
    else:
        sample.write_crashed(tmp_path / "db", write, storages=2)
    with crescando.open(tmp_path / "db", storages=3) as store:
        answer = store.sql("SELECT * FROM t ORDER BY k")
    assert answer.names == ("k", "c", "b")
    assert answer.rows() == [(1, "x", None), (1, "x", None), (2, "z", 8), (3, "y", None)]
