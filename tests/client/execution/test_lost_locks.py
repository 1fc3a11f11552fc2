"""A schema change that loses its lock leaves the copy of the next holder alone."""

from contextlib import ExitStack

import pytest

import crescando
from crescando.client.locks.catalog import release
from crescando.errors import DeadlineError
from tests.client.execution.table_locks import locked


def test_a_rewrite_does_not_fill_the_copy_of_another(monkeypatch):
    with crescando.open() as store, store.session("other") as other, ExitStack() as stack:
        store.sql("CREATE TABLE t (id SERIAL, n INT)")
        store.sql("INSERT INTO t (n) VALUES (1)")
        backend, loads = store._dispatcher.backend, []

        def create_after_losing_the_lock(copy):
            release(store._dispatcher, {"t": backend.catalog.tables["t"]}).result(30)
            stack.enter_context(locked(other._dispatcher, ["t"], 30))
            created = other._dispatcher.backend.ddl.create_table(copy)
            created.result(30)
            backend.catalog.refresh().result(30)
            return created

        begin_load = backend.loads.begin
        monkeypatch.setattr(backend.ddl, "create_table", create_after_losing_the_lock)
        monkeypatch.setattr(backend.loads, "begin", lambda begin: loads.append(begin) or begin_load(begin))
        with pytest.raises(DeadlineError):
            store.sql("ALTER TABLE t ALTER n TYPE bigint", timeout_s=1)
        assert any(each.is_hidden for each in backend.catalog.tables.values())
        assert not loads
