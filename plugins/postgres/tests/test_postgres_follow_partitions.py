"""A partitioned table is one stored table, and its partitions are views of it."""

import random
import threading
import time

import pytest
from crescando_postgres import ServerThread
from crescando_postgres.follow import verify
from crescando_postgres.follow.definitions import contents
from postgres_pair import PARTED, UNMERGED, Pair, rows, served

import crescando
from crescando import backup, restore
from crescando.routing.rubberband.config import Rubberband
from tests.cluster.nodes.clusters import until
from tests.scale import quick_cases, scaled

KEYS = "SELECT conname, pg_get_constraintdef(oid) FROM pg_constraint WHERE contype IN ('p', 'f') AND conrelid"


def stored_tables(pair):
    return {name for name, each in pair.store.schemas().items() if each.followed and each.kind == "table"}


def test_partitions_change_without_a_copy_of_the_others(pair):
    pair.start(f"{PARTED}; CREATE TABLE notes (sale int REFERENCES sales)")
    pair.check("sales", "low", "high")
    assert stored_tables(pair) == {"sales", "notes"}
    assert pair.follower.status.omissions == ()
    query = f"{KEYS} IN ('sales'::regclass, 'notes'::regclass) AND conparentid = 0"
    assert rows(pair.server.url, query) == rows(pair.source.url, query)
    served(pair, "CREATE ROLE reader; GRANT SELECT ON high TO reader; CREATE VIEW own AS SELECT id FROM high")
    created = "CREATE TABLE {0} PARTITION OF sales FOR VALUES FROM ({1}) TO ({1} + 10)".format
    attached = "ALTER TABLE sales ATTACH PARTITION {0} FOR VALUES FROM ({1}) TO ({1} + 10)".format
    copied_rows = {
        f"DROP TABLE notes; {created('a', 20)}; UPDATE sales SET id = 21 WHERE id = 1": 0,
        f"DROP TABLE a; {created('b', 20)}; INSERT INTO sales VALUES (21, 7), (22, 8), (2, 0)": 0,
        "TRUNCATE b; INSERT INTO sales VALUES (23, 1); UPDATE sales SET v = v + 1": 1,
        "ALTER TABLE sales ADD w int DEFAULT 4; INSERT INTO sales VALUES (3, 3, 3)": 0,
        "ALTER TABLE sales RENAME v TO amount; ALTER TABLE sales DROP w": 0,
        "ALTER TABLE sales DETACH PARTITION high; UPDATE high SET id = 31": 1,
        f"{attached('high', 30)}; INSERT INTO sales VALUES (32, 1)": 2,
    }
    for script, expected in copied_rows.items():
        assert pair.change(script, "sales", "low", "high", own="SELECT id FROM high") == expected, script
        served(pair, "SET ROLE reader; TABLE high")
    assert stored_tables(pair) == {"sales"}
    assert [each.problem for each in verify(pair.store, pair.source.url, "p")] == [None]


@pytest.mark.parametrize("via_root", [False, pytest.param(True, marks=pytest.mark.full)])
def test_partitions_of_every_strategy_have_their_rows(pair, via_root):
    keys = "n", "big, word", "token", "day, at"
    script = """CREATE TABLE t (
            kind int, n int, big bigint, word varchar(30), token uuid, day date, at timestamptz,
            label text COLLATE "en-x-icu")
        PARTITION BY LIST (kind);
        CREATE TABLE rest PARTITION OF t DEFAULT PARTITION BY RANGE (label, abs(n));
        CREATE TABLE early PARTITION OF rest FOR VALUES FROM (MINVALUE, MINVALUE) TO ('c', 0);
        CREATE TABLE late PARTITION OF rest DEFAULT;"""
    for kind, key in enumerate(keys):
        script += f"CREATE TABLE h{kind} PARTITION OF t FOR VALUES IN ({kind}) PARTITION BY HASH ({key});"
        for remainder in range(2):
            bound = f"WITH (MODULUS 2, REMAINDER {remainder})"
            script += f"CREATE TABLE h{kind}_{remainder} PARTITION OF h{kind} FOR VALUES {bound};"
    script += """INSERT INTO t SELECT nullif(i % 6, 5), nullif(i - 100, 20), (i - 90) * 123456789012,
        nullif(left(md5(i::text), i % 29), ''), md5(i::text)::uuid, date '1999-10-01' + i,
        timestamptz '1999-12-01Z' + i * interval '9 h 0.123457 s', chr(65 + i % 7)
        FROM generate_series(1, 240) i"""
    pair.start(script, f"TABLE t WITH (publish_via_partition_root = {via_root})")
    pair.check("t", "rest", "early", "late", "h0", *(f"h{kind}_1" for kind in range(len(keys))))
    assert stored_tables(pair) == {"t"}
    copied = pair.change("DROP TABLE h1_0, h3_0, early", "t", "late")
    assert via_root or copied == pair.local("SELECT count(*) FROM t")[0][0]
    assert via_root or pair.change("DROP TABLE h0_1, h2_0", "t") == 0


