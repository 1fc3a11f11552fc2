import pytest

import crescando
from crescando.testing.acceptance import check_flights


def test_lost_update_is_found(monkeypatch):
    update = crescando.Table.update
    with crescando.open() as store:
        assert 0 < check_flights(store).count() < 2000
        store.drop_table("flights")
        monkeypatch.setattr(crescando.Table, "update", lambda t, where, _: update(t, where, "day = day"))
        with pytest.raises(AssertionError, match="but SQLite"):
            check_flights(store)
