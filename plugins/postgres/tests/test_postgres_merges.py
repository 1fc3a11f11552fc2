"""Generated joined writes, upserts and cascades agree with PostgreSQL, whether or not they are merged."""

import os
from contextlib import nullcontext
from itertools import repeat
from unittest.mock import patch

import psycopg
import pytest
from crescando_postgres import ServerThread
from msgspec.structs import replace
from postgres_merges import TABLES, Scenario
from test_postgres_dialect import _connect, referee  # noqa: F401

import crescando
from crescando.client.integrity import key_changes
from crescando.client.transactions.merging.merge import Merge
from crescando.schema import HashPartition, RangePartition
from tests import placements
from tests.branches import all_large
from tests.scale import quick_cases, scaled

pytestmark = pytest.mark.real_thresholds

N_STATEMENTS = 25
N_SEEDS = int(os.environ.get("CRESCANDO_MERGE_SEEDS", scaled(1, 10)))
"""For each path and placement."""

PATHS = {"small": nullcontext, "merged": all_large}


def by_column(partition):
    """Return a placement that partitions tables without a primary key by a second, integer column."""

    def place(schema):
        if schema.primary_key or len(schema.columns) < 2 or not schema.columns[1].type.is_integer:
            return schema
        return replace(schema, partition_key=schema.columns[1].name, partition=partition)

    return place


PLACEMENTS = placements.PLACEMENTS | {
    "hash": by_column(HashPartition()),
    "range": by_column(RangePartition(0, 9)),
}
LAYOUTS = "one", "three", *PLACEMENTS


@pytest.fixture(params=LAYOUTS)
def placed(request, monkeypatch):
    """A connection to a server whose tables have some placement."""
    from crescando.query.ddl.create import prepared_schema

    def placed_schema(schema):
        schema = prepared_schema(schema)
        return PLACEMENTS[request.param](schema) if placements.has_default_placement(schema) else schema

    if request.param in PLACEMENTS:
        monkeypatch.setattr("crescando.query.ddl.create.prepared_schema", placed_schema)
    with (
        crescando.open(atomic_statements=True, storages=1 if request.param == "one" else 3) as store,
        ServerThread(store) as server,
        _connect(server.conninfo) as connection,
    ):
        yield connection


def outcome(connection, statement):
    try:
        cursor = connection.execute(statement)
    except psycopg.Error as error:
        return error.sqlstate
    rows = cursor.fetchall() if cursor.description else []
    return cursor.statusmessage, rows if statement.startswith("INSERT") else sorted(rows, key=repr)


def play(seed, ours, theirs):
    scenario = Scenario(seed)
    for statement in scenario.definitions():
        ours.execute(statement)
        theirs.execute(statement)
    for _ in range(N_STATEMENTS):
        statement = scenario.statement()
        assert outcome(ours, statement) == outcome(theirs, statement), (seed, statement)
        for query in (f"SELECT * FROM {table}" for table in TABLES):
            assert outcome(ours, query) == outcome(theirs, query), (seed, statement, query)


@quick_cases("one-*", "three-*", "reference-merged", "tenant-merged", "range-merged")
@pytest.mark.parametrize("path", PATHS)
def test_rows_counts_and_errors_are_equal(placed, referee, path, request):  # noqa: F811
    first = N_SEEDS * LAYOUTS.index(request.node.callspec.params["placed"])
    with PATHS[path](), patch.object(Merge, "commit", autospec=True, side_effect=Merge.commit) as commit:
        for seed in range(first, first + N_SEEDS):
            play(seed, placed, referee)
    assert commit.call_count >= 5 * N_SEEDS if path == "merged" else not commit.called


@pytest.mark.parametrize("placed", ["one"], indirect=True)
def test_a_merge_that_forgets_removed_values_is_found(placed, referee, monkeypatch):  # noqa: F811
    note = key_changes.KeyChanges.note
    monkeypatch.setattr(key_changes.KeyChanges, "note", lambda self, _, new: new and note(self, None, new))
    with all_large(), pytest.raises(AssertionError):
        list(map(play, range(10), repeat(placed), repeat(referee)))


@pytest.mark.parametrize("placed", ["one"], indirect=True)
@pytest.mark.parametrize("path", PATHS)
def test_a_duplicate_is_reported_before_a_broken_reference(placed, path):
    placed.execute("CREATE TABLE parent (id int PRIMARY KEY, code int UNIQUE)")
    placed.execute("CREATE TABLE child (code int REFERENCES parent (code))")
    placed.execute("INSERT INTO parent VALUES (1, 1), (2, 2); INSERT INTO child VALUES (1)")
    with PATHS[path]():
        assert outcome(placed, "UPDATE parent SET code = 3") == "23505"
