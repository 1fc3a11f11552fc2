"""Dropped tables leave nothing behind in a session, and large shapes give way to memory pressure."""

import crescando
from crescando.client.execution.current_values import SWEPT_MIN
from crescando.client.locks.table import WRITTEN_TABLES_MAX
from crescando.client.memory.pool import POOL
from crescando.common.heavy_entries import HEAVY_ENTRIES
from crescando.engine.scan.shapes import Shapes


def test_a_session_forgets_dropped_tables_but_not_live_or_uncommitted_ones():
    with crescando.open() as store:
        store.sql("CREATE TABLE kept (id serial PRIMARY KEY, v int)")
        store.sql("INSERT INTO kept (v) VALUES (1), (2)")
        store.sql("ALTER TABLE kept ALTER v TYPE bigint")
        for _ in range(WRITTEN_TABLES_MAX + 20):
            store.sql("CREATE TABLE stage (id serial PRIMARY KEY, v int)")
            store.sql("INSERT INTO stage (v) VALUES (1)")
            store.sql("DROP TABLE stage")
        assert len(store._dispatcher.current_values._values) < 2 * SWEPT_MIN
        assert len(store._dispatcher.backend.locks.unlocked_writes) < WRITTEN_TABLES_MAX
        assert not store._dispatcher.backend.locks.queues.counts
        with store.subsession() as session:
            session.sql("BEGIN")
            for n in range(SWEPT_MIN + 5):
                session.sql(f"CREATE TABLE new{n} (id serial, v int)")
                session.sql(f"INSERT INTO new{n} (v) VALUES (1)")
            assert session.sql("SELECT currval('new0_id_seq')").rows() == [(1,)]
        assert store.sql("SELECT currval('kept_id_seq')").rows() == [(2,)]


def test_an_engine_evicts_large_shapes_when_memory_is_short(monkeypatch):
    pop, evicted = Shapes.pop, []
    monkeypatch.setattr(Shapes, "pop", lambda *x: evicted.append(pop(*x)))
    with crescando.open() as store:
        store.sql("CREATE TABLE t AS SELECT g AS a, g AS b FROM generate_series(1, 300) g")
        query = f"SELECT count(*) FROM t WHERE {' OR '.join(f'a + {n} = 2 * b' for n in range(1, 151))}"
        HEAVY_ENTRIES.clear()
        evicted.clear()
        assert store.sql(query).rows() == [(150,)]
        POOL.reclaim()
        assert evicted
        assert store.sql(query).rows() == [(150,)]
