"""A primary key that lacks the partition key means what it does in a table that is partitioned by it."""

import pickle
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext
from datetime import date, timedelta
from decimal import Decimal
from itertools import count
from random import Random
from shutil import copytree
from threading import Event

import numpy as np
import pytest
from msgspec.structs import replace

import crescando
from crescando.client.bulk.tickets import LoadOutcome
from crescando.client.transactions import write_paths
from crescando.errors import ConflictError, ConstraintError, CrescandoError, LoadConflictError
from tests.branches import large_loads
from tests.scale import FULL, quick_cases

JOBS = count()

LOADS = [{"rule": each} for each in ("fail", "keep", "replace")]
LOADS += [{"write": each} for each in ("upsert", "upsert", "update", "update", "delete", "overwrite")]
LOADS.append({"write": "upsert", "ignore_nulls": True})

STATEMENTS = [
    "INSERT INTO {t} VALUES {rows}",
    "INSERT OR REPLACE INTO {t} VALUES {rows}",
    "INSERT OR IGNORE INTO {t} VALUES {rows}",
    "INSERT INTO {t} VALUES {rows} ON CONFLICT (id) DO UPDATE SET tenant = excluded.tenant, n = n + 1",
    "INSERT INTO {t} VALUES {rows} ON CONFLICT (id) DO UPDATE SET n = 6 / excluded.n",
    "UPDATE {t} SET tenant = 6 / n WHERE id < {id}",
    "UPDATE {t} SET n = 6 / n WHERE id < {id}",
    "UPDATE {t} SET id = id + 1 WHERE id = {id}",
    "DELETE FROM {t} WHERE id % 5 = {id} % 5",
]

TABLES = {
    "nullable": ("tenant INT, n INT, s TEXT", "WITH (partition_key = tenant)"),
    "required": ("tenant INT NOT NULL, n INT, s TEXT NOT NULL", "WITH (partition_key = tenant)"),
    "defaults": ("tenant INT DEFAULT 3, n INT, s TEXT DEFAULT 'd'", "WITH (partition_key = tenant)"),
    "referenced": ("tenant INT, n INT CHECK (n < 9), s TEXT UNIQUE", "WITH (partition_key = tenant)"),
    # The tenants beyond a bound share a ring position.
    "ranges": ("tenant INT, n INT, s TEXT", "PARTITION BY RANGE (tenant) FROM 1 TO 4"),
}


def staged(store, job, parts):
    receipts = []
    for number, rows in enumerate(parts):
        with store.stage(job.ticket, number, attempt=0) as part:
            part.write(rows)
            receipts.append(part.finish())
    return receipts


def load(store, table, *parts, **options):
    with store.begin_load(table, job=f"job {next(JOBS)}", columns=list(parts[0]), **options) as job:
        return replace(job.commit(staged(store, job, parts)), position=0)


def random_rows(rng, names):
    choices = {"id": range(16), "tenant": [*range(7), *range(7), None], "n": [*range(6), None]}
    choices["s"] = [f"s{n}" for n in range(200)]
    n_rows = rng.choice([1, 3, 6])
    return {name: rng.choices(choices[name], k=n_rows) for name in names}


def random_statement(rng, table):
    rows = zip(*random_rows(rng, ["id", "tenant", "n", "s"]).values(), strict=True)
    values = ", ".join(map(repr, rows)).replace("None", "NULL")
    return rng.choice(STATEMENTS).format(t=table, rows=values, id=rng.randrange(16))


