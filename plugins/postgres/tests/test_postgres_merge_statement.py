"""Generated MERGE statements agree with PostgreSQL: small or merged, and in or outside a transaction."""

import os
import time
from concurrent.futures import ThreadPoolExecutor
from datetime import date
from decimal import Decimal
from unittest.mock import patch

import psycopg
import pytest
from postgres_merge_statement import MergeScenario
from postgres_merges import TABLES
from test_postgres_dialect import referee  # noqa: F401
from test_postgres_merges import LAYOUTS, PATHS, outcome, placed  # noqa: F401

from crescando.client.transactions.merging.merge import Merge
from tests.scale import quick_cover, scaled

pytestmark = pytest.mark.real_thresholds

N_STATEMENTS = 12
N_SEEDS = int(os.environ.get("CRESCANDO_MERGE_SEEDS", scaled(1, 10)))
"""For each path and placement."""

ISOLATION_LEVELS = "READ COMMITTED", "REPEATABLE READ", "SERIALIZABLE"


def play(seed, ours, theirs, *, in_transactions):
    version = theirs.info.server_version
    scenario = MergeScenario(seed, has_additions=version >= 170_000, has_versions=version >= 180_000)

    def execute(statement):
        ours.execute(statement)
        theirs.execute(statement)

    def compare_tables(statement):
        for query in (f"SELECT * FROM {table}" for table in TABLES):
            assert outcome(ours, query) == outcome(theirs, query), (seed, statement, query)

    for statement in scenario.definitions(in_transactions=in_transactions):
        execute(statement)
    for number in range(N_STATEMENTS // 3):
        if in_transactions:
            execute(f"BEGIN ISOLATION LEVEL {ISOLATION_LEVELS[number % 3]}")
        for statement in (scenario.statement() for _ in range(3)):
            if in_transactions:
                execute("SAVEPOINT before_merge")
            expected = outcome(theirs, statement)
            assert outcome(ours, statement) == expected, (seed, statement)
            if in_transactions and isinstance(expected, str):
                execute("ROLLBACK TO before_merge")
            compare_tables(statement)
        if in_transactions:
            execute("COMMIT")
            compare_tables("COMMIT")


@quick_cover
@pytest.mark.parametrize("path", [*PATHS, "transaction"])
def test_rows_counts_and_errors_are_equal(placed, referee, path, request):  # noqa: F811
    case = 3 * LAYOUTS.index(request.node.callspec.params["placed"]) + [*PATHS, "transaction"].index(path)
    with (
        PATHS.get(path, PATHS["small"])(),
        patch.object(Merge, "commit", autospec=True, side_effect=Merge.commit) as commit,
    ):
        try:
            for seed in range(N_SEEDS * case, N_SEEDS * (case + 1)):
                play(seed, placed, referee, in_transactions=path == "transaction")
        finally:
            referee.rollback()
    assert commit.call_count >= N_SEEDS if path == "merged" else not commit.called


UPSERT = """MERGE INTO stock USING (VALUES ({}::int, {}::numeric)) AS s (id, amount) ON stock.id = s.id
    WHEN MATCHED AND s.amount > {} THEN UPDATE SET amount = stock.amount + s.amount, day = {}
    WHEN NOT MATCHED THEN INSERT (id, amount, tags) VALUES (s.id, s.amount, {})"""


@pytest.mark.parametrize("placed", ["one"], indirect=True)
def test_parameters_literals_and_prepared_statements(placed, referee):  # noqa: F811
    def observed(connection):
        connection.execute("DROP TABLE IF EXISTS stock")
        connection.execute("CREATE TABLE stock (id int, amount numeric(6, 2), day date, tags text[])")
        tags = []
        for number in range(6):
            values = number % 3, Decimal(number) / 8, 0.4, date(2024, 1, number + 1), ["a", str(number)]
            tags.append(connection.execute(UPSERT.format(*["%s"] * 5), values, prepare=True).statusmessage)
            literals = number % 4, f"{number}.125", number - 1, f"'2025-02-0{number + 1}'", f"'{{{number}}}'"
            tags.append(outcome(connection, UPSERT.format(*literals)))
        connection.execute(f"PREPARE upsert AS {UPSERT.format('$1', '$2', '$3', '$4', '$5')}")
        tags.append(outcome(connection, "EXECUTE upsert (1, 2.5, 0, '2026-03-04', NULL)"))
        connection.execute("DEALLOCATE upsert; BEGIN READ ONLY")
        tags.append(outcome(connection, UPSERT.format(1, 1, 5, "NULL", "NULL")))
        connection.execute("ROLLBACK")
        recursive = f"WITH RECURSIVE r AS (SELECT 1) {UPSERT.format(1, 1, 5, 'NULL', 'NULL')}"
        assert outcome(connection, recursive) == "42601"
        return tags, outcome(connection, "SELECT * FROM stock")

    expected = observed(referee)

    assert expected[0][-2:] == [("MERGE 1", []), "25006"]
    assert observed(placed) == expected


def test_it_waits_for_a_locked_row_and_chooses_its_clause_again(fresh_server):
    merge = """MERGE INTO t USING (VALUES (1), (2)) AS s (id) ON t.id = s.id
        WHEN MATCHED AND n = 0 THEN DELETE WHEN MATCHED THEN UPDATE SET n = n + 1
        WHEN NOT MATCHED THEN INSERT VALUES (id, 9)"""
    waiting = "SELECT count(*) FROM pg_stat_activity WHERE wait_event_type = 'Lock'"
    with (
        ThreadPoolExecutor(1) as threads,
        psycopg.connect(fresh_server.conninfo, autocommit=True) as merging,
        psycopg.connect(fresh_server.conninfo, autocommit=True) as holding,
        psycopg.connect(fresh_server.conninfo, autocommit=True) as watching,
    ):
        holding.execute("CREATE TABLE t (id int PRIMARY KEY, n int); INSERT INTO t VALUES (1, 0), (2, 0)")
        merging.execute("BEGIN")
        holding.execute("BEGIN; UPDATE t SET n = 5 WHERE id = 1; DELETE FROM t WHERE id = 2")
        result, deadline = threads.submit(outcome, merging, merge), time.monotonic() + 30
        while watching.execute(waiting).fetchone() == (0,):
            assert time.monotonic() < deadline
            time.sleep(0.01)
        holding.execute("COMMIT")

        assert result.result(30) == ("MERGE 2", [])
        merging.execute("COMMIT")
        assert outcome(watching, "SELECT * FROM t") == ("SELECT 2", [(1, 6), (2, 9)])
