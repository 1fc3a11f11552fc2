"""A connection's `atomic_statements` applies to that connection only."""

from contextlib import closing

import pytest

import crescando
from crescando import dbapi


@pytest.mark.parametrize(
    ("of_store", "of_connection", "keys"),
    [(True, None, [1]), (True, False, [1, 2]), (False, None, [1, 2]), (False, True, [1])],
)
def test_a_connection_overrides_the_setting_of_its_store(of_store, of_connection, keys):
    with crescando.open(atomic_statements=of_store) as store:
        store.sql("CREATE TABLE t (id INT PRIMARY KEY)")
        store.sql("INSERT INTO t VALUES (1)")
        with closing(dbapi.connect(store, autocommit=True, atomic_statements=of_connection)) as connection:
            cursor = connection.cursor()
            with pytest.raises(dbapi.IntegrityError):
                cursor.execute("INSERT INTO t VALUES (1), (2)")
            cursor.execute("SELECT id FROM t ORDER BY id")
            assert [key for (key,) in cursor.fetchall()] == keys
            with pytest.raises(crescando.errors.RowsRejectedError):
                store.sql("INSERT INTO t VALUES (1), (3)")
        assert store.table("t").count() == len(keys) + (not of_store)
