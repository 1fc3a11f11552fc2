"""A load with ``replace_where`` equals a DELETE and an INSERT in one transaction."""

import threading
from itertools import count
from random import Random
from shutil import copytree

import numpy as np
import pytest

import crescando
from crescando import col
from crescando.client.bulk.counters import LoadCounters
from crescando.client.bulk.tickets import LoadTicket
from crescando.engine import preparing
from crescando.errors import (
    ConstraintError,
    FileError,
    JobConflictError,
    LoadConflictError,
    LoadGoneError,
    ReadFailedError,
    RefusedError,
    StatementError,
)
from tests.scale import quick_cases, scaled

PLACEMENTS = {
    "keyed": "(id INT PRIMARY KEY, day INT, tag TEXT)",
    "keyless": "(id INT, day INT, tag TEXT)",
    "partitioned": "(id INT, day INT, tag TEXT) WITH (partition_key = day)",
    "global": "(id INT PRIMARY KEY, day INT, tag TEXT) WITH (partition_key = day)",
    "reference": "(id INT PRIMARY KEY, day INT, tag TEXT) WITH (placement = 'reference')",
    "unique": "(id INT UNIQUE, day INT, tag TEXT)",
}
PREDICATES = [
    ("day = ?", lambda n: [n], lambda n, day, tag: day == n),
    ("day IN (?, 9) OR day IS NULL", lambda n: [n], lambda n, day, tag: day in (n, None)),
    ("tag LIKE :tag", lambda n: {"tag": f"%{n}"}, lambda n, day, tag: tag == f"t{n}"),
    (col("day") > crescando.param(0), lambda n: [n], lambda n, day, tag: day is not None and day > n),
]

_numbers = count()


@pytest.fixture(scope="module", params=["scan", "kv"])
def cluster(request):
    with crescando.open(engine=request.param, storages=3, replication=2) as store:
        yield store


@pytest.fixture(scope="module")
def store():
    with crescando.open() as store:
        yield store


def create(store, definition, values=""):
    name = f"t{next(_numbers)}"
    store.sql(f"CREATE TABLE {name} {definition.replace('SELF', name)}")
    if values:
        store.sql(f"INSERT INTO {name} VALUES {values}")
    return name


def staged(store, load, rows, partition=0, attempt=0):
    ticket = LoadTicket.decode(load.ticket.encode())
    with store.stage(ticket, partition, attempt) as part:
        if rows:
            part.write([dict(zip(ticket.columns, row, strict=True)) for row in rows])
        return part.finish()


def replace(store, table, where, rows, **options):
    options.setdefault("job", f"~job {next(_numbers)}")
    with store.begin_load(table, replace_where=where, **options) as load:
        return load.commit([staged(store, load, rows)])


def stored(store, table):
    return sorted(store.sql(f"SELECT * FROM {table}").rows(), key=repr)


@quick_cases("scan-keyed", "scan-global", "kv-reference", "kv-keyed", "kv-keyless", "kv-unique")
@pytest.mark.parametrize("placement", PLACEMENTS)
def test_it_matches_a_model(cluster, placement, monkeypatch):
    random, table, model = Random(placement), create(cluster, PLACEMENTS[placement]), []
    is_keyed, seen = placement not in ("keyless", "partitioned"), set()

    def draw(ids):
        return [(key, random.choice([0, 1, 2, None]), random.choice(["t0", "t1", "t2", None])) for key in ids]

    for step in range(scaled(6, 60)):
        monkeypatch.setattr(preparing, "LARGE_ROWS", 1 if step % 2 else 1 << 20)
        added = draw(sorted(set(random.sample(range(60), 12)) - {row[0] for row in model}))
        if added:
            cluster.table(table).insert(
                [dict(zip(("id", "day", "tag"), x, strict=True)) for x in added]
            ).result()
        model += added
        (where, params, test), n = random.choice(PREDICATES), random.randrange(2)
        kept = [row for row in model if not test(n, *row[1:])]
        taken = {row[0] for row in kept}
        rows = [row for row in draw(set(range(60)) - taken) if test(n, *row[1:])]
        rows = rows if step % 6 else []
        if step % 3 == 2 and rows and kept:
            rows.append((random.choice(kept if step % 2 else rows)[0], *rows[0][1:]))
        with cluster.begin_load(table, job=f"~{step}", replace_where=where, params=params(n)) as load:
            staged(cluster, load, rows, attempt=1)
            receipts = [staged(cluster, load, rows[x::2], x) for x in range(2)]
            if is_keyed and len({row[0] for row in kept + rows}) < len(kept + rows):
                with pytest.raises(ConstraintError if placement == "unique" else LoadConflictError):
                    load.commit(receipts)
                seen.add("conflict")
            else:
                outcome = load.commit(receipts)
                assert (outcome.deleted, outcome.inserted) == (len(model) - len(kept), len(rows))
                model = kept + rows
        assert stored(cluster, table) == sorted(model, key=repr)
    assert bool(seen) == is_keyed


