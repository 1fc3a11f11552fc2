"""Function plug-ins: their results on every path, their failures, and their absence from stored data."""

import sys
from contextlib import ExitStack, contextmanager
from unittest.mock import patch

import numpy as np
import pyarrow.compute as pc
import pytest

import crescando
from crescando import agg, col, create_function, functions, registry
from crescando.catalog.datatypes.registry import TYPES
from crescando.client.transactions.sender import Sender
from crescando.compute.functions import FUNCTIONS, plugins
from crescando.compute.functions.registry import FAMILY_OF
from crescando.compute.statement import plugin_failures
from crescando.compute.statement.functions import OPERATORS
from crescando.engine.validate import terms_of
from crescando.errors import ConflictError, CrescandoError, PluginError, ReadFailedError, StatementError
from crescando.testing.acceptance import launched
from crescando.tools.cli.main import main
from tests.thresholds import lowered_thresholds  # noqa: F401

N = 120


@contextmanager
def own_functions():
    """Forget the functions of a block afterwards."""
    with ExitStack() as stack:
        for table in (OPERATORS, FUNCTIONS, FAMILY_OF, plugins.CURRENT):
            stack.enter_context(patch.dict(table))
        stack.enter_context(patch.object(plugins, "EVER_DEFINED", set(plugins.EVER_DEFINED)))
        yield


def positive(x):
    if (x <= 0).any():
        raise ValueError(f"{x.min()} is not positive")
    return x


def twice(x):
    x *= 2
    return x


@pytest.fixture(autouse=True)
def declared():
    with own_functions():
        create_function("twice", twice, ["int64"], "int64")
        create_function("positive", positive, ["int32"], "int32")
        create_function("plus", np.add, ["float64", "float64"], "float64")
        create_function("extract_caps", pc.utf8_upper, ["string"], "string", arrays="arrow")
        create_function("or_zero", lambda x: x.filled(0), ["int64"], "int64", accepts_null=True)
        yield


def filled(store):
    store.sql("CREATE TABLE t (id int PRIMARY KEY, n int, s text)")
    rows = [{"id": i, "n": i % 7 if i % 5 else None, "s": f"s{i % 9}" if i % 4 else None} for i in range(N)]
    store.table("t").insert(rows).result()
    return store


@pytest.fixture
def store():
    with crescando.open(atomic_statements=True) as opened:
        yield filled(opened)


EQUIVALENTS = {
    "twice(t.n)": "(t.n * 2)",
    "twice(3)": "6",
    "twice(count(*))": "(count(*) * 2)",
    "extract_caps(t.s)": "upper(t.s)",
    "or_zero(u.n)": "coalesce(u.n, 0)",
    "plus(t.n, 0.5)": "(CAST(t.n AS float8) + 0.5)",
    "positive(t.n)": "t.n",
}
QUERIES = [
    "SELECT twice(3)",
    "SELECT twice(t.n), n, extract_caps(t.s), plus(t.n, 0.5) FROM t ORDER BY id",
    "SELECT twice(t.n), extract_caps(t.s) FROM t WHERE id = 6",
    "SELECT twice(t.n), extract_caps(t.s) FROM t WHERE id < 0",
    "SELECT id FROM t WHERE twice(t.n) = twice(3) AND extract_caps(t.s) <> 'S1' ORDER BY id",
    "SELECT id FROM t ORDER BY twice(t.n) DESC, id LIMIT 5",
    "SELECT extract_caps(t.s), sum(twice(t.n)), twice(count(*)) FROM t GROUP BY 1 ORDER BY 1",
    "SELECT u.s, sum(plus(t.n, 0.5)) FROM t JOIN t u ON u.id = twice(t.n) GROUP BY 1 ORDER BY 1",
    "SELECT count(*) FROM t LEFT JOIN t u ON u.id = t.n WHERE or_zero(u.n) = 0",
    "SELECT sum(z + 1) FROM t LEFT JOIN (SELECT id, or_zero(u.n) AS z FROM t u) v ON v.id = t.n",
    "SELECT twice(t.n) FROM (SELECT rank() OVER (ORDER BY id) AS n FROM t) t ORDER BY 1",
    "SELECT sum(CASE WHEN n > 0 THEN positive(t.n) END) FROM t",
    "SELECT count(*) FROM t WHERE n > 0 AND positive(t.n) < 4",
    "SELECT id FROM t WHERE EXISTS (SELECT 1 FROM t u WHERE or_zero(u.n) = twice(t.n)) ORDER BY id",
]


