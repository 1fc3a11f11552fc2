"""A program imports the modules and loads the kernels only when it needs them."""

import subprocess
import sys
import threading

import numpy as np
import pytest

import crescando
from crescando import registry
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

SERVE = """
import sys, crescando
from crescando.common.lazy import Placeholder
with crescando.open(sys.argv[1]) as store:
    store.serve("127.0.0.1:0")
    for name, module in sys.modules.copy().items():
        if name.startswith("crescando.") and Placeholder in map(type, vars(module).values()):
            print(name)
"""

UNCLOSED = """
import sys, crescando
store = crescando.open(sys.argv[1])
store.table("t").insert({"id": 1, "s": "a"})
"""

FORK = """
import os, signal, sys, threading, time
from crescando.common.lazy import lazy_import
lazy_import(globals(), "slow", "value")
threading.Thread(target=value).start()
while "slow" not in sys.modules:
    time.sleep(0.001)
if os.fork() == 0:
    signal.alarm(10)
    os._exit(value())
sys.exit(os.wait()[1])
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


def test_open_imports_no_unused_feature(tmp_path):
    modules = {each for each in run(OPEN, tmp_path).split() if each.startswith("crescando.")}
    unused = ("query.bind", "query.execute", "sql.postgres", "composition.durability", "engine.kv")
    unused += ("engine.storage", "transport.sockets", "roles.protocol.codec", "cluster.administration.moves")
    assert not modules & {f"crescando.{each}" for each in unused}
    assert len(modules) + 1 <= 500  # With the package itself.


def test_a_store_that_serves_has_no_lazy_imports_left(tmp_path):
    assert run(SERVE, tmp_path).split() == []


def test_a_store_closes_at_exit_with_features_that_it_has_not_used(tmp_path):
    run(UNCLOSED, tmp_path)
    with crescando.open(tmp_path) as store:
        assert store.table("t").count() == 1


def test_a_fork_waits_for_the_import_of_another_thread(tmp_path):
    (tmp_path / "modules").mkdir()
    (tmp_path / "modules" / "slow.py").write_text("import time\ntime.sleep(0.5)\nvalue = int")
    done = subprocess.run([sys.executable, "-c", FORK], cwd=tmp_path / "modules", timeout=120)
    assert done.returncode == 0


def test_the_built_in_plugins_are_those_of_the_entry_points():
    own = {
        (kind, each.name): each.value
        for kind in registry.KINDS
        for each in registry.installed(kind)
        if each.dist.name == "crescando"
    }
    assert own == registry.BUILT_IN


def test_a_client_imports_no_engine(tmp_path):
    assert not {"crescando.engine.scan", "crescando.engine.kv"} & set(run(CONNECT, tmp_path).split())


def test_one_query_imports_no_other_feature(tmp_path):
    modules = set(run(QUERY, tmp_path).split())
    libraries = {"numba", "numexpr", "pyarrow", "duckdb", "cryptography", "filelock", "numpy.ma"}
    libraries.add("importlib.metadata")
    features = (
        "query.ddl",
        "query.writes",
        "query.cut.plan",
        "client.transactions.dispatcher",
        "compute.warming.linking",
        "cluster.nodes",
    )
    features += ("compute.functions.strings", "sql.postgres.families.json", "sql.postgres.ddl_reader")
    features += ("query.typer", "query.execute.joins.query", "client.transactions.atomic.write")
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