@pytest.mark.parametrize("row", [(5, 2, "a"), (5, None, "a"), (5, 0, "a")])
def test_a_row_outside_the_predicate_fails_the_load(store, row):
    table = create(store, PLACEMENTS["keyed"], "(1, 1, 'a')")
    with pytest.raises(
        ConstraintError, match=rf"'{table}'.*\(day\) = .* does not match the predicate 2 / day = 2"
    ):
        replace(store, table, "2 / day = 2", [(4, 1, "a"), row])
    assert stored(store, table) == [(1, 1, "a")]


def test_rows_are_tested_with_defaults_generated_values_and_nulls(store):
    table = create(
        store, "(id INT, day INT DEFAULT 3, twice INT GENERATED ALWAYS AS (2 * id) STORED, tag TEXT)"
    )
    where = "day = 3 AND twice < 10 AND tag IS NULL"
    assert replace(store, table, where, [(4,)], columns=["id"]).inserted == 1
    with pytest.raises(ConstraintError, match="does not match"):
        replace(store, table, where, [(5,)], columns=["id"])
    assert stored(store, table) == [(4, 3, 8, None)]


def test_a_predicate_that_fails_on_a_stored_row_changes_nothing(cluster):
    table = create(cluster, PLACEMENTS["keyed"], "(1, 0, 'a'), (2, 1, 'a')")
    with pytest.raises(ReadFailedError, match=r"replace_where of table .* division by zero"):
        replace(cluster, table, "2 / day = 2", [(3, 1, "b")])
    cluster.sql(f"UPDATE {table} SET tag = 'c'")
    assert stored(cluster, table) == [(1, 0, "c"), (2, 1, "c")]


@pytest.mark.parametrize(
    ("options", "problem"),
    [
        ({"replace_where": "random() < 0.5"}, "random value"),
        ({"replace_where": "id IN (SELECT 1)"}, "(?i)subquer"),
        ({"replace_where": "day = ?"}, "1 parameter"),
        ({"replace_where": "day"}, "a predicate is needed"),
        ({"replace_where": "dya = 1"}, "dya"),
        ({"replace_where": "day = 1", "write": "upsert"}, "write='upsert'"),
        ({"replace_where": "day = 1", "rule": "keep"}, "rule='keep'"),
        ({"replace_where": col("id").isin(range(50_000))}, "64 KiB"),
        ({"params": [1]}, "only to replace_where"),
    ],
)
def test_invalid_arguments_are_refused(store, options, problem):
    with pytest.raises((StatementError, RefusedError), match=problem):
        store.begin_load(create(store, PLACEMENTS["keyed"]), job="refused", **options)


def test_unique_keys_are_checked_on_the_final_state(store):
    table = create(store, "(id INT PRIMARY KEY, day INT, tag TEXT UNIQUE)", "(1, 1, 'a'), (2, 2, 'b')")
    with pytest.raises(ConstraintError, match="already exists"):
        replace(store, table, "day = 1", [(3, 1, "b")])
    replace(store, table, "day = 1", [(3, 1, "a")])
    assert stored(store, table) == [(2, 2, "b"), (3, 1, "a")]