def built_in(sql):
    for call, equivalent in EQUIVALENTS.items():
        sql = sql.replace(call, equivalent)
    return sql


@pytest.mark.parametrize("execution", ["auto", "duckdb"])
def test_queries_agree_with_built_in_operators(store, execution):
    with store.subsession(execution=execution) as session:
        for sql in QUERIES:
            assert session.sql(sql).rows() == store.sql(built_in(sql)).rows(), sql
        assert session.sql("SELECT twice($1), twice(NULL), or_zero(NULL)", [4]).rows() == [(8, None, 0)]


@pytest.mark.parametrize("engine", ["scan", "kv"])
def test_table_api(engine):
    with crescando.open(engine=engine) as store:
        table = filled(store).table("t")
        assert table.select(["id"], where=functions.twice(col("id")) == 8).rows() == [(4,)]
        assert table.count("twice(id) < ?", [10]) == 5
        assert table.aggregate(x=agg.sum(functions.twice(col("id")))).rows() == [(N * (N - 1),)]
        with pytest.raises(ReadFailedError, match="'positive' raised ValueError: 0 is not"):
            table.count("positive(id) > 1")
        with pytest.raises(StatementError, match="write cannot call function plug-in 'twice'"):
            table.delete("twice(id) = 2")


@pytest.mark.parametrize("arrays", ["numpy", "arrow"])
def test_every_type_returns_unchanged(store, arrays):
    kinds = [x for x, own in TYPES.items() if not (x.precision or own.element)]
    kinds += map(crescando.DataType, ["decimal(9,2)", "decimal(30,4)", "float64[]", "string[]"])
    columns = [crescando.ColumnDef(f"c{n}", kind) for n, kind in enumerate(kinds)]
    key = crescando.ColumnDef("id", crescando.DataType.INT64, nullable=False)
    table = store.create_table(crescando.TableSchema("typed", (key, *columns), "id", primary_key=("id",)))
    table.insert({"id": 1} | {each.name: each.type.descriptor.sample for each in columns}).result()
    table.insert({"id": 2}).result()
    for each in columns:
        create_function(f"same_{each.name}", lambda x: x, [each.type], each.type, arrays=arrays)
        for clause in ("ORDER BY id", "WHERE id = 1"):
            rows = store.sql(f"SELECT {each.name}, same_{each.name}({each.name}) FROM typed {clause}").rows()
            assert all(given == returned for given, returned in rows), each.type


FAULTS = {
    "raised ZeroDivisionError": lambda x: 1 // 0,
    "raised SystemExit": lambda x: sys.exit("two\nlines"),
    "truth value of an array": lambda x: x if x > 0 else -x,
    "returned NoneType instead": lambda x: None,
    "returned 0 values for 1 row": lambda x: x[1:],
    "returned 1 value for": lambda x: x[:1],
    "not int64.*float64": lambda x: x / 2,
    "not int64.*str": lambda x: ["1"] * len(x),
    "not int64.*one dimension": lambda x: x[:, None],
}


def test_a_faulty_function_is_named(store):
    with store.subsession(execution="duckdb") as duckdb:
        for problem, body in FAULTS.items():
            create_function("faulty", body, ["int64"], "int64", replace=True)
            for session, sql in (
                (store, "SELECT sum(faulty(id)) FROM t"),
                (store, "SELECT sum(faulty(t.id + u.id)) FROM t JOIN t u ON u.id = t.n"),
                (store, "SELECT faulty(rank() OVER (ORDER BY id)) FROM t"),
                (duckdb, "SELECT faulty(id) FROM t"),
            ):
                with pytest.raises(ReadFailedError, match=f"function plug-in 'faulty' .*{problem}") as caught:
                    session.sql(sql)
                assert caught.value.sqlstate == "38000"
                assert "@" not in str(caught.value)