@pytest.mark.parametrize("tables", [PARTED, UNMERGED], ids=["one table", "a union"])
def test_a_partitioned_table_has_no_rows_of_its_own(pair, tables):
    nested = """CREATE TABLE more PARTITION OF sales FOR VALUES FROM (20) TO (30) PARTITION BY RANGE (id);
        CREATE TABLE most PARTITION OF more FOR VALUES FROM (20) TO (30); INSERT INTO sales VALUES (21, 3)"""
    pair.start(f"{tables}; {nested}; CREATE VIEW own AS SELECT v FROM ONLY sales")
    pair.check(
        "own", "more", "ONLY sales", "ONLY more", "ONLY most", "ONLY low s LEFT JOIN ONLY sales USING (id)"
    )


def test_separately_stored_partitions_are_merged_with_their_grants_and_views(pair, monkeypatch):
    """Earlier releases have stored each partition as a table."""
    script = f"""{PARTED}; CREATE TABLE other AS SELECT generate_series(1, 50) id;
        CREATE VIEW total AS SELECT sum(v) FROM sales"""
    with monkeypatch.context() as patch:
        patch.setattr(contents, "merge_partitions", lambda members, _parents: (dict(members), []))
        pair.start(script)
        pair.check("sales", "total")
        pair.stop()
    assert stored_tables(pair) == {"low", "high", "other"}
    served(
        pair,
        """CREATE ROLE reader; GRANT SELECT ON sales, low, total TO reader;
        CREATE VIEW own AS TABLE sales; CREATE VIEW part AS TABLE low""",
    )
    pair.source.execute("INSERT INTO sales VALUES (2, 2)")
    pair.start()
    pair.check("sales", "low", "total", "other", own="TABLE sales", part="TABLE low")
    assert (stored_tables(pair), pair.follower.status.copied_rows) == ({"sales", "other"}, 3)
    served(pair, "SET ROLE reader; TABLE sales; TABLE low; TABLE total")
    identity = "ALTER TABLE low ALTER v SET NOT NULL; CREATE UNIQUE INDEX own ON low (id, v)"
    script = f"{identity}; ALTER TABLE low REPLICA IDENTITY USING INDEX own"
    pair.change(script, "sales", "low", "total", own="TABLE sales", part="TABLE low")
    assert stored_tables(pair) == {"low", "high", "other"}
    served(pair, "SET ROLE reader; TABLE sales; TABLE low; TABLE total")


def test_a_new_copy_replaces_the_partitions_of_an_older_backup(pair, monkeypatch, tmp_path):
    with monkeypatch.context() as patch:
        patch.setattr(contents, "merge_partitions", lambda members, _parents: (dict(members), []))
        pair.start(PARTED)
        pair.check("sales")
        pair.stop()
    backup(pair.store, tmp_path / "backup")
    pair.source.drop_slot("crescando_p")
    pair.source.execute("INSERT INTO sales VALUES (2, 2)")
    with crescando.open(atomic_statements=True) as store, ServerThread(store) as server:
        restore(store, tmp_path / "backup")
        restored = Pair(pair.source, server)
        try:
            restored.start(recopy=True)
            restored.check("sales", "low", "high")
            assert stored_tables(restored) == {"sales"}
        finally:
            restored.stop()


