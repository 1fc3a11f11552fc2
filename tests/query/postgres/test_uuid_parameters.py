"""A `UUID` parameter finds the string or the 16 bytes that the table API has stored for it."""

from uuid import UUID

import pytest

import crescando

KEYS = [UUID(int=0xABC), UUID(int=0xDEF)]


@pytest.mark.parametrize("kind", ["text", "varchar(36)", "bytea", "uuid"])
def test_a_uuid_is_compared_with_a_column_and_stored_in_it(kind):
    with crescando.open() as store:
        store.sql(f"CREATE TABLE t (id {kind} PRIMARY KEY, n int)")
        store.table("t").insert([(KEYS[0], 0)]).result()
        store.sql("INSERT INTO t VALUES (?, 1)", [KEYS[1]])
        for number, key in enumerate(KEYS):
            assert store.table("t").select("n", "id = ?", [key]).rows() == [(number,)]
            for test, value in [("= ?", key), ("IN (?, NULL)", key), ("IN ?", [key, None])]:
                assert store.sql(f"SELECT n FROM t WHERE id {test}", [value]).rows() == [(number,)]
        assert store.sql_many("DELETE FROM t WHERE id = ?", [[each] for each in KEYS]) == 2