def test_explain_shows_the_declared_name(store):
    plans = [line for sql in QUERIES for (line,) in store.sql(f"EXPLAIN {sql}").rows()]
    # The SQL for DuckDB is shown as it runs.
    described = [line for line in plans if not line.lstrip().startswith("query:")]
    assert any("plus(" in line for line in described)
    assert not [line for line in described if "@" in line]


def test_other_failures_do_not_replace_a_message(store, monkeypatch):
    def amid_failures(x):
        for n in range(300):
            plugin_failures.record("other", f"raised {n}")
        return x

    create_function("amid_failures", amid_failures, ["int32"], "int32")
    for output in (
        "positive(id) + amid_failures(id)",
        "CASE WHEN id < 9 THEN positive(id) ELSE amid_failures(id) END",
        "coalesce(positive(id), amid_failures(id)) + 1 / (id - 50)",
    ):
        with pytest.raises(ReadFailedError, match="'positive' raised ValueError: 0 is not"):
            store.sql(f"SELECT {output} FROM t")
    guarded = "SELECT count(CASE WHEN id > 1 THEN positive(id) + 1 / (id - 1) END) FROM t"
    assert store.sql(guarded).rows() == [(N - 2,)]
    monkeypatch.setattr(plugin_failures, "KEPT_MAX", 100)
    with pytest.raises(ReadFailedError, match="'positive' failed among too many"):
        store.sql("SELECT positive(id) + amid_failures(id) FROM t")


def test_a_failure_spares_the_other_statements_of_a_scan(store):
    query = store.table("t").prepare_select(["id"], "positive(id + ?) = 100")
    offsets = range(-200, 40)
    for n, handle in zip(offsets, query.many([[n] for n in offsets]), strict=True):
        if n > 0:
            assert handle.result().rows() == [(100 - n,)]
        else:
            with pytest.raises(ReadFailedError, match=f" {n} is not positive"):
                handle.result()


@pytest.mark.parametrize("sql", ["SELECT sum(once(k)) FROM u", "SELECT count(*) FROM u WHERE once(k) < 0"])
def test_a_scan_ends_at_the_first_block_with_a_failure(sql):
    seen = set()

    def once(keys):
        seen.update(keys.tolist())
        return positive(keys % 1_000)

    create_function("once", once, ["int64"], "int64")
    with crescando.open() as store:
        table = store.create_table("u", like={"k": [1]}, primary_key="k")
        table.insert({"k": np.arange(200_000)}).result()
        with pytest.raises(ReadFailedError, match="once"):
            store.sql(sql)
    assert len(seen) < 200_000


def test_failures_are_not_cached(store):
    lengths = {}
    create_function("looked_up", lambda x: [lengths[each[:1]] for each in x], ["string"], "int64")
    with pytest.raises(ReadFailedError, match="KeyError"):
        store.sql("SELECT max(looked_up(s)) FROM t")
    lengths["s"] = 2
    assert store.sql("SELECT max(looked_up(s)) FROM t").rows() == [(2,)]


def test_a_replacement_outdates_plans_and_results(store):
    create_function("weight", lambda x: [0] * len(x), ["string"], "int64")
    store.sql("CREATE VIEW v AS SELECT weight(s) AS w FROM t")
    table = store.table("t")
    with store.subsession(execution="duckdb") as duckdb:
        for n in (1, 2):
            create_function("weight", lambda x, n=n: [n] * len(x), ["string"], "int64", replace=True)
            for session in (store, duckdb) * 4:
                assert session.sql("SELECT weight(s) FROM t WHERE id = 1").rows() == [(n,)]
                assert session.sql("SELECT max(w) FROM v").rows() == [(n,)]
                assert session.sql("SELECT max(weight(u.s)) FROM t JOIN t u ON u.id = t.n").rows() == [(n,)]
                assert table.count("weight(s) = ?", [n]) == N * 3 // 4


