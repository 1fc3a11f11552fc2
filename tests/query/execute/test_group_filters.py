"""Storage sends only the groups that remain, in passes if need be, and the results equal DuckDB's."""

from contextlib import contextmanager, nullcontext
from random import Random
from unittest.mock import patch

import msgspec
import numpy as np
import pyarrow as pa
import pytest

import crescando
from crescando.compute.statement.shape import (
    Aggregate,
    ColumnRef,
    GroupFilter,
    JoinShape,
    Kind,
    Parameter,
    Shape,
    with_options,
)
from crescando.engine import group_filters
from crescando.engine.scan.programs import groups as programs
from crescando.engine.scan.programs import totals
from crescando.engine.validate import validate_shape
from crescando.errors import ConflictError, QueryMemoryError, ReadFailedError, StatementError
from crescando.query.execute import group_passes, groups
from crescando.query.execute.query_handle import n_rows_of
from crescando.schema import ColumnDef, DataType, TableSchema
from tests.compute.compiled import using
from tests.engine.scan.programs.harness import in_cycles, spy
from tests.scale import quick_cover, scaled
from tests.sql.paths import in_duckdb, in_storage

pytestmark = pytest.mark.differential

N_ROWS = 3_000

KEYS = "k", "t.id", "name", "rate", "total", "wide", "seen", "k % 7", "lower(name)", "n > 0", "shop"
NUMBERS = (
    *("count(*)", "count(n)", "sum(n)", "sum(k)", "min(n)", "max(total)", "sum(total)", "sum(wide)"),
    *("count(DISTINCT name)", "count(DISTINCT n)", "max(rate)", "sum(n) - 2 * count(*)", "sum(DISTINCT n)"),
)
OTHERS = "min(name)", "max(seen)", "sum(rate)"

three_nodes = pytest.mark.parametrize("store", [3], indirect=True)


@pytest.fixture(scope="module", params=[1, 3], ids=["one node", "three nodes"])
def store(request):
    with (
        using("numba"),
        patch("crescando.engine.scan.executors.PROGRAM_ROWS_MIN", 0),
        crescando.open(storages=request.param, timeout_s=120) as opened,
    ):
        opened.sql(
            "CREATE TABLE t (shop int, id int, k bigint, n int, total numeric(9, 2), wide numeric(30, 3), "
            "rate float8, seen date, name text, PRIMARY KEY (shop, id))"
        )
        opened.sql(
            "INSERT INTO t SELECT x % 211, x, nullif(x * 7919::bigint % 901, 5), nullif(x * 31 % 13, 7) - 6, "
            "x % 701 / 100.0 - 3, nullif(x % 97 - 40, 1) * 1e19 + x % 3, (x % 311) / 8.0::float8 - 20, "
            "date '2024-01-01' + nullif(x % 400, 9), "
            "CASE x % 4 WHEN 0 THEN 'Prefix of several words ' WHEN 1 THEN 'é' ELSE '' END || "
            f"nullif(x % 600, 3) FROM generate_series(1, {N_ROWS}) x"
        )
        opened.sql("CREATE TABLE d (id int PRIMARY KEY, size int) WITH (placement = reference)")
        opened.sql("INSERT INTO d SELECT x, x % 3 FROM generate_series(-4, 9) x")
        opened.n_nodes = request.param
        yield opened


@pytest.fixture(autouse=True)
def _low_thresholds(monkeypatch):
    monkeypatch.setattr(group_filters, "FILTERED_GROUPS_MIN", 2)
    monkeypatch.setattr(totals, "FILTERED_CHUNK_GROUPS", 100)


