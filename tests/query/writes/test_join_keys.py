"""A joined write that is narrowed to its join keys still reads one state."""

import pytest

import crescando
from crescando.query.writes import join_keys


@pytest.mark.real_thresholds
@pytest.mark.parametrize("has_written", [False, True])
def test_a_join_key_that_changes_after_it_was_read_is_followed(monkeypatch, has_written):
    with crescando.open() as store, store.subsession() as other:
        store.sql("CREATE TABLE seats (id int PRIMARY KEY, n int)")
        store.sql("INSERT INTO seats VALUES (1, 0), (2, 0)")
        store.sql("CREATE TABLE tickets AS SELECT 1 AS seat")

        def after_a_commit(key):
            other.sql("UPDATE tickets SET seat = 2")
            return key

        monkeypatch.setattr(join_keys, "normalise", after_a_commit)
        with store.begin(locks=True) as transaction:
            if has_written:
                transaction.sql("UPDATE seats SET n = 1")
            result = transaction.sql(
                "UPDATE seats SET n = n + 1 FROM tickets WHERE seat = id RETURNING id, n"
            )

        assert result.rows() == [(2, 1 + has_written)]