def test_invalid_declarations_and_calls(store):
    for name in ("lower", "sum", "rank", "to_char", "unnest", "nextval", "cast", "select", "pg_x", "when"):
        with pytest.raises(PluginError, match="built-in"):
            create_function(name, twice, ["int64"], "int64")
    for problem, *arguments in (
        ("lower-case", "Twice", twice, ["int64"], "int64"),
        ("already exists", "twice", twice, ["int64"], "int64"),
        ("not callable", "f", 1, ["int64"], "int64"),
        ("at least one", "f", twice, [], "int64"),
        ("not a type", "f", twice, ["int64"], "number"),
    ):
        with pytest.raises(PluginError, match=problem):
            create_function(*arguments)
    for call in ("twice(s)", "twice(n, n)", "twice(n) OVER ()"):
        with pytest.raises(StatementError, match="twice"):
            store.sql(f"SELECT {call} FROM t")


def test_definitions_refuse_it(store):
    for sql in (
        "CREATE TABLE u (a int CHECK (twice(a) > 0))",
        "CREATE TABLE u (a int DEFAULT twice(1))",
        "CREATE TABLE u (a int, b bigint GENERATED ALWAYS AS (twice(a)) STORED)",
        "ALTER TABLE t ADD CHECK (twice(n) >= 0)",
        "ALTER TABLE t ALTER n SET DEFAULT twice(1)",
        "ALTER TABLE t ADD m bigint DEFAULT twice(1)",
        "CREATE INDEX i ON t (twice(id))",
        "CREATE UNIQUE INDEX i ON t (id) WHERE twice(id) > 0",
        "INSERT INTO t (id) VALUES (1) ON CONFLICT (id) DO UPDATE SET n = twice(t.n)",
    ):
        with pytest.raises(CrescandoError, match="cannot call function plug-in 'twice'"):
            store.sql(sql)


WRITES = [
    "UPDATE t SET n = twice(t.n) WHERE extract_caps(t.s) = 'S1'",
    "UPDATE t SET n = twice(3) WHERE id = 2 RETURNING twice(t.n)",
    "DELETE FROM t WHERE twice(t.n) = 8",
    "INSERT INTO t VALUES (1000, twice(3), 'a')",
    "INSERT INTO t SELECT id + 2000, twice(t.n), extract_caps(t.s) FROM t",
    "BEGIN",
    "SELECT id FROM t ORDER BY twice(t.n), id LIMIT 3",
    "UPDATE t SET s = extract_caps(t.s) WHERE id < 20",
    "DELETE FROM t WHERE id IN (SELECT twice(t.n) FROM t)",
    "SELECT sum(twice(t.n)) FROM t JOIN t u ON u.id = t.n",
    "COMMIT",
]


def test_writes_log_values_and_a_directory_opens_without_the_function(tmp_path):
    with (
        crescando.open(tmp_path) as store,
        crescando.open() as reference,
        patch.object(Sender, "send_commit", autospec=True, side_effect=Sender.send_commit) as commits,
    ):
        filled(reference)
        filled(store).sql("CREATE VIEW v AS SELECT twice(n) AS m FROM t")
        for sql in WRITES:
            store.sql(sql)
            reference.sql(built_in(sql))
        expected = reference.sql("SELECT * FROM t ORDER BY id").rows()
    terms = [x for call in commits.call_args_list for y in call.args[1].steps for x in terms_of(y.shape)]
    assert terms
    assert not plugins.has_call(terms)
    while plugins.CURRENT:
        operator = plugins.CURRENT.popitem()[1].operator
        del FUNCTIONS[operator], OPERATORS[operator]
    with crescando.open(tmp_path) as store:
        assert store.sql("SELECT * FROM t ORDER BY id").rows() == expected
        with pytest.raises(StatementError, match="twice"):
            store.sql("SELECT * FROM v")
        store.sql("DROP VIEW v")


