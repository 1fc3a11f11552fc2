"""MERGE with fixed results, for each way to run it."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, nullcontext
from datetime import date
from decimal import Decimal
from unittest.mock import patch

import pytest

import crescando
from crescando import dbapi
from crescando.client.transactions.merging.merge import Merge
from crescando.errors import CrescandoError
from crescando.schema import DataType
from tests.branches import all_large

pytestmark = pytest.mark.real_thresholds

ROWS = [(1, 10, "a"), (2, 20, "b"), (3, 30, None)]
INTO = "MERGE INTO t USING s ON t.id = s.id"
ALL_CLAUSES = f"""{INTO}
    WHEN MATCHED AND s.m IS NULL THEN DELETE
    WHEN MATCHED THEN UPDATE SET n = n + m
    WHEN NOT MATCHED BY TARGET THEN INSERT (id, n) VALUES (id, m)
    WHEN NOT MATCHED BY SOURCE THEN UPDATE SET w = DEFAULT"""


def create(store, key="PRIMARY KEY"):
    store.sql(f"CREATE TABLE t (id int {key}, n int CHECK (n < 1000), w text DEFAULT 'new')")
    store.sql("CREATE TABLE s (id int, m int)")
    store.sql("INSERT INTO t VALUES (1, 10, 'a'), (2, 20, 'b'), (3, 30, NULL)")
    store.sql("INSERT INTO s VALUES (2, 5), (3, NULL), (4, 7)")


@pytest.fixture
def store():
    with crescando.open() as opened:
        yield opened


@pytest.fixture(params=["small", "merged", "transaction", "keyless"])
def session(store, request):
    """Has the tables, and runs statements in one of the ways."""
    create(store, "" if request.param == "keyless" else "PRIMARY KEY")
    with all_large() if request.param == "merged" else nullcontext():
        if request.param == "transaction":
            with store.begin() as transaction:
                yield transaction
        else:
            yield store


def rows(session, table="t"):
    return sorted(session.sql(f"SELECT * FROM {table}").rows(), key=repr)


def sqlstate(session, statement):
    with pytest.raises(CrescandoError) as raised:
        session.sql(statement)
    return raised.value.sqlstate


def test_each_row_takes_the_first_clause_that_fits(session):
    result = session.sql(f"{ALL_CLAUSES} RETURNING merge_action(), *")

    assert result.affected == 4
    assert sorted(result.rows(), key=repr) == [
        ("DELETE", 3, None, 3, 30, None),
        ("INSERT", 4, 7, 4, 7, "new"),
        ("UPDATE", 2, 5, 2, 25, "b"),
        ("UPDATE", None, None, 1, 10, "new"),
    ]
    assert rows(session) == [(1, 10, "new"), (2, 25, "b"), (4, 7, "new")]
    assert session.sql(f"{INTO} WHEN MATCHED THEN DO NOTHING RETURNING t.id").rows() == []


def test_a_source_row_of_nulls_is_not_a_missing_one(session):
    result = session.sql("""
        MERGE INTO t USING (SELECT CAST(NULL AS int) AS id) x JOIN s ON s.id = 3 ON t.id = coalesce(x.id, 1)
        WHEN NOT MATCHED BY SOURCE THEN DELETE RETURNING t.id""")

    assert sorted(result.rows()) == [(2,), (3,)]


def test_only_the_chosen_action_is_evaluated(session):
    session.sql(f"""{INTO}
        WHEN MATCHED AND t.id = 2 THEN UPDATE SET n = 100 / (t.id - 3)
        WHEN MATCHED AND 1 / (t.id - 2) = 1 THEN UPDATE SET (n, w) = (SELECT m, 'one' FROM s WHERE id < t.id)
        WHEN NOT MATCHED AND m = 0 THEN INSERT VALUES (id, (SELECT m FROM s), 'never')""")

    assert rows(session) == [(1, 10, "a"), (2, -100, "b"), (3, 5, "one")]


def test_each_clause_has_its_own_row_subquery(session):
    session.sql(f"""{INTO}
        WHEN MATCHED THEN UPDATE SET (n, w) = (SELECT count(*), 'below' FROM s x WHERE x.id < t.id)
        WHEN NOT MATCHED BY SOURCE THEN UPDATE SET (w, n) = (SELECT 'over', sum(m) FROM s WHERE id > t.id)""")

    assert rows(session) == [(1, 12, "over"), (2, 0, "below"), (3, 1, "below")]


def test_a_failure_changes_nothing(session):
    twice = "MERGE INTO t USING s ON t.id = 1 AND s.id < 4"
    insert = "WHEN NOT MATCHED THEN INSERT VALUES (id, 1, 'x')"
    failures = {
        f"{twice} WHEN MATCHED THEN UPDATE SET n = 1 {insert}": "21000",
        f"{twice} WHEN MATCHED THEN DELETE": "21000",
        f"{twice} WHEN MATCHED AND m = 5 THEN DELETE WHEN MATCHED THEN UPDATE SET n = 1": "21000",
        f"{twice} WHEN MATCHED AND random() < 2 THEN DELETE": "21000",
        f"{INTO} WHEN MATCHED THEN DELETE WHEN NOT MATCHED THEN INSERT (id, n) VALUES (id, 5000)": "23514",
        f"{INTO} WHEN MATCHED THEN DELETE {insert} RETURNING 1 / (t.id - 4)": "22012",
    }
    for statement, expected in failures.items():
        assert sqlstate(session, statement) == expected, statement
        assert rows(session) == ROWS

    assert session.sql(f"{twice} WHEN MATCHED AND m = 5 THEN DELETE").affected == 1


def test_invalid_statements_are_refused(store):
    create(store)
    store.sql("CREATE VIEW v AS SELECT * FROM t")
    refused = {
        INTO: "42601",
        f"{INTO} WHEN MATCHED THEN DELETE WHEN MATCHED AND m = 1 THEN DO NOTHING": "42601",
        f"{INTO} WHEN MATCHED THEN INSERT DEFAULT VALUES": "42601",
        f"{INTO} WHEN NOT MATCHED THEN DELETE": "42601",
        f"{INTO} WHEN NOT MATCHED THEN INSERT (id) VALUES (1, 2)": "42601",
        f"{INTO} WHEN NOT MATCHED THEN INSERT (id) VALUES (8), (9)": "42601",
        f"{INTO} WHEN NOT MATCHED THEN INSERT (id) VALUES (t.id)": "42P01",
        f"{INTO} WHEN NOT MATCHED BY SOURCE AND s.m = 1 THEN DELETE": "42P01",
        f"{INTO} WHEN MATCHED AND id = 1 THEN DELETE": "42702",
        f"{INTO} WHEN MATCHED THEN UPDATE SET n = max(m)": "42803",
        f"{INTO} WHEN MATCHED THEN DELETE RETURNING (SELECT max(m) FROM s)": "0A000",
        "MERGE INTO t USING t ON true WHEN MATCHED THEN DELETE": "42712",
        "MERGE INTO t USING (SELECT t.id) x ON true WHEN MATCHED THEN DELETE": "42P01",
        "MERGE INTO t USING (SELECT * FROM s FOR UPDATE) x ON true WHEN MATCHED THEN DELETE": "0A000",
        "MERGE INTO v USING s ON true WHEN MATCHED THEN DELETE": "0A000",
    }

    assert {each: sqlstate(store, each) for each in refused} == refused
    assert sqlstate(store, f"{INTO} WHEN MATCHED THEN UPDATE SET w = merge_action()") in ("42601", "42883")
    assert rows(store) == ROWS


@pytest.mark.parametrize("path", [nullcontext, all_large])
def test_defaults_sequences_and_generated_columns(store, path):
    create(store)
    store.sql("CREATE SEQUENCE numbers START 100")
    store.sql("""CREATE TABLE g (
        id int GENERATED ALWAYS AS IDENTITY PRIMARY KEY, k int, twice int GENERATED ALWAYS AS (2 * k) STORED,
        drawn bigint DEFAULT nextval('numbers'), day date, price numeric(6, 2))""")
    into = "MERGE INTO g USING s ON g.k = s.id"
    with path():
        first = store.sql(f"""{into}
            WHEN NOT MATCHED AND id = 2 THEN INSERT (k, day, price) VALUES (id, '2024-02-03', 1.005)
            WHEN NOT MATCHED AND id = 3 THEN INSERT (id, k, drawn) OVERRIDING SYSTEM VALUE VALUES (50, id, 0)
            RETURNING s.id, g.*""")
        second = store.sql(f"""{into}
            WHEN MATCHED AND k = 2 THEN UPDATE SET k = 9, drawn = DEFAULT
            WHEN MATCHED THEN UPDATE SET twice = DEFAULT RETURNING k, twice, drawn""")
        third = store.sql(f"""{into}
            WHEN NOT MATCHED AND id = 4 THEN INSERT (id, k, drawn) OVERRIDING USER VALUE
                VALUES (50, id, nextval('numbers'))
            WHEN MATCHED THEN DELETE RETURNING g.id = 50, drawn""")

    assert [each[:1] + each[2:] for each in sorted(first.rows())] == [
        (2, 2, 4, 100, date(2024, 2, 3), Decimal("1.01")),
        (3, 3, 6, 0, None, None),
    ]
    assert sorted(second.rows()) == [(3, 6, 0), (9, 18, 101)]
    assert sorted(third.rows()) == [(False, 102), (True, 0)]
    assert sqlstate(store, f"{into} WHEN NOT MATCHED THEN INSERT (id) VALUES (7)") == "428C9"
    assert sqlstate(store, f"{into} WHEN NOT MATCHED THEN INSERT (twice) VALUES (7)") == "428C9"


@pytest.mark.parametrize("path", [nullcontext, all_large])
def test_constraints_are_verified_at_the_end(store, path):
    store.sql("CREATE TABLE tree (id int PRIMARY KEY, parent int REFERENCES tree (id))")
    store.sql("INSERT INTO tree VALUES (1, NULL), (2, 1)")
    with path():
        store.sql("""MERGE INTO tree USING (SELECT 2 AS id UNION ALL SELECT 3) s ON tree.id = s.id
            WHEN MATCHED THEN UPDATE SET parent = 3
            WHEN NOT MATCHED THEN INSERT VALUES (id, NULL)
            WHEN NOT MATCHED BY SOURCE THEN DELETE""")

    assert rows(store, "tree") == [(2, 3), (3, None)]


@pytest.mark.parametrize("path", [nullcontext, all_large])
def test_a_deleted_key_can_be_inserted_again(store, path):
    create(store)
    with path():
        store.sql("""MERGE INTO t USING s ON false
            WHEN NOT MATCHED THEN INSERT (id, n) VALUES (id, m) WHEN NOT MATCHED BY SOURCE THEN DELETE""")

    assert rows(store) == [(2, 5, "new"), (3, None, "new"), (4, 7, "new")]


def test_equal_rows_can_take_different_clauses(store):
    store.sql("CREATE TABLE b (k int, x double precision)")
    store.sql("INSERT INTO b SELECT 1, 2 FROM generate_series(1, 200)")

    returned = store.sql("""MERGE INTO b USING (SELECT 1 AS k) s ON b.k = s.k
        WHEN MATCHED AND random() < 0.3 THEN DELETE
        WHEN MATCHED AND random() < 0.5 THEN UPDATE SET x = random()
        RETURNING merge_action(), x""").rows()

    drawn = [x for action, x in returned if action == "UPDATE"]
    assert 0 < len(set(drawn)) == len(drawn) < len(returned) < 200
    assert sorted(x for _, x in rows(store, "b")) == sorted(drawn) + [2] * (200 - len(returned))


def test_many_changes_are_merged_and_few_are_not(store):
    store.sql("CREATE TABLE t (id bigint PRIMARY KEY, n bigint)")
    store.sql("INSERT INTO t SELECT i, 0 FROM generate_series(1, 150000) AS i")
    statement = """MERGE INTO t USING (SELECT id + 6000 AS id FROM t WHERE id > {}) s ON t.id = s.id
        WHEN MATCHED AND s.id IN (SELECT max(id) FROM t) THEN DELETE
        WHEN MATCHED THEN UPDATE SET n = 1 WHEN NOT MATCHED THEN INSERT VALUES (id, 2)"""

    with patch.object(Merge, "commit", autospec=True, side_effect=Merge.commit) as commit:
        assert store.sql(statement.format(138_000)).affected == 12_000
        assert commit.call_count == 1
        assert store.sql(statement.format(155_990)).affected == 10
        assert commit.call_count == 1

    counts = store.sql("SELECT n, count(*) FROM t GROUP BY n ORDER BY n").rows()
    assert counts == [(0, 144_000), (1, 5_999), (2, 6_010)]


def test_its_words_remain_names(store):
    store.sql("CREATE TABLE merge (matched int, source int, target int)")
    store.sql("""WITH source AS (SELECT 1 AS merge) MERGE INTO merge target USING source ON matched = merge
        WHEN NOT MATCHED THEN INSERT (matched, target) VALUES (merge, 2)""")

    query = "WITH matched AS (SELECT * FROM merge) SELECT matched merge, source, target FROM matched merge"
    assert store.sql(query).rows() == [(1, None, 2)]


def test_explain_and_read_only_transactions_change_nothing(store):
    create(store)

    lines = store.sql(f"EXPLAIN {ALL_CLAUSES}").rows()
    assert lines[0] == ("Merge into t (delete, update, insert), in one transaction with its query",)
    assert sqlstate(store, f"EXPLAIN ANALYZE {ALL_CLAUSES}") == "0A000"
    with store.begin(read_only=True) as transaction:
        assert sqlstate(transaction, f"{INTO} WHEN MATCHED AND false THEN DELETE") == "25006"
    assert rows(store) == ROWS


def test_concurrent_statements_lose_no_update(store):
    create(store)

    def add(_):
        return store.sql(f"{INTO} WHEN MATCHED THEN UPDATE SET n = n + 1").affected

    with ThreadPoolExecutor(3) as threads:
        assert set(threads.map(add, range(18))) == {2}
    assert rows(store) == [(1, 10, "a"), (2, 38, "b"), (3, 48, None)]


def test_old_and_new_rows_and_parameters():
    statement = f"""{INTO} AND t.id < ? WHEN MATCHED AND m > ? THEN UPDATE SET w = ? WHEN MATCHED THEN DELETE
        WHEN NOT MATCHED THEN INSERT (id, n) VALUES (id, ?) RETURNING merge_action(), old.w, new.w, m"""
    with crescando.open() as store:
        create(store)
        description = store.describe(statement)
        returned = store.sql(statement, [9, 1, "z", 3]).rows()

    integer, string = DataType.INT32, DataType.STRING
    assert description.parameters == (integer, integer, string, integer)
    assert [each.type for each in description.columns] == [string, string, string, integer]
    assert sorted(returned) == [
        ("DELETE", None, None, None),
        ("INSERT", None, "new", 7),
        ("UPDATE", "b", "z", 5),
    ]


def test_dbapi_reports_the_row_count():
    statement = """MERGE INTO t USING (SELECT ? AS id) s ON t.id = s.id
        WHEN MATCHED THEN UPDATE SET n = n + 1 WHEN NOT MATCHED THEN INSERT (id, n) VALUES (id, 0)"""
    with crescando.open() as store, closing(dbapi.connect(store)) as connection:
        create(store)
        cursor = connection.cursor()
        cursor.execute(ALL_CLAUSES)
        assert cursor.rowcount == 4
        cursor.executemany(statement, [(8,), (8,), (1,)])
        assert cursor.rowcount == 3
        connection.commit()
        assert rows(store) == [(1, 11, "new"), (2, 25, "b"), (4, 7, "new"), (8, 1, "new")]
