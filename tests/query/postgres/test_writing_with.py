"""Writes in WITH through the Python API. The server's tests compare their results with PostgreSQL's."""

from concurrent.futures import ThreadPoolExecutor

import pytest

import crescando
from crescando.errors import CrescandoError
from crescando.schema import DataType

MOVE = "WITH moved AS (DELETE FROM a WHERE x < $1 RETURNING *) INSERT INTO b SELECT * FROM moved"
COUNT = "WITH u AS (UPDATE a SET n = n + $1 WHERE x = 1 RETURNING n) SELECT n FROM u"


@pytest.fixture
def store():
    with crescando.open() as opened:
        opened.sql("CREATE TABLE a (x int PRIMARY KEY, n int)")
        opened.sql("CREATE TABLE b (x int PRIMARY KEY CHECK (x <> 3), n int)")
        opened.sql("INSERT INTO a VALUES (1, 0), (2, 0), (3, 0)")
        yield opened


def keys(session):
    return [[x for (x,) in session.sql(f"SELECT x FROM {each} ORDER BY x")] for each in "ab"]


def sqlstate(function, *arguments):
    with pytest.raises(CrescandoError) as raised:
        function(*arguments)
    return raised.value.sqlstate


def test_the_result_is_that_of_the_main_statement(store):
    assert store.sql(COUNT, [5]).dicts() == [{"n": 5}]
    result = store.sql(MOVE, [3])
    assert (result.affected, result.returned) == (2, None)
    assert keys(store) == [[3], [1, 2]]


def test_a_failure_undoes_all_parts(store):
    assert sqlstate(store.sql, MOVE, [4]) == "23514"
    assert keys(store) == [[1, 2, 3], []]
    store.sql("BEGIN")
    store.sql(MOVE, [2])
    assert sqlstate(store.sql, MOVE, [4]) == "23514"
    store.sql("COMMIT")
    assert keys(store) == [[2, 3], [1]]


def test_deferred_keys_still_wait_for_the_commit_and_others_do_not(store):
    store.sql("CREATE TABLE c (now int REFERENCES a, later int REFERENCES a INITIALLY DEFERRED)")
    store.sql("BEGIN")
    both = "WITH i AS (INSERT INTO a VALUES ($1)) INSERT INTO c VALUES ($2, $3)"
    assert sqlstate(store.sql, both, [4, 5, 4]) == "23503"
    assert sqlstate(store.sql, "INSERT INTO c VALUES (4, 1)") == "23503"
    store.sql(both, [4, 4, 5])
    assert sqlstate(store.sql, "INSERT INTO c VALUES (5, 1)") == "23503"
    assert sqlstate(store.sql, "COMMIT") == "23503"


def test_pipelined_statements_keep_their_order(store):
    handles = [store.sql_nowait(each, [1]) for each in (COUNT, "SELECT n FROM a WHERE x = $1") * 3]
    assert [each.result().rows() for each in handles] == [[(n,)] for n in (1, 1, 2, 2, 3, 3)]


def test_concurrent_statements_each_take_effect_once(store):
    with ThreadPoolExecutor(3) as pool:
        counts = pool.map(lambda _: store.sql(COUNT, [1]).rows()[0][0], range(15))
        assert sorted(counts) == list(range(1, 16))


def test_it_is_planned_again_after_a_schema_change(store):
    returning = "WITH u AS (UPDATE a SET n = 1 WHERE x = 1 RETURNING *) SELECT * FROM u"
    assert store.sql(returning).rows() == [(1, 1)]
    store.sql("ALTER TABLE a ADD COLUMN s text DEFAULT 'new'")
    assert store.sql(returning).rows() == [(1, 1, "new")]


def test_it_counts_as_a_write(store):
    assert sqlstate(store.stream, COUNT, [1]) == "42809"
    with store.subsession(read_only=True) as reader:
        assert sqlstate(reader.sql, COUNT, [1]) == "25006"
    with store.pin("a") as snapshot:
        assert sqlstate(snapshot.sql, COUNT, [1]) == "25006"
    store.sql("BEGIN READ ONLY")
    assert sqlstate(store.sql, COUNT, [1]) == "25006"
    store.sql("ROLLBACK")
    assert store.sql("SELECT sum(n) FROM a").rows() == [(0,)]


def test_describing_and_explaining_change_nothing(store):
    description = store.describe(COUNT)
    assert description.parameters == (DataType.INT32,)
    assert [(each.name, each.type) for each in description.columns] == [("n", DataType.INT32)]
    assert store.describe(MOVE).columns == ()
    lines = [line.strip() for (line,) in store.sql(f"EXPLAIN {MOVE}", [3])]
    assert [x for x in lines if x.startswith("Run ")] == ['Run WITH query "moved"', "Run the main statement"]
    assert keys(store) == [[1, 2, 3], []]


def test_a_table_is_read_early_only_where_its_filter_holds(store):
    statement = """WITH i AS (INSERT INTO a VALUES ($1) ON CONFLICT DO NOTHING RETURNING x)
        SELECT x FROM i UNION ALL SELECT x FROM a WHERE x = $1"""
    assert [store.sql(statement, [x]).rows() for x in (1, 4, 4)] == [[(1,)], [(4,)], [(4,)]]
    plan = "\n".join(line for (line,) in store.sql(f"EXPLAIN {statement}", [1]))
    assert "key" in plan.partition('Run WITH query "i"')[0], plan
