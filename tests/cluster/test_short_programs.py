"""A program imports the modules and loads the kernels only when it needs them."""

import subprocess
import sys
import threading

import numpy as np
import pytest

import crescando
from crescando.cluster import embedded
from crescando.composition import kernel_demand

OPEN = """
import sys, crescando
crescando.open().close()
print(*sys.modules)
"""

CONNECT = """
import sys
from crescando import connect
print(*sys.modules)
"""

QUERY = """
import sys, crescando
with crescando.open(sys.argv[1]) as store:
    store.sql("SELECT count(*), sum(id), max(s) FROM t WHERE id > 0")
print(*sys.modules)
"""

FIRST_USES = """
import sys, threading, crescando
store = crescando.open(sys.argv[1])
store.tables()  # `describe` uses the cached catalog.
uses = [
    lambda x: x.sql("INSERT INTO t VALUES (1, 'a')"),
    lambda x: x.sql("UPDATE t SET s = (SELECT max(s) FROM t)"),
    lambda x: x.sql("CREATE VIEW v AS SELECT * FROM t"),
    lambda x: x.sql("SELECT rank() OVER (ORDER BY a.s) FROM t a JOIN t b USING (s)"),
    lambda x: x.sql("SELECT '2020-01-01'::date FROM t WHERE s ~ 'a'"),
    lambda x: x.describe("DELETE FROM t WHERE id = ?"),
    lambda x: x.run_transaction(lambda tx: tx.table("t").insert({"id": 2, "s": "b"})),
    lambda x: x.create_table("u", like={"id": [1]}, primary_key="id"),
    lambda x: x.sql("SELECT upper(s), abs(id) FROM t"),
    lambda x: store.cluster.status(),
]
sys.setswitchinterval(1e-5)
for use in uses:
    threading.Thread(target=use, args=(store.subsession(),)).start()
"""


def run(program, path):
    with crescando.open(path) as store:
        store.sql("CREATE TABLE t (id BIGINT PRIMARY KEY, s TEXT)")
    done = subprocess.run([sys.executable, "-c", program, path], capture_output=True, text=True, timeout=120)
    assert not done.stderr, done.stderr
    return done.stdout


def test_open_imports_neither_the_planner_nor_durability(tmp_path):
    modules = {each for each in run(OPEN, tmp_path).split() if each.startswith("crescando.")}
    unused = ("query.bind", "query.execute", "sql.postgres", "composition.durability", "engine.kv")
    assert not modules & {f"crescando.{each}" for each in unused}
    assert len(modules) <= 730


def test_a_client_imports_no_engine(tmp_path):
    assert not {"crescando.engine.scan", "crescando.engine.kv"} & set(run(CONNECT, tmp_path).split())


def test_one_query_imports_no_other_feature(tmp_path):
    modules = set(run(QUERY, tmp_path).split())
    libraries = {"numba", "numexpr", "pyarrow", "duckdb", "cryptography", "filelock"}
    features = (
        "query.ddl",
        "query.writes",
        "query.cut.plan",
        "client.transactions.dispatcher",
        "compute.warming.linking",
        "cluster.nodes",
    )
    features += ("compute.functions.strings", "sql.postgres.families.json")
    assert "crescando.query.executor" in modules
    assert not modules & {*libraries, *(f"crescando.{each}" for each in features)}


def test_threads_can_be_the_first_to_use_features_at_once(tmp_path):
    run(FIRST_USES, tmp_path)
    with crescando.open(tmp_path) as store:
        assert (store.table("t").count(), store.tables(), store.views()) == (2, ("t", "u"), ("v",))


@pytest.mark.parametrize("is_busy", [False, True])
def test_unlinked_kernels_load_for_many_rows_or_much_work(monkeypatch, is_busy):
    calls, called = [], threading.Event()
    monkeypatch.setattr(embedded, "load_linked", lambda: False)
    monkeypatch.setattr(
        kernel_demand, "warm_kernels", lambda may_wait: calls.append(may_wait) or called.set()
    )
    with crescando.open() as store:
        table = store.create_table("t", like={"id": [1]}, primary_key="id")
        table.insert({"id": np.arange(1, kernel_demand.ROWS)}).result()
        assert not called.wait(2 * kernel_demand.CHECK_S)
        if is_busy:
            while not called.is_set():
                table.count("CAST(id AS TEXT) LIKE '%7'")
        else:
            table.insert({"id": 0}).result()
        assert called.wait(30)
    assert calls == [not is_busy]