@pytest.mark.parametrize("key", ["PRIMARY KEY", "UNIQUE"])
def test_foreign_keys_are_checked_on_the_final_state(store, key):
    parent = create(store, f"(id INT {key}, day INT)", "(1, 1), (2, 1), (3, 2)")
    child = create(store, f"(id INT REFERENCES {parent} (id), day INT)", "(1, 1), (3, 1)")
    with pytest.raises(ConstraintError, match="still references"):
        replace(store, parent, "day = 1", [(2, 1)])
    assert replace(store, parent, "day = 1", [(1, 1)]).deleted == 2
    with pytest.raises(ConstraintError, match="is not present"):
        replace(store, child, "day = 1", [(2, 1)])
    assert replace(store, child, "day = 1", [(3, 1)]).deleted == 2
    assert (stored(store, parent), stored(store, child)) == ([(1, 1), (3, 2)], [(3, 1)])


def test_a_table_can_reference_itself(store):
    definition = "(id INT PRIMARY KEY, day INT, up INT REFERENCES SELF (id))"
    table = create(store, definition, "(1, 1, NULL), (2, 1, 1), (3, 2, 2), (4, 2, NULL)")
    for rows, problem in ([(1, 1, None)], "still references"), ([(2, 1, 1)], "is not present"):
        with pytest.raises(ConstraintError, match=problem):
            replace(store, table, "day = 1", rows)
    replace(store, table, "day = 1", [(2, 1, 5), (5, 1, 4)])
    assert stored(store, table) == [(2, 1, 5), (3, 2, 2), (4, 2, None), (5, 1, 4)]


def test_a_cascade_is_refused(store):
    parent = create(store, "(id INT PRIMARY KEY, day INT)")
    create(store, f"(id INT REFERENCES {parent} ON DELETE CASCADE)")
    with pytest.raises(StatementError, match=r"replace_where.*ON DELETE CASCADE"):
        replace(store, parent, "day = 1", [])


def test_a_job_repeats_only_its_own_predicate(store):
    table = create(store, "(day INT, at TIMESTAMP)", "(1, '2020-01-01'), (2, '2020-01-01')")
    where = "day = ? AND at < now()"
    assert replace(store, table, where, [], params=[1], job="nightly").deleted == 1
    assert replace(store, table, where, [], params=[1], job="nightly", write="overwrite").is_repeat
    for other, params in (where, [2]), ("day = ?", [1]), (None, []):
        with pytest.raises(JobConflictError):
            replace(store, table, other, [], params=params, job="nightly")
    assert store.table(table).count() == 1


def test_an_empty_load_is_no_repeat_of_one_with_rows(store):
    table = create(store, "(day INT)")
    replace(store, table, "day = 1", [(1,)], job="nightly")
    with pytest.raises(JobConflictError):
        replace(store, table, "day = 1", [], job="nightly")


@pytest.mark.parametrize(
    ("change", "survives"),
    [("DROP day", False), ("ALTER day TYPE BIGINT", False), ("RENAME day TO d", True), ("ADD n INT", True)],
)
def test_a_change_of_a_tested_column_ends_the_load(store, change, survives):
    table = create(store, PLACEMENTS["keyed"], "(1, NULL, 'a'), (2, 2, 'b')")
    with store.begin_load(table, job="altered", columns=["id"], replace_where="day IS NULL") as load:
        receipt = staged(store, load, [(3,)])
        store.sql(f"ALTER TABLE {table} {change}")
        if survives:
            assert load.commit([receipt]).deleted == 1
        else:
            with pytest.raises(LoadGoneError):
                load.commit([receipt])
    assert [row[0] for row in stored(store, table)] == ([2, 3] if survives else [1, 2])