def random_change(store, table, rng):
    names = ["id", *(each for each in ("tenant", "n", "s") if rng.random() < 0.75)]
    match rng.choice(["load", "load", "sql", "sql", "method", "batch", "transaction"]):
        case "load":
            options = rng.choice(LOADS)
            names = ["id"] if options.get("write") == "delete" else names
            return load(store, table, random_rows(rng, names), random_rows(rng, names), **options)
        case "sql":
            return store.sql(random_statement(rng, table)).affected
        case "method":
            method = getattr(store.table(table), rng.choice(["insert", "upsert"]))
            result = method(random_rows(rng, names), returning=rng.choice([None, ["id", "n"]])).result()
            return result.affected, sorted(result.rows(), key=repr)
        case "batch":
            with store.write_batch() as batch:
                batch.table(table).upsert(random_rows(rng, names))
                batch.table(table).delete(f"id % 4 = {rng.randrange(4)}")
                batch.table(table).insert(random_rows(rng, names))
            return [each.affected for each in batch.handle.result()]
    with store.begin(locks=rng.random() < 0.5) as transaction:
        return [transaction.sql(random_statement(rng, table)).affected for _ in range(3)]


def outcome(store, table, seed):
    try:
        return random_change(store, table, Random(seed))
    except LoadConflictError as error:  # Each key range reports its smallest key.
        return error.n_conflicts, error.keys[0]
    except CrescandoError as error:
        return error.sqlstate, str(error).replace(table, "t")


def catch_up(feed, state, marker):
    """Apply a feed's batches to a dict of rows, until it has the row `marker`."""
    while state.get(marker[0]) != marker:
        batch = feed.poll(60)
        if batch.is_snapshot:
            state.clear()
        upserts = {row[0]: row for row in batch.upserts.rows()}
        for (key,) in batch.removed.rows():
            assert key not in upserts
            state.pop(key, None)
        state.update(upserts)


@quick_cases(every=7)
@pytest.mark.parametrize("engine", ["scan", "kv"])
@pytest.mark.parametrize("kind", TABLES)
def test_writes_loads_and_feeds_agree_with_the_default_placement(tmp_path, kind, engine):
    columns, placement = TABLES[kind]

    def rows(table, where="TRUE"):
        return store.sql(f"SELECT * FROM {table} WHERE {where} ORDER BY id").rows()

    with crescando.open(tmp_path, storages=3, engine=engine, timeout_s=120) as store:
        for table, options in ("plain", ""), ("placed", placement):
            store.sql(f"CREATE TABLE {table} (id INT PRIMARY KEY, {columns}) {options}")
            action = f"REFERENCES {table} ON DELETE CASCADE ON UPDATE CASCADE" * (kind == "referenced")
            store.sql(f"CREATE TABLE {table}_notes (id INT {action})")
        feeds = {"TRUE": store.table("placed").subscribe(keep="all")}
        feeds["tenant < 4"] = store.table("placed").subscribe("tenant < 4")
        states = {where: {} for where in feeds}
        for step in range(100 if FULL else 40):
            seed = f"{kind} {engine} {step}"
            with large_loads() if step % 2 else nullcontext():
                placed = outcome(store, "placed", seed)
            assert placed == outcome(store, "plain", seed), seed
            assert (rows("placed"), rows("placed_notes")) == (rows("plain"), rows("plain_notes")), seed
            if step % 3 == 0:
                marker = 100, 1, 1, seed
                for table in "plain", "placed":
                    store.sql(f"INSERT INTO {table}_notes SELECT id FROM {table} WHERE id = ?", [step % 16])
                    store.table(table).upsert([marker]).result()
                for where, feed in feeds.items():
                    catch_up(feed, states[where], marker)
                    assert sorted(states[where].values()) == rows("plain", where), seed
        expected = rows("plain")
        copytree(tmp_path, crashed := tmp_path.with_name(f"{tmp_path.name}-crashed"))
    with crescando.open(crashed, storages=2, engine=engine) as store:
        assert rows("placed") == expected


@pytest.fixture
def store():
    with crescando.open(storages=3, timeout_s=300) as opened:
        opened.sql(
            "CREATE TABLE t (id BIGINT PRIMARY KEY, tenant BIGINT, n BIGINT) WITH (partition_key = tenant)"
        )
        opened.table("t").insert([(key, key % 50, 0) for key in range(300)]).result()
        yield opened


@pytest.mark.parametrize("locks", [False, True])
def test_many_updates_by_key_do_not_conflict_with_another_row(store, locks):
    with store.session("other") as other, store.begin(locks=locks) as transaction:
        for key in range(70):
            transaction.sql("UPDATE t SET n = n + 1 WHERE id = ?", [key])
        other.sql("UPDATE t SET n = 1000 WHERE id = 299")
    assert store.sql("SELECT sum(n) FROM t").rows() == [(1070,)]


