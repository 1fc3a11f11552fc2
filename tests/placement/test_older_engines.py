"""An engine plug-in that knows nothing of global keys keeps working, or refuses the load."""

import dataclasses
from itertools import count
from shutil import copytree

import numpy as np
import pytest
from msgspec.structs import replace

import crescando
from crescando.compute.statement.shape import Column
from crescando.engine import KvEngine
from crescando.engine.changes import HAS_AFTER, Events
from crescando.errors import CrescandoError, RefusedError
from crescando.testing.conformance import check_engine
from tests.placement.test_global_keys import load

TABLE = "CREATE TABLE t (id INT PRIMARY KEY, tenant INT, n INT) WITH (partition_key = tenant)"


class Older:
    """Stores a table with a global key as one without a key, as release 0.5 required."""

    def __init__(self, workers):
        self._engine = KvEngine()

    def __getattr__(self, name):
        if name in ("supports_global_keys", "supports_replace_where"):
            raise AttributeError(name)
        return getattr(self._engine, name)

    def create_table(self, schema):
        self._engine.create_table(replace(schema, global_key=()))

    def alter_table(self, schema):
        self._engine.alter_table(replace(schema, global_key=()))


class Terse(Older):
    """Reports zeros as the new values of a deleted row."""

    def take_changes(self):
        changes = []
        for each in self._engine.take_changes():
            exists = each.events.has(HAS_AFTER)
            after = [Column(x.type, np.where(exists, x.values, 0)) for x in each.events.image(HAS_AFTER)]
            events = Events((*each.events.columns[: -len(after)], *after))
            changes.append(dataclasses.replace(each, events=events))
        return changes


def rows(store):
    return sorted(store.sql("SELECT * FROM t").rows())


def test_it_conforms():
    assert check_engine(Older, seeds=[0]) == {"migration", "pins", "bulk load", "change capture"}


@pytest.mark.parametrize("is_mixed", [False, True])
def test_it_loads_new_keys_and_refuses_to_match_rows(is_mixed):
    numbers = count()

    def engine(workers):
        return KvEngine() if is_mixed and next(numbers) else Older(workers)

    with crescando.open(engine=engine, storages=3, replication=2) as store:
        store.sql(TABLE)
        for key, options in enumerate([{"write": "overwrite"}, {}, {"rule": "keep"}, {"rule": "replace"}]):
            assert load(store, "t", {"id": [key], "tenant": [key], "n": [0]}, **options).inserted == 1
        expected = [(key, key, 0) for key in range(4)]
        refused = [({"id": [1]}, {"write": "delete"}), ({"id": [8, 8]}, {"write": "overwrite"})]
        for options in {"rule": "keep"}, {"rule": "replace"}, {"write": "upsert"}, {"write": "update"}:
            refused += [({"id": [1], "tenant": [tenant], "n": [5]}, options) for tenant in (1, 2)]
        for loaded, options in refused:
            with pytest.raises(RefusedError, match="lacks supports_global_keys"):
                load(store, "t", loaded, **options)
            assert rows(store) == expected
        load(store, "t", {"id": [4]}, rule="keep")
        store.sql("INSERT OR REPLACE INTO t VALUES (0, 7, 7)")
        assert rows(store) == [(0, 7, 7), *expected[1:], (4, None, None)]


def test_it_refuses_a_log_with_removals(tmp_path):
    with crescando.open(tmp_path / "live", engine="kv") as store:
        store.sql(TABLE)
        for tenant in 1, 2:
            load(store, "t", {"id": [1], "tenant": [tenant], "n": [0]}, rule="replace")
        copytree(tmp_path / "live", tmp_path / "crashed")
    with pytest.raises(CrescandoError, match="lacks supports_global_keys"):
        crescando.open(tmp_path / "crashed", engine=Older).close()
    with crescando.open(tmp_path / "crashed", engine="kv") as store:
        assert rows(store) == [(1, 2, 0)]


def test_it_refuses_to_replace_some_rows_and_to_replay_that(tmp_path):
    with crescando.open(engine=Older) as store:
        store.sql(TABLE)
        store.sql("INSERT INTO t VALUES (1, 1, 0), (2, 2, 1)")
        for keys in [3], []:
            with pytest.raises(CrescandoError, match="lacks supports_replace_where"):
                load(store, "t", {"id": keys, "tenant": keys, "n": keys}, replace_where="n > 0")
        assert rows(store) == [(1, 1, 0), (2, 2, 1)]
    with crescando.open(tmp_path / "live", engine="kv") as store:
        store.sql(TABLE)
        load(store, "t", {"id": [1], "tenant": [1], "n": [1]}, replace_where="n > 0")
        copytree(tmp_path / "live", tmp_path / "crashed")
    with pytest.raises(CrescandoError, match="lacks supports_replace_where"):
        crescando.open(tmp_path / "crashed", engine=Older).close()


def test_its_feed_has_the_key_of_a_deleted_row():
    with crescando.open(engine=Terse) as store:
        store.sql(TABLE)
        store.sql("INSERT INTO t VALUES (5, 1, 1)")
        with store.table("t").subscribe() as feed:
            assert feed.poll(60).is_snapshot
            store.sql("DELETE FROM t WHERE id = 5")
            assert feed.poll(60).removed.rows() == [(5,)]


def test_a_transaction_resolves_conflicts_in_its_own_table():
    with crescando.open(engine=Older) as store:
        store.sql("BEGIN")
        store.sql(TABLE)
        for n, action in enumerate(["NOTHING", "NOTHING", "UPDATE SET tenant = excluded.tenant"]):
            query = f"SELECT g, {n} FROM generate_series(1, 300) g"
            store.sql(f"INSERT INTO t (id, tenant) {query} ON CONFLICT (id) DO {action}")
        store.sql("COMMIT")
        assert rows(store) == [(key, 2, None) for key in range(1, 301)]
