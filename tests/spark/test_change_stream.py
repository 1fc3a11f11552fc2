"""Micro-batches, restarts and replays of a change stream, driven as Spark drives them but without a JVM."""

import pickle
import time
from collections import Counter
from collections.abc import Callable, Iterator
from dataclasses import replace
from typing import Any

import pyarrow as pa
import pytest

from crescando import Store, Table
from crescando.cluster.embedded import Cluster
from crescando.errors import SpecError
from crescando.schema import TableSchema
from crescando.spark import change_rows
from crescando.spark.change_stream import ChangeStream, Offset, stream_schema
from crescando.spark.options import stream_options
from tests.scale import quick_cover
from tests.spark.conftest import PATIENCE_S
from tests.spark.tables import COLUMNS, comparable, every_type, fresh, hard_rows, keyed

Rows = list[dict[str, Any]]
Start = Callable[..., ChangeStream]


@pytest.fixture
def start(at: dict[str, str]) -> Iterator[Start]:
    """Start a run of a query; the previous run ends."""
    runs: list[ChangeStream] = []

    def started(table: Table, **given: str) -> ChangeStream:
        if runs:
            runs.pop().close()
        options = stream_options({**at, "table": table.name, "changes": "true", **given})
        runs.append(ChangeStream(options, stream_schema(options)))
        return runs[0]

    yield started
    for run in runs:
        run.close()


def filled(store: Store[Cluster], has_key: bool = True) -> Table:
    schema = keyed(fresh("changes"))
    table = store.create_table(schema if has_key else TableSchema(schema.name, schema.columns, ""))
    table.insert(
        [{"id": n, "amount": n, "note": None} for n in (0, 1, 2, 3, *(() if has_key else (3,)))]
    ).result()
    return table


def between(stream: ChangeStream, begin: Offset, end: Offset) -> Rows:
    return [row for batch in stream.between(begin, end) for row in batch.to_pylist()]


def step(stream: ChangeStream, begin: Offset) -> tuple[Offset, Rows]:
    deadline_s = time.monotonic() + PATIENCE_S
    while (end := stream.advance(begin)) == begin:
        assert time.monotonic() < deadline_s
    return end, between(stream, begin, end)


def until_rows(stream: ChangeStream, end: Offset) -> Rows:
    for _ in range(3):
        end, rows = step(stream, end)
        if rows:
            return rows
    return []


def applied(has_key: bool, *batches: Rows) -> Counter[tuple[Any, ...]]:
    held: Counter[tuple[Any, ...]] = Counter()
    for row in (row for batch in batches for row in batch):
        values = row["id"], row["amount"], row["note"]
        if row["_change"] == "snapshot":
            held.clear()
            continue
        if has_key:
            held = Counter(each for each in held if each[0] != row["id"])
        if row["_change"] == "upsert" or not has_key:
            held[values] += 1 if row["_change"] == "upsert" else -1
    return Counter({values: n for values, n in held.items() if n})


def expired(offset: Offset) -> Offset:
    """Replace the token's lease by one that the store does not know."""
    name, _, position = offset.token.split(":")
    return replace(offset, token=f"{name}:00:{position}")


@pytest.mark.parametrize(("keep", "amounts"), [("latest", [None, 8]), ("all", [7, 8, None])])
def test_a_restart_delivers_only_the_missed_changes(
    store: Store[Cluster], start: Start, keep: str, amounts: list[int | None]
) -> None:
    table = filled(store)
    end, rows = step(start(table, keep=keep, where="amount > 0"), Offset())
    assert [row["_change"] for row in rows] == ["snapshot", "upsert", "upsert", "upsert"]
    assert {row["_position"] for row in rows} == {end.position}

    stream = start(table, keep=keep, where="amount > 0")
    for key, amount in ((1, 7), (1, 8), (2, 0)):
        table.update(f"id = {key}", set={"amount": amount}).result()
    _, rows = step(stream, end)
    assert [row["amount"] for row in rows] == amounts
    assert {(row["id"], row["_change"]) for row in rows} == {(1, "upsert"), (2, "remove")}


@quick_cover
@pytest.mark.parametrize("lost", ["nothing", "start", "both", "snapshot"])
@pytest.mark.parametrize(("has_key", "keep"), [(True, "latest"), (True, "all"), (False, "latest")])
def test_a_sink_converges_with_the_original_or_the_replay(
    store: Store[Cluster], start: Start, has_key: bool, keep: str, lost: str
) -> None:
    table, options = filled(store, has_key), {"keep": keep, "where": "amount < 100"}
    begin, before = (Offset(), []) if lost == "snapshot" else step(start(table, **options), Offset())
    table.update("id = 1", set={"amount": 11}).result()
    table.delete("id = 2").result()
    end, original = step(start(table, **options), begin)
    table.insert([{"id": 8, "amount": 8, "note": "brief"}, {"id": 9, "amount": 9, "note": "stays"}]).result()
    table.update("id = 3", set={"amount": 100}).result()

    begin = expired(begin) if lost in ("start", "both") else begin
    end = expired(end) if lost == "both" else end
    stream = start(table, **options)
    replay = between(stream, begin, end)
    assert (replay[0]["_change"] == "snapshot") == (lost != "nothing")
    if lost == "nothing" and (keep == "all" or not has_key):
        assert replay == original
    # Only the replay has seen the row that this deletes.
    table.delete("id = 8").result()
    assert between(stream, begin, end) == replay

    # A second restart forgets that there was a replay.
    _, after = step(start(table, **options), end)
    assert (after[0]["_change"] == "snapshot") == (lost == "both")
    expected = Counter(table.select(None, "amount < 100").rows())
    assert applied(has_key, before, original, after) == expected
    assert applied(has_key, before, replay, after) == expected
    if has_key:
        assert applied(has_key, before, original[:1], replay, after) == expected