@pytest.mark.parametrize("locks", [False, True])
def test_an_increment_commutes_with_a_change_of_the_tenant(store, locks):
    with store.session("other") as other, store.begin(isolation="read committed", locks=locks) as transaction:
        transaction.sql("UPDATE t SET n = n + 1 WHERE id = 0")
        other.sql("UPDATE t SET n = n + 10, tenant = 7 WHERE id = 0")
    assert store.sql("SELECT * FROM t WHERE id = 0").rows() == [(0, 7, 11)]


def test_a_lock_follows_its_row_to_another_tenant(store):
    def add():
        with store.begin(locks=True) as second:
            return second.sql("UPDATE t SET n = n + 1 WHERE id = 0 RETURNING tenant, n").rows()

    with ThreadPoolExecutor(1) as pool, store.begin(locks=True) as first:
        first.sql("UPDATE t SET tenant = 7, n = 10 WHERE id = 0")
        with store.begin(locks=True) as other:
            assert other.sql("SELECT id FROM t ORDER BY id LIMIT 1 FOR UPDATE SKIP LOCKED").rows() == [(1,)]
            assert other.sql("SELECT id FROM t WHERE id = 0 FOR KEY SHARE NOWAIT").rows() == [(0,)]
        added = pool.submit(add)
    assert added.result() == [(7, 11)]


def test_a_change_of_the_tenant_is_one_upsert(store):
    with store.table("t").subscribe("id = 1", keep="all") as feed:
        assert feed.poll(60).is_snapshot
        for tenant in (*range(8), 7):
            store.sql("UPDATE t SET tenant = ? WHERE id = 1", [tenant])
            batch = feed.poll(60)
            assert (batch.upserts.rows(), batch.removed.rows()) == ([(1, tenant, 0)], [])
        store.sql("DELETE FROM t WHERE id = 1")
        assert feed.poll(60).removed.dicts() == [{"id": 1}]


@pytest.mark.parametrize("n_rows", [20_000, 70_000])
def test_a_large_upsert_is_atomic_and_outlasts_a_writer_of_its_rows(store, n_rows):
    store.sql("CREATE TABLE incoming (id BIGINT PRIMARY KEY)")
    store.table("incoming").insert({"id": np.arange(n_rows)}).result()
    is_done = Event()

    def interfere():
        with store.session("other") as other:
            while not is_done.is_set():
                assert other.sql("UPDATE t SET n = n + 1 WHERE id = 5").affected == 1
                assert other.sql("SELECT count(*), min(tenant) FROM t").rows()[0] in [(300, 0), (n_rows, 100)]

    with ThreadPoolExecutor(1) as pool:
        writer = pool.submit(interfere)
        try:
            result = store.sql("""INSERT INTO t SELECT id, 100 + id % 9, 1 FROM incoming WHERE TRUE
                ON CONFLICT (id) DO UPDATE SET tenant = excluded.tenant, n = excluded.n""")
        finally:
            is_done.set()
    writer.result()
    assert result.affected == n_rows
    assert store.sql("SELECT count(*), min(tenant), min(n) FROM t").rows() == [(n_rows, 100, 1)]


def test_a_load_sees_the_writes_between_its_staging_and_its_commit(store):
    with store.begin_load("t", job="move", write="update", columns=["id", "tenant"]) as job:
        receipts = staged(store, job, [{"id": [1, 2, 300], "tenant": [60, 61, 62]}])
        store.sql("UPDATE t SET tenant = 70, n = 5 WHERE id = 1")
        store.sql("UPDATE t SET id = 300 WHERE id = 2")
        store.sql("ALTER TABLE t RENAME id TO k")
        store.sql("ALTER TABLE t RENAME TO u")
        assert replace(job.commit(receipts), position=0) == LoadOutcome(0, updated=2, missing=1)
    assert store.sql("SELECT * FROM u WHERE tenant >= 60 ORDER BY k").rows() == [(1, 60, 5), (300, 62, 0)]