def test_feeds_pins_and_repeated_reads_stay_exact(cluster):
    table = create(cluster, PLACEMENTS["keyed"], "(1, 1, 'a'), (2, 1, 'b'), (3, 2, 'c')")
    before, total = stored(cluster, table), f"SELECT sum(id) FROM {table}"
    assert [cluster.sql(total).rows() for _ in range(3)] == 3 * [[(6,)]]
    with cluster.table(table).subscribe() as feed, cluster.pin(table) as pinned:
        assert feed.poll(60).is_snapshot
        replace(cluster, table, "day = 1", [(2, 1, "x"), (7, 1, "y")])
        change = feed.poll(60)
        assert change.is_snapshot
        assert (
            sorted(change.upserts.rows()) == stored(cluster, table) == [(2, 1, "x"), (3, 2, "c"), (7, 1, "y")]
        )
        assert sorted(pinned.sql(f"SELECT * FROM {table}").rows()) == before
    assert cluster.sql(total).rows() == [(12,)]


def test_concurrent_writes_cannot_duplicate_a_key(store):
    table, stop = create(store, PLACEMENTS["keyed"], "(1, 1, 'a'), (2, 1, 'a')"), threading.Event()

    def move_a_row():
        while not stop.is_set():
            store.sql(f"UPDATE {table} SET day = 3 - day WHERE id = 1")

    writer = threading.Thread(target=move_a_row)
    writer.start()
    try:
        for _ in range(scaled(6, 100)):
            try:
                assert replace(store, table, "day = 1", [(1, 1, "b"), (2, 1, "b")]).deleted == 2
            except LoadConflictError as error:
                assert error.keys == ((1,),)  # noqa: PT017  # Either outcome is valid.
            assert [row[0] for row in stored(store, table)] == [1, 2]
    finally:
        stop.set()
        writer.join()


@pytest.mark.parametrize("engine", ["scan", "kv"])
def test_a_crash_leaves_all_of_it_or_none(tmp_path, engine, monkeypatch):
    claim = LoadCounters.claim

    def crash_when_sealed(counters):
        copytree(tmp_path / "live", tmp_path / "sealed")
        return claim(counters)

    with crescando.open(tmp_path / "live", engine=engine) as store:
        table = create(store, PLACEMENTS["keyed"], "(1, 1, 'a'), (2, 2, 'a'), (3, 3, 'a')")
        before = stored(store, table)
        with store.begin_load(table, job="j", replace_where="day IN (1, 2) AND tag < 'x'") as load:
            receipt = staged(store, load, [(2, 1, "b")])
            store.cluster.checkpoint(60)
            with monkeypatch.context() as patch:
                patch.setattr(LoadCounters, "claim", crash_when_sealed)
                load.commit([receipt])
        copytree(tmp_path / "live", tmp_path / "published")
    after = [(2, 1, "b"), (3, 3, "a")]
    for folder, expected in ("sealed", before), ("published", after), ("live", after):
        with crescando.open(tmp_path / folder, engine=engine) as store:
            assert stored(store, table) == expected
            assert replace(store, table, "day < 3", [(2, 1, "c")]).deleted == len(expected) - 1


def test_a_file_replaces_the_matching_rows(store, tmp_path):
    table, path = create(store, PLACEMENTS["keyed"], "(1, 1, 'a'), (2, 2, 'a')"), tmp_path / "day.csv"
    for line, problem in ("4,2,b", r"does not match .*line 3"), ("2,1,b", "extend --replace-where"):
        path.write_text(f"id,day,tag\n3,1,b\n{line}\n")
        with pytest.raises((ConstraintError, FileError), match=problem):
            crescando.load_file(store, path, table, replace_where="day = 1")
    path.write_text("id,day,tag\n3,1,b\n")
    assert "deleted 1 row " in str(crescando.load_file(store, path, table, replace_where="day = 1"))
    assert stored(store, table) == [(2, 2, "a"), (3, 1, "b")]


def test_its_parameters_can_be_an_array():
    with crescando.open() as store:
        store.sql("CREATE TABLE days AS SELECT g AS day FROM generate_series(1, 4) g")
        options = {"replace_where": "day = ? OR day = ?", "params": np.array([2, 3])}
        with store.begin_load("days", job="reload", **options) as load:
            assert load.commit([store.stage(load.ticket, 0, 0).finish()]).deleted == 2