def random_query(random):
    """Return a query with a total order, and its parameters."""
    keys, parameters = random.sample(KEYS, random.choice((1, 1, 2))), []
    outputs = [*keys, *random.sample(NUMBERS + OTHERS, 2)]
    source = random.choice(("t", "t", "t JOIN d ON d.id = n", "t LEFT JOIN d ON d.id = k % 20"))
    sql = f"SELECT {', '.join(outputs)} FROM {source} "
    sql += random.choice(("", "", "WHERE n < 3", "WHERE shop = 8")) + f" GROUP BY {', '.join(keys)}"
    if random.random() < 0.6:
        tests = [f"{random.choice(NUMBERS)} {random.choice('<>')} $1", f"{random.choice(outputs)} IS NULL"]
        tests.append(f"count(*) IN (1, {random.randrange(9)})")
        sql += " HAVING " + random.choice((" OR ", " AND NOT ")).join(tests[: random.randint(1, 3)])
        parameters.append(random.randrange(-3, 9))
    directions = "", "DESC", "NULLS FIRST", "DESC NULLS LAST"
    order = [*random.sample(NUMBERS + OTHERS, random.randrange(3)), *keys]
    sql += " ORDER BY " + ", ".join(f"{each} {random.choice(directions)}" for each in order)
    if random.random() < 0.8:
        parameters.append(random.choice((0, 1, 3, 10, 150, None)))
        sql += f" LIMIT ${len(parameters)} OFFSET {random.choice((0, 0, 4))}"
    return sql, tuple(parameters)


@contextmanager
def received_groups():
    """Yield a list that gets the number of groups that each read brings to the client."""
    counts, merge = [], groups.merged_groups

    def counted(outcome):
        counts.append(n_rows_of(outcome))
        return merge(outcome)

    with patch.object(groups, "merged_groups", counted):
        yield counts


@contextmanager
def in_passes():
    """Deny memory to each first attempt that passes can help. Yield the numbers of passes that are used."""
    used, finish = [], programs.GroupOutput._finish

    def denied(output, scan):
        if scan.binding.n_passes == 1 and output._gains_by_passes(scan.binding):
            raise MemoryError
        used.append(scan.binding.n_passes)
        return finish(output, scan)

    with patch.object(programs.GroupOutput, "_finish", denied):
        yield used


@contextmanager
def in_client_passes():
    """Make all partial groups too many. Yield a spy on the passes of the client."""
    with patch.object(programs, "CAPPED_BYTES", 0), spy(group_passes, "_reduced") as passes:
        yield passes


def compare(session, seeds, executors=(nullcontext, in_cycles, in_passes, in_client_passes)):
    for seed in seeds:
        sql, parameters = random_query(Random(seed))
        expected = in_duckdb(session, sql, parameters).rows()
        for executor in executors:
            with executor():
                assert session.sql(sql, parameters).rows() == expected, (seed, executor, sql, parameters)


def test_random_queries_agree_with_duckdb(store):
    compare(store, range(scaled(15, 1_000)))


def test_a_planted_bug_in_the_ranking_is_found(store, monkeypatch):
    monkeypatch.setattr(group_filters, "_string_words", lambda _: iter(()))
    monkeypatch.setattr(group_filters, "order_keys", lambda data: -data.astype(np.int64))
    with pytest.raises(AssertionError):
        compare(store, range(1_000), [nullcontext])


@pytest.mark.parametrize("executor", [nullcontext, in_cycles, in_passes])
@pytest.mark.parametrize(
    ("query", "is_by_partition"),
    [
        ("SELECT name, count(*) FROM t GROUP BY 1 ORDER BY 2 DESC, 1 DESC LIMIT 3", False),
        ("SELECT k, sum(wide) FROM t GROUP BY 1 HAVING min(id) < 4 ORDER BY 1", False),
        ("SELECT DISTINCT name FROM t ORDER BY 1 LIMIT 3", False),
        ("SELECT shop, n, avg(k) FROM t GROUP BY 1, 2 HAVING max(id) = 3000 ORDER BY 1", True),
        ("SELECT shop, count(DISTINCT k) FROM t GROUP BY 1 ORDER BY 2, 1 LIMIT 2 OFFSET 1", True),
        ("SELECT id, sum(n) FROM t WHERE shop = 5 AND n * n >= 0 GROUP BY 1 ORDER BY 2, 1 LIMIT 3", True),
        ("SELECT shop, sum(size) FROM t JOIN d ON d.id = n GROUP BY 1 ORDER BY 2, 1 LIMIT 3", True),
    ],
)
def test_only_the_groups_that_remain_are_sent(store, query, is_by_partition, executor):
    expected = in_duckdb(store, query).rows()
    for _ in range(2):  # The second execution can skip the log.
        with executor(), received_groups() as counts:
            found = in_storage(store, query).rows()
        assert [each[0] for each in found] == [each[0] for each in expected]
        assert (counts[0] <= 3 * store.n_nodes) == (is_by_partition or store.n_nodes == 1)