@pytest.mark.parametrize("has_key", [True, False])
def test_every_type_survives_a_replayed_snapshot(store: Store[Cluster], start: Start, has_key: bool) -> None:
    name = fresh("changes")
    table = store.create_table(every_type(name) if has_key else TableSchema(name, COLUMNS, ""))
    table.insert(hard_rows()).result()
    end, original = step(start(table), Offset())
    if not has_key:
        table.delete("id < 5").result()
        table.insert(hard_rows()).result()
    names = [column.name for column in COLUMNS]
    expected = comparable([dict.fromkeys(names) | row for row in hard_rows()], names)
    for rows in (original, between(start(table), Offset(), end)):
        assert comparable(rows[1:], names) == expected


def test_an_idle_stream_outlives_its_first_token(store: Store[Cluster], start: Start) -> None:
    table = filled(store)
    stream = start(table, retain_s="2")
    first, _ = step(stream, Offset())
    end, until_s, n_batches = first, time.monotonic() + 3.6, 0
    while time.monotonic() < until_s:
        (end, rows), n_batches = step(stream, end), n_batches + 1
        assert rows == []
    assert n_batches <= 9
    table.delete("id = 0").result()
    assert [row["_change"] for row in step(start(table), end)[1]] == ["remove"]
    assert step(start(table), first)[1][0]["_change"] == "snapshot"


def test_a_schema_change_fails_the_run_and_a_restart_resynchronizes(
    store: Store[Cluster], start: Start
) -> None:
    table = filled(store)
    end, _ = step(stream := start(table), Offset())
    table.add_column("extra", "int32")
    with pytest.raises(SpecError, match=rf"columns of table '{table.name}' differ .* call load\(\) again"):
        until_rows(stream, end)
    _, rows = step(start(table), end)
    assert (rows[0]["_change"], len(rows), rows[1]["extra"]) == ("snapshot", 5, None)


def test_only_a_change_of_a_used_column_is_an_error(store: Store[Cluster], start: Start) -> None:
    table = filled(store)
    end, _ = step(stream := start(table, columns="id", where="amount > 2"), Offset())
    table.drop_column("note")
    end, rows = step(stream, end)
    assert [(row["id"], row["_change"]) for row in rows] == [(None, "snapshot"), (3, "upsert")]
    table.drop_column("amount")
    with pytest.raises(SpecError, match=f"no longer fits table '{table.name}' .*amount"):
        until_rows(stream, end)


def test_a_dropped_table_fails_the_run(store: Store[Cluster], start: Start) -> None:
    table = filled(store)
    end, _ = step(stream := start(table), Offset())
    store.drop_table(table.name)
    with pytest.raises(SpecError, match=f"table '{table.name}' was dropped"):
        until_rows(stream, end)


def test_columns_must_include_the_key_and_no_reserved_name(store: Store[Cluster], start: Start) -> None:
    table = filled(store)
    with pytest.raises(SpecError, match="identifies rows by column 'id'"):
        start(table, columns="amount")
    table.add_column("_Change", "string")
    with pytest.raises(SpecError, match=r"'_Change' .* streams reserve"):
        change_rows.change_schema(table.schema, None)


def test_a_task_receives_only_its_own_rows(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(change_rows, "CHUNK_BYTES", 8_000)
    rows = pa.table({"id": range(10_000)})
    chunks = change_rows.chunks(rows)
    assert pa.Table.from_batches(chunks) == rows
    assert max(len(pickle.dumps(chunk)) for chunk in chunks) < 10_000


@pytest.mark.parametrize("cause", ["checkpoint", "replay", "option", "columns"])
def test_a_sink_of_whole_rows_works_with_a_global_key(
    store: Store[Cluster], start: Start, cause: str
) -> None:
    name = fresh("changes")
    store.sql(f"CREATE TABLE {name} (id INT PRIMARY KEY, tenant INT, n INT) WITH (partition_key = tenant)")
    table = store.table(name)
    table.insert([(1, 2, 3)]).result()
    options = {"option": {"by_stored_key": "true"}, "columns": {"columns": "tenant,n"}}.get(cause, {})
    end = Offset() if options else Offset("0123456789abcdef:00:1", 1, "snapshot")  # As 0.5 wrote it.
    stream = start(table, **options)
    if cause == "replay":
        assert [row["_change"] for row in between(stream, Offset(), end)] == ["snapshot", "upsert"]
    end, rows = step(stream, end)
    assert [row["_change"] for row in rows] == ["snapshot", "upsert"]

    table.update("id = 1", set={"n": 4}).result()
    rows = until_rows(start(table, **options), end)
    assert [(x["_change"], x["tenant"], x["n"]) for x in rows] == [("remove", 2, 3), ("upsert", 2, 4)]