def test_a_load_does_not_lose_the_values_of_a_newer_column(store):
    with store.begin_load("t", job="move", write="upsert") as job:
        receipts = staged(store, job, [[(1, 60, 1)]])
        store.sql("ALTER TABLE t ADD note TEXT")
        store.sql("UPDATE t SET note = 'new' WHERE id = 1")
        with pytest.raises(ConflictError, match="column 'note' was added"):
            job.commit(receipts)
    assert store.sql("SELECT * FROM t WHERE id = 1").rows() == [(1, 1, 0, "new")]


@pytest.mark.parametrize("engine", ["scan", "kv"])
def test_a_load_moves_rows_of_any_types(engine):
    values = {"mood": "ok", "numeric": Decimal("1.5"), "int[]": [1], "bytea": b"x", "jsonb": "{}"}
    values |= {"date": date(2020, 1, 2), "inet": "10.0.0.1", "interval": timedelta(1), "char(2)": "ab"}
    columns = ", ".join(f"c{n} {kind} NOT NULL" for n, kind in enumerate(values))
    with crescando.open(storages=3, engine=engine) as store:
        store.sql("CREATE TYPE mood AS ENUM ('ok')")
        store.sql(f"CREATE TABLE t (a text, b numeric, tenant text, {columns}, PRIMARY KEY (a, b))")
        store.sql("ALTER TABLE t SET (partition_key = tenant)")
        rest = {f"c{n}": [value] for n, value in enumerate(values.values())}
        load(store, "t", {"a": ["k"], "b": [Decimal("1.0")], "tenant": ["x"], **rest})
        expected = tuple(values.values())
        assert store.sql("SELECT * FROM t").rows() == [("k", 1, "x", *expected)]
        load(
            store,
            "t",
            {"a": ["k"], "b": [Decimal("1.00")], "tenant": ["y"], **rest, "c3": [b"y"]},
            rule="replace",
        )
        replaced = (*expected[:3], b"y", *expected[4:])
        assert store.sql("SELECT * FROM t").rows() == [("k", 1, "y", *replaced)]
        load(store, "t", {"a": ["k"], "b": [Decimal(1)], "tenant": ["z"]}, write="update")
        assert store.sql("SELECT * FROM t WHERE c1 + c2[1] > 0").rows() == [("k", 1, "z", *replaced)]


@pytest.mark.parametrize("key", ["id", "n"])
def test_a_transaction_loads_into_its_own_table_by_the_current_key(store, key, monkeypatch):
    monkeypatch.setattr(write_paths, "fits_buffer", lambda *_: False)
    monkeypatch.setattr(write_paths, "fits_request", lambda _, n_rows, __: n_rows <= write_paths.OWN_ROWS)
    with store.subsession() as session:
        session.sql("BEGIN")
        session.sql(
            f"CREATE TABLE u (id int, tenant int, n int, PRIMARY KEY ({key})) WITH (partition_key = tenant)"
        )
        session.sql("INSERT INTO u SELECT id, tenant, id FROM t")
        session.sql("ALTER TABLE u DROP CONSTRAINT u_pkey, ADD PRIMARY KEY (id), ALTER n DROP NOT NULL")
        session.sql("INSERT INTO u SELECT id + 100, 60, NULL FROM t ON CONFLICT DO NOTHING")
        session.sql(
            "INSERT INTO u SELECT id, 61 FROM t ON CONFLICT (id) DO UPDATE SET tenant = excluded.tenant"
        )
        session.sql("COMMIT")
    counts = store.sql("SELECT tenant, count(*), count(n) FROM u GROUP BY 1 ORDER BY 1").rows()
    assert counts == [(60, 100, 0), (61, 300, 300)]


def test_a_duplicate_is_still_a_constraint_error(store):
    for write in lambda: store.sql("INSERT INTO t VALUES (1, 9, 0)"), lambda: load(store, "t", {"id": [1]}):
        with pytest.raises(ConstraintError) as raised:
            write()
        error = pickle.loads(pickle.dumps(raised.value))
        assert (error.constraint, error.key, str(error)) == ("t_pkey", (1,), str(raised.value))


