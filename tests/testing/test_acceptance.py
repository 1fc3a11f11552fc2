import pytest

import crescando
from crescando.testing.acceptance import check_flights, check_schema


def test_ignored_constraint_is_found(monkeypatch):
    sql = crescando.Session.sql
    with crescando.open(storages=2, engine="kv") as store:
        check_schema(store)
        monkeypatch.setattr(
            crescando.Session, "sql", lambda s, text: sql(s, text.replace("TEXT UNIQUE", "TEXT"))
        )
        with pytest.raises(AssertionError, match="'success', but SQLite 'a violation'"):
            check_schema(store)


def test_lost_update_is_found(monkeypatch):
    update = crescando.Table.update
    with crescando.open() as store:
        assert 0 < check_flights(store).count() < 2000
        store.drop_table("flights")
        monkeypatch.setattr(crescando.Table, "update", lambda t, where, _: update(t, where, "day = day"))
        with pytest.raises(AssertionError, match="but SQLite"):
            check_flights(store)