@pytest.mark.parametrize("isolation", ["SERIALIZABLE", "REPEATABLE READ", "READ COMMITTED"])
def test_a_transaction_sees_its_own_rows_in_all_groups(store, isolation):
    query = "SELECT shop, count(*) FROM t GROUP BY 1 ORDER BY 2 DESC, 1 LIMIT 1"
    distinct = "SELECT count(DISTINCT name) FROM t"
    n_names = store.sql(distinct).rows()
    with store.subsession() as session:
        session.sql(f"BEGIN ISOLATION LEVEL {isolation}")
        with received_groups() as counts:
            assert session.sql(query).rows() == [(1, 15)]
        assert counts[0] <= store.n_nodes
        session.sql("INSERT INTO t (shop, id, name) VALUES (200, -1, 'é1'), (200, -2, 'é1')")
        assert session.sql(query).rows() == [(200, 16)]
        assert session.sql(distinct).rows() == n_names
        session.sql("UPDATE t SET n = 50, name = 'new' WHERE id % 50 = 0")
        compare(session, range(scaled(3, 100)), [nullcontext])
        session.sql("ROLLBACK")


@three_nodes
@quick_cover
@pytest.mark.parametrize("isolation", [None, "SERIALIZABLE", "REPEATABLE READ", "READ COMMITTED"])
@pytest.mark.parametrize(
    "query",
    [
        "SELECT name, count(*) FROM t GROUP BY 1 HAVING min(id) < 9 ORDER BY 1",
        "SELECT lower(name), count(DISTINCT k) FROM t GROUP BY 1 ORDER BY 2 DESC, 1 LIMIT 4 OFFSET 2",
        "SELECT count(DISTINCT name), count(*), min(rate) FROM t",
        "SELECT n, count(DISTINCT k), sum(total) FROM t WHERE id > 5 GROUP BY 1 ORDER BY 1",
    ],
)
def test_partial_groups_are_merged_in_passes_of_one_state(store, query, isolation, monkeypatch):
    expected, reduce = in_duckdb(store, query).rows(), group_passes._reduced

    def after_a_write(*arguments):
        store.sql("INSERT INTO t (shop, id, name, k) SELECT x, -x, 'late', -x FROM generate_series(1, 9) x "
                  "ON CONFLICT DO NOTHING")  # fmt: skip
        return reduce(*arguments)

    monkeypatch.setattr(group_passes, "PASS_BYTES", 40_000)
    monkeypatch.setattr(group_passes, "_reduced", after_a_write)
    with store.subsession() as session, in_client_passes() as passes:
        if isolation:
            session.sql(f"BEGIN ISOLATION LEVEL {isolation}")
        found = session.sql(query).rows()
        if isolation:
            session.sql("ROLLBACK")
    store.sql("DELETE FROM t WHERE id < 0")
    assert (found, passes.call_count > 1) == (expected, True)


@three_nodes
@pytest.mark.parametrize("is_changed", [False, True])
def test_a_commit_validates_groups_that_were_merged_in_passes(store, is_changed):
    with store.subsession() as session, in_client_passes() as passes:
        session.sql("BEGIN ISOLATION LEVEL SERIALIZABLE")
        session.sql("SELECT name FROM t GROUP BY 1 HAVING count(*) > 99")
        session.sql("UPDATE d SET size = size WHERE id = 1")
        if is_changed:
            store.sql("INSERT INTO t (shop, id, name) VALUES (1, -1, 'late')")
        try:
            with pytest.raises(ConflictError) if is_changed else nullcontext():
                session.sql("COMMIT")
        finally:
            store.sql("DELETE FROM t WHERE id < 0")
    assert passes.called