def random_change(rng, slots, number):
    """Return a transaction that keeps the sum of v, and update the partition of each range."""
    slot = rng.randrange(1, 4)
    bounds, new, old = f"FOR VALUES FROM ({slot}00) TO ({slot + 1}00)", f"p{number}", slots.get(slot)
    values = f"(id, v) VALUES ({slot}01, 5), ({slot}02, 7)"
    balance = "UPDATE t SET v = v - (SELECT sum(v) FROM t) WHERE id = 0"
    if old is None:
        slots[slot] = new
        columns = rng.choice(["LIKE t", "v int, id int NOT NULL"])
        attachment = f"ALTER TABLE t ATTACH PARTITION {new} {bounds}"
        choices = [
            f"CREATE TABLE {new} PARTITION OF t {bounds}; INSERT INTO t {values}",
            f"CREATE TABLE {new} ({columns}); INSERT INTO {new} {values}; {attachment}",
            f"CREATE TABLE {new} ({columns}); {attachment}; INSERT INTO t {values}",
        ]
        return f"{rng.choice(choices)}; ALTER TABLE {new} REPLICA IDENTITY FULL; {balance}"
    if rng.random() < 0.4:
        del slots[slot]
        return f"{rng.choice([f'DROP TABLE {old}', f'ALTER TABLE t DETACH PARTITION {old}'])}; {balance}"
    choices = [f"TRUNCATE {old}; INSERT INTO t {values}", "UPDATE t SET v = v + 1", f"DELETE FROM {old}"]
    return f"{rng.choice(choices)}; {balance}"


@quick_cases("1")
@pytest.mark.parametrize("seed", range(scaled(2, 12)))
def test_readers_see_only_states_of_the_source_while_partitions_change(pair, seed):
    rng, slots, sums, done = random.Random(seed), {}, set(), threading.Event()
    pair.start(
        f"""CREATE TABLE t (id int {"PRIMARY KEY" * (seed % 2)}, v int) PARTITION BY RANGE (id);
        CREATE TABLE base PARTITION OF t FOR VALUES FROM (0) TO (100);
        ALTER TABLE base REPLICA IDENTITY FULL; INSERT INTO t VALUES (0, 0)""",
        rng.choice(["TABLE t", "ALL TABLES"]),
    )
    pair.check("t")

    def read():
        while not done.wait(0.005):
            sums.add(repr(rows(pair.server.url, "SELECT sum(v) FROM t")[1]))

    reader = threading.Thread(target=read)
    reader.start()
    try:
        for number in range(14):
            pair.source.execute(script := random_change(rng, slots, number))
            # Neither the log nor the catalog shows a filled partition that is attached and removed at once.
            if rng.random() < 0.4 or "ATTACH" in script:
                time.sleep(0.05)  # Unlike a check, this does not cause a poll.
                pair.check("t", *slots.values())
        pair.check("t", *slots.values())
        until(lambda: sums, "the reader has a result")
        assert reader.is_alive()
    finally:
        done.set()
        reader.join()
    assert sums == {"[[b'0']]"}


def test_the_first_copy_changes_the_catalog_as_often_for_any_number_of_tables(pair, monkeypatch):
    """Each change takes time for all entries, so one for each table would be quadratic."""
    script = "CREATE TABLE parent (id int PRIMARY KEY) PARTITION BY LIST (id)"
    for n in range(20):
        script += f"""; CREATE TABLE p{n} PARTITION OF parent FOR VALUES IN ({n});
            CREATE TABLE t{n} (id int PRIMARY KEY, v int UNIQUE); INSERT INTO t{n} VALUES (1, {n});
            CREATE VIEW v{n} AS TABLE t{n}"""
    changes, transition = set(), Rubberband._transition

    def recorded(config, message):
        changes.add((message.sender, message.number))
        return transition(config, message)

    monkeypatch.setattr(Rubberband, "_transition", recorded)
    pair.start(script)
    pair.check("p19", "t19", "v19")
    assert 0 < len(changes) < 20
