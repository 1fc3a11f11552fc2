"""ON CONFLICT, OR IGNORE and OR REPLACE with unique constraints, against SQLite."""

import random
import sqlite3
import threading

import pytest

import crescando
from crescando import errors
from tests.scale import quick_cases, scaled


@pytest.fixture(scope="module")
def shared():
    with crescando.open(storages=2, timeout_s=60) as store:
        yield store


@pytest.fixture
def store(shared):
    shared.sql("DROP TABLE IF EXISTS child, t CASCADE")
    return shared


FORMS = [
    "INSERT OR IGNORE INTO t VALUES {}",
    "INSERT OR REPLACE INTO t VALUES {}",
    "INSERT INTO t VALUES {} ON CONFLICT DO NOTHING",
    "INSERT INTO t VALUES {} ON CONFLICT (a) DO NOTHING",
    "INSERT INTO t VALUES {} ON CONFLICT (a) DO UPDATE SET n = t.n + excluded.n",
    "INSERT INTO t VALUES {} ON CONFLICT (c, b) DO UPDATE SET n = excluded.n WHERE excluded.n > t.n",
]


def updates_twice(text, proposed):
    """Return whether the rows repeat the key of a DO UPDATE, which only SQLite accepts."""
    keys = [(a,) if "(a)" in text else (b, c) for _, a, b, c, _ in proposed]
    known = [each for each in keys if None not in each]
    return "DO UPDATE" in text and len(set(known)) < len(known)


@quick_cases(every=2)
@pytest.mark.parametrize("key", ["PRIMARY KEY", ""])
def test_random_statements_equal_sqlite(store, key):
    generator, peer = random.Random(1), sqlite3.connect(":memory:")
    create = f"CREATE TABLE t (id INT NOT NULL {key}, a INT UNIQUE, b TEXT, c INT, n INT, UNIQUE (b, c))"
    store.sql(create)
    peer.execute(create)

    def row():
        a, b, c = (generator.choice([None, *range(n)]) for n in (12, 4, 4))
        return generator.randrange(40), a, None if b is None else f"s{b}", c, generator.randrange(9)

    for _ in range(scaled(25, 1000)):
        proposed = [row() for _ in range(generator.randint(1, 4))]
        text = generator.choice(FORMS).format(", ".join(["(?, ?, ?, ?, ?)"] * len(proposed)))
        params = [value for each in proposed for value in each]
        if updates_twice(text, proposed):
            with pytest.raises(errors.SqlError, match="a second time"):
                store.sql(text, params)
            continue
        try:
            expected = peer.execute(f"{text} RETURNING id, n", params).fetchall()
        except sqlite3.IntegrityError:
            with pytest.raises(errors.RowsRejectedError):
                store.sql(text, params)
        else:
            returned = store.sql(f"{text} RETURNING id, n", params).rows()
            assert "REPLACE" in text or sorted(returned) == sorted(expected), (text, params)
        stored = store.sql("SELECT * FROM t").rows()
        assert sorted(stored, key=repr) == sorted(peer.execute("SELECT * FROM t"), key=repr), (text, params)
    peer.close()


def test_targets(store):
    store.sql(
        "CREATE TABLE t (id INT PRIMARY KEY, a INT CONSTRAINT one_a UNIQUE, b INT, UNIQUE (b) NOT ENFORCED)"
    )
    store.sql("INSERT INTO t VALUES (1, 1, 1)")
    insert = "INSERT INTO t VALUES (2, 1, 2) ON CONFLICT "
    assert store.sql(insert + "ON CONSTRAINT one_a DO NOTHING").affected == 0
    for target in ("(id)", "ON CONSTRAINT t_pkey"):
        with pytest.raises(errors.ConstraintError, match="one_a"):
            store.sql(f"{insert}{target} DO NOTHING")
    for clause in ("(b) DO NOTHING", "ON CONSTRAINT other DO NOTHING", "DO UPDATE SET b = 0"):
        with pytest.raises(errors.SqlError, match="unique"):
            store.sql(insert + clause)
    assert store.sql_many("INSERT OR IGNORE INTO t VALUES (?, ?, 0)", [(2, 1), (3, 3), (4, 3)]) == 1
    assert store.sql("SELECT id FROM t ORDER BY id").rows() == [(1,), (3,)]


@pytest.mark.parametrize("unique", ["UNIQUE", ""])
def test_do_update_assigns_a_key(store, unique):
    store.sql(f"CREATE TABLE t (id INT PRIMARY KEY, a INT {unique})")
    store.sql("INSERT INTO t VALUES (1, 1)")
    store.sql("INSERT INTO t VALUES (1, 5), (2, 2) ON CONFLICT (id) DO UPDATE SET id = t.id + 10")
    assert store.sql("SELECT * FROM t ORDER BY id").rows() == [(2, 2), (11, 1)]


def test_do_update_returns_a_row_that_has_only_key_columns(store):
    store.sql("CREATE TABLE t (a INT UNIQUE, b INT, PRIMARY KEY (a, b))")
    upsert = "INSERT INTO t VALUES (1, ?) ON CONFLICT (a) DO UPDATE SET a = excluded.a RETURNING b"
    assert [store.sql(upsert, [b]).rows() for b in (2, 3)] == [[(2,)], [(2,)]]


def test_replace_applies_foreign_key_actions(store):
    store.sql("CREATE TABLE t (id INT PRIMARY KEY, a INT UNIQUE)")
    store.sql("CREATE TABLE child (id INT REFERENCES t ON DELETE CASCADE)")
    store.sql("INSERT INTO t VALUES (1, 1), (2, 2)")
    store.sql("INSERT INTO child VALUES (1), (2)")
    assert store.sql("REPLACE INTO t VALUES (2, 1)").affected == 1
    assert store.sql("SELECT * FROM child").rows() == [(2,)]


def test_racing_upserts_count_every_row(store):
    store.sql("CREATE TABLE t (id SERIAL PRIMARY KEY, word TEXT UNIQUE, n INT DEFAULT 1)")
    words = [f"w{number % 5}" for number in range(scaled(10, 200))]

    def count(name):
        with store.session(name) as session:
            for word in words:
                session.sql(
                    "INSERT INTO t (word) VALUES (?) ON CONFLICT (word) DO UPDATE SET n = t.n + excluded.n",
                    [word],
                )

    threads = [threading.Thread(target=count, args=(name,)) for name in "abc"]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert store.sql("SELECT n FROM t").rows() == [(3 * len(words) // 5,)] * 5