@pytest.mark.parametrize("isolation", [None, "serializable"])
def test_a_commit_validates_the_inputs_of_a_call(store, isolation):
    def commit_after(change):
        transaction = store.begin(isolation=isolation)
        transaction.sql("SELECT id FROM t WHERE id < 50 AND twice(n) = 200")
        transaction.sql("UPDATE t SET n = 0 WHERE id = 99")
        store.sql(change)
        transaction.commit()

    commit_after("UPDATE t SET n = 100 WHERE id = 60")
    commit_after("UPDATE t SET s = 'x' WHERE id = 1")
    with pytest.raises(ConflictError):
        commit_after("UPDATE t SET n = 100 WHERE id = 1")


PACKAGE = """
import os
from crescando import ScalarFunction

pid = ScalarFunction("pid", lambda x: x * 0 + os.getpid(), ["int64"], "int64")
inverse = ScalarFunction("inverse", lambda x: [1 / n for n in x.tolist()], ["int64"], "float64")
changed = ScalarFunction("changed", abs, ["int64"], "int64", version=os.environ["CHANGED_VERSION"])
misnamed = pid
"""
CLUSTER = """
cluster.replication = 1
cluster.data_dir = ":memory:"
routers.count = 1
storages.count = 2
supers.count = 1
supervision.suspicion_s = 120
ordering.max_lag_s = 120
"""


@pytest.fixture
def package(tmp_path, monkeypatch):
    info = tmp_path / "site" / "outside-1.dist-info"
    info.mkdir(parents=True)
    (info / "METADATA").write_text("Name: outside\nVersion: 1\n")
    entries = [f"{each} = outside:{each}" for each in ("pid", "inverse", "changed", "misnamed", "absent")]
    (info / "entry_points.txt").write_text("\n".join(["[crescando.function]", *entries]))
    (info.parent / "outside.py").write_text(PACKAGE)
    monkeypatch.syspath_prepend(info.parent)
    monkeypatch.setenv("CHANGED_VERSION", "1")
    registry.refresh()
    yield
    sys.modules.pop("outside", None)
    registry.refresh()


def test_broken_entry_points_are_reported(package, store, capsys):
    assert main(["plugins"]) == 1
    listed = capsys.readouterr().out
    for name, problem in (("misnamed", "is not a ScalarFunction"), ("absent", "cannot be imported")):
        assert f"{name!r} {problem}" in listed
        with pytest.raises(StatementError, match=problem):
            store.sql(f"SELECT {name}(1)")
    with pytest.raises(PluginError, match="installed package"):
        create_function("pid", twice, ["int64"], "int64", replace=True)


@pytest.mark.slow
def test_nodes_run_an_installed_package(package, tmp_path, monkeypatch):
    monkeypatch.setenv("CRESCANDO_KERNELS", "numpy")
    with launched(tmp_path / "cluster", CLUSTER) as store:
        monkeypatch.setenv("CHANGED_VERSION", "2")
        filled(store)
        for source in ("t JOIN t u USING (id)", "t"):
            assert len(store.sql(f"SELECT pid(id), count(*) FROM {source} GROUP BY 1")) == 2
        for name, problem in (
            ("inverse", "raised ZeroDivisionError"),
            ("twice", "is not installed"),
            ("changed", "has version 1 on a storage node, but version 2 in the client"),
        ):
            for sql in (
                f"SELECT sum({name}(id)) FROM t",
                f"SELECT sum({name}(t.id + u.id)) FROM t JOIN t u USING (id)",
                f"SELECT s, rank() OVER (ORDER BY sum({name}(id))) FROM t GROUP BY s",
            ):
                with pytest.raises(CrescandoError, match=f"function plug-in {name!r} {problem}") as caught:
                    store.sql(sql)
                assert caught.value.sqlstate == ("38000" if name == "inverse" else "42883")
        with pytest.raises(ReadFailedError, match=r"by zero \(key \(\d+,\)\)"):
            store.sql("SELECT sum(inverse(id - id)) FROM t")
        assert store.sql("DELETE FROM t WHERE id > 0 AND inverse(id) > 0.3").affected == 3