@pytest.mark.parametrize(
    "clauses",
    [
        "SELECT shop FROM t GROUP BY 1 HAVING 10 / (shop - 100) < 99 ORDER BY 1 LIMIT 1",
        "SELECT shop, 10 / (max(id) - 3000) FROM t GROUP BY 1 ORDER BY max(id) LIMIT 1",
    ],
)
def test_an_error_in_an_omitted_group_is_reported_as_before(store, clauses):
    def outcome():
        try:
            return store.sql(clauses).rows()
        except ReadFailedError as error:
            return error.sqlstate

    with patch.object(group_filters, "FILTERED_GROUPS_MIN", N_ROWS):
        expected = outcome()
    assert outcome() == expected
    assert expected == "22012" or "HAVING" not in clauses


def test_groups_beyond_the_memory_are_computed_in_passes(monkeypatch):
    monkeypatch.setattr(totals, "FILTERED_CHUNK_GROUPS", 1 << 12)
    numbers = np.arange(200_000)
    rows = pa.table({"id": numbers, "k": np.where(numbers == 9, 7, numbers) * 1_000_003})
    with using("numba"), crescando.open() as opened:
        opened.create_table("t", like=rows, primary_key="id").insert(rows).result()
        charge = programs.Binding.charge

        def limited(binding, n_bytes):
            if binding.n_bytes + n_bytes > 2 << 20:
                raise QueryMemoryError("out of memory: planted")
            charge(binding, n_bytes)

        monkeypatch.setattr(programs.Binding, "charge", limited)
        assert opened.sql("SELECT k FROM t GROUP BY k HAVING count(*) > 1").rows() == [(7_000_021,)]
        assert opened.sql("SELECT k FROM t GROUP BY k ORDER BY count(*), k DESC LIMIT 1").rows() == [
            (199_999 * 1_000_003,)
        ]
        assert opened.sql("SELECT count(DISTINCT k), count(*) FROM t").rows() == [(199_999, 200_000)]
        for clause in "", "HAVING count(*) > 0":
            with pytest.raises(QueryMemoryError):
                opened.sql(f"SELECT k FROM t GROUP BY k {clause}")


def test_stored_shapes_keep_their_meaning():
    key = ColumnRef(0, DataType.INT64)
    plain = Shape(Kind.READ, 1, 1, group_by=(key,))
    fields = msgspec.msgpack.decode(plain.encode())
    clauses = GroupFilter(None, ((key, True),), Parameter(0, DataType.INT64))
    join = JoinShape(Kind.READ, 1, 1, group_by=(key,), relation=b"r", tables=(1,))

    assert Shape.decode(msgspec.msgpack.encode([*fields, False])) == with_options(plain, may_reuse=False)
    assert Shape.decode(msgspec.msgpack.encode([*fields, b"r", [1], []])) == join
    for shape in plain, with_options(plain, group_filter=clauses), with_options(join, group_filter=clauses):
        assert Shape.decode(shape.encode()) == shape


@pytest.mark.parametrize(
    "clauses",
    [
        GroupFilter(ColumnRef(2, DataType.BOOL)),
        GroupFilter(ColumnRef(1, DataType.INT64)),
        GroupFilter(None, ((ColumnRef(1, DataType.BOOL), False),)),
        GroupFilter(None, (), Parameter(0, DataType.BOOL)),
    ],
)
def test_a_malformed_filter_is_refused(clauses):
    schema = TableSchema("t", (ColumnDef("k", DataType.INT64, True, 0),), "k", id=1)
    count = Aggregate("count", None, "n")
    shape = Shape(Kind.READ, 1, 0, aggregates=(count,), group_by=(ColumnRef(0, DataType.INT64),))
    validate_shape(with_options(shape, group_filter=GroupFilter()), schema)
    with pytest.raises(StatementError):
        validate_shape(with_options(shape, group_filter=clauses), schema)