@pytest.mark.parametrize("options", [{"by_stored_key": True}, {"after": "0123456789abcdef:00:1"}])
def test_a_reader_for_release_0_5_receives_whole_rows(store, options):
    table = store.table("t")
    with table.subscribe("id = 1", **options) as feed, table.subscribe("id = 1", keep="all") as keyed:
        assert feed.poll(60).is_snapshot
        assert keyed.poll(60).is_snapshot
        for statement in "UPDATE t SET n = 5", "UPDATE t SET tenant = 7", "DELETE FROM t":
            store.sql(f"{statement} WHERE id = 1")
        batches = [feed.poll(60) for _ in range(3)]
        assert [keyed.poll(60).removed.rows() for _ in range(3)] == [[], [], [(1,)]]
    assert [each.removed.rows() for each in batches] == [[(1, 1, 0)], [(1, 1, 5)], [(1, 7, 5)]]
    assert [each.upserts.rows() for each in batches] == [[(1, 1, 5)], [(1, 7, 5)], []]
    with table.subscribe("id = 1", after=batches[1].token) as resumed:
        assert resumed.poll(60).removed.rows() == [(1, 7, 5)]


@pytest.mark.parametrize("engine", ["scan", "kv"])
def test_the_highest_partition_of_a_load_holds_ordinary_rows(tmp_path, engine):
    with crescando.open(tmp_path / "live", engine=engine) as store:
        store.sql("CREATE TABLE t (id INT PRIMARY KEY, tenant INT) WITH (partition_key = tenant)")
        for rows in [(1, 1), (2, 2)], [(2, 3)]:
            with store.begin_load("t", job=str(rows), rule="replace") as job:
                with pytest.raises(CrescandoError, match="partition"):
                    store.stage(job.ticket, 1_048_576, attempt=0)
                with store.stage(job.ticket, 1_048_575, attempt=0) as part:
                    part.write(rows)
                    job.commit([part.finish()])
        copytree(tmp_path / "live", tmp_path / "crashed")
    with crescando.open(tmp_path / "crashed", engine=engine) as store:
        assert sorted(store.sql("SELECT * FROM t").rows()) == [(1, 1), (2, 3)]


@pytest.mark.parametrize("engine", ["scan", "kv"])
def test_a_load_that_moves_no_row_still_matches_keys(tmp_path, engine):
    rows = {"id": [1, 3, 3], "tenant": [1, 3, 3], "n": [5, 6, 7]}
    cases = {
        "kept": ({"rule": "keep"}, rows, [(1, 0), (2, 0), (3, 6)]),
        "replaced": ({"rule": "replace"}, rows, [(1, 5), (2, 0), (3, 7)]),
        "upserted": ({"write": "upsert"}, rows, [(1, 5), (2, 0), (3, 7)]),
        "overwritten": ({"write": "overwrite"}, rows, [(1, 5), (3, 7)]),
        "updated": ({"write": "update"}, {"id": [1], "n": [5]}, [(1, 5), (2, 0)]),
        "deleted": ({"write": "delete"}, {"id": [1]}, [(2, 0)]),
    }

    def check(store):
        for name, (*_, expected) in cases.items():
            assert store.sql(f"SELECT id, n FROM {name} ORDER BY id").rows() == expected, name

    with crescando.open(tmp_path / "open", storages=3, engine=engine) as store:
        for name, (options, loaded, _) in cases.items():
            store.sql(
                f"CREATE TABLE {name} (id INT PRIMARY KEY, tenant INT, n INT) PARTITION BY HASH (tenant)"
            )
            store.sql(f"INSERT INTO {name} VALUES (1, 1, 0), (2, 2, 0)")
            load(store, name, loaded, **options)
        check(store)
        copytree(tmp_path / "open", tmp_path / "crashed")
    with crescando.open(tmp_path / "crashed", storages=3, engine=engine) as store:
        check(store)
